#!/usr/bin/env bash
# Compares a mounted cluster with MooseFS 3 from Debian's packages. Needs root, /dev/fuse and network namespaces.
#
#     benches/moosefs.sh [ROUNDS]     3 by default; about four minutes each
#     benches/moosefs.sh --short      runs both systems at once, and compares them with alternate.py
#
# Both run on this machine with three chunk servers and two copies, and are measured alternately. The table
# shows medians. MooseFS acknowledges data before it is on any disk; MooseNG waits for two disks. The
# last column is an in-memory FUSE file system without servers: it shows what the kernel's requests alone cost.
set -euo pipefail
cd "$(dirname "$0")/.."
rounds=${1:-3}

die() {
    echo "moosefs.sh: $1" >&2
    exit 1
}

[[ $rounds =~ ^([1-9][0-9]*|--short)$ ]] || die "$rounds: give the number of rounds"
[ "$(id -u)" = 0 ] || die 'only root can mount and drop the caches; run it as root'
[ -e /dev/fuse ] || die 'there is no /dev/fuse'
pgbench=$(ls /usr/lib/postgresql/*/bin/pgbench 2>/dev/null | tail -1)
[ -n "$pgbench" ] && command -v mfsmaster mfschunkserver mfsmount >/dev/null ||
    die 'run: apt-get install moosefs-master moosefs-chunkserver moosefs-client postgresql'
postgres=$(dirname "$pgbench")

cargo build --quiet --release --package mooseng --package mooseng-benches --bins
target=$(cargo metadata --no-deps --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')/release

work=$(mktemp -d)
chmod 755 "$work"
namespace=moosefs-$$
cluster=

# Idle servers disturb the other system: those of MooseFS use 5 % of two cores, and ours delete and compact.
stop() {
    [ -z "$cluster" ] || { kill "$cluster" && wait "$cluster"; } 2>/dev/null || true
    cluster=
    umount --lazy "$work/moosefs" "$work/cluster" "$work/memory" 2>/dev/null || true
    for pid in $(ip netns pids $namespace 2>/dev/null); do kill -9 "$pid" 2>/dev/null || true; done
    ip netns del $namespace 2>/dev/null || true
    rm -rf "$work/mfs" "$work/data"
    sync
}

finish() {
    stop
    rm -rf "$work"
}
trap finish EXIT

# MooseFS rejects loopback addresses, so each of its servers gets an address in a network namespace.
start_moosefs() {
    local server
    ip netns add $namespace
    ip -n $namespace link set lo up
    for server in 1 2 3 4; do ip -n $namespace address add 10.98.0.$server/32 dev lo; done
    mkdir -p "$work/mfs/1" "$work/moosefs"
    cp /var/lib/mfs/metadata.mfs.empty "$work/mfs/1/metadata.mfs"
    echo '* / rw,alldirs,maproot=0:0' >"$work/mfs/exports"
    : >"$work/mfs/topology"
    printf '%s\n' 'WORKING_USER = root' 'WORKING_GROUP = root' 'NICE_LEVEL = 0' "DATA_PATH = $work/mfs/1" \
        "EXPORTS_FILENAME = $work/mfs/exports" "TOPOLOGY_FILENAME = $work/mfs/topology" >"$work/mfs/1.cfg"
    ip netns exec $namespace mfsmaster -c "$work/mfs/1.cfg" start >>"$work/mfs/log" 2>&1
    for server in 2 3 4; do
        mkdir -p "$work/mfs/$server" "$work/mfs/disk-$server"
        echo "$work/mfs/disk-$server" >"$work/mfs/disks-$server"
        printf '%s\n' 'WORKING_USER = root' 'WORKING_GROUP = root' 'NICE_LEVEL = 0' "DATA_PATH = $work/mfs/$server" \
            "HDD_CONF_FILENAME = $work/mfs/disks-$server" 'MASTER_HOST = 10.98.0.1' \
            "BIND_HOST = 10.98.0.$server" "CSSERV_LISTEN_HOST = 10.98.0.$server" >"$work/mfs/$server.cfg"
        ip netns exec $namespace mfschunkserver -c "$work/mfs/$server.cfg" start >>"$work/mfs/log" 2>&1
    done
    # `ip netns exec` would hide the mount in a private mount namespace.
    nsenter --net=/run/netns/$namespace mfsmount "$work/moosefs" -H 10.98.0.1 -o mfsnice=0,suid,dev \
        >>"$work/mfs/log" 2>&1
    for _ in $(seq 200); do
        [ "$(stat -f -c %b "$work/moosefs")" -gt 0 ] && sleep 6 && return
        sleep 0.1
    done
    cat "$work/mfs/log" >&2
    die 'MooseFS does not start'
}

start_cluster() {
    mkdir -p "$work/cluster"
    "$target/mooseng" up --port 9741 --chunk-port 9751 --chunks 3 --data "$work/data" --mount "$work/cluster" \
        >"$work/log" 2>&1 &
    cluster=$!
    for _ in $(seq 300); do
        mountpoint --quiet "$work/cluster" && return
        sleep 0.1
    done
    cat "$work/log" >&2
    die 'the cluster does not start'
}

# It exits when it is unmounted.
start_memory() {
    mkdir -p "$work/memory"
    "$target/memory_mount" "$work/memory" &
    timeout 30 bash -c "until mountpoint --quiet '$work/memory'; do sleep 0.1; done" || die 'memory_mount does not start'
}

# Prints pgbench's synced transactions per second.
run_pgbench() {
    local data=$1/pgdata
    mkdir "$data" && chown postgres "$data"
    as_postgres() { (cd / && setpriv --reuid postgres --regid postgres --clear-groups "$@"); }
    as_postgres "$postgres/initdb" -D "$data" >"$work/postgres.log"
    as_postgres "$postgres/pg_ctl" -D "$data" -w -l "$data/log" \
        -o "-c listen_addresses= -c unix_socket_directories=$data" start >>"$work/postgres.log"
    as_postgres "$pgbench" -h "$data" -i -s 10 -q postgres >>"$work/postgres.log" 2>&1
    as_postgres "$pgbench" -h "$data" -c 4 -j 2 -T 30 postgres 2>>"$work/postgres.log" |
        sed -n 's/^tps = \([0-9]*\).*/pgbench_4_clients \1 tps/p'
    as_postgres "$postgres/pg_ctl" -D "$data" -w stop >>"$work/postgres.log"
    rm -r "$data"
}

if [ "$rounds" = --short ]; then
    start_moosefs
    start_cluster
    benches/alternate.py "$work/moosefs" "$work/cluster"
    exit
fi

for round in $(seq "$rounds"); do
    for system in moosefs cluster memory; do
        echo "round $round: $system" >&2
        "start_$system"
        {
            "$target/measure" "$work/$system" --bytes
            [ $system = memory ] || run_pgbench "$work/$system"
        } | sed "s/^/$system /" >>"$work/figures"
        stop
    done
done

echo '| what | unit | MooseFS 3 | cluster | times as fast | memory FUSE |'
echo '|---|---|---|---|---|---|'
# Times are better when small, rates when large.
sort -k2,2 -k1,1 -k3,3g "$work/figures" | awk '
    { key = $2 " " $1; values[key, ++count[key]] = $3; unit[$2] = $4 }
    function median(key, half) {
        half = int((count[key] + 1) / 2)
        return count[key] % 2 ? values[key, half] : (values[key, half] + values[key, half + 1]) / 2
    }
    END {
        for (what in unit) {
            theirs = median(what " moosefs")
            ours = median(what " cluster")
            ratio = (unit[what] == "us" || unit[what] == "s") ? theirs / ours : ours / theirs
            memory = count[what " memory"] ? median(what " memory") : ""
            printf "| %s | %s | %s | %s | %.2f | %s |\n", what, unit[what], theirs, ours, ratio, memory
        }
    }' | sort
