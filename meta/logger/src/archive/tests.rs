//! Tests the logs on a simulated disk, and the choice of what is pruned.

use super::*;
use crate::Config;
use crate::replay::CommittedEntry;
use mooseng_core::env::Address;
use mooseng_core::id::GroupId;
use mooseng_core::time::WallTime;
use mooseng_net::proto::backup::ImageInfo;
use mooseng_sim_machine::{
    Fault, FileEdit, MachineConfig, NodeConfig, NodeId, OperationKind, Sim, Timing, Trigger,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

struct Host {
    sim: Sim,
    node: NodeId,
    /// The last entry whose append has returned.
    acknowledged: Arc<AtomicU64>,
}

fn backup(number: u64, index: u64) -> Backup {
    Backup { number, info: ImageInfo { groups: vec![0], indexes: vec![index], ..ImageInfo::default() } }
}

fn entry(index: u64) -> Record {
    let entry =
        CommittedEntry { index, term: 1, context: "hash".into(), data: vec![index as u8; 3_000].into() };
    Record::Entries { group: GroupId::ROOT, entries: vec![entry] }
}

fn entries(first: u64, last: u64) -> Vec<Record> {
    (first..=last).map(entry).collect()
}

impl Host {
    fn new(seed: u64) -> Self {
        let mut sim = Sim::new(seed, MachineConfig::calm());
        let node = sim.add_node("a", NodeConfig::default());
        sim.boot_idle(node);
        Self { sim, node, acknowledged: Arc::default() }
    }

    /// Opens the archive anew. A log takes three entries. `None`: the host has crashed.
    fn with_writer<F>(&mut self, task: impl FnOnce(Writer) -> F + Send + 'static) -> Option<F::Output>
    where
        F: Future<Output: Send + 'static> + Send,
    {
        let env = self.sim.env(self.node);
        let config = Config { log_bytes_max: 8_000, ..Config::new(Vec::new(), Address::new("")) };
        self.sim.run(self.node, Duration::from_secs(60), async move {
            task(Writer::open(&env, &config).await.unwrap()).await
        })
    }

    fn append_up_to(&mut self, last: u64) -> Option<Result<(), DiskError>> {
        let acknowledged = self.acknowledged.clone();
        self.with_writer(move |mut writer| async move {
            for index in writer.progress().positions.get(&GroupId::ROOT).unwrap_or(&1) + 1..=last {
                writer.append(&[entry(index)]).await?;
                acknowledged.store(index, Ordering::Relaxed);
            }
            Ok(())
        })
    }

    /// The records up to the end, or up to an error.
    fn read(&mut self, backup: Backup) -> (Vec<Record>, Option<String>) {
        let env = self.sim.env(self.node);
        let read = async move {
            let mut reader = Reader::new(&backup);
            let mut records = Vec::new();
            loop {
                match reader.next(&env, None).await {
                    Ok(Some(record)) => records.push(record),
                    end => return (records, end.err().map(|error| error.to_string())),
                }
            }
        };
        self.sim.run(self.node, Duration::from_secs(60), read).unwrap()
    }
}

#[test]
fn a_power_cut_at_any_sync_loses_no_acknowledged_entry_and_changes_no_closed_log() {
    for seed in 0..300 {
        let mut host = Host::new(seed);
        host.append_up_to(6).unwrap().unwrap();
        let closed =
            |host: &Host| host.sim.files(host.node, DIRECTORY)[&FileKind::ClosedLog.path(1)].bytes.clone();
        let before = closed(&host);
        let faults = vec![Fault::Crash { node: "a".into(), restart_ms: Some(10) }];
        let kind = OperationKind::Sync;
        let timing = Timing::During;
        let count = 1 + seed as u32 % 10;
        host.sim
            .arm(Trigger { node: "a".into(), kind, count, timing, prefix: String::new(), faults })
            .unwrap();
        assert_eq!(host.append_up_to(20), None);
        let (records, error) = host.read(backup(1, 1));
        assert!(records.starts_with(&entries(2, host.acknowledged.load(Ordering::Relaxed))), "seed {seed}");
        assert_eq!(error, None, "seed {seed}");
        host.append_up_to(20).unwrap().unwrap();
        assert!(host.read(backup(1, 1)) == (entries(2, 20), None), "seed {seed}");
        assert_eq!(closed(&host), before);
    }
}

#[test]
fn the_writer_goes_on_after_a_full_disk() {
    for free_bytes in (0..24_000).step_by(1_500) {
        let mut host = Host::new(free_bytes);
        host.append_up_to(3).unwrap().unwrap();
        host.sim.apply(&Fault::DiskFull { node: "a".into(), free_bytes, for_ms: Some(10_000) }).unwrap();
        let env = host.sim.env(host.node);
        let failures = host.with_writer(|mut writer| async move {
            let mut failures = 0;
            for index in 4..=20 {
                while writer.append(&[entry(index)]).await.is_err() {
                    failures += 1;
                    mooseng_core::env::sleep(&env, Duration::from_secs(1)).await;
                }
            }
            failures
        });
        assert!(failures > Some(0));
        assert!(host.read(backup(1, 1)) == (entries(2, 20), None), "{free_bytes} bytes");
    }
}

#[test]
fn damage_is_named_after_the_records_before_it() {
    let flip = |offset| FileEdit::Write { offset, bytes: vec![0xff] };
    let closed = FileKind::ClosedLog.path(2);
    let open = FileKind::OpenLog.path(3);
    for (path, edit, last) in [
        (&closed, FileEdit::Remove, 4),
        (&closed, FileEdit::Resize(0), 4),
        (&closed, FileEdit::Resize(4_000), 5),
        (&closed, flip(8), 4),
        (&closed, flip(4_000), 5),
        (&open, flip(4_000), 8),
    ] {
        let mut host = Host::new(1);
        host.append_up_to(10).unwrap().unwrap();
        host.sim.edit_file(host.node, path, &edit);
        let (records, error) = host.read(backup(1, 1));
        assert!(
            records == entries(2, last) && error.as_ref().is_some_and(|line| line.starts_with(path)),
            "{error:?}"
        );
        let is_noticed = host.with_writer(|writer| async move { writer.damage().is_some() });
        assert_eq!(is_noticed, Some(*path == open));
    }
}

#[test]
fn a_reader_leaves_out_what_its_backup_has_and_other_generations() {
    let mut host = Host::new(1);
    host.append_up_to(6).unwrap().unwrap();
    let gap = Record::Gap(Gap { backup: 2, time: WallTime(0), reason: "restored".into() });
    let records =
        [gap.clone(), Record::Progress(Progress { generation: 5, ..Progress::default() }), entry(30)];
    host.with_writer(|mut writer| async move { writer.append(&records).await.unwrap() }).unwrap();
    assert!(host.read(backup(1, 4)).0 == [entry(5), entry(6), gap]);
    let mut restored = backup(2, 1);
    restored.info.generation = 5;
    assert!(host.read(restored).0 == [entry(30)]);
}

#[test]
fn pruning_keeps_a_backup_from_before_the_period_and_from_before_an_unconfirmed_restore() {
    let of_second = |second: u64| {
        let info = ImageInfo {
            time: second as i64 * 1_000_000_000,
            unconfirmed: second > 20,
            ..ImageInfo::default()
        };
        Backup { number: second, info }
    };
    let backups = [10, 20, 30].map(of_second);
    let first = |now: i64| {
        let mut clock = mooseng_core::age::ClockHistory::default();
        clock.observe(WallTime(now * 1_000_000_000), Duration::ZERO);
        let first = prune::first_to_keep(&backups, &clock, Duration::from_secs(15));
        first.map(|backup| backup.number)
    };
    assert_eq!([24, 34, 35, 99].map(first), [None, Some(10), Some(20), Some(20)]);
    assert_eq!(prune::first_on_full_disk(&backups), Some(&backups[1]));
    assert_eq!(prune::first_on_full_disk(&backups[1..]), None);
}
