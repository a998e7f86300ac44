#!/usr/bin/env bash
# Measures the cost of TLS and identity. Needs root and /dev/fuse.
#
#     benches/tls.sh OLD NEW [ROUNDS]     6 rounds by default
#
# OLD and NEW are release builds of mooseng, OLD from before TLS. They take turns, so a host whose speed drifts slows
# both alike. builds.py compares them on loopback. Then they read a file with cold caches through a mount in another
# network namespace.
#
# MEASURE names a built `measure`. QUICK=1 makes all workloads small: a round then takes about a minute.
set -euo pipefail

die() {
    echo "tls.sh: $1" >&2
    exit 1
}

[ $# = 2 ] || [ $# = 3 ] || die 'usage: benches/tls.sh OLD NEW [ROUNDS]'
[ -x "$1" ] && [ -x "$2" ] || die 'OLD and NEW must be executable files'
[ "$(id -u)" = 0 ] || die 'only root can drop the caches; run it as root'
declare -A binaries=([old]=$(realpath "$1") [new]=$(realpath "$2"))
rounds=${3:-6}
cd "$(dirname "$0")/.."
if [ -z "${MEASURE:-}" ]; then
    cargo build --quiet --release --package mooseng-benches --bin measure
    MEASURE=$(cargo metadata --no-deps --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')/release/measure
fi
file_mib=$([ -n "${QUICK:-}" ] && echo 256 || echo 1024)
work=$(mktemp -d)
trap 'set +e; kill $(jobs -p) 2>/dev/null; wait; rm -rf --one-file-system "$work"' EXIT

between_namespaces() {
    coproc hosts { exec daemons/mooseng/tests/attack/two-hosts "$1" "$work/run"; }
    local script=$! input=${hosts[1]} start
    read -r -u "${hosts[0]}" || die "$(cat "$work/run/log")"
    dd if=/dev/urandom of="$work/run/mount/file" bs=1M count="$file_mib" conv=fsync status=none
    for _ in 1 2 3; do
        echo 3 >/proc/sys/vm/drop_caches
        start=$(date +%s%N)
        dd if="$work/run/mount/file" of=/dev/null bs=1M status=none
        echo $((file_mib * 1000000000 / ($(date +%s%N) - start)))
    done
    exec {input}>&-
    wait "$script" || true
}

benches/builds.py ${QUICK:+--quick} --rounds "$rounds" "$MEASURE" "${binaries[old]}" "${binaries[new]}"

for round in $(seq "$rounds"); do
    order=$([ $((round % 2)) = 1 ] && echo 'old new' || echo 'new old')
    for build in $order; do
        mkdir "$work/run"
        between_namespaces "${binaries[$build]}" >>"$work/$build.figures"
        rm -rf --one-file-system "$work/run"
    done
done

median() {
    sort -g "$work/$1.figures" |
        awk '{ values[NR] = $1 } END { print (values[int((NR + 1) / 2)] + values[int(NR / 2) + 1]) / 2 }'
}

awk -v old="$(median old)" -v new="$(median new)" 'BEGIN {
    printf "\ncold read between namespaces: %s MiB/s before, %s MiB/s now, %.2f times as fast\n", old, new, new / old
}'
