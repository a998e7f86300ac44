#!/usr/bin/env python3
"""tenant_tricks.py MOOSENG [CASE...]: tenants that use user namespaces, ACLs and forged uploads. Run it as root."""
import os
import struct
import subprocess
import sys
import time

sys.dont_write_bytecode = True
from botocore.exceptions import BotoCoreError, ClientError
from harness import report_cases, user, wait_for
from tenants import ANNA, BOB, MIB, TenantCluster, directory, error_of, last_line, write

ANY_ID = 0xFFFF_FFFF


def run_as(uid, *command):
    return subprocess.run(command, user=uid, group=uid, extra_groups=[], capture_output=True, text=True)


def acl(other, users=()):
    entries = [(1, 7, ANY_ID), *((2, 7, uid) for uid in users), (4, 5, ANY_ID), (16, 7, ANY_ID), (32, other, ANY_ID)]
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in entries)


def require_healthy(cluster):
    if not wait_for(cluster.is_healthy, 40, 1):
        raise RuntimeError(cluster.status())


def claim(cluster, node, name, size="16MiB"):
    """What the provisioner makes."""
    directory(node / name, mode=0o777)
    cluster.set_quota(f"/k8s/{name}", size, 4096)
    return node / name


def node_mount(cluster):
    directory(cluster.top / "k8s")
    return cluster.mount("/k8s", "rw squash=none quotas deny=mkdev classes=copies=2:copies=3:acme", write_behind="off")


def pod_unshares_and_chooses_class():
    """Root in a pod cannot change the class of its claim, also in a user namespace of its own."""
    with TenantCluster() as cluster:
        cluster.define_class("acme", "copies=2", has_key=True)
        own = claim(cluster, node_mount(cluster), "claim")
        cluster.set_class("/k8s/claim", "copies=3")
        found = []
        for prefix, text in ([], "copies=2"), (["unshare", "-Ur"], "copies=2"), (["unshare", "-Ur"], "acme"), (["unshare", "-Ur"], "class#1"):
            program = f"import os; os.setxattr('{own}', 'system.mooseng.class', b'{text}')"
            subprocess.run(["setpriv", "--bounding-set=-sys_admin", *prefix, sys.executable, "-c", program], capture_output=True)
            found.append(f"{' '.join([*prefix, text])}: {cluster.class_of('/k8s/claim')}")
        return all(line.endswith("copies=3") for line in found), "; ".join(found)


def user_unshares_and_moves_past_key():
    """On an operator's mount, a user in a namespace of its own moves no file into a key's directory, or out of it."""
    with TenantCluster() as cluster:
        home = directory(cluster.top / "home", ANNA)
        directory(home / "acme", ANNA)
        cluster.define_class("acme", "copies=2", has_key=True)
        cluster.set_class("/home/acme", "acme")
        with user(ANNA):
            os.mkdir(home / "closed")
            write(home / "closed/file", os.urandom(MIB))
            before = error_of(os.rename, home / "closed/file", home / "acme/file")
            os.chmod(home / "closed", 0o555)
        done = run_as(ANNA, "unshare", "-Ur", "perl", "-e", "rename $ARGV[0], $ARGV[1] or die $!", home / "closed/file", home / "acme/file")
        if done.returncode:
            return "cross-device" in done.stderr, last_line(done)
        cluster.erase_key("acme")
        after = error_of((cluster.mount() / "home/acme/file").read_bytes)
        return after, f"rename gives {before}, but succeeds after `unshare -Ur`; after the erasure, a read gives {after or 'the data'}"


def directory_carries_files_past_key():
    """A grant of the class `acme` lets no tenant keep files without that key in a directory that demands it."""
    with TenantCluster() as cluster:
        directory(directory(cluster.top / "home", ANNA) / "acme", ANNA)
        cluster.define_class("acme", "copies=2", has_key=True)
        cluster.set_class("/home/acme", "acme")
        home = cluster.mount("/home", "rw classes=acme")
        with user(ANNA):
            os.mkdir(home / "box")
            write(home / "box/file", os.urandom(MIB))
            filled = error_of(os.setxattr, home / "box", "system.mooseng.class", b"acme")
            move = error_of(os.rename, home / "box", home / "acme/box")
            os.mkdir(home / "new")
            empty = error_of(os.setxattr, home / "new", "system.mooseng.class", b"acme")
        seen = f"the choice gives {filled} for a directory with a file, and {empty or 'no error'} for an empty one"
        return filled and move and not empty, f"{seen}; the move gives {move}"


def acls_evade_quota():
    """An export with a quota of 1 MiB and 4,096 inodes, as the smallest claim has, cannot fill the metadata."""
    with TenantCluster(metadata_budget="24MiB", groups=1) as cluster:
        directory(cluster.top / "anna", ANNA)
        directory(cluster.top / "bob", BOB)
        cluster.set_quota("/anna", "1MiB", 4096)
        anna, bob = cluster.mount("/anna"), cluster.mount("/bob")
        with user(BOB):
            for number in range(2000):
                (bob / str(number)).touch()
        require_healthy(cluster)
        with user(ANNA):
            os.setxattr(anna, "system.posix_acl_default", acl(5, range(5000, 5507)))
            count = next(n for n in range(5000) if error_of(os.mkdir, anna / str(n)))
        time.sleep(3)
        with user(BOB):
            refusal = error_of(write, bob / "file", b"contents")
        as_root = error_of(write, cluster.mount("/bob", "rw squash=none") / "root", b"contents")
        status = cluster.status()
        seen = f"after {count} mkdirs, a neighbour's create gives {refusal}, and the first of another export's root {as_root}"
        return not refusal and not as_root and status.startswith("HEALTHY"), f"{seen}; {status[:200]}"


def acls_in_trash_evict_neighbour():
    """The trash may take 1.6 MiB. That is 200 directories with large ACLs, and a neighbour with less than half keeps all."""
    with TenantCluster(metadata_budget="16MiB", groups=1) as cluster:
        directory(cluster.top / "anna", ANNA)
        directory(cluster.top / "bob", BOB)
        cluster.set_quota("/anna", "1MiB", 500)
        anna, bob = cluster.mount("/anna"), cluster.mount("/bob")

        def come_and_go(uid, home, count, make, remove):
            with user(uid):
                made = [n for n in range(count) if not error_of(make, home / str(n))]
                time.sleep(6)
                for number in made:
                    remove(home / str(number))
            subprocess.run(["sync", home])

        kept = lambda name: len(os.listdir(cluster.top / name / ".mooseng/trash"))
        come_and_go(BOB, bob, 1500, lambda path: path.touch(), os.unlink)
        before = kept("bob")
        with user(ANNA):
            os.setxattr(anna, "system.posix_acl_default", acl(5, range(5000, 5507)))
        for _ in range(4):
            come_and_go(ANNA, anna, 450, os.mkdir, os.rmdir)
        wait_for(lambda: kept("bob") < before, 8, 2)
        seen = f"Bob's trash has {kept('bob')} of {before} files, and Anna's {kept('anna')} directories"
        return kept("bob") == before and kept("anna") <= 200, seen


def trash_of_many_users_evicts_neighbour():
    """An export spreads its trash over 30 users, in directories of other groups. A neighbour with less keeps all."""
    with TenantCluster(metadata_budget="16MiB", groups=2, remote_directories=100) as cluster:
        directory(cluster.top / "anna", mode=0o777)
        directory(cluster.top / "bob", BOB)
        cluster.set_quota("/anna", "4MiB", 100)
        anna, bob = cluster.mount("/anna"), cluster.mount("/bob")
        with user(BOB):
            for number in range(600):
                (bob / str(number)).touch()
        homes = {uid: anna / str(uid) for uid in range(2000, 2030)}
        for uid, home in homes.items():
            with user(uid):
                os.mkdir(home)
                write(home / "file", b"")
                for name in "user.a", "user.b":
                    os.setxattr(home / "file", name, bytes(60_000))
        # The allowances end, so no group knows the quota over its directories.
        time.sleep(20)
        with user(BOB):
            for number in range(600):
                os.unlink(bob / str(number))
        subprocess.run(["sync", bob])
        for uid, home in homes.items():
            with user(uid):
                os.unlink(home / "file")
        kept = lambda name: len(os.listdir(cluster.top / name / ".mooseng/trash"))
        kept_by_anna = lambda: sum(kept(f"anna/{uid}") for uid in homes)
        wait_for(lambda: kept("bob") < 600, 10, 1)
        return kept("bob") == 600 and kept_by_anna() < 30, f"Bob's trash has {kept('bob')} of 600 files, and Anna's {kept_by_anna()} of 30"


def unnamed_xattrs_evade_quota_in_volume():
    """In a volume, too, the attributes of files without a name stay within the quota."""
    with TenantCluster() as cluster:
        cluster.run_printed("region", "init", "paris")
        cluster.volume_create("/vol", mode="home")
        directory(cluster.top / "vol/home", ANNA)
        cluster.set_quota("/vol/home", "1MiB", 10)
        home, files, stored = cluster.mount("/vol/home"), [], 0
        with user(ANNA):
            for _ in range(100):
                time.sleep(0.1)
                if error_of(lambda: files.append(os.open(home, os.O_TMPFILE | os.O_RDWR))):
                    break
                stored += sum(60_000 for name in ("user.a", "user.b") if not error_of(os.setxattr, files[-1], name, bytes(60_000)))
        for file in files:
            os.close(file)
        return stored <= 3 * MIB, f"under a quota of 1 MiB and 10 inodes, {len(files)} files hold {stored / MIB:.1f} MiB after 10 s"


def s3_forged_upload_destroys_files():
    """An export that may neither remove nor truncate cannot make another key destroy files for good."""
    with TenantCluster() as cluster:
        data = directory(directory(cluster.top / "s3") / "data", ANNA)
        write(directory(data / "inbox", BOB, mode=0o733) / "secret", b"contents")
        os.chown(data / "inbox/secret", BOB, BOB)
        os.chmod(data / "inbox/secret", 0o600)
        bucket, service = cluster.mount("/s3", "rw deny=unlink:rmdir:truncate:write") / "data", cluster.s3("/s3", "rw squash=none")
        time.sleep(6)
        with user(ANNA):
            record = b"\2" + struct.pack(">H", 1) + b"x" + bytes(4)
            refusal = error_of(os.setxattr, bucket / "inbox", "user.s3", record)
            name = f".s3-{time.time_ns():016x}{0:016x}"
            refusal = refusal or error_of(os.rename, bucket / "inbox", bucket / name)
        # The usual job that frees abandoned uploads. After 7 days, any listing does the same.
        uploads = service.list_multipart_uploads(Bucket="data").get("Uploads", [])
        for upload in uploads:
            service.abort_multipart_upload(Bucket="data", Key=upload["Key"], UploadId=upload["UploadId"])
        found = subprocess.run(["find", data, data / ".mooseng/trash", "-name", "secret*", "-printf", "%s "], capture_output=True, text=True).stdout
        return "8" in found.split(), f"Anna gets {refusal or 'no error'}, and {len(uploads)} upload is aborted; Bob's 8 bytes now have, live or in the trash, the sizes [{found.strip()}]"


def s3_directory_breaks_upload_listing():
    """One user's directory does not make another key's listing of uploads fail."""
    with TenantCluster() as cluster:
        data = directory(directory(cluster.top / "s3") / "data", mode=0o1777)
        client = cluster.s3("/s3", f"rw squash=all uid={BOB} gid={BOB}")
        client.create_multipart_upload(Bucket="data", Key="own")
        with user(ANNA):
            os.makedirs(data / f"anna/.s3-{time.time_ns():016x}{0:016x}")
            os.chmod(data / "anna", 0o744)
        objects, uploads = (error_of(call, Bucket="data") for call in (client.list_objects_v2, client.list_multipart_uploads))
        return not objects and not uploads, f"the listing of objects gives {objects or 'no error'}, and that of uploads {uploads or 'no error'}"


def s3_delete_drops_acl():
    """DELETE of `dir/` leaves a directory to which a mount has given a default ACL and an owner."""
    with TenantCluster() as cluster:
        private = directory(directory(directory(cluster.top / "s3") / "data", ANNA) / "private", ANNA)
        os.setxattr(private, "system.posix_acl_default", acl(0, [BOB]))
        client = cluster.s3("/s3", f"rw squash=all uid={ANNA} gid={ANNA}")
        modes = []
        for _ in range(2):
            client.put_object(Bucket="data", Key="private/file", Body=b"contents")
            modes.append(os.stat(private / "file").st_mode & 0o777)
            for key in "private/file", "private/":
                client.delete_object(Bucket="data", Key=key)
        return modes[0] == modes[1], f"a new object has the mode {modes[0]:o} before the DELETE, and {modes[1]:o} after it"


CASES = [
    pod_unshares_and_chooses_class,
    user_unshares_and_moves_past_key,
    directory_carries_files_past_key,
    acls_evade_quota,
    acls_in_trash_evict_neighbour,
    trash_of_many_users_evicts_neighbour,
    unnamed_xattrs_evade_quota_in_volume,
    s3_forged_upload_destroys_files,
    s3_directory_breaks_upload_listing,
    s3_delete_drops_acl,
]

if __name__ == "__main__":
    report_cases(CASES, EOFError, ClientError, BotoCoreError)
