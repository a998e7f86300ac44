#!/usr/bin/env bash
# qemu.sh DIRECTORY: disk images of virtual machines.
# Needs: qemu-img:qemu-utils qemu-io:qemu-utils
. "$(dirname "$0")/cases.sh"
dir=${1:?usage: qemu.sh DIRECTORY}/qemu.$$
mkdir "$dir" && cd "$dir" || exit 1

# Prints qemu-io's commands for writing (`write`) or reading (`read`) 200 patterns all over an image of 4 GiB.
patterns() {
    local number
    for number in {1..200}; do
        echo "$1 -P $number $((number * 7919 % 4093))M $((number % 64 * 4 + 4))k"
    done
}
# qemu-io exits with 0 even if a pattern differs, so check its output.
io() {
    local output
    output=$(qemu-io "$@")
    ! grep -iE 'fail|error|invalid' <<<"$output"
}
write_image() {
    qemu-img create -q -f qcow2 base.qcow2 4G
    patterns write | io -t "$1" -i "$2" base.qcow2
    patterns read | io -t "$1" -i "$2" base.qcow2
    qemu-img check base.qcow2
}
convert() {
    qemu-img convert -O raw base.qcow2 disk.raw
    qemu-img compare base.qcow2 disk.raw
    patterns read | io -f raw disk.raw
    qemu-img convert -c -O qcow2 disk.raw packed.qcow2
    qemu-img check packed.qcow2
    qemu-img compare packed.qcow2 disk.raw
    [ "$(du -m disk.raw | cut -f1)" -lt 1000 ]
}
snapshots() {
    qemu-img create -q -f qcow2 -b base.qcow2 -F qcow2 top.qcow2
    qemu-img snapshot -c before top.qcow2
    io -c 'write -P 9 100M 8M' -c 'discard 200M 100M' top.qcow2
    qemu-img snapshot -a before top.qcow2
    qemu-img compare top.qcow2 base.qcow2
    io -c 'write -P 9 100M 8M' top.qcow2
    qemu-img commit -q top.qcow2
    io -c 'read -P 9 100M 8M' base.qcow2
    qemu-img check base.qcow2
}

check 'qemu: an image is written through the cache' write_image writeback threads
check 'qemu: an image is written directly' write_image none native
check 'qemu: images are converted' convert
check 'qemu: snapshots' snapshots
cd / && rm -rf "$dir"
exit $failures
