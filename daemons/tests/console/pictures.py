"""Takes the pictures of the manual: `run TOOLS BINARY -o python_files=pictures.py`. Use a release build on an idle machine."""
import contextlib
import subprocess
from pathlib import Path

from console_cluster import running

MANUAL = Path(__file__).parents[3] / "docs/manual"
LARGE_FILES = "dd if=/dev/zero of=vm/new.img bs=1M count=8 conv=fsync status=none && dd if=archive/2026.tar iflag=direct bs=1M status=none"
SMALL_FILES = "cp -r /usr/share/common-licenses db/copy && ls -l db/copy && rm -r db/copy"


def test_take_pictures(cluster, operator):
    page = operator.page
    page.get_by_label("Time range").select_option("60")
    with contextlib.ExitStack() as loads:
        for mount, commands in (cluster.point, LARGE_FILES), (cluster.quiet_mount, SMALL_FILES):
            loop = f"trap exit TERM; while {commands}; do sleep 0.05; done >/dev/null"
            loads.enter_context(running(subprocess.Popen(["sh", "-c", loop], cwd=mount)))
        page.wait_for_timeout(60_000)
        for name, theme, height, file in ("Overview", "dark", 764, "console"), ("Performance", "light", 1200, "console-performance"):
            page.set_viewport_size({"width": 1440, "height": height})
            page.emulate_media(color_scheme=theme)
            operator.open(name)
            operator.wait_for_charts()
            page.wait_for_timeout(2000)
            page.screenshot(path=MANUAL / f"{file}.png", caret="initial")
