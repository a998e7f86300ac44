#!/usr/bin/env bash
# corners.sh DIRECTORY [SECOND]: what backup programs, shells and containers expect of a file system. Needs root.
# SECOND is another mount of DIRECTORY. A pause of 6 s outlasts a lease, so the cases run side by side.
# Needs: python3:python3 setcap:libcap2-bin
. "$(dirname "$0")/cases.sh"
top=$(realpath "${1:?usage: corners.sh DIRECTORY [SECOND]}")/corners.$$
second=$(realpath "${2:-$1}")/corners.$$
mkdir -m 755 "$top" || exit 1
PATH=/usr/sbin:/usr/bin:/sbin:/bin # another user may not reach root's own programs

as_user() { setpriv --reuid 1234 --regid 1234 --clear-groups "$@"; }
as_user_with() { as_user --inh-caps "+$1" --ambient-caps "+$1" "${@:2}"; }
fails() { ! "$@"; }
is() { [ "$1" = "$2" ] || { echo "line ${BASH_LINENO[0]}: '$1' instead of '$2'" && false; }; }

sparse_tar_of_an_open_file() {
    (printf %4096s ''; exec sleep 3) >file &
    until [ -s file ]; do sleep 0.01; done
    tar cSf - file | tar xOf - | cmp - file
}

copy_of_a_mapped_file() {
    exec 3< <(python3 -c '
import mmap, time
file = open("file", "w+b")
file.truncate(8 << 20)
pages = mmap.mmap(file.fileno(), 0)
pages[:100000] = b"x" * 100000
print(flush=True)
time.sleep(4)')
    read -r <&3
    sleep 2
    cp file copy
    cmp file copy
}

removed_fifo() { mkfifo queue; exec 3<>queue; rm queue; sleep 6; echo hello | cat >&3; }
removed_working_directory() { mkdir gone; cd gone; rmdir ../gone; sleep 6; is "$(stat -c %h .)" 0; ls -l; stat -f .; }

attributes_of_a_removed_directory() {
    mkdir gone
    cd gone
    rmdir ../gone
    python3 -c '
import os
gone = os.open(".", 0)
os.fchmod(gone, 0o751); os.fchown(gone, 7, 8); os.utime(gone, (1, 2))'
    fails as_user chmod 777 .
    is "$(stat -c '%a %u %g %X %Y %h' .)" '751 7 8 1 2 0'
}

replaced_bind_mount() {
    echo old >source
    touch target
    unshare -m sh -ec 'mount --bind source target; sed -i s/old/new/ source; sleep 6; grep old target'
}

capability_to_read() { echo secret >file; chmod 600 file; as_user_with dac_read_search cat file; }
capability_to_chown() { touch file; as_user_with chown chown 99 file; }
anonymous_file() { python3 -c 'import os; os.open(".", os.O_TMPFILE | os.O_RDWR)'; }

overlay_upper_layer() {
    mkdir lower upper work merged
    touch lower/file
    unshare -m sh -ec 'mount -t overlay overlay -o lowerdir=lower,upperdir=upper,workdir=work merged; mv merged/file merged/moved'
}

removed_path_descriptor() {
    echo old >file
    python3 -c '
import os, time
path = os.open("file", os.O_PATH)
os.unlink("file")
time.sleep(6)
assert os.fstat(path).st_nlink == 0 and open(f"/proc/self/fd/{path}").read() == "old\n"'
}

removed_by_another_mount() {
    mkdir gone
    mkfifo queue
    exec 3<>queue
    cd gone
    rm -r "$there"/{gone,queue}
    sleep 6
    echo hello | cat >&3
    is "$(stat -c %h .)" 0
}

each_capability_gives_only_its_right() {
    mkdir -m 1777 sticky
    echo secret | tee file sticky/file
    chmod 4700 file
    fails as_user_with dac_read_search truncate -s 1 file
    as_user_with dac_override python3 -c 'import os; os.truncate("file", 1); os.mkdir("new"); open("made", "w")'
    is "$(stat -c %a file) $(stat -c %u new) $(stat -c %u made)" '700 1234 1234'
    fails as_user_with dac_override chmod 777 file
    fails as_user_with dac_override rm -f sticky/file
    as_user_with fowner chmod 600 file
    as_user_with fowner rm -f sticky/file
    fails as_user unshare -r cat file
    as_user_with sys_admin python3 -c '
import os
os.setxattr("file", "trusted.a", b"1")
assert os.listxattr("file") == ["trusted.a"] and os.getxattr("file", "trusted.a") == b"1"'
    as_user python3 -c 'import os; assert os.listxattr("file") == []'
}

# The kernel permits this fchmod, because it remembers the former owner.
former_owner_has_no_privilege() {
    install -o 1234 -m 644 /dev/null file
    exec 3<file
    chown 0 "$there/file"
    fails as_user python3 -c 'import os; os.fchmod(3, 0o4777)'
    fails as_user_with dac_read_search python3 -c 'import os; os.fchmod(3, 0o4777)'
    is "$(stat -c %a file)" 644
}

linked_anonymous_file() {
    mkdir -p {1..4} # with several groups, some are in another one
    python3 -c '
import os, time
files = {name: os.open(".", os.O_TMPFILE | os.O_RDWR) for name in "1234"}
time.sleep(2)
for name, file in files.items():
    os.write(file, name.encode())
    assert os.fstat(file).st_nlink == 0
    os.link(f"/proc/self/fd/{file}", f"{name}/file", src_dir_fd=file, follow_symlinks=True)'
    sleep 2
    is "$(cat "$there"/?/file)" 1234
}

# overlayfs acts with the user's ID and root's capabilities.
overlay_for_a_user() {
    mkdir -p lower/{1..4} upper work merged
    echo old | tee lower/{1..4}/file
    chown -R 1234:1234 lower upper
    unshare -m sh -ec 'mount -t overlay overlay -o lowerdir=lower,upperdir=upper,workdir=work merged; cd merged
        setpriv --reuid 1234 --regid 1234 --clear-groups sh -ec "
            for n in 1 2 3 4; do echo new >>\$n/file; mv \$n/file moved-\$n; done
            echo again >1/file; rmdir 2; mkdir 2"'
    is "$(cat "$there"/upper/{moved-4,1/file} | xargs)" 'old new again'
    is "$(stat -c '%A %t:%T' "$there"/upper/{3,4}/file | uniq)" 'c--------- 0:0'
}

fallocate_clears_set_id() {
    head -c 8192 /dev/urandom >file
    for options in '-l 10' '-n -l 1M' '-l 1M' '-p -l 10' '-z -l 10'; do
        chmod 6777 file
        as_user fallocate $options file
        is "$options $(stat -c %a file) $(stat -c %a "$there/file")" "$options 777 777"
    done
}

changes_remove_file_capabilities() {
    install -m 777 /bin/true program
    for change in 'echo >>program' 'echo 1<>program' 'truncate -s 99 program' 'fallocate -l 1M program'; do
        setcap cap_net_raw=ep "$there/program"
        is "$(getcap program)" 'program cap_net_raw=ep'
        as_user sh -c "$change"
        is "$change$(getcap program "$there/program")" "$change"
    done
}

# Threads share their descriptors (CLONE_FILES).
close_ends_a_lock_at_once() {
    python3 -c '
import fcntl, os, struct, threading
lock = struct.pack("hhqqi", fcntl.F_WRLCK, 0, 0, 10, 0)
other = os.open("file", os.O_RDWR | os.O_CREAT)
def lock_and_close(take):
    file = os.open("file", os.O_RDWR)
    take(file)
    closer = threading.Thread(target=os.close, args=[file])
    closer.start()
    closer.join()
for _ in range(30):
    lock_and_close(lambda file: fcntl.fcntl(file, fcntl.F_OFD_SETLK, lock))
    assert struct.unpack("hhqqi", fcntl.fcntl(other, fcntl.F_OFD_GETLK, lock))[0] == fcntl.F_UNLCK
for _ in range(30):
    lock_and_close(lambda file: fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB))'
}

moved_working_directory() {
    mkdir -p old/here new
    touch new/sibling
    python3 -c '
import os, sys, time
there = sys.argv[1]
os.chdir("old/here")
os.rename(f"{there}/old/here", f"{there}/new/moved")
assert os.path.exists("../sibling") and os.getcwd().endswith("/new/moved"), os.getcwd()
os.rename(f"{there}/new", f"{there}/old/above")
deadline = time.monotonic() + 60
while not os.getcwd().endswith("/old/above/moved"):
    assert time.monotonic() < deadline, os.getcwd()
    time.sleep(0.1)' "$there"
}

# The kernel moves no directory while it renames something else.
moved_beside_renames() {
    sleep 3
    mkdir -p 0/here {1..10} left/busy right
    python3 -c '
import os, sys, threading, time
top, there = os.getcwd(), sys.argv[1]
def rename():
    while True:
        began = time.monotonic()
        os.rename(f"{top}/left/busy", f"{top}/right/busy")
        os.rename(f"{top}/right/busy", f"{top}/left/busy")
        time.sleep(time.monotonic() - began)
threading.Thread(target=rename, daemon=True).start()
os.chdir("0/here")
for number in range(1, 11):
    os.rename(f"{there}/{number - 1}/here", f"{there}/{number}/here")
    deadline = time.monotonic() + 30
    while os.stat(".") and os.getcwd() != f"{top}/{number}/here":
        assert time.monotonic() < deadline, os.getcwd()
        time.sleep(0.1)' "$there"
}

running=()
for name in sparse_tar_of_an_open_file copy_of_a_mapped_file removed_fifo removed_working_directory \
    replaced_bind_mount capability_to_read capability_to_chown anonymous_file overlay_upper_layer \
    attributes_of_a_removed_directory \
    removed_path_descriptor removed_by_another_mount each_capability_gives_only_its_right \
    former_owner_has_no_privilege linked_anonymous_file overlay_for_a_user fallocate_clears_set_id \
    changes_remove_file_capabilities close_ends_a_lock_at_once moved_working_directory moved_beside_renames; do
    mkdir -m 755 "$top/$name"
    (
        cd "$top/$name" || exit 1
        there=$second/$name
        check "corners: $name" "$name"
        exit $failures
    ) &
    running+=($!)
done
for process in "${running[@]}"; do wait "$process" || failures=$((failures + 1)); done
rm -rf "$top"
exit $failures
