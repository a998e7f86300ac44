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
        """The JSON, whatever the exit code. None if the command printed nothing."""
        return json.loads(self.attempt(*arguments, **flags, json=True).stdout or "null")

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

    run_up = Daemon("up")
    run_mount = Daemon("mount")
    run_meta = Daemon("meta")
    run_chunk = Daemon("chunk")
    run_metalogger = Daemon("metalogger")
    run_console = Daemon("console")

    access_grant = Command("access grant")
    access_key = Command("access key")
    access_ls = Command("access ls")
    access_revoke = Command("access revoke")
    archive_ls = Command("archive ls")
    archive_verify = Command("archive verify")
    audit_access = Command("audit access")
    audit_report = Command("audit report")
    audit_search = Command("audit search")
    audit_verify = Command("audit verify")
    backup_create = Command("backup")
    backup_ls = Command("backup ls")
    backup_release = Command("backup --release")
    backup_verify = Command("backup --verify")
    bench_export = Command("bench export")
    bench_fill = Command("bench fill")
    bench_run = Command("bench run")
    ca_rotate = Command("ca rotate")
    cache_status = Command("cache status")
    cache_warm = Command("cache warm")
    class_define = Command("class define")
    class_get = Command("class get")
    class_ls = Command("class ls")
    class_set = Command("class set", recursive="-r")
    clone = Command("clone")
    cluster_capacity = Command("capacity")
    cluster_confirm = Command("cluster confirm")
    cluster_events = Command("events")
    cluster_init = Command("cluster init")
    cluster_restore = Command("restore")
    cluster_status = Command("status")
    cluster_top = Command("top")
    config_ls = Command("set")
    config_set = Command("set")
    conflict_ls = Command("conflict ls")
    conflict_resolve = Command("conflict resolve")
    console_login = Command("console login")
    credential_fetch = Command("credential fetch")
    credential_ls = Command("credential ls")
    credential_revoke = Command("credential revoke")
    credential_token = Command("credential token")
    du = Command("du")
    file_info = Command("file info", verbose="-v")
    file_ls = Command("file ls")
    file_which = Command("file which")
    fsck = Command("fsck")
    group_add = Command("group add")
    group_ls = Command("group ls")
    group_place = Command("group place")
    group_remove = Command("group remove")
    group_split = Command("group split")
    import_directory = Command("import directory")
    import_moosefs = Command("import moosefs", classes="--class")
    key_create = Command("key create")
    key_destroy = Command("key destroy")
    key_ls = Command("key ls")
    key_rotate = Command("key rotate")
    node_add_bucket = Command("node add-bucket")
    node_add_disk = Command("node add-disk")
    node_drain = Command("node drain")
    node_join = Command("node join")
    node_label = Command("node label")
    node_ls = Command("node ls")
    node_remove_bucket = Command("node remove-bucket")
    node_retire = Command("node retire")
    node_token = Command("node token")
    ns_ls = Command("ns ls")
    ns_mkdir = Command("ns mkdir")
    profile = Command("profile", duration="--for")
    quota_get = Command("quota get")
    quota_ls = Command("quota ls")
    quota_rm = Command("quota rm")
    quota_set = Command("quota set")
    rebalance_status = Command("rebalance status")
    region_promote = Command("region promote")
    region_remove = Command("region remove")
    region_set = Command("region set")
    session_ls = Command("session ls")
    slot_balance = Command("slot balance")
    slot_ls = Command("slot ls")
    slot_move = Command("slot move")
    snapshot_create = Command("snapshot create")
    snapshot_diff = Command("snapshot diff")
    snapshot_rm = Command("snapshot rm")
    snapshot_rollback = Command("snapshot rollback")
    snapshot_schedule = Command("snapshot schedule")
    trace_slow = Command("trace slow")
    trash_get = Command("trash get")
    trash_ls = Command("trash ls")
    trash_purge = Command("trash purge")
    trash_restore = Command("trash restore")
    trash_set = Command("trash set", recursive="-r")
    upgrade_finish = Command("upgrade finish")
    upgrade_levels = Command("upgrade levels")
    upgrade_status = Command("upgrade status")
    volume_create = Command("volume create")
    volume_join = Command("volume join")
    volume_ls = Command("volume ls")
    volume_promote = Command("volume promote")
    volume_remove_region = Command("volume remove-region")
    volume_resync = Command("volume resync", source="--from")
    volume_rm = Command("volume rm")
    volume_set = Command("volume set")
    volume_sync = Command("volume sync")
    volume_verify = Command("volume verify")
    wan_cut = Command("wan cut")
    wan_heal = Command("wan heal")
    wan_kill = Command("wan kill")
    wan_set = Command("wan set")
    wan_start = Command("wan start")
    watch = Command("watch", start="--from")
