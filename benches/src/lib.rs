//! Empty library. The benchmarks are in `benches/`, and the programs that `mount.sh` runs are in `src/bin/`.
