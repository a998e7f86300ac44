#!/usr/bin/env bash
# Benchmarks a mounted cluster. Needs root to drop caches, and /dev/fuse to mount.
#
#     benches/mount.sh MOUNTPOINT [--quick]     measures an existing mount; prints `name value unit` lines
#     benches/mount.sh [--quick]                measures a local cluster, a minimal FUSE file system
#                                               and the local disk in turn; prints a table
#
# Absolute numbers depend on the machine, so compare the ratios.
set -euo pipefail
cd "$(dirname "$0")/.."

die() {
    echo "mount.sh: $1" >&2
    exit 1
}

mountpoint=
quick=()
for argument in "$@"; do
    case $argument in
    --quick) quick=(--quick) ;;
    -*) die "$argument: unknown option; the only option is --quick" ;;
    *) mountpoint=$argument ;;
    esac
done
[ -z "$mountpoint" ] || [ -d "$mountpoint" ] || die "$mountpoint: there is no such directory"
[ "$(id -u)" = 0 ] || die 'only root can drop the caches; run it as root'

cargo build --quiet --release --package mooseng --package mooseng-benches --bins
target=$(cargo metadata --no-deps --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')/release

if [ -n "$mountpoint" ]; then
    exec "$target/measure" "$mountpoint" "${quick[@]}"
fi

[ -e /dev/fuse ] || die 'there is no /dev/fuse'
work=$(mktemp -d)
running=

finish() {
    [ -z "$running" ] || kill "$running" 2>/dev/null || true
    [ -z "$running" ] || wait "$running" 2>/dev/null || true
    umount --lazy "$work"/mount-* 2>/dev/null || true
    rm -rf "$work"
}
trap finish EXIT

# NAME COMMAND…: measures what the command mounts at $work/mount-NAME.
measure() {
    local name=$1
    shift
    mkdir -p "$work/mount-$name"
    if [ $# -gt 0 ]; then
        "$@" >"$work/$name.log" 2>&1 &
        running=$!
        for _ in $(seq 300); do
            mountpoint --quiet "$work/mount-$name" && break
            sleep 0.1
        done
        mountpoint --quiet "$work/mount-$name" || { cat "$work/$name.log" >&2; die "$name: never mounted"; }
    fi
    "$target/measure" "$work/mount-$name" "${quick[@]}" >"$work/$name.figures"
    if [ -n "$running" ]; then
        kill "$running"
        wait "$running" || true
        umount --lazy "$work/mount-$name" 2>/dev/null || true
        running=
    fi
}

measure disk
measure memory "$target/memory_mount" "$work/mount-memory"
measure cluster "$target/mooseng" up --port 9741 --data "$work/data" --mount "$work/mount-cluster"

echo '| what | unit | cluster | memory FUSE | ratio | local disk | ratio |'
echo '|---|---|---|---|---|---|---|'
# Lower times and higher rates are better. Each ratio is the cluster's speed relative to the baseline.
paste -d ' ' "$work/cluster.figures" "$work/memory.figures" "$work/disk.figures" | awk '{
    time = ($3 == "s" || $3 == "us")
    memory = time ? $5 / $2 : $2 / $5
    disk = time ? $8 / $2 : $2 / $8
    printf "| %s | %s | %s | %s | %.2f | %s | %.2f |\n", $1, $3, $2, $5, memory, $8, disk
}'
