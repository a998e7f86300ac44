"""Stages and compression."""
import os
import shutil

from four_groups import LARGE_MIB, MIB, write
from harness import Writer, run, wait_until

FILE_BYTES = LARGE_MIB * MIB


def fio(path, *options):
    job = f"--name=f --size={FILE_BYTES} --bs=256k --fallocate=none --verify=crc32c --verify_state_save=0"
    run("fio", *job.split(), f"--filename={path}", *options)


def verify(path):
    fio(path, "--rw=read", "--direct=1", "--readonly")


def make_directory(cluster, name, *stages):
    """Returns a new directory in a new class of the same name."""
    cluster.class_create(name, *stages, yes=True)
    (cluster.point / name).mkdir()
    cluster.class_set(f"/{name}", name)
    return cluster.point / name


def summary(cluster, name):
    return next(one for one in cluster.class_ls.json()["classes"] if one["name"] == name)


def stage_bytes(cluster, name):
    return [stage["bytes"] for stage in summary(cluster, name)["stages"]]


def restore(cluster, backup):
    """All metadata servers lose their disks. Returns a new mount."""
    run("umount", cluster.point)
    cluster.stop_up()
    for directory in cluster.data.glob("meta-?"):
        identity = (directory / "identity").read_bytes()
        shutil.rmtree(directory)
        directory.mkdir(0o700)
        if directory.name != "meta-1":
            (directory / "identity").write_bytes(identity)
    cluster.variables["MOOSENG_CREDENTIALS"] = cluster.data / "credentials"
    cluster.cluster_restore(backup, **cluster.restore_flags())
    cluster.spawn_up(cluster.up.args)
    wait_until("the restore is confirmed", lambda: cluster.cluster_confirm.succeeds(yes=True))
    return cluster.mount(name="restored")


def shared_through_stages(cluster):
    """A file, ten copies, a snapshot and a backup go from copies=3 to ec=4+2."""
    cluster.start(chunks=6)
    top = make_directory(cluster, "media", "copies=3", "after=9d ec=4+2")
    paths = [top / "file"]
    fio(paths[0], "--rw=write", "--end_fsync=1")
    for number in range(10):
        (top / str(number)).mkdir()
        paths.append(top / str(number) / "copy")
        run("cp", paths[0], paths[-1])
    paths.append(cluster.snapshot("/media", "before") / "file")
    cluster.backup_create(cluster.root / "backup")

    def has_moved():
        return stage_bytes(cluster, "media") == [0, FILE_BYTES]

    reader = Writer(lambda step: verify(paths[step % len(paths)]))
    with cluster.faults():
        cluster.class_create("media", "copies=3", "after=1s ec=4+2", yes=True)
        wait_until("all slices are in the second stage", has_moved)
    reader.finish(steps=len(paths))

    # The backup has the first definition, and the first parts.
    point = restore(cluster, cluster.root / "backup")
    paths = [point / path.relative_to(cluster.point) for path in paths]
    verify(paths[0])
    wait_until("all slices are in the first stage", lambda: stage_bytes(cluster, "media") == [FILE_BYTES, 0])
    cluster.backup_release(yes=True)
    cluster.class_create("media", "copies=3", "after=1s ec=4+2", yes=True)
    wait_until("the old parts are deleted", lambda: has_moved() and cluster.stored_bytes() < 1.6 * FILE_BYTES)
    print(f"twelve views of a file take {cluster.stored_bytes() / FILE_BYTES:.2f} times its size")
    for path in paths:
        verify(path)
    cluster.fsck(verify=True)


def compression(cluster):
    cluster.start()
    compressible = "--buffer_compress_percentage=75", "--buffer_compress_chunk=4k", "--refill_buffers"
    for codec in "lz4", "zstd":
        path = make_directory(cluster, codec, f"copies=2 {codec}") / "file"
        before = cluster.stored_bytes()
        with cluster.faults():
            fio(path, "--rw=write", "--end_fsync=1", *compressible)
            verify(path)
        wait_until("the file is reported", lambda: stage_bytes(cluster, codec) == [FILE_BYTES])
        stored = summary(cluster, codec)["stages"][0]["stored_bytes"]
        print(f"{codec} stores {stored / FILE_BYTES:.0%}")
        wait_until("it takes under 40 %", lambda: stored < cluster.stored_bytes() - before < 0.4 * 2 * FILE_BYTES)
    # Small overwrites split the blocks.
    fio(path, "--rw=randwrite", "--bs=4k", "--io_size=4m", "--direct=1", *compressible)
    cluster.check_all_returns()


def slice_memory(cluster):
    """Prints the figures of docs/manual/sizing.md."""
    cluster.start()
    count = 8 * LARGE_MIB
    data = os.urandom(68 << 10)

    def measure(what, work, is_done):
        before = cluster.memory_bytes()
        work()
        wait_until(f"{what} is stored", is_done)
        each = (cluster.memory_bytes() - before) / count
        print(f"{what}: {each:.0f} bytes of metadata")
        assert 0 < each < 400

    def has_two_parts_each():
        return sum(disk["parts"] or 0 for disk in cluster.status_json()["chunk_servers"]) == 2 * count

    def has_grown_by(extra):
        stored = summary(cluster, "sized")["stages"][0]["stored_bytes"]
        return stored == count * (len(data) + extra) and has_two_parts_each()

    top = make_directory(cluster, "sized", "copies=2")
    measure("a file with one slice", lambda: [write(top / str(name), data) for name in range(count)], lambda: has_grown_by(0))
    measure("a key and an alias", lambda: cluster.key_create("default"), lambda: has_grown_by(17 * 16))


CASES = [shared_through_stages, compression, slice_memory]
