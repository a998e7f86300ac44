#!/usr/bin/env bash
# rsync.sh DIRECTORY [SECOND]: copies that are brought up to date in place.
# Needs: rsync:rsync
. "$(dirname "$0")/cases.sh"
dir=${1:?usage: rsync.sh DIRECTORY [SECOND]}/rsync.$$
second=${2:-$1}/rsync.$$
local=$(mktemp -d)
mkdir "$dir" "$local/tree"

same() {
    local changes
    changes=$(rsync -aHXcni --delete "$local/tree/" "$second/")
    [ -z "$changes" ] || { echo "$changes"; return 1; }
}
first_copy() {
    cp -a /usr/share/doc/[a-d]* "$local/tree"
    for number in {1..5}; do head -c $((number * 3000001)) /dev/urandom >"$local/tree/data-$number"; done
    ln "$local/tree/data-1" "$local/tree/linked"
    rsync -aHX "$local/tree/" "$dir/"
    same
}
in_place() {
    for number in {1..5}; do
        for place in {1..40}; do
            head -c 777 /dev/urandom | dd of="$local/tree/data-$number" bs=1 seek=$((place * 70001)) conv=notrunc status=none
        done
    done
    rsync -aHX --no-whole-file --inplace "$local/tree/" "$dir/"
    same
}
append() {
    for number in {1..5}; do
        for _ in {1..4}; do
            head -c 100003 /dev/urandom >>"$local/tree/data-$number"
            rsync -aHX --append-verify "$local/tree/" "$dir/"
        done
    done
    same
}
deltas() {
    rm -r "$local/tree"/b*
    head -c 99 /dev/urandom | cat - "$local/tree/data-5" >"$local/new" && mv "$local/new" "$local/tree/data-5"
    truncate -s 1234567 "$local/tree/data-4"
    rsync -aHX --no-whole-file --delete-during --delay-updates --fsync "$local/tree/" "$dir/"
    same
}

check 'rsync: a first copy' first_copy
check 'rsync: --inplace' in_place
check 'rsync: --append-verify' append
check 'rsync: --delete, --delay-updates, --fsync' deltas
rm -rf "$dir" "$local"
exit $failures
