"""revoked_access.py HERE THERE MOUNT: another mount revokes a permission that the kernel has just checked.

HERE and THERE are two mounts, and MOUNT is the process that serves HERE. It is stopped while the requests arrive.
"""
import os
import signal
import subprocess
import sys
import time

HERE, THERE, MOUNT = *sys.argv[1:3], int(sys.argv[3])
USER = 1234
CALLS = {
    "lookup": lambda: os.stat("secret"),
    "create": lambda: os.open("new", os.O_CREAT),
    "mkdir": lambda: os.mkdir("new"),
    "tmpfile": lambda: os.open(".", os.O_TMPFILE | os.O_WRONLY),
    "getxattr": lambda: os.getxattr(".", "user.secret"),
    "opendir": lambda: os.open(".", os.O_RDONLY),
}
# The second way changes neither the mode nor the summary of the ACL.
WAYS = {"mode": ("chmod 777", "chmod 700"), "acl": (f"setfacl -m u:7:-,u:{USER}:rwx", f"setfacl -n -m u:{USER}:-")}


def start(directory, call):
    """Returns a process that has filled the kernel's caches, and makes the call when it is continued."""
    if process := os.fork():
        os.waitpid(process, os.WUNTRACED)
        return process
    os.setgroups([])
    os.setgid(USER)
    os.setuid(USER)
    os.chdir(directory)
    os.path.exists("new")
    signal.raise_signal(signal.SIGSTOP)
    try:
        call()
    except PermissionError:
        os._exit(0)
    os._exit(1)


def is_waiting(process):
    with open(f"/proc/{process}/stat") as stat:
        return stat.read().rsplit(") ")[-1][0] not in "RT"


cases = {f"{way}-{name}": call for way in WAYS for name, call in CALLS.items()}
for case in cases:
    os.mkdir(f"{THERE}/{case}", 0o700)
for way, (grant, _) in WAYS.items():
    subprocess.run(f"{grant} {way}-*", shell=True, check=True, cwd=THERE)
processes = {case: start(f"{HERE}/{case}", call) for case, call in cases.items()}
os.kill(MOUNT, signal.SIGSTOP)
try:
    while any(") T " not in open(f"{thread.path}/stat").read() for thread in os.scandir(f"/proc/{MOUNT}/task")):
        time.sleep(0.01)
    for process in processes.values():
        os.kill(process, signal.SIGCONT)
    while not all(map(is_waiting, processes.values())):
        time.sleep(0.01)
    for way, (_, revoke) in WAYS.items():
        subprocess.run(f"{revoke} {way}-*", shell=True, check=True, cwd=THERE)
    for case in cases:
        os.mkdir(f"{THERE}/{case}/secret")
        os.setxattr(f"{THERE}/{case}", "user.secret", b"1")
finally:
    os.kill(MOUNT, signal.SIGCONT)
permitted = [case for case, process in processes.items() if os.waitpid(process, 0)[1] != 0]
assert not permitted, permitted
