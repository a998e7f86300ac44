"""history.py BINARY SERVERS: checks views and the copier, in the root of a mount."""

import errno
import fcntl
import mmap
import os
import shutil
import signal
import stat
import subprocess
import sys
import tempfile
import time
from pathlib import Path

BINARY = os.open(sys.argv[1], os.O_RDONLY)
ANNA, BEN = 1001, 1002
SNAPSHOT = Path("home/.mooseng/snapshots/one")
TREE = Path("home/tree")


def shell(script, user=0):
    return subprocess.check_output(["sh", "-euc", script], text=True, user=user, group=user, extra_groups=[])


def start(words, user=0):
    # Other users may not reach the binary by its path.
    command = [f"/proc/self/fd/{BINARY}", *words.split()]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True, "pass_fds": [BINARY]}
    return subprocess.Popen(command, user=user, group=user, extra_groups=[], **pipes)


def run(words, user=0, refusal=None, warning=""):
    process = start(words, user)
    output, errors = process.communicate()
    if refusal:
        assert process.returncode == 1 and errors.count("\n") == 1 and refusal in errors, (words, errors)
    else:
        assert process.returncode == 0 and warning in errors, (words, errors)
    return output


def operate(words, **expected):
    return run(f"{words} --metadata {sys.argv[2]}", **expected)


def fails(code, call, *arguments):
    try:
        call(*arguments)
    except OSError as error:
        assert error.errno == code, (call, arguments, error)
    else:
        raise AssertionError((call, arguments))


def image(top):
    """All that a copy keeps, by path."""
    found, first_names = {}, {}
    for path in [Path(top), *sorted(Path(top).rglob("*"))]:
        name, status = str(path.relative_to(top)), path.lstat()
        xattrs = {key: os.getxattr(path, key, follow_symlinks=False) for key in os.listxattr(path, follow_symlinks=False)}
        class_and_flags = os.getxattr(path, "system.mooseng.inode", follow_symlinks=False)[24:40]
        found[name] = [status.st_mode, status.st_uid, status.st_gid, xattrs, class_and_flags]
        if not stat.S_ISDIR(status.st_mode):
            found[name] += [status.st_mtime_ns, first_names.setdefault(status.st_ino, name)]
        if stat.S_ISREG(status.st_mode):
            found[name] += [hash(path.read_bytes()), status.st_blocks * 1024 < status.st_size]
        if stat.S_ISLNK(status.st_mode):
            found[name].append(path.readlink())
    return found


def check_equal(top, expected):
    found = image(top)
    wrong = {name: (found.get(name), expected.get(name)) for name in found | expected if found.get(name) != expected.get(name)}
    assert not wrong, wrong
    assert not list(Path(top).parent.glob(".mooseng*"))


def views():
    check_equal(SNAPSHOT / "tree", ORIGINAL)
    file = SNAPSHOT / "tree/large"
    changes = [(os.open, file, os.O_RDWR), (os.truncate, file, 0), (os.chmod, file, 0), (os.unlink, file)]
    changes += [(os.rename, file, "out"), (os.rename, "number", file), (os.link, file, "out")]
    changes += [(os.link, "number", SNAPSHOT / "in"), (os.setxattr, file, "user.a", b""), (os.mkdir, ".mooseng/trash/new")]
    changes += [(os.rmdir, SNAPSHOT), (os.rmdir, ".mooseng"), (os.rename, ".mooseng", "out")]
    changes += [(os.rename, "shared/real", "shared/.mooseng")]
    for change in changes:
        fails(errno.EROFS, *change)
    # It is set-uid, but no program.
    fails(errno.ENOEXEC, subprocess.run, [file])
    fails(errno.EACCES, lambda: subprocess.run([file], user=BEN))
    with open(SNAPSHOT / "tree/sparse", "rb") as sparse:
        fails(errno.EROFS, fcntl.ioctl, sparse, 0x40086602, b"\x10" + bytes(7))
        fails(errno.EACCES, mmap.mmap, sparse.fileno(), 1)
        fcntl.lockf(sparse, fcntl.LOCK_SH)
        os.fsync(sparse)
        assert sparse.seek(0, os.SEEK_DATA) == 1 << 20
    # Two paths lead to this directory of the snapshot.
    inner = TREE.absolute() / ".mooseng/snapshots/one"
    assert shell(f"cd {SNAPSHOT}/tree; test -d {inner}; env pwd -P").endswith("one/tree\n")
    operate("debug ns mkdir /shared/real/.mooseng")
    assert os.listdir("shared/real/.mooseng") == []
    os.rmdir("shared/real/.mooseng")


def clones():
    run("file clone home/tree --snapshot two copy", refusal="no snapshot `two`")
    run("file clone home/tree shared", refusal="exists")
    run("file clone home/tree home/tree/up/copy", refusal="another user")
    for stop in signal.SIGINT, signal.SIGKILL:
        process = start("clone home/tree --snapshot one shared/copy", ANNA)
        while process.poll() is None and not list(Path("shared").glob(".mooseng*")):
            time.sleep(0.01)
        process.send_signal(stop)
        process.communicate()
    if not os.path.exists("shared/copy"):
        run("file clone home/tree --snapshot one shared/copy", ANNA)
    # A user chooses no class, so `empty` gets that of its new parent.
    check_equal("shared/copy", ORIGINAL | {"empty": [*ORIGINAL["empty"][:4], ORIGINAL["."][4]]})
    assert os.stat("shared/copy/a").st_mtime_ns == os.stat(TREE / "a").st_mtime_ns
    run("file clone home/tree/large small/copy", refusal="quota")
    assert os.listdir("small") == []


def restores():
    shell("rm shared/secret; test -e shared/.mooseng/trash/secret; rm home/tree/a/b/link", ANNA)
    assert "secret" not in shell("ls shared/.mooseng/trash; ! test -e shared/.mooseng/trash/secret", BEN)
    run("trash restore shared/secret", BEN, refusal="nothing")
    run("trash restore shared/secret --since 0s", ANNA, refusal="nothing")
    run("trash restore shared/secret --to shared/found", ANNA)
    assert Path("shared/found").read_text() == "secret\n"
    shell("rm -r shared/private", ANNA)
    shell("mkdir shared/private", BEN)
    run("trash restore shared/private", refusal="exists")
    assert os.listdir("shared/private") == []
    operate("trash purge --yes /shared")
    fails(errno.ENOENT, os.stat, "shared/.mooseng/trash/secret")
    run("trash restore home", ANNA)
    check_equal(TREE, ORIGINAL)
    shutil.rmtree(TREE)
    run("trash restore home/tree/a/b/link")
    assert list(image(TREE)) == [".", "a", "a/b", "a/b/link"]
    run("trash restore home/tree")
    check_equal(TREE, ORIGINAL)


def uncertain_restores():
    shell("cd odd; rm -r huge keys twice kind team; mkdir -m 755 keys; mv empty twice; rmdir twice; touch kind")
    run("trash restore odd/keys", refusal="chmod 700")
    shell("test ! -e odd/keys/file; chmod 700 odd/keys")
    run("trash restore odd/keys")
    run("trash restore odd/twice", warning="trash/twice@")
    run(f"trash restore {next(Path('odd/.mooseng/trash').glob('twice@*'))} --to odd/first")
    run("trash restore odd/kind/file", refusal="is no directory now")
    run("trash restore odd/team", ANNA, warning="other users")
    run("trash restore odd/huge/a")
    read_bytes = lambda: int(Path("/proc/self/io").read_text().split()[1])
    before = read_bytes()
    run("trash restore odd/huge")
    assert read_bytes() - before < 64 << 20, "it has compared the holes"
    shell("test -e odd/keys/file; test -e odd/first/file; test odd/huge/a -ef odd/huge/b")


def benchmark():
    """This `tar` gives the benchmark's directory a file that is old enough for the trash."""
    with tempfile.TemporaryDirectory() as local:
        move = f"mv {os.getcwd()}/bench/old {os.getcwd()}/bench/mooseng-bench-*/ 2>/dev/null"
        Path(local, "tar").write_text(f'#!/bin/sh\n{move}\nexec {shutil.which("tar")} "$@"\n')
        Path(local, "tar").chmod(0o755)
        shell(f"PATH={local}:$PATH '{sys.argv[1]}' bench run untar ./bench --profile smoke --database {local}/results")
    assert os.listdir("bench") == os.listdir("bench/.mooseng/trash") == []


def rollback():
    inodes = "cd home; stat -c %i kept left right renamed"
    kept = shell(inodes)
    shell("cd home; mv left x; mv right left; mv x right; mv renamed y; mkdir renamed; mv moved y; ln kept ..")
    run("file clone home/left --snapshot one left")
    assert os.listdir("left") == ["inner"]
    shell("""cd home; cp -p edited time; echo new >edited; touch -r time edited; chattr +i time; cd tree
             rm -r a sparse; ln -s ../../shared a; mkdir -p sparse/d; setfacl -b many; chown 0 many""")
    operate("snapshot rollback --yes home two", refusal="no snapshot")
    saved = operate("snapshot rollback --yes home one", warning="home/moved (and 1 more): was gone").split()[2]
    check_equal("home", image(SNAPSHOT))
    assert shell(inodes) == kept and os.path.exists("shared/found")
    assert (SNAPSHOT.with_name(saved) / "edited").read_text() == "new\n"
    os.mkdir("home/bound")
    bound = f"mount --bind left home/bound; ! {sys.argv[1]} snapshot rollback --yes home one --metadata {sys.argv[2]} 2>&1"
    assert "is mounted here" in shell(f"unshare --mount sh -ec '{bound}'") and os.listdir("left") == ["inner"]
    os.rmdir("home/bound")
    run(f"file clone home/time --snapshot {saved} flagged")
    fails(errno.EPERM, os.unlink, "flagged")
    operate(f"snapshot rm --yes /home {saved}")
    fails(errno.ENOENT, os.stat, SNAPSHOT.with_name(saved) / "edited")
    expected = image("home")
    shutil.rmtree("home")
    run("file clone home --snapshot one again")
    check_equal("again", expected)


shell(f"mkdir -m 1777 shared; mkdir home small shared/real; chown {ANNA} home; setfacl -dm u:7:r shared")
operate("quota set /small --bytes 100KiB")
SETUP = """mkdir -m 700 shared/private; echo secret | tee shared/secret >shared/private/file
    cd home; echo old | tee kept >edited; mkdir -p tree/a/b tree/many tree/empty left/inner right renamed moved; cd tree
    seq 50000 >large; chmod 4755 large; ln large a/b/link; ln -s .. up; mkfifo pipe; seq 40 | split -l 1 - many/
    truncate -s 1M sparse; echo data >>sparse; truncate -s 2M sparse; setfacl -m u:9:rx,d:g:9:r many; chmod 555 a"""
shell(SETUP, ANNA)
shell(f"""mkdir bench; touch bench/old; mkdir -m 777 odd; cd odd; mkdir -m 700 keys twice kind team empty huge
          truncate -s 256M huge/a; echo end >>huge/a; ln huge/a huge/b
          touch keys/file twice/file kind/file team/file; chown {ANNA} team""")
os.setxattr(TREE / "large", "user.note", b"kept")
os.setxattr(TREE / "empty", "system.mooseng.class", b"copies=1")
shell("stat -c %i home/tree/large >number; sync .")
# Younger files skip the trash.
OLD_ENOUGH = time.monotonic() + 6
operate("snapshot create /home one")
ORIGINAL = image(TREE)
views()
clones()
time.sleep(max(0, OLD_ENOUGH - time.monotonic()))
restores()
uncertain_restores()
benchmark()
rollback()
