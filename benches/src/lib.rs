//! Empty library. The benchmarks are in `benches/`.
