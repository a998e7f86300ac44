#!/usr/bin/env bash
# Overwrites one file in random pages, and shows whether disk use, memory and throughput stay flat. Needs root and fio.
#
#     benches/overwrite.sh BINARY [FILE_GIB [WRITTEN_GIB [MIB_PER_SECOND]]]     4, 100 and 29 by default: one hour
#
# Prints one line a minute. The cluster has three chunk servers and keeps two copies. fio verifies the file at the end.
set -euo pipefail
binary=$(realpath "${1:?usage: overwrite.sh BINARY [FILE_GIB [WRITTEN_GIB [MIB_PER_SECOND]]]}")
file_gib=${2:-4} written_gib=${3:-100} rate=${4:-29}

work=$(mktemp -d "${TMPDIR:-/var/tmp}/mooseng-overwrite.XXXXXX")
cd "$work"
writer=
"$binary" up --data . --port 9761 --chunk-port 9771 --chunks 3 >up.log 2>&1 &
cluster=$!
trap 'kill $writer $cluster 2>/dev/null || true; wait; rm -rf --one-file-system "$work"' EXIT
until mountpoint --quiet mount; do
    kill -0 $cluster 2>/dev/null || { cat up.log >&2 && exit 1; }
    sleep 0.2
done

# Each page has a header with its offset and checksum.
job=(fio --name=file --filename=mount/file --size="${file_gib}g" --thread --output=fio.log --end_fsync=1
    --verify=crc32c --verify_interval=4k --verify_state_save=0)
"${job[@]}" --rw=write --bs=1m --do_verify=0
"${job[@]}" --rw=randwrite --bs=4k --do_verify=0 --norandommap --io_size="${written_gib}g" --rate="${rate}m" &
writer=$!

# The resident memory of the largest process of a role, in MiB.
memory() { ps --ppid $cluster -o rss=,args= | awk -v role="$1" '$3 == role && $1 > most { most = $1 } END { print int(most / 1024) }'; }

echo 'minute  GiB written  MiB/s  each copy / file  meta MiB  chunk MiB  mount MiB'
start=$SECONDS time_before=$SECONDS written_before=0
while sleep 60 && written=$(awk '/^wchar/ { print int($2 / 1048576) }' /proc/$writer/io 2>/dev/null); do
    # du fails when a file is deleted while it counts.
    disks=$({ du -smc chunk-10?/ 2>/dev/null || true; } | awk -v file="$file_gib" 'END { print $1 / 2048 / file }')
    printf '%6d  %11d  %5d  %16.2f  %8d  %9d  %9d\n' $(((SECONDS - start) / 60)) $((written / 1024)) \
        $(((written - written_before) / (SECONDS - time_before))) "$disks" "$(memory meta)" "$(memory chunk)" "$(memory mount)"
    time_before=$SECONDS written_before=$written
done
wait $writer
writer=
"${job[@]}" --rw=read --bs=1m
echo "verified: $(grep -oP 'READ: bw=\K\S+' fio.log)"
