"""Encryption at rest: what the disks reveal, rotation under load, erasure, and a wrong master key."""
import errno
import os
import subprocess
import time
from pathlib import Path

from four_groups import LARGE_MIB, MIB, age, check_equal, shell, write
from harness import Writer, run, wait_until

MARKER = b"no disk may have this line\n"


def marked(length):
    return (MARKER * (length // len(MARKER) + 1))[:length]


def files_with(text, *paths):
    return subprocess.run(["grep", "-rlsF", text.strip(), *paths], stdout=subprocess.PIPE, text=True).stdout.split()


def keys(cluster):
    def counted():
        report = cluster.key_ls.json()
        return report["erased"] and report

    return wait_until("all groups count their slices", counted)


def wait_for_state(cluster, version, state):
    states = lambda: {row["version"]: row["state"] for row in keys(cluster)["versions"]}
    wait_until(f"version {version} is {state}", lambda: states()[version] == state)


def start_encrypted(cluster):
    """Returns a mount with a disk cache, which has known of the key from its start."""
    cluster.start()
    cluster.key_create("default")
    return cluster.mount(name="cached", cache_dir=cluster.root / "cache")


def keys_rotate_under_load(cluster):
    point, source = start_encrypted(cluster), cluster.root / "source"
    for number in range(100):
        (source / str(number % 10)).mkdir(parents=True, exist_ok=True)
        (source / f"{number % 10}/{number}").write_bytes(marked(30 + 20 * number**2))
    shell("tar c --format posix -f ../source.tar .", source)
    fio = f"fio --name large --size {LARGE_MIB // 4}m --bs 64k --rw randwrite --verify crc32c --verify_state_save 0 --end_fsync 1"

    def load(step):
        shell(f"mkdir -p work/{step}; cd work; tar xf {source}.tar -C {step}; {fio}", point)
        write(point / f"work/synced-{step}", marked(3_000))

    load("first")
    cluster.snapshot_create("/work", "before")
    with cluster.faults():
        writer = Writer(load, sleep_seconds=2)
        for version in 1, 2:
            cluster.key_destroy.check_refused("is the current one", "default", version, yes=True)
            cluster.key_rotate("default", rewrite=True)
            # It must be refused until it is harmless.
            wait_until("the version is destroyed", lambda: cluster.key_destroy.succeeds("default", version, yes=True))
        writer.wait_for_progress(1)
        writer.finish()
    write(point / "inline", marked(3_000))
    cluster.backup_create(cluster.root / "backup")
    fresh = cluster.mount(name="fresh", cache_dir=cluster.root / "fresh-cache")
    for tree in ".mooseng/snapshots/before/first", *range(writer.done):
        check_equal(source, fresh / f"work/{tree}")
    shell(f"{fio} --verify_only", fresh / "work")
    cluster.cache_warm(fresh / "work/first")
    report = keys(cluster)
    assert report["erased"]["slices"] == report["without_key"]["slices"] == 0, report
    places = [cluster.root / name for name in ("data", "cache", "fresh-cache", "backup")]
    assert files_with("synced-first", *places), "names are not encrypted"
    assert not (found := files_with(MARKER, *places)), found
    cluster.fsck()


def keys_follow_their_format(cluster):
    """The data are older than the key, and a backup holds them."""
    point, data = cluster.start(), cluster.root / "data"
    write(point / "file", marked(2 * MIB))
    assert files_with(MARKER, data)
    cluster.key_create("default")
    wait_until("the plain parts are gone", lambda: not files_with(MARKER, data))
    cluster.backup_create(cluster.root / "backup")
    plain, master = marked(2 * MIB), data / "credentials/master.key"
    decrypt = Path(__file__).with_name("decrypt")
    secrets, text = run(decrypt, master, cluster.root / "backup", next(data.rglob("*.part"))).split("\n", 1)
    assert text.encode() == plain
    for path in filter(os.path.isfile, data.glob("meta-1/**/*")):
        assert not any(bytes.fromhex(secret) in path.read_bytes() for secret in secrets.split()), path

    cluster.key_rotate("default")
    cluster.key_destroy.check_refused("--rewrite", "default", 1, yes=True)
    cluster.key_rotate("default", rewrite=True)
    wait_for_state(cluster, 1, "held")
    cluster.key_destroy.check_refused("only backups", "default", 1, yes=True)
    cluster.backup_release(yes=True)
    wait_for_state(cluster, 1, "unused")
    cluster.key_destroy("default", 1, yes=True)
    assert (cluster.mount(name="fresh") / "file").read_bytes() == plain


def keys_erase_one_customer(cluster):
    point = start_encrypted(cluster)
    cluster.class_create.check_refused("security key create acme", "acme", "copies=2", key="acme")
    cluster.key_create("acme")
    cluster.key_create.check_refused("exists", "acme")
    cluster.class_create("acme", "copies=2", key="acme")
    shell("mkdir acme other", point)
    cluster.class_set("/acme", "acme")
    lengths = {"large": MIB, "small": 100}
    for directory in "other", "acme":
        for name, length in lengths.items():
            write(point / directory / name, marked(length))
    cluster.snapshot_create("/acme", "before")
    cluster.key_destroy.check_refused("still get acme", "acme", yes=True)
    cluster.key_destroy.check_refused("has no version 1", "acme", 1, erase=True, yes=True)
    cluster.key_destroy("acme", erase=True, yes=True)
    write(point / "acme/new", marked(100))
    fresh = cluster.mount(name="fresh")
    for name, length in lengths.items():
        assert (fresh / "other" / name).read_bytes() == marked(length)
        for directory in "acme", "acme/.mooseng/snapshots/before":
            try:
                raise AssertionError((fresh / directory / name).read_bytes()[:100])
            except OSError as error:
                assert error.errno == errno.EIO, error
    assert "erased with their key" in cluster.status()
    assert sorted(cluster.file_find(unreadable=True).split()) == ["/acme/large", "/acme/small"]
    assert "key is destroyed" in cluster.file_show("/acme/large")
    wait_until("a later small write reaches the chunk servers", lambda: keys(cluster)["versions"][-1]["used"]["bytes"])
    assert (fresh / "acme/new").read_bytes() == marked(100)
    cluster.class_set("/acme", "copies=2", recursive=True)
    cluster.snapshot_rm("/acme", "before", yes=True)
    cluster.check_all_returns()


def keys_spare_the_trash(cluster):
    """A backup holds the old parts, so a rewrite of all data would fill the disks."""
    point = cluster.start(chunks=2, chunk_mib=1_200)
    cluster.key_create("default")
    for number in range(36):
        write(point / str(number), marked(16 * MIB))
    age(point)
    shell("rm 0 1 2 3; sync .", point)
    cluster.backup_create(cluster.root / "backup")
    before = cluster.stored_bytes()
    cluster.key_rotate("default", rewrite=True)
    wait_until("the rewrite has begun", lambda: cluster.stored_bytes() > before + 200 * MIB)
    time.sleep(30)
    assert cluster.status_json()["trash"]["files"] == 4 and keys(cluster)["versions"][0]["state"] == "rewriting"
    cluster.backup_release(yes=True)
    wait_for_state(cluster, 1, "unused")


def keys_wait_for_the_master_key(cluster):
    point, path = start_encrypted(cluster), cluster.root / "data/credentials/master.key"

    def restart_with(text):
        path.write_text(text)
        cluster.signal_servers("meta")

    writer = Writer(lambda step: write(point / str(step), marked(3_000)))
    writer.wait_for_progress(2)
    right = path.read_text()
    restart_with("0" * 64)
    wait_until("`status` has the remedy", lambda: cluster.cluster_status.attempt().stdout.count("cannot open 1 key version") == 3)
    time.sleep(10)
    restart_with(right)
    writer.wait_for_progress(2)
    writer.finish()
    assert all((cluster.point / str(step)).read_bytes() == marked(3_000) for step in range(writer.done))
    assert not (found := files_with(MARKER, cluster.root / "data")), found


def keys_of_a_new_host(cluster):
    """`cluster init` encrypts from the start, and its data outlive the first master key."""
    root = cluster.root
    cluster.variables["MOOSENG_CREDENTIALS"] = root / "etc/mooseng"
    printed = cluster.cluster_init(address="127.0.0.2", root=root)
    commands = [line.split()[1:] for line in printed.splitlines() if line.startswith(("  mooseng server meta", "  mooseng server chunk"))]
    meta, _ = (cluster.spawn(cluster.line(*command)) for command in commands)
    cluster.wait_for_chunk_servers(1)
    cluster.class_set("/", "copies=1")
    point, lengths = cluster.mount(name="m"), (100, 100_000, MIB)
    for length in lengths:
        write(point / str(length), marked(length))
    cluster.backup_create(root / "old")
    cluster.ca_rotate(forget=True, yes=True)
    assert len((root / "etc/mooseng/master.key").read_text().split()) == 1
    cluster.backup_verify.check_refused("does not open", root / "old")
    meta.kill()
    meta.wait()
    cluster.spawn(meta.args)
    cluster.backup_create(root / "new")
    cluster.backup_verify(root / "new")
    fresh = cluster.mount(name="fresh")
    assert all((fresh / str(length)).read_bytes() == marked(length) for length in lengths)
    assert files_with("MSB1", root / "var"), "the store is elsewhere"
    assert not (found := files_with(MARKER, root / "var", root / "old", root / "new")), found


CASES = [keys_rotate_under_load, keys_follow_their_format, keys_erase_one_customer]
CASES += [keys_spare_the_trash, keys_wait_for_the_master_key, keys_of_a_new_host]
