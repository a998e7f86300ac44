#!/usr/bin/env bash
# fio.sh DIRECTORY: I/O patterns of ordinary programs, each verified by checksum.
# FIO_BLOCKS makes all files that many blocks long, and FIO_DIVISOR divides the sizes in MiB. With FIO_KEEP, they stay.
# Needs: fio:fio
set -u
dir=${1:?usage: fio.sh DIRECTORY}
failures=0

pattern() {
    local name=$1 output status size option
    shift
    for option; do
        [[ $option =~ ^(--size|--io_size)=([0-9]+)m$ ]] &&
            option=${BASH_REMATCH[1]}=$((BASH_REMATCH[2] / ${FIO_DIVISOR:-1}))m
        set -- "${@:2}" "$option"
    done
    if [[ ${FIO_BLOCKS:-} && $* =~ --bs=([0-9]+)([km]?) ]]; then
        size=$((FIO_BLOCKS * BASH_REMATCH[1]))${BASH_REMATCH[2]}
        set -- "$@" --size="$size" --io_size="$size"
    fi
    output=$(cd "$(mktemp -d)" && timeout 180 fio --name="$name" --directory="$dir" --minimal "$@" 2>&1)
    status=$?
    [ -n "${FIO_KEEP:-}" ] || rm -f "$dir/$name".*
    if [ $status = 0 ]; then
        echo "ok    $name"
    else
        failures=$((failures + 1))
        echo "FAIL  $name (exit $status): $(grep -m1 -iE 'error|verify|bad' <<<"$output" | cut -c1-200)"
    fi
}

verify=(--verify=crc32c --do_verify=1 --end_fsync=1)
pattern sequential_1m --rw=write --bs=1m --size=512m "${verify[@]}"
pattern random_64k --rw=randwrite --bs=64k --size=512m "${verify[@]}"
pattern random_4k --rw=randwrite --bs=4k --size=256m "${verify[@]}"
pattern random_512 --rw=randwrite --bs=512 --size=16m "${verify[@]}"
pattern random_4k_of_8g --rw=randwrite --bs=4k --size=8g --io_size=256m --end_fsync=1
pattern random_mixed_4_jobs --rw=randrw --bs=4k --size=64m --numjobs=4 --end_fsync=1
pattern random_fsync_16 --rw=randwrite --bs=4k --size=64m --io_size=16m --fsync=16 "${verify[@]}"
pattern synchronous_4_jobs --rw=randwrite --bs=4k --size=8m --sync=1 --numjobs=4
pattern libaio_direct_depth_32 --ioengine=libaio --iodepth=32 --direct=1 --rw=randwrite --bs=4k --size=64m "${verify[@]}"
pattern io_uring_depth_32 --ioengine=io_uring --iodepth=32 --rw=randwrite --bs=4k --size=64m "${verify[@]}"
pattern mmap_random --ioengine=mmap --rw=randwrite --bs=4k --size=64m "${verify[@]}"
pattern mmap_sequential --ioengine=mmap --rw=write --bs=64k --size=256m "${verify[@]}"
pattern after_fallocate --rw=write --bs=128k --size=256m --fallocate=posix "${verify[@]}"
exit $failures
