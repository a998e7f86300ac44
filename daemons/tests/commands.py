"""The command lines of `mooseng`. A test names a command only through the table in `Commands`.

    cluster.snapshot_rm("/home", "monday", yes=True)         the output; the command must succeed
    cluster.fsck.attempt(verify=True)                        the finished process, whatever its exit code
    cluster.key_ls.json()                                    the parsed output of --json
    cluster.key_create.check_refused("exists", "acme")       the command must fail with this text
    cluster.spawn(cluster.watch.line("/", start="oldest"))   the command line, for a process in the background

A keyword becomes a flag: `cache_dir=path` is `--cache-dir=PATH`. True gives the bare flag, and a list repeats the flag.
None and False leave it out.
"""
import copy
import json
import shlex
import subprocess
import sys
from pathlib import Path

# The first argument of most scripts.
BINARY = Path(*sys.argv[1:2]).absolute()


class Command:
    """The words of a command, and those of its flags that differ from their keywords."""

    has_common_flags = True

    def __init__(self, words, **spellings):
        self.words = words.split()
        self.spellings = spellings

    def __get__(self, commands, _):
        bound = copy.copy(self)
        bound.commands = commands
        return bound

    def line(self, *arguments, **flags):
        words = [*self.words, *arguments]
        common = self.commands.flags if self.has_common_flags else {}
        for keyword, values in (common | flags).items():
            flag = self.spellings.get(keyword, "--" + keyword.replace("_", "-"))
            for value in values if isinstance(values, list) else [values]:
                if value is not None and value is not False:
                    words.append(flag if value is True else f"{flag}={value}")
        return self.commands.line(*words)

    def __call__(self, *arguments, **flags):
        return self.commands.output_of(self.line(*arguments, **flags))

    def attempt(self, *arguments, **flags):
        return self.commands.execute(self.line(*arguments, **flags))

    def succeeds(self, *arguments, **flags):
        return self.attempt(*arguments, **flags).returncode == 0

    def json(self, *arguments, **flags):
        return json.loads(self(*arguments, **flags, json=True))

    def json_lines(self, *arguments, **flags):
        return [json.loads(line) for line in self(*arguments, **flags, json=True).splitlines()]

    def ask(self, *arguments, **flags):
        """The reply, whatever the exit code. None after an error."""
        reply = json.loads(self.attempt(*arguments, **flags, json=True).stdout or "null")
        return None if reply is None or "error" in reply else reply

    def check_refused(self, mention, *arguments, **flags):
        """The command must fail with one line."""
        done = self.attempt(*arguments, **flags)
        assert done.returncode != 0 and len(done.stderr.splitlines()) == 1 and mention in done.stderr, done


class Daemon(Command):
    """A server or a mount. It does not get the flags by which other commands find the cluster."""

    has_common_flags = False


class Commands:
    """Runs `mooseng` in one place: with one binary, below one prefix such as `nsenter`, and against one cluster."""

    command_seconds_max = None

    def __init__(self, binary=BINARY, prefix=(), **variables):
        self.binary = binary
        self.prefix = prefix
        self.variables = variables
        # Each command except a daemon gets these.
        self.flags = {}

    def using(self, binary=None, prefix=(), **variables):
        """The same commands with another binary, a further prefix, or further variables."""
        other = Commands(binary or self.binary, (*self.prefix, *prefix), **self.variables | variables)
        other.flags = self.flags
        other.command_seconds_max = self.command_seconds_max
        return other

    def line(self, *words):
        settings = [f"{name}={value}" for name, value in self.variables.items()]
        return list(map(str, [*self.prefix, *["env"] * bool(settings), *settings, self.binary, *words]))

    def execute(self, line):
        return subprocess.run(line, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=self.command_seconds_max)

    def output_of(self, line):
        done = self.execute(line)
        if done.returncode:
            raise RuntimeError(f"{shlex.join(line)} exits with {done.returncode}: {(done.stdout + done.stderr).strip()[-1_000:]}")
        return done.stdout

    def status(self):
        """The text of `status` in one line, or else its error. It begins with the verdict."""
        done = self.cluster_status.attempt()
        return " ".join((done.stdout or done.stderr).split())

    def status_json(self):
        return json.loads(self.cluster_status.attempt(json=True).stdout)

    # For the words of a command that the product or its manual has printed.
    run_printed = Command("")

    run_up = Daemon("up", groups="--raft-groups")
    run_mount = Daemon("mount")
    run_meta = Daemon("server meta")
    run_chunk = Daemon("server chunk")
    run_metalogger = Daemon("server metalogger")
    run_console = Daemon("server console")

    audit_access = Command("security audit access")
    audit_report = Command("security audit report")
    audit_search = Command("security audit search")
    audit_verify = Command("security audit verify")
    backup_create = Command("backup create")
    backup_ls = Command("backup ls")
    backup_release = Command("backup release")
    backup_show = Command("backup show")
    backup_verify = Command("backup verify")
    bench_export = Command("bench export")
    bench_fill = Command("bench fill")
    bench_run = Command("bench run")
    bucket_add = Command("disk bucket add")
    bucket_rm = Command("disk bucket rm")
    ca_rotate = Command("security ca rotate")
    cache_show = Command("file cache show")
    cache_warm = Command("file cache warm")
    class_create = Command("class create", since="--age-from")
    class_ls = Command("class ls")
    class_set = Command("class set", recursive="-r")
    class_show = Command("class show")
    clone = Command("file clone")
    cluster_capacity = Command("cluster capacity")
    cluster_confirm = Command("cluster confirm")
    cluster_events = Command("cluster events")
    cluster_init = Command("cluster init")
    cluster_restore = Command("cluster restore", groups="--raft-groups")
    cluster_status = Command("status")
    cluster_top = Command("cluster top")
    config_ls = Command("config ls")
    config_reset = Command("config reset")
    config_set = Command("config set")
    conflict_ls = Command("volume conflict ls")
    conflict_resolve = Command("volume conflict resolve")
    credential_ls = Command("security credential ls")
    credential_revoke = Command("security credential revoke")
    debug_trace = Command("debug trace")
    disk_add = Command("disk add")
    disk_drain = Command("disk drain")
    disk_label = Command("disk label")
    disk_ls = Command("disk ls")
    disk_rm = Command("disk rm")
    du = Command("file du")
    export_create = Command("export create")
    export_keys = Command("export keys")
    export_ls = Command("export ls")
    export_rm = Command("export rm")
    file_find = Command("file find")
    file_import = Command("file import", plan="--dry-run")
    file_show = Command("file show", verbose="-v")
    fsck = Command("cluster fsck")
    group_create = Command("cluster group create")
    group_ls = Command("cluster group ls")
    group_place = Command("cluster group place", on="--to")
    group_rm = Command("cluster group rm")
    group_split = Command("cluster group split")
    host_join = Command("host join")
    host_ls = Command("host ls")
    import_moosefs = Command("file import --moosefs", classes="--map-class", plan="--dry-run")
    key_create = Command("security key create")
    key_destroy = Command("security key destroy")
    key_ls = Command("security key ls")
    key_rotate = Command("security key rotate")
    ns_ls = Command("debug ns ls")
    ns_mkdir = Command("debug ns mkdir")
    profile = Command("debug profile")
    quota_ls = Command("quota ls")
    quota_rm = Command("quota rm")
    quota_set = Command("quota set")
    quota_show = Command("quota show")
    rebalance_show = Command("disk rebalance show")
    region_init = Command("region init")
    region_promote = Command("region promote")
    region_rm = Command("region rm")
    region_set = Command("region set")
    session_ls = Command("cluster session ls")
    slot_balance = Command("cluster slot balance")
    slot_ls = Command("cluster slot ls")
    slot_move = Command("cluster slot move")
    snapshot_create = Command("snapshot create")
    snapshot_diff = Command("snapshot diff")
    snapshot_rm = Command("snapshot rm")
    snapshot_rollback = Command("snapshot rollback")
    snapshot_schedule = Command("snapshot schedule")
    token_create = Command("token create")
    token_create_console = Command("token create console")
    token_create_host = Command("token create host")
    token_redeem = Command("token redeem")
    token_rm = Command("token rm")
    trash_ls = Command("trash ls")
    trash_purge = Command("trash purge")
    trash_restore = Command("trash restore")
    trash_set = Command("trash set", recursive="-r")
    trash_show = Command("trash show")
    upgrade_finish = Command("cluster upgrade finish")
    upgrade_show = Command("cluster upgrade show")
    version = Command("--version")
    volume_create = Command("volume create", group="--raft-group")
    volume_join = Command("volume join", group="--raft-group")
    volume_ls = Command("volume ls")
    volume_promote = Command("volume promote")
    volume_resync = Command("volume resync", source="--from")
    volume_rm = Command("volume rm")
    volume_set = Command("volume set")
    volume_sync = Command("volume sync")
    volume_unshare = Command("volume unshare")
    volume_verify = Command("volume verify", data="--contents")
    wan_cut = Command("debug wan cut")
    wan_heal = Command("debug wan heal")
    wan_kill = Command("debug wan kill")
    wan_set = Command("debug wan set")
    wan_start = Command("debug wan start")
    watch = Command("file watch", timeout="--exec-timeout", start="--from")
