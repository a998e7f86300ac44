"""Runs the same random system calls on a local directory and on mounts of one file system, and compares the results.

usage, as root: acls.py SEED STEPS LOCAL MOUNT...
"""
import errno
import os
import random
import struct
import sys

ACCESS, DEFAULT = "system.posix_acl_access", "system.posix_acl_default"
IDS = [1000, 1001, 1002]
rng = random.Random(int(sys.argv[1]))
steps, local, mounts = int(sys.argv[2]), sys.argv[3], sys.argv[4:]


def acl():
    """Some are invalid, some equal a mode, and some have unsorted names."""
    share = rng.choice([0, 0.3, 0.3, 0.6])
    named = lambda tag: [(tag, id) for id in rng.sample(IDS, 3) if rng.random() < share]
    entries = [(1, 0), *named(2), (4, 0), *named(8)]
    entries += [(16, 0)] * (len(entries) > 2 or rng.random() < 0.2) + [(32, 0)]
    if rng.random() < 0.05:
        entries.remove(rng.choice(entries))
    bits = lambda: rng.choice([0, 1, 2, 3, 4, 5, 5, 6, 7, 7, 7, 7])
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHI", tag, bits(), id) for tag, id in entries)


def path():
    return "/".join(rng.choice("ab") for _ in range(rng.choice([1, 1, 2, 2, 3])))


def attributes(path):
    found = os.lstat(path)
    return oct(found.st_mode), found.st_uid, found.st_gid


def call():
    """Returns a name, whether root should mostly make the call, a function of the root directory, and arguments."""
    at, other, kind, value = path(), path(), rng.choice([ACCESS, ACCESS, DEFAULT]), acl()
    mode = rng.choice([0o777, 0o777, 0o2777, 0o1777, 0o666, 0o750, 0o2775, 0o707, 0o640])
    flags, wanted = rng.choice([os.O_RDONLY, os.O_WRONLY, os.O_RDWR]) | os.O_NONBLOCK, rng.randint(1, 7)
    uid, gid = rng.choice(IDS), rng.choice(IDS)
    calls = [
        (6, "set an ACL", True, lambda: os.setxattr(at, kind, value)),
        (1, "remove an ACL", True, lambda: os.removexattr(at, kind)),
        (2, "chmod", True, lambda: os.chmod(at, mode)),
        (1, "chown", True, lambda: os.chown(at, uid, gid)),
        (4, "mkdir", True, lambda: os.mkdir(at, mode)),
        (2, "create", False, lambda: os.close(os.open(at, os.O_CREAT | os.O_EXCL | flags, mode))),
        (1, "mkfifo", False, lambda: os.mkfifo(at, mode)),
        (2, "unlink", False, lambda: os.unlink(at)),
        (2, "rmdir", True, lambda: os.rmdir(at)),
        (2, "rename", False, lambda: os.rename(at, other)),
        (1, "touch", False, lambda: os.utime(at)),
        (1, "set an attribute", False, lambda: os.setxattr(at, "user.a", b"v")),
        (1, "get an attribute", False, lambda: os.getxattr(at, "user.a")),
        (6, "get an ACL", False, lambda: os.getxattr(at, kind)),
        (2, "list attributes", False, lambda: sorted(os.listxattr(at))),
        (4, "stat", False, lambda: attributes(at)),
        (5, "open", False, lambda: os.close(os.open(at, flags))),
        (5, "access", False, lambda: os.access(at, wanted, effective_ids=True)),
        (2, "list", False, lambda: sorted(os.listdir(at))),
    ]
    chosen = rng.choices(calls, [weight for weight, *_ in calls])[0]
    return *chosen[1:], (at, other, kind, value.hex(), oct(mode), flags, wanted, uid, gid)


def run(root, user, function):
    os.chdir(root)
    os.setgroups(user[2])
    os.setegid(user[1])
    os.seteuid(user[0])
    try:
        return True, function()
    except OSError as error:
        return False, errno.errorcode[error.errno]
    finally:
        os.seteuid(0)


for root in local, mounts[0]:
    os.chmod(root, 0o777)
succeeded = denied = 0
for step in range(steps):
    name, privileged, function, arguments = call()
    user = (rng.choice(IDS + [1003]), rng.choice([7, 7, 1000, 1001]), rng.choice([[], [], [1001], [1000, 1002]]))
    user = (0, 0, []) if rng.random() < (0.6 if privileged else 0.1) else user
    os.umask(rng.choice([0, 0o022, 0o077]))
    # The first half runs on one mount, which then keeps its leases.
    mount = rng.choice(mounts) if step > steps / 2 else mounts[0]
    expected, found = run(local, user, function), run(mount, user, function)
    if found != expected:
        sys.exit(f"step {step}: {name} {arguments} by {user} in {mount}: {found}, not {expected}")
    succeeded += expected[0]
    denied += expected[1] == "EACCES"
print(f"{succeeded} calls succeeded, {denied} were denied")
assert succeeded > steps / 8 and denied > steps / 50
