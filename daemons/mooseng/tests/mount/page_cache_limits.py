"""page_cache_limits.py DIRECTORY: what no FUSE server can do about the page cache, shown with a minimal one.

The server has one file, and lets the kernel cache no attributes. If a case fails on a newer kernel, a limit in
docs/manual/posix.md can go.
"""
import ctypes
import os
import struct
import sys
import threading

LOOKUP, FORGET, GETATTR, OPEN, READ, WRITE, INIT, BATCH_FORGET = 1, 2, 3, 14, 15, 16, 26, 42
INVAL_INODE, STORE = 2, 4
BIG_WRITES = 1 << 5
ROOT, ENOSYS, MNT_DETACH = 1, 38, 2

device = os.open("/dev/fuse", os.O_RDWR)
inode = ROOT
contents = bytearray()
requests = []
before_reply = {}


def send(code, unique, body):
    os.write(device, struct.pack("IiQ", 16 + len(body), code, unique) + body)


def invalidate():
    send(INVAL_INODE, 0, struct.pack("Qqq", inode, -1, 0))


def attributes(node):
    mode = 0o40755 if node == ROOT else 0o100644
    return struct.pack("6Q10I", node, len(contents), *[0] * 7, mode, 1, *[0] * 5)


def answer(opcode, node, body):
    if opcode == INIT:
        return struct.pack("4I2HI40x", 7, 31, 0, BIG_WRITES, 0, 0, 4096)
    if opcode == LOOKUP:
        return struct.pack("Q32x", inode) + attributes(inode)
    if opcode == GETATTR:
        return bytes(16) + attributes(node)
    if opcode == OPEN:
        return bytes(16)
    if opcode in (READ, WRITE):
        offset, size = struct.unpack_from("8xQI", body)
        return contents[offset : offset + size] if opcode == READ else struct.pack("I4x", size)


def serve():
    while True:
        try:
            request = os.read(device, 1 << 16)
        except OSError:
            return
        opcode, unique, node = struct.unpack_from("4xIQQ", request)
        if opcode in (FORGET, BATCH_FORGET):
            continue
        if node == inode:
            requests.append((opcode, request[40:]))
        before_reply.get(opcode, lambda: None)()
        reply = answer(opcode, node, request[40:])
        send(-ENOSYS if reply is None else 0, unique, reply or b"")


def an_invalidation_hides_a_larger_size(file):
    contents.extend(b"new")
    before_reply[GETATTR] = invalidate
    assert os.pread(file, 3, 3) == b""
    # The mount's remedy. It overwrites a byte of the page cache, so it is unsafe beside local writes.
    send(STORE, 0, struct.pack("QQI4x", inode, 5, 1) + b"w")
    assert os.pread(file, 3, 3) == b"new"


def an_invalidation_hides_a_smaller_size(file):
    del contents[1:]
    before_reply[GETATTR] = before_reply[READ] = invalidate
    assert os.pread(file, 9, 0) == b"o\0\0"


def sendfile_does_not_ask_for_the_size(file):
    contents.extend(b"new")
    invalidate()
    assert os.sendfile(os.memfd_create("target"), file, 3, 3) == 0
    assert not requests, requests


def cached_pages_never_expire(file):
    os.pread(file, 3, 0)
    contents[:] = b"new"
    requests.clear()
    assert os.pread(file, 3, 0) == b"old"
    assert not requests, requests


def an_append_by_flag_looks_like_an_overwrite(file):
    contents.extend(b"new")
    invalidate()
    os.pwritev(file, [b"x"], 0, os.RWF_APPEND)
    os.pwrite(file, b"x", 3)
    append, overwrite = (body for opcode, body in requests if opcode == WRITE)
    assert append == overwrite


def a_cached_append_comes_in_pieces(file):
    os.pwritev(file, [bytes(4_096)], 0, os.RWF_APPEND)
    pieces = [struct.unpack_from("8xQI", body) for opcode, body in requests if opcode == WRITE]
    assert pieces == [(3, 4_093), (4_096, 3)]


def the_offset_after_an_append_comes_from_the_old_size(file):
    contents.extend(b"new")
    before_reply[WRITE] = invalidate
    os.pwritev(file, [b"x"], -1, os.RWF_APPEND)
    assert os.lseek(file, 0, os.SEEK_CUR) == 4


CASES = [
    an_invalidation_hides_a_larger_size, an_invalidation_hides_a_smaller_size, sendfile_does_not_ask_for_the_size,
    cached_pages_never_expire, an_append_by_flag_looks_like_an_overwrite, a_cached_append_comes_in_pieces,
    the_offset_after_an_append_comes_from_the_old_size,
]

libc = ctypes.CDLL(None, use_errno=True)
point = os.fsencode(sys.argv[1])
options = b"fd=%d,rootmode=40000,user_id=0,group_id=0" % device
assert libc.mount(b"minimal", point, b"fuse", 0, options) == 0, os.strerror(ctypes.get_errno())
threading.Thread(target=serve, daemon=True).start()
try:
    for case in CASES:
        inode += 1
        contents[:] = b"old"
        before_reply.clear()
        file = os.open(f"{sys.argv[1]}/{case.__name__}", os.O_RDWR)
        requests.clear()
        try:
            case(file)
        finally:
            os.close(file)
finally:
    libc.umount2(point, MNT_DETACH)
