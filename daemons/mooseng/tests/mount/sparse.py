"""Programs that skip holes must copy data that are only in a buffer or in a mapped page."""
import itertools
import mmap
import os
import subprocess

MIB = 1 << 20
COPIERS = ["cp {0} {0}.copy && cat {0}.copy", "tar cSf - {0} | tar xOf -"]
DATA = b"x" * 10_000
OFFSETS = [[0], [MIB + 5, 3 * MIB], [4 * MIB - len(DATA)]]

for number, case in enumerate(itertools.product(COPIERS, OFFSETS, [False, True])):
    copier, offsets, is_mapped = case
    expected = bytearray(4 * MIB)
    # A later child would inherit the descriptor, and flush the file by closing it.
    shell = subprocess.Popen("sh", stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    with open(f"sparse-{number}", "w+b") as file:
        file.truncate(len(expected))
        # A first open for reading may drop the cached pages, which would write them back.
        open(file.name).close()
        with mmap.mmap(file.fileno(), 0) as pages:
            for offset in offsets:
                expected[offset : offset + len(DATA)] = DATA
                if is_mapped:
                    pages[offset : offset + len(DATA)] = DATA
                else:
                    os.pwrite(file.fileno(), DATA, offset)
            assert shell.communicate(copier.format(file.name).encode())[0] == expected, case
