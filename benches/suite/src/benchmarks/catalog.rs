//! All benchmarks, in the order in which they run.

use super::Need::{ColdCaches, LimitedLink, Postgres, Program, SharedWrites, TwoMounts};
use super::trees::Caches::{Cold, Warm};
use super::{
    BenchmarkKind, Description, Need, Prepare, cliffs, data, failures, full_link, groups, micro, names,
    overwrite, programs, regions, s3, sharing, trees,
};
use crate::targets::Build;

/// These need neither root nor further packages.
pub(super) const DEFAULT: [&str; 7] =
    ["create", "stat", "small-write", "write", "random-write", "sync-write", "untar"];
/// Files of every size, several clients, and data that another mount has written.
pub(super) const EVERYDAY: [&str; 18] = [
    "mkdir",
    "write-110k",
    "write-1m",
    "rewrite",
    "sync-rename",
    "sync-write",
    "write",
    "shared-create",
    "shared-list",
    "shared-file",
    "shared-file-lazy",
    "list-cold",
    "small-read-cold",
    "grep-cold",
    "git-status-cold",
    "rm-rf-cold",
    "untar",
    "git-add",
];
pub(super) const SOAK: &str = "overwrite";

const GIT: &[Need] = &[Program("git")];

pub(super) static CATALOG: &[Description] = &[
    mount("create", "Create empty files", |_| names::create(1, 0)),
    mount("create-8", "Create empty files, in 8 threads", |_| names::create(8, 0)),
    mount("mkdir", "Create empty directories", |_| names::mkdir()),
    mount("stat", "Read the attributes of cached files", names::stat),
    mount(
        "stat-rmdir",
        "`stat` of files while `rmdir` of their directory keeps failing",
        cliffs::failing_rmdir,
    ),
    mount("rename", "Move a file between two directories", names::rename),
    mount("unlink", "Remove empty files", |_| names::unlink()),
    mount("ls-cold", "`ls -l` of a large directory, on a new mount", names::list).needs(&[ColdCaches]),
    mount(
        "list-cold",
        "List a large directory, and also stat its files, each on a new mount",
        names::list_cold,
    )
    .needs(&[ColdCaches]),
    mount("small-read-cold", "Open and read files of 4 KiB, on a new mount", names::read_cold)
        .needs(&[ColdCaches]),
    mount("small-write", "Create files of 4 KiB", |_| names::create(1, 4_096)),
    mount("small-write-8", "Create files of 4 KiB, in 8 threads", |_| names::create(8, 4_096)),
    mount("write-110k", "Create files of 110 KB", |_| names::create(1, 110_000)),
    mount("write-1m", "Create files of 1 MB", |_| names::create(1, 1_000_000)),
    mount("rewrite", "Truncate a file, and write 2 KB", |_| names::rewrite()),
    mount("sync-rename", "Write a file of 4 KiB, fsync it, and rename it", |_| names::sync_and_rename()),
    mount("write", "Write a large file, then fsync", data::write),
    mount("write-text", "Write a large file of log lines, then fsync", data::write_text),
    mount("read", "Read a large file, cold and then cached", data::read).needs(&[ColdCaches]),
    mount("random-read", "Read 4 KiB at random, cold", |site| data::random_read(site, 1))
        .needs(&[ColdCaches]),
    mount("random-read-16", "Read 4 KiB at random, cold, in 16 threads", |site| data::random_read(site, 16))
        .needs(&[ColdCaches]),
    mount("random-write", "Write 4 KiB at random, with one fsync at the end", data::random_write),
    mount("sync-write", "Write 4 KiB at random, with an fsync each", |site| data::sync_write(site, 1)),
    mount("sync-write-16", "Write and fsync 4 KiB, in 16 threads on one file", |site| {
        data::sync_write(site, 16)
    }),
    mount("append", "Append 4 KiB, with an fsync each", |_| data::append()),
    mount("full-link", "The share of a limited link that readers and writers get", full_link::prepare)
        .needs(&[LimitedLink]),
    mount("shared-create", "Two clients create files of 4 KiB in one directory", |site| {
        sharing::create(site, 2)
    })
    .needs(&[TwoMounts]),
    mount("shared-list", "Create files of 4 KiB while another client lists them", |site| {
        sharing::create(site, 1)
    })
    .needs(&[TwoMounts]),
    mount("shared-file", "Two clients interleave records of 47 KB in one file", sharing::records)
        .needs(&[TwoMounts, SharedWrites]),
    mount("shared-file-lazy", "Like shared-file; a build mounts with `--lazy-io`", sharing::records)
        .adjust(|build| Build { lazy_io: true, ..build })
        .needs(&[TwoMounts, SharedWrites]),
    mount("untar", "`tar -x` of a source tree", trees::untar),
    mount("cp-r", "`cp -r` of a source tree", trees::copy),
    mount("rm-rf", "`rm -rf` of a source tree", |_| trees::remove()),
    mount("rm-rf-cold", "`rm -rf` of an older git checkout, on a new mount", trees::remove_checkout)
        .needs(&[Program("git"), ColdCaches]),
    mount("grep-cold", "`grep -r` in a source tree, cold", trees::grep).needs(&[ColdCaches]),
    mount("git-clone", "`git clone` from the local disk", trees::git_clone).needs(GIT),
    mount("git-add", "`git add` of a source tree", trees::git_add).needs(GIT),
    mount("git-status", "`git status` in a clean checkout", |site| trees::git_status(site, Warm)).needs(GIT),
    mount("git-status-cold", "`git status` in a clean checkout, on a new mount", |site| {
        trees::git_status(site, Cold)
    })
    .needs(&[Program("git"), ColdCaches]),
    mount("fio", "fio: 4 jobs of direct 4 KiB I/O, 70 % reads", programs::fio).needs(&[Program("fio")]),
    mount("pgbench", "PostgreSQL with 4 clients", programs::pgbench).needs(&[Postgres]),
    cluster("metadata", "100 creates in flight, without FUSE", |_| groups::creates()),
    cluster("sizing", "Creates, memory per file, and a restart of all servers", groups::sizing),
    cluster("failover", "The wait of a change when the leader's host falls silent", failures::failover),
    cluster("repair", "Rebuild a lost chunk server beside a program", failures::repair)
        .adjust(|build| Build { chunks: build.chunks + 1, lost_after: "5s", ..build }),
    cluster("erasure", "Write and read with ec=4+2, also with two servers down", failures::erasure)
        .adjust(|build| Build { chunks: 6, class: Some("ec=4+2".to_owned()), lost_after: "3600s", ..build })
        .needs(&[ColdCaches]),
    cluster("slot-move", "The longest call while a busy slot moves", groups::slot_move)
        .adjust(|build| Build { starts_empty: true, ..two_groups(build) }),
    cluster(
        "unlink-moved",
        "Remove files that a slot move has parted from their large directory",
        cliffs::unlink_after_move,
    )
    .adjust(two_groups),
    cluster("idle-groups", "The cost and the failover of many idle groups", groups::idle).adjust(two_groups),
    cluster("regions", "Writes, reads, traffic and failover in three regions", regions::prepare)
        .adjust(|build| Build { has_regions: true, ..build }),
    cluster(
        "volume-edit",
        "The lag of a small edit behind a large file, at 80 ms and 20 MiB/s",
        cliffs::edit_behind_file,
    )
    .adjust(|build| Build { has_regions: true, ..build }),
    cluster(SOAK, "Disk use and memory under steady random overwrites", overwrite::prepare),
    s5cmd("s3-small", "PUT and GET objects of 4 KiB, 16 at once", s3::small),
    s5cmd("s3-large", "PUT and GET a large object, beside a mount of the same cluster", s3::large),
    s5cmd("s3-list", "List a large directory of objects after a change", s3::list),
    criterion("apply", "The metadata state machine", |site| micro::on_one_core(site, "apply")),
    criterion("codec", "Erasure coding, checksums, compression and encryption", |site| {
        micro::on_one_core(site, "codec")
    }),
    criterion("deletion", "The longest command that deletes extents", |site| {
        micro::on_one_core(site, "deletion")
    }),
    criterion("journal", "Journal commits, beside bare syncs", |site| micro::on_all_cores(site, "journal")),
    criterion("placement", "Placing a slice on 4,800 disks", |site| micro::on_one_core(site, "placement")),
];

const fn mount(name: &'static str, summary: &'static str, prepare: Prepare) -> Description {
    Description { name, kind: BenchmarkKind::Mount, summary, needs: &[], adjust: |build| build, prepare }
}

const fn cluster(name: &'static str, summary: &'static str, prepare: Prepare) -> Description {
    Description { kind: BenchmarkKind::Cluster, ..mount(name, summary, prepare) }
}

const fn s5cmd(name: &'static str, summary: &'static str, prepare: Prepare) -> Description {
    Description { kind: BenchmarkKind::S3, needs: &[Program("s5cmd")], ..mount(name, summary, prepare) }
}

const fn criterion(name: &'static str, summary: &'static str, prepare: Prepare) -> Description {
    Description { kind: BenchmarkKind::Micro, needs: &[Program("cargo")], ..mount(name, summary, prepare) }
}

fn two_groups(build: Build) -> Build {
    Build { groups: 2, ..build }
}

impl Description {
    const fn needs(self, needs: &'static [Need]) -> Self {
        Self { needs, ..self }
    }

    const fn adjust(self, adjust: fn(Build) -> Build) -> Self {
        Self { adjust, ..self }
    }
}
