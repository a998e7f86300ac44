"""page_cache.py HERE THERE MOUNT CHUNKS [CASE...]: the page cache of one mount while another one writes.

HERE and THERE are two mounts. MOUNT is the process that serves HERE, and CHUNKS are all chunk servers, with commas.
"""
import contextlib
import ctypes
import errno
import mmap
import os
import signal
import struct
import subprocess
import sys
import threading
import time

HERE, THERE = sys.argv[1:3]
MOUNT, CHUNKS = ([int(process) for process in processes.split(",")] for processes in sys.argv[3:5])
PAGE = mmap.PAGESIZE
RWF_NOAPPEND = 0x20
descriptors = []


def open_at(mount, flags):
    descriptors.append(os.open(f"{mount}/{name}", flags))
    return descriptors[-1]


def create(data):
    """The first descriptor of a file uses the page cache, unless another mount has the file open for writing."""
    with open(f"{HERE}/{name}", "wb") as file:
        file.write(data)


def stored():
    with open(f"{THERE}/{name}", "rb") as file:
        return file.read()


@contextlib.contextmanager
def stopped(processes):
    for process in processes:
        os.kill(process, signal.SIGSTOP)
    try:
        yield
    finally:
        for process in processes:
            os.kill(process, signal.SIGCONT)


def follow_a_busy_writer(flags=os.O_RDONLY):
    """Each further write invalidates the attributes, and the kernel ignores the size in an overlapping reply."""
    create(b"")
    reader = open_at(HERE, flags)
    program = (
        "import itertools, os, sys, time\n"
        "log = os.open(sys.argv[1], os.O_WRONLY)\n"
        "for i in itertools.count(): os.write(log, b'%06d\\n' % i); os.write(1, b'x'); time.sleep(0.001)\n"
    )
    with subprocess.Popen([sys.executable, "-c", program, f"{THERE}/{name}"], stdout=subprocess.PIPE) as writer:
        try:
            last = -1
            for _ in range(100):
                last += len(os.read(writer.stdout.fileno(), 1 << 16))
                seen = os.pread(reader, 7, 7 * last)
                assert seen == b"%06d\n" % last, f"record {last}: {seen!r}"
        finally:
            writer.kill()


def follow_during_stat(flags=os.O_RDONLY):
    """The kernel also ignores a reply if it has applied another one since the request."""
    create(b"")
    reader = open_at(HERE, flags)
    writer = open_at(THERE, os.O_WRONLY)
    program = "import os, sys, time\nwhile True: os.stat(sys.argv[1]); time.sleep(0.0005)"
    with subprocess.Popen([sys.executable, "-c", program, f"{HERE}/{name}"]) as other:
        try:
            for number in range(100):
                os.write(writer, b"%06d\n" % number)
                seen = os.read(reader, 7)
                assert seen == b"%06d\n" % number, f"record {number}: {seen!r}"
        finally:
            other.kill()


def follow_as_a_writer():
    follow_during_stat(os.O_RDWR)
    os.close(descriptors.pop())
    follow_a_busy_writer(os.O_RDWR)


def read_after_a_truncation():
    """A recall overlaps the short read, so the kernel ignores its length."""
    create(b"o" * 100_000)
    reader = open_at(HERE, os.O_RDONLY)
    os.truncate(f"{THERE}/{name}", 10)
    seen = []
    thread = threading.Thread(target=lambda: seen.append(os.pread(reader, 20, 0)))
    with stopped(CHUNKS):
        thread.start()
        thread.join(0.5)
        os.utime(f"{THERE}/{name}")
    thread.join()
    assert seen == [b"o" * 10], seen


def read_beside_a_hung_read():
    """An invalidation stops at the first locked page. The pages behind it must go, too."""
    last = 4 << 20
    create(b"o" * (last + PAGE))
    reader = open_at(HERE, os.O_RDONLY)
    os.posix_fadvise(reader, 0, 0, os.POSIX_FADV_DONTNEED)
    assert os.pread(reader, 3, last) == b"ooo"
    with stopped(CHUNKS):
        os.posix_fadvise(reader, 0, PAGE, os.POSIX_FADV_WILLNEED)
        time.sleep(0.2)
        writer = open_at(THERE, os.O_WRONLY)
        seen = {}
        threads = []
        for offset in (last, 0):
            os.pwrite(writer, b"new", offset)
            threads.append(threading.Thread(target=lambda at=offset: seen.update({at: os.pread(reader, 3, at)})))
        for thread in threads:
            thread.start()
            thread.join(0.2)
    for thread in threads:
        thread.join()
    assert seen == {0: b"new", last: b"new"}, seen


def write_over_dirty_pages(pages, open_writer):
    with mmap.mmap(descriptors[0], 0) as view:
        for page in range(pages):
            view[page * PAGE : page * PAGE + 6] = b"mapped"
        writer = open_writer()
        os.pwrite(writer, b"written", (pages - 1) * PAGE + 3)
        os.fsync(writer)
        view.flush()
    data = stored()
    assert data[-PAGE:][:10] == b"mapwritten", data[-PAGE:][:10]
    assert data.count(b"mapped") == pages - 1


def dirty_pages_precede_a_new_writer():
    create(bytes(500 * PAGE))
    open_at(HERE, os.O_RDWR)
    write_over_dirty_pages(500, lambda: open_at(THERE, os.O_WRONLY))


def dirty_pages_precede_an_earlier_writer():
    create(bytes(500 * PAGE))
    open_at(HERE, os.O_RDWR)
    writer = open_at(THERE, os.O_WRONLY)
    write_over_dirty_pages(500, lambda: writer)


def two_mappings_share_a_page():
    create(bytes(PAGE))
    with mmap.mmap(open_at(HERE, os.O_RDWR), 0) as here, mmap.mmap(open_at(THERE, os.O_RDWR), 0) as there:
        for number in range(40):
            (here, there)[number % 2][number] = number
        here.flush()
        there.flush()
    assert stored()[:40] == bytes(range(40)), stored()[:40]


def dirty_pages_of_a_frozen_mount_are_fenced():
    create(bytes(PAGE))
    with mmap.mmap(open_at(HERE, os.O_RDWR), 0) as view:
        view[:6] = b"mapped"
        with stopped(MOUNT):
            writer = open_at(THERE, os.O_WRONLY)
            os.pwrite(writer, b"written", 100)
            os.fsync(writer)
        try:
            view.flush()
        except OSError as error:
            assert error.errno == errno.EIO, error
        else:
            assert stored()[:6] == b"mapped", "msync has hidden a loss"
    assert stored()[100:107] == b"written", "the page has replaced a later write"


def append_by_flag():
    """The kernel turns RWF_APPEND into a write at the size that it saw last."""
    create(b"")
    writers = [open_at(mount, os.O_RDWR) for mount in (HERE, THERE)]
    records = [b"%06d\n" % number for number in range(21)]
    for number, record in enumerate(records[:-1]):
        os.pwritev(writers[number % 2], [record], 0, os.RWF_APPEND)
    # The remaining writer gets a delegation again. Its kernel still has an old size.
    os.close(descriptors.pop())
    time.sleep(1.2)
    os.pread(writers[0], 1, 0)
    os.pwritev(writers[0], [records[-1]], 0, os.RWF_APPEND)
    assert stored() == b"".join(records), stored()
    assert os.pread(writers[0], PAGE, 0) == b"".join(records)


def overwrite_by_flag():
    create(b"old end")
    try:
        os.pwritev(open_at(HERE, os.O_WRONLY | os.O_APPEND), [b"new"], 0, RWF_NOAPPEND)
    except OSError as error:
        assert error.errno == errno.EOPNOTSUPP, error  # before Linux 6.9
    else:
        assert stored() == b"new end", stored()


def submit_write(descriptor, data, offset, flags):
    """Writes with io_submit(2), whose flags /proc does not show. Returns the length, or the negative errno."""
    setup, destroy, submit, wait = (206, 207, 209, 208) if os.uname().machine == "x86_64" else (0, 1, 2, 4)
    call, one = ctypes.CDLL(None).syscall, ctypes.c_long(1)
    context, source, event = ctypes.c_ulong(), ctypes.create_string_buffer(data), ctypes.create_string_buffer(32)
    request = struct.pack("12xIH2xI3Q16x", flags, 1, descriptor, ctypes.addressof(source), len(data), offset)
    assert call(setup, one, ctypes.byref(context)) == 0
    if call(submit, context, one, ctypes.byref(ctypes.c_char_p(request))) != 1:
        return -errno.EOPNOTSUPP
    assert call(wait, context, one, one, event, None) == 1
    call(destroy, context)
    return struct.unpack("16xq8x", event)[0]


def a_hidden_flag_replaces_nothing():
    for flags in (0, os.O_DIRECT):
        create(b"")
        writer = open_at(HERE, os.O_WRONLY | flags)
        assert submit_write(writer, b"one ", 0, os.RWF_APPEND) == 4
        os.write(open_at(THERE, os.O_WRONLY | os.O_APPEND), b"two ")
        for _ in range(2):
            assert submit_write(writer, b"lost", 0, os.RWF_APPEND) == -errno.ESTALE, stored()
        os.fstat(writer)
        assert submit_write(writer, b"three", 0, os.RWF_APPEND) == 5
        assert submit_write(writer, b"TWO", 4, 0) == 3
        appender = open_at(HERE, os.O_WRONLY | os.O_APPEND | flags)
        assert submit_write(appender, b"lost", 0, RWF_NOAPPEND) == -errno.EOPNOTSUPP, stored()
        assert stored() == b"one TWO three", stored()


def long_direct_appends_keep_their_order():
    writer = open_at(HERE, os.O_CREAT | os.O_WRONLY | os.O_APPEND | os.O_DIRECT)
    reader = open_at(HERE, os.O_RDONLY)
    pieces = [b"%06d\n" % number for number in range(1_024)]  # A request has up to 256 of them.
    for number in range(100):
        length = os.writev(writer, pieces)
        assert os.pread(reader, length, number * length) == b"".join(pieces), f"append {number}"


def sendfile_after_open():
    """The open makes the writer commit, after the kernel has looked up the size. `sendfile` never asks again."""
    writer = open_at(THERE, os.O_CREAT | os.O_WRONLY)
    target = os.memfd_create("target")
    for number in range(1, 6):
        os.write(writer, b"record\n")
        sent = os.sendfile(target, open_at(HERE, os.O_RDONLY), 0, PAGE)
        assert sent == 7 * number, f"{sent} of {7 * number} bytes"
        os.close(descriptors.pop())


def every_read_asks_the_mount():
    """Needs the option `direct-io`."""
    create(b"old")
    reader = open_at(HERE, os.O_RDONLY)
    assert os.pread(reader, 3, 0) == b"old"
    thread = threading.Thread(target=os.pread, args=(reader, 3, 0))
    with stopped(MOUNT):
        while any(") T " not in open(f"{task.path}/stat").read() for task in os.scandir(f"/proc/{MOUNT[0]}/task")):
            time.sleep(0.01)
        thread.start()
        thread.join(0.2)
        assert thread.is_alive(), "a frozen mount has served a read"
    thread.join()


CASES = [
    follow_a_busy_writer, follow_during_stat, dirty_pages_precede_a_new_writer, dirty_pages_precede_an_earlier_writer,
    two_mappings_share_a_page, append_by_flag, overwrite_by_flag, sendfile_after_open, read_beside_a_hung_read,
    follow_as_a_writer, read_after_a_truncation, a_hidden_flag_replaces_nothing, long_direct_appends_keep_their_order,
    dirty_pages_of_a_frozen_mount_are_fenced,
]

failures = 0
for case in [globals()[case] for case in sys.argv[5:]] or CASES:
    name = f"{case.__name__}-{time.monotonic_ns()}"
    try:
        case()
        print(f"ok    {case.__name__}", file=sys.stderr)
    except (AssertionError, OSError) as error:
        failures += 1
        print(f"FAIL  {case.__name__}: {error}", file=sys.stderr)
    while descriptors:
        with contextlib.suppress(OSError):
            os.close(descriptors.pop())
sys.exit(failures)
