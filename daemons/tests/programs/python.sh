#!/usr/bin/env bash
# python.sh DIRECTORY: runs Python's file-related test modules in DIRECTORY.
# Needs: /usr/bin/python3:python3 /usr/lib/python3*/test/test_os.py:^libpython3[.0-9]*-testsuite$
. "$(dirname "$0")/cases.sh"
dir=${1:?usage: python.sh DIRECTORY}/python.$$
mkdir "$dir"
export TMPDIR=$dir

for module in os posix shutil mmap tempfile glob pathlib file fileio fcntl genericpath filecmp mailbox zipfile \
    tarfile dbm bz2 fileinput shelve unicode_file_functions import zipimport; do
    check "python: test_$module" timeout 200 /usr/bin/python3 -m test --tempdir "$dir" -W "test_$module"
done
rm -rf "$dir"
exit $failures
