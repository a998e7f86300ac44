"""Regions that are lost, and the ways back that the manual describes."""
import errno
import os
import random
import re
import shutil
from pathlib import Path

from federation import VOLUMES, refusal, write
from harness import run, wait_until


def kill(regions, region):
    regions.run(f"wan kill {region}")
    wait_until(f"{region} is down", lambda: not regions.children(f"t/{region}/"))


def wipe(regions, pattern):
    """Leaves empty stores, as `node add-disk` creates them."""
    for directory in regions.data.glob(pattern):
        identity = (directory / "identity").read_bytes()
        shutil.rmtree(directory)
        directory.mkdir(0o700)
        (directory / "identity").write_bytes(identity)


def restore_r3(regions):
    wipe(regions, "r3/meta-?")
    (regions.data / "r3/meta-1/identity").unlink()
    command = "mooseng restore r3.backup --data t/r3/meta-1 --server 1 --listen 127.0.0.1:9621 --journal-segment 16MiB"
    run(*command.split(), env=os.environ | {"MOOSENG_CREDENTIALS": str(regions.data / "r3/credentials")})
    regions.revive("r3")


def write_to_all_volumes(regions, name, data):
    for volume in VOLUMES:
        write(regions.path("r1", f"{volume}/{name}"), data)
        regions.sync(volume)


def lost_home(regions):
    """A mount falls back to r2, whose operator then gives r1 up."""
    regions.start()
    token = re.search(r"mooseng1\.\S+", run(*"mooseng credential token operator/spare --region r2".split()))[0]
    run("mooseng", "credential", "fetch", token, "--out", "r2.pem")
    regions.mount("127.0.0.1:9421:/shared", "moving", "--fallback", "r2.pem")
    write("moving/before", b"r1")
    regions.sync("shared")
    regions.run("wan kill r1")
    wait_until("the mount has moved", lambda: not refusal(write, "moving/after", b"r2"))
    assert Path("moving/before").read_bytes() == b"r1" and regions.path("r2", "shared/after").read_bytes() == b"r2"
    for line in "volume promote /mirror --force --wait 5m", "region promote --force", "region remove r1 --yes":
        regions.run(line, "r2")
    for volume in VOLUMES:
        write(regions.path("r3", f"{volume}/later"), b"r3")
        regions.run(f"volume sync /{volume} --wait 5m", "r2")
        assert regions.path("r2", f"{volume}/later").read_bytes() == b"r3"


def returning_home(regions):
    """A home that was given up returns with a file that it never sent."""
    regions.start()
    data = random.randbytes(3 << 20)
    regions.run("wan cut r1")
    write(regions.path("r1", "mirror/unsent"), data)
    regions.run("volume promote /mirror --force --wait 5m", "r2")
    write(regions.path("r3", "mirror/later"), data)
    regions.run("wan heal")
    wait_until("r1 has the new state", lambda: os.path.exists(regions.path("r1", "mirror/later")))
    regions.check_equal("mirror")
    regions.wait_for_reason("r1", "mooseng conflict")
    conflicts = {one["path"]: one["kind"] for one in regions.run("conflict ls")}
    assert conflicts == {"/mirror/unsent": "unsent", "/mirror/unsent-changes.txt": "unsent"}, conflicts
    regions.run("conflict resolve /mirror/unsent-changes.txt --keep other")
    directory = regions.run("conflict resolve /mirror/unsent --keep this")["saved_in"]
    assert regions.path("r1", f".{directory}/unsent").read_bytes() == data and not regions.run("conflict ls")


def lost_majority(regions):
    """r3 goes on alone with /strong, and then the others return."""
    regions.start()
    regions.keep_home()
    data = random.randbytes(3 << 20)
    write_to_all_volumes(regions, "before", data)
    for region in "r1", "r2":
        kill(regions, region)
    regions.run("volume promote /strong --force --wait 5m", "r3")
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
    regions.run("wan cut r3")
    write(regions.path("r3", "shared/unsent"), data)
    os.setxattr(regions.path("r3", "shared/unsent"), "user.origin", b"r3")
    regions.run("backup r3.backup", "r3")
    kill(regions, "r3")
    regions.run("wan heal")
    for volume in VOLUMES:
        write(regions.path("r1", f"{volume}/after"), data)
    restore_r3(regions)
    for volume in VOLUMES:
        regions.wait_for_reason("r3", f"mooseng volume resync /{volume}")
        assert refusal(os.mkdir, regions.path("r3", f"{volume}/back")) == errno.EROFS
        regions.run(f"volume resync /{volume} --wait 5m", "r3")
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
    regions.run("backup r3.backup", "r3")
    for volume in VOLUMES:
        regions.path("r1", f"{volume}/removed").unlink()
    write_to_all_volumes(regions, "after", data)
    kill(regions, "r3")
    restore_r3(regions)
    for volume in VOLUMES:
        regions.wait_for_reason("r3", f"mooseng volume resync /{volume}")
        regions.run(f"volume promote /{volume} --force --wait 5m", "r3")
        for region in "r1", "r2":
            # Without --from, it may refuse, but must not copy the old history.
            if not regions.ask(f"volume resync /{volume} --wait 5m", region):
                regions.run(f"volume resync /{volume} --from r3 --wait 5m", region)
        write(regions.path("r2", f"{volume}/back"), data)
        regions.check_equal(volume)
        assert sorted(os.listdir(regions.path("r1", volume))) == ["back", "removed"]
        assert regions.path("r1", f"{volume}/removed").read_bytes() == data


def lost_site(regions):
    """r3 loses all disks, and has only its backup."""
    regions.start()
    data = random.randbytes(3 << 20)
    write_to_all_volumes(regions, "file", data)
    regions.run("backup r3.backup", "r3")
    kill(regions, "r3")
    wipe(regions, "r3/chunk-???")
    restore_r3(regions)
    for volume in VOLUMES:
        regions.wait_for_reason("r3", f"mooseng volume resync /{volume}")
        regions.run(f"volume resync /{volume} --wait 5m", "r3")
        file = regions.path("r3", f"{volume}/file")
        wait_until("the file is repaired", lambda: not refusal(file.read_bytes))
        assert file.read_bytes() == data
        regions.check_equal(volume)
