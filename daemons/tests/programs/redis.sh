#!/usr/bin/env bash
# redis.sh DIRECTORY [SECOND]: kills Redis and restarts it alternately on both mounts.
# Needs: redis-server:redis-server redis-benchmark:redis-tools
. "$(dirname "$0")/cases.sh"
first=${1:?usage: redis.sh DIRECTORY [SECOND]}
second=${2:-$first}
name=redis.$$
local=$(mktemp -d)
mkdir "$first/$name"

cli() { redis-cli -s "$local/socket" "$@"; }
start() {
    redis-server --dir "$1/$name" --port 0 --unixsocket "$local/socket" --appendonly yes --appendfsync always \
        --save '' --logfile "$local/log" >/dev/null 2>&1 &
    server=$!
    trap 'kill -9 $server 2>/dev/null || true' EXIT
    for _ in {1..600}; do
        [ "$(cli ping 2>/dev/null)" = PONG ] && return
        sleep 0.1
    done
    tail -n 3 "$local/log"
    return 1
}
# Kills the server while it writes. Every acknowledged change must survive.
run_and_kill() {
    start "$1"
    local before
    before=$(cli get counter)
    [ "${before:-0}" -ge "$(cat "$local/acknowledged" 2>/dev/null || echo 0)" ]
    redis-benchmark -s "$local/socket" -q -t set,lpush -r 10000 -d 300 -n 1000000 -P 8 >/dev/null 2>&1 &
    local load=$!
    cli bgrewriteaof
    (while cli incr counter; do :; done) >"$local/counted" 2>/dev/null &
    sleep 4
    kill -9 $server
    wait $server $load $! || true
    grep -oE '^[0-9]+$' "$local/counted" | tail -1 >"$local/acknowledged"
    [ "$(cat "$local/acknowledged")" -gt "${before:-0}" ]
}
last() {
    start "$1"
    [ "$(cli get counter)" -ge "$(cat "$local/acknowledged")" ]
    cli shutdown nosave
    wait $server
    redis-check-aof "$1/$name"/appendonlydir/*.manifest
}

for round in 1 2; do
    check "redis: killed while it writes, $round" run_and_kill "$first"
    check "redis: killed at the other mount, $round" run_and_kill "$second"
done
check 'redis: acknowledged writes survive' last "$first"
rm -rf "${first:?}/$name" "$local"
exit $failures
