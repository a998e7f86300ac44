#!/usr/bin/env bash
# Measures the cost of TLS and identity. Needs root and /dev/fuse.
#
#     benches/tls.sh OLD NEW [ROUNDS]     5 rounds by default
#
# OLD and NEW are release builds of mooseng, OLD from before TLS. They take turns, so a host whose speed drifts slows
# both alike. Each round runs the benchmarks of mount.sh on `mooseng up`, and reads a file with cold caches through a
# mount in another network namespace. The table has the medians.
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
rounds=${3:-5}
cd "$(dirname "$0")/.."
if [ -z "${MEASURE:-}" ]; then
    cargo build --quiet --release --package mooseng-benches --bin measure
    MEASURE=$(cargo metadata --no-deps --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')/release/measure
fi
file_mib=$([ -n "${QUICK:-}" ] && echo 256 || echo 1024)
work=$(mktemp -d)
trap 'set +e; kill $(jobs -p) 2>/dev/null; wait; rm -rf --one-file-system "$work"' EXIT

on_loopback() {
    "$1" up --port 9741 --chunk-port 9751 --data "$work/run" >"$work/log" 2>&1 &
    local up=$!
    until mountpoint --quiet "$work/run/mount"; do
        kill -0 "$up" || die "$(cat "$work/log")"
        sleep 0.1
    done
    "$MEASURE" "$work/run/mount" ${QUICK:+--quick}
    kill "$up"
    wait "$up"
}

between_namespaces() {
    coproc hosts { exec daemons/tests/attack/two-hosts "$1" "$work/run"; }
    local script=$! input=${hosts[1]} start
    read -r -u "${hosts[0]}" || die "$(cat "$work/run/log")"
    dd if=/dev/urandom of="$work/run/mount/file" bs=1M count="$file_mib" conv=fsync status=none
    for _ in 1 2 3; do
        echo 3 >/proc/sys/vm/drop_caches
        start=$(date +%s%N)
        dd if="$work/run/mount/file" of=/dev/null bs=1M status=none
        echo "cold_read_between_namespaces $((file_mib * 1000000000 / ($(date +%s%N) - start))) MiB/s"
    done
    exec {input}>&-
    wait "$script" || true
}

for round in $(seq "$rounds"); do
    order=$([ $((round % 2)) = 1 ] && echo 'old new' || echo 'new old')
    for workload in on_loopback between_namespaces; do
        for build in $order; do
            mkdir "$work/run"
            "$workload" "${binaries[$build]}" >>"$work/$build.figures"
            rm -rf --one-file-system "$work/run"
        done
    done
done

# BUILD NAME
median() {
    awk -v name="$2" '$1 == name { print $2 }' "$work/$1.figures" | sort -g |
        awk '{ values[NR] = $1 } END { print (values[int((NR + 1) / 2)] + values[int(NR / 2) + 1]) / 2 }'
}

echo '| what | unit | old | new | times as fast |'
echo '|---|---|---|---|---|'
awk '!seen[$1]++ { print $1, $3 }' "$work/old.figures" | while read -r name unit; do
    # Lower times and higher rates are better.
    awk -v name="$name" -v unit="$unit" -v old="$(median old "$name")" -v new="$(median new "$name")" 'BEGIN {
        printf "| %s | %s | %s | %s | %.2f |\n", name, unit, old, new, (unit == "s" || unit == "us") ? old / new : new / old
    }'
done | awk -F '|' '{ print } !/between_namespaces/ { sum += log($6); rows++ }
    END { printf "\ngeometric mean on loopback: %.3f\n", exp(sum / rows) }'
