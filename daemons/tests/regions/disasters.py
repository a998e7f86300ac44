"""Regions that are lost, and the ways back that the manual describes."""
import errno
import os
import random
import shutil
from pathlib import Path

from federation import VOLUMES, refusal, write
from harness import token_in, wait_until


def kill(regions, region):
    regions.wan_kill.json(region)
    wait_until(f"{region} is down", lambda: not regions.servers(f"{region}/.*"))


def wipe(regions, pattern):
    """Leaves empty stores, as `disk add` creates them."""
    for directory in regions.data.glob(pattern):
        identity = (directory / "identity").read_bytes()
        shutil.rmtree(directory)
        directory.mkdir(0o700)
        (directory / "identity").write_bytes(identity)


def restore_r3(regions):
    wipe(regions, "r3/meta-?")
    (regions.data / "r3/meta-1/identity").unlink()
    server = {"data": "t/r3/meta-1", "server": 1, "listen": "127.0.0.1:9621", "journal_segment": "16MiB"}
    regions.using(MOOSENG_CREDENTIALS=regions.data / "r3/credentials").cluster_restore("r3.backup", region=None, **server)
    regions.revive("r3")


def write_to_all_volumes(regions, name, data):
    for volume in VOLUMES:
        write(regions.path("r1", f"{volume}/{name}"), data)
        regions.sync(volume)


def lost_home(regions):
    """A mount falls back to r2, whose operator then gives r1 up."""
    regions.start()
    token = token_in(regions.token_create("operator/spare", region="r2"))
    regions.token_redeem(token, out="r2.pem", region=None)
    regions.mount(name="moving", source="127.0.0.1:9421:/shared", fallback="r2.pem")
    write("moving/before", b"r1")
    regions.sync("shared")
    regions.wan_kill.json("r1")
    wait_until("the mount has moved", lambda: not refusal(write, "moving/after", b"r2"))
    assert Path("moving/before").read_bytes() == b"r1" and regions.path("r2", "shared/after").read_bytes() == b"r2"
    regions.volume_promote.json("/mirror", force=True, wait="5m", region="r2")
    regions.region_promote.json(force=True, region="r2")
    regions.region_rm.json("r1", yes=True, region="r2")
    for volume in VOLUMES:
        write(regions.path("r3", f"{volume}/later"), b"r3")
        regions.volume_sync.json(f"/{volume}", wait="5m", region="r2")
        assert regions.path("r2", f"{volume}/later").read_bytes() == b"r3"


def returning_home(regions):
    """A home that was given up returns with a file that it never sent."""
    regions.start()
    data = random.randbytes(3 << 20)
    regions.wan_cut.json("r1")
    write(regions.path("r1", "mirror/unsent"), data)
    regions.volume_promote.json("/mirror", force=True, wait="5m", region="r2")
    write(regions.path("r3", "mirror/later"), data)
    regions.wan_heal.json()
    wait_until("r1 has the new state", lambda: os.path.exists(regions.path("r1", "mirror/later")))
    regions.check_equal("mirror")
    regions.wait_for_reason("r1", "mooseng volume conflict")
    conflicts = {one["path"]: one["kind"] for one in regions.conflict_ls.json()["conflicts"]}
    assert conflicts == {"/mirror/unsent": "unsent", "/mirror/unsent-changes.txt": "unsent"}, conflicts
    regions.conflict_resolve.json("/mirror/unsent-changes.txt", keep="other", yes=True)
    directory = regions.conflict_resolve.json("/mirror/unsent", keep="this")["saved_in"]
    assert regions.path("r1", f".{directory}/unsent").read_bytes() == data and not regions.conflict_ls.json()["conflicts"]


def lost_majority(regions):
    """r3 goes on alone with /strong, and then the others return."""
    regions.start()
    regions.keep_home()
    data = random.randbytes(3 << 20)
    write_to_all_volumes(regions, "before", data)
    for region in "r1", "r2":
        kill(regions, region)
    regions.volume_promote.json("/strong", force=True, wait="5m", region="r3")
    write(regions.path("r3", "strong/alone"), data)
    for region in "r1", "r2":
        regions.revive(region)
    for region in "r1", "r2":
        wait_until(f"{region} has the new state", lambda: os.path.exists(regions.path(region, "strong/alone")))
        write(regions.path(region, f"strong/{region}"), data)
    regions.check_equal("strong")
    assert sorted(os.listdir(regions.path("r1", "strong"))) == ["alone", "before", "r1", "r2"]


def repair(regions):
    """r2 loses all disks of its chunk servers, and gets the bytes back from the others."""
    regions.start()
    data = random.randbytes(3 << 20)
    write(regions.path("r1", "shared/file"), data)
    regions.sync("shared")
    kill(regions, "r2")
    wipe(regions, "r2/chunk-???")
    regions.revive("r2")
    wait_until("the file is repaired", lambda: not refusal(regions.path("r2", "shared/file").read_bytes))
    regions.check_equal("shared")


def restore(regions):
    """r3 loses its metadata. Its backup has a file that it never sent."""
    regions.start()
    data = random.randbytes(3 << 20)
    for volume in VOLUMES:
        write(regions.path("r3", f"{volume}/before"), data)
        regions.sync(volume)
    regions.wan_cut.json("r3")
    write(regions.path("r3", "shared/unsent"), data)
    os.setxattr(regions.path("r3", "shared/unsent"), "user.origin", b"r3")
    regions.backup_create.json("r3.backup", region="r3")
    kill(regions, "r3")
    regions.wan_heal.json()
    for volume in VOLUMES:
        write(regions.path("r1", f"{volume}/after"), data)
    restore_r3(regions)
    for volume in VOLUMES:
        regions.wait_for_reason("r3", f"mooseng volume resync /{volume}")
        assert refusal(os.mkdir, regions.path("r3", f"{volume}/back")) == errno.EROFS
        regions.volume_resync.json(f"/{volume}", wait="5m", region="r3", yes=True)
        write(regions.path("r3", f"{volume}/back"), data)
        regions.check_equal(volume)
        assert sorted(os.listdir(regions.path("r1", volume))) == ["after", "back", "before"]
    (saved,) = regions.path("r3", "lost+found/shared").glob("*/unsent")
    assert saved.read_bytes() == data and os.getxattr(saved, "user.origin") == b"r3"


def forced_restore(regions):
    """A removal has reached all regions. The backup of r3 becomes the state of all."""
    regions.start()
    regions.keep_home()
    data = random.randbytes(3 << 20)
    write_to_all_volumes(regions, "removed", data)
    regions.backup_create.json("r3.backup", region="r3")
    for volume in VOLUMES:
        regions.path("r1", f"{volume}/removed").unlink()
    write_to_all_volumes(regions, "after", data)
    kill(regions, "r3")
    restore_r3(regions)
    for volume in VOLUMES:
        regions.wait_for_reason("r3", f"mooseng volume resync /{volume}")
        regions.volume_promote.json(f"/{volume}", force=True, wait="5m", region="r3")
        for region in "r1", "r2":
            # Without --from, it may refuse, but must not copy the old history.
            if not regions.volume_resync.ask(f"/{volume}", wait="5m", region=region, yes=True):
                regions.volume_resync.json(f"/{volume}", source="r3", wait="5m", region=region, yes=True)
        write(regions.path("r2", f"{volume}/back"), data)
        regions.check_equal(volume)
        assert sorted(os.listdir(regions.path("r1", volume))) == ["back", "removed"]
        assert regions.path("r1", f"{volume}/removed").read_bytes() == data


def lost_site(regions):
    """r3 loses all disks, and has only its backup."""
    regions.start()
    data = random.randbytes(3 << 20)
    write_to_all_volumes(regions, "file", data)
    regions.backup_create.json("r3.backup", region="r3")
    kill(regions, "r3")
    wipe(regions, "r3/chunk-???")
    restore_r3(regions)
    for volume in VOLUMES:
        regions.wait_for_reason("r3", f"mooseng volume resync /{volume}")
        regions.volume_resync.json(f"/{volume}", wait="5m", region="r3", yes=True)
        file = regions.path("r3", f"{volume}/file")
        wait_until("the file is repaired", lambda: not refusal(file.read_bytes))
        assert file.read_bytes() == data
        regions.check_equal(volume)
