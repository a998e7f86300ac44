//! Open files. Writes are visible on their own mount at once and on others after the commit. Failures are
//! reported.

use crate::chunk::{ChunkWorld, Server};
use crate::cluster::{add_idle_node, fault_after};
use crate::meta::{FakeMeta, MetaState};
use bytes::Bytes;
use mooseng_client::data::{SliceStore, SliceStoreConfig};
use mooseng_client::file::{CommitLimits, FileConfig, FileError, OpenFile, OpenFileSet, Size};
use mooseng_client::mount::WriteMode;
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::{IdKind, InodeId, PartId, ServerId, Slot};
use mooseng_core::namespace::{Caller, Refusal};
use mooseng_core::random::{Rng, stream};
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_sim_machine::{Fault, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub(crate) type TestFile = OpenFile;

/// Fake metadata and chunk servers, whose faults a test chooses.
pub(crate) struct FakeCluster {
    pub(crate) world: ChunkWorld,
    pub(crate) metadata: Arc<Mutex<MetaState>>,
    pub(crate) mount: Mount,
}

/// The files of one client.
#[derive(Clone)]
pub(crate) struct Mount {
    node: NodeId,
    files: OpenFileSet,
    pub(crate) metadata: Arc<Mutex<MetaState>>,
}

impl Mount {
    pub(crate) fn meta(&self) -> MutexGuard<'_, MetaState> {
        self.metadata.lock()
    }

    /// Reads the attributes and then opens the file, as a mount does.
    pub(crate) fn open(&self, number: u64, class: &str) -> TestFile {
        let inode = inode(number);
        let size = {
            let mut metadata = self.meta();
            let file = metadata.files.entry(inode).or_default();
            Size { bytes: file.size, version: file.version, replacements: 0 }
        };
        self.files.open(inode, class.parse().unwrap(), size)
    }
}

pub(crate) fn inode(number: u64) -> InodeId {
    InodeId::new(0, IdKind::File, Slot::new(7).unwrap(), number).unwrap()
}

fn small_config() -> FileConfig {
    FileConfig {
        flush_bytes: 64 << 10,
        slice_bytes_max: 48 << 10,
        file_unwritten_max: 512 << 10,
        unwritten_max: 1 << 20,
        dirty_age: Duration::from_millis(50),
        map_age: Duration::from_millis(20),
        ahead_bytes_max: 256 << 10,
        inline_bytes_max: 0,
        ..FileConfig::default()
    }
}

impl FakeCluster {
    pub(crate) fn new(seed: u64, servers: u64, config: FileConfig) -> Self {
        let store = SliceStoreConfig { write_max: Duration::from_secs(4), ..SliceStoreConfig::default() };
        let world = ChunkWorld::with(seed, servers, store);
        let metadata = Arc::<Mutex<MetaState>>::default();
        let env = world.sim.env(world.client);
        let meta = FakeMeta::new(env.clone(), metadata.clone(), world.servers.clone());
        let files = OpenFileSet::new(&env, config, world.store.clone(), Arc::new(meta));
        let mount = Mount { node: world.client, files, metadata: metadata.clone() };
        Self { world, metadata, mount }
    }

    /// Adds another client to the cluster.
    fn add_client(&mut self, name: &str, config: FileConfig) -> Mount {
        let node = add_idle_node(&mut self.world.sim, name);
        let env = self.world.sim.env(node);
        let store = SliceStore::new(&env, SliceStoreConfig::default(), self.world.server_source.clone());
        let meta = FakeMeta::new(env.clone(), self.metadata.clone(), self.world.servers.clone());
        let files = OpenFileSet::new(&env, config, store, Arc::new(meta));
        Mount { node, files, metadata: self.metadata.clone() }
    }

    /// Runs a task on the first client.
    pub(crate) fn run<T, F>(&mut self, task: impl FnOnce(Mount) -> F) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        self.run_on(&self.mount.clone(), task)
    }

    fn run_on<T, F>(&mut self, mount: &Mount, task: impl FnOnce(Mount) -> F) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let task = task(mount.clone());
        self.world.sim.run(mount.node, Duration::from_secs(300), task).expect("the task ends")
    }

    pub(crate) fn meta(&self) -> MutexGuard<'_, MetaState> {
        self.mount.meta()
    }

    pub(crate) fn env(&self) -> Env {
        self.world.sim.env(self.world.client)
    }
}

fn set_full(servers: &BTreeMap<u64, Server>, full: bool) {
    servers.values().for_each(|server| server.state().full = full);
}

fn random_bytes(rng: &mut impl Rng, length: usize) -> Vec<u8> {
    (0..length).map(|_| rng.word() as u8).collect()
}

/// Runs random operations and checks them against a byte vector, which it returns.
async fn random_ops(env: Env, mount: Mount, number: u64, steps: u32) -> Vec<u8> {
    let mut rng = env.rng("operations", number);
    let class = ["copies=2", "copies=3", "ec=2+2"][number as usize % 3];
    let handles = [mount.open(number, class), mount.open(number, class)];
    let mut model: Vec<u8> = Vec::new();
    for step in 0..steps {
        let file = rng.pick(&handles);
        let offset = rng.below(model.len() as u64 + 40_000);
        match rng.below(20) {
            0..8 => {
                let small = rng.chance(600_000);
                let length = rng.between(0, if small { 5_000 } else { 150_000 }) as usize;
                let bytes = random_bytes(&mut rng, length);
                file.write(offset, &bytes).await.unwrap();
                let end = offset as usize + length;
                if length > 0 {
                    model.resize(model.len().max(end), 0);
                    model[offset as usize..end].copy_from_slice(&bytes);
                }
            }
            8..16 => {
                let length = rng.between(0, 200_000) as usize;
                let read = file.read(offset, length).await.unwrap();
                let from = model.len().min(offset as usize);
                let to = model.len().min(from + length);
                assert!(read == model[from..to], "file {number}, step {step}: {from}..{to}");
            }
            16 => {
                let size = rng.below(model.len() as u64 * 5 / 4 + 1);
                file.truncate(&Caller::ROOT, size).await.unwrap();
                model.resize(size as usize, 0);
            }
            17 => file.fsync().await.unwrap(),
            _ => sleep(&env, Duration::from_millis(rng.below(80))).await,
        }
        assert_eq!(file.size(), model.len() as u64, "file {number}, step {step}");
    }
    handles[0].flush().await.unwrap();
    model
}

#[test]
fn random_operations_match_the_model_across_server_restarts() {
    for seed in 0..6 {
        let mut cluster = FakeCluster::new(seed, 7, small_config());
        let env = cluster.env();
        for server in 1..=7u64 {
            let kill = Fault::Kill { node: format!("chunk-{server}"), restart_ms: Some(100) };
            fault_after(&mut cluster.world.sim, cluster.world.client, 40 + server * 60, kill);
        }
        let models = cluster.run(|mount| async move {
            let files = (1..=4).map(|number| random_ops(env.clone(), mount.clone(), number, 60));
            futures::future::join_all(files).await
        });
        let other = cluster.add_client("other", small_config());
        for (model, number) in models.into_iter().zip(1..) {
            let read = cluster.run_on(&other, |mount| async move {
                let file = mount.open(number, "copies=2");
                file.read(0, usize::MAX >> 1).await.unwrap()
            });
            assert!(read == model, "seed {seed}, file {number}: another mount reads different data");
        }
        assert_eq!(cluster.meta().missing_parts, []);
    }
}

/// While a writer appends, a reader always sees a prefix of the data, without holes or reordering.
#[test]
fn other_mounts_see_writes_in_order() {
    let mut cluster = FakeCluster::new(11, 6, small_config());
    let reader = cluster.add_client("reader", FileConfig { map_age: Duration::ZERO, ..small_config() });
    let data: Bytes = random_bytes(&mut stream(1, "", 0, 0), 3_000_000).into();
    let (env, whole) = (cluster.env(), data.clone());
    let writer = cluster.mount.clone();
    cluster.world.sim.spawn(writer.node, "writer", async move {
        let file = writer.open(1, "copies=2");
        let mut rng = env.rng("writer", 0);
        let mut at = 0;
        while at < whole.len() {
            let end = whole.len().min(at + rng.between(1, 90_000) as usize);
            file.write(at as u64, &whole[at..end]).await.unwrap();
            at = end;
            if rng.chance(300_000) {
                sleep(&env, Duration::from_micros(rng.below(3_000))).await;
            }
        }
        file.flush().await.unwrap();
    });
    let mut sizes = Vec::new();
    for _ in 0..200 {
        let read = cluster.run_on(&reader, |mount| async move {
            let file = mount.open(1, "copies=2");
            file.read(0, 1 << 30).await.unwrap()
        });
        assert!(read == data[..read.len()], "{} bytes are not a prefix", read.len());
        sizes.push(read.len());
        cluster.world.sim.run_for(Duration::from_millis(1));
        if read.len() == data.len() {
            break;
        }
    }
    sizes.dedup();
    assert!(sizes.len() > 5 && sizes.last() == Some(&data.len()), "{sizes:?}");
}

#[test]
fn full_disks_refuse_writes_and_lose_nothing_that_was_accepted() {
    let mut cluster = FakeCluster::new(12, 3, small_config());
    let env = cluster.env();
    set_full(&cluster.world.servers, true);
    let full = cluster.world.servers.clone();
    cluster.run(|mount| async move {
        let file = mount.open(1, "copies=2");
        file.write(0, b"early").await.unwrap();
        assert_eq!(file.read(0, 9).await.unwrap(), &b"early"[..]);
        for _ in 0..2 {
            assert!(matches!(file.fsync().await, Err(FileError::NoSpace { .. })));
            assert!(matches!(file.write(0, b"more").await, Err(FileError::NoSpace { .. })));
            assert!(matches!(file.flush().await, Err(FileError::NoSpace { .. })));
        }
        let reopened = mount.open(1, "copies=2");
        assert!(matches!(reopened.write(0, b"more").await, Err(FileError::NoSpace { .. })));
        assert_eq!(reopened.read(0, 9).await.unwrap(), &b"early"[..], "accepted data are retained");
        set_full(&full, false);
        sleep(&env, Duration::from_secs(3)).await;
        file.fsync().await.unwrap();
        reopened.write(5, b" and late").await.unwrap();
        reopened.fsync().await.unwrap();
        assert_eq!(file.read(0, 99).await.unwrap(), &b"early and late"[..]);
    });
    assert!(!cluster.meta().abandoned.is_empty(), "failed slices are abandoned");
}

/// Neither the file's memory limit, nor the mount's, nor the order of changes makes a call wait for space.
#[test]
fn calls_do_not_hang_on_full_disks() {
    let mut cluster = FakeCluster::new(25, 3, small_config());
    set_full(&cluster.world.servers, true);
    cluster.run(|mount| async move {
        for number in 1..=4 {
            let written = mount.open(number, "copies=2").write(0, &vec![1; 2 << 20]).await;
            assert!(matches!(written, Err(FileError::NoSpace { .. })), "file {number}");
        }
        assert!(matches!(
            mount.open(1, "copies=2").truncate(&Caller::ROOT, 9).await,
            Err(FileError::NoSpace { .. })
        ));
    });
}

#[test]
fn a_refused_write_to_a_shared_file_is_never_committed() {
    let mut cluster = FakeCluster::new(26, 3, small_config());
    cluster.meta().shared = true;
    let (servers, env) = (cluster.world.servers.clone(), cluster.env());
    set_full(&servers, true);
    cluster.run(|mount| async move {
        let file = mount.open(1, "copies=2");
        assert!(matches!(file.write(0, b"refused").await, Err(FileError::NoSpace { .. })));
        assert!(matches!(
            file.append(b"refused", WriteMode::default()).await,
            Err(FileError::NoSpace { .. })
        ));
        set_full(&servers, false);
        sleep(&env, Duration::from_secs(3)).await;
        file.write(0, b"ok").await.unwrap();
        assert_eq!(file.read(0, 99).await.unwrap(), "ok");
    });
}

#[test]
fn growth_behind_data_that_wait_for_space_is_refused() {
    for appends in [true, false] {
        let mut cluster = FakeCluster::new(27, 3, small_config());
        let (servers, env) = (cluster.world.servers.clone(), cluster.env());
        set_full(&servers, true);
        cluster.run(|mount| async move {
            let file = mount.open(1, "copies=2");
            file.write(0, b"early").await.unwrap();
            mount.meta().shared = true;
            let grown = match appends {
                true => file.append(b"refused", WriteMode::default()).await.map(drop),
                false => file.lengthen(&Caller::ROOT, 50).await,
            };
            assert!(matches!(grown, Err(FileError::NoSpace { .. })));
            set_full(&servers, false);
            sleep(&env, Duration::from_secs(5)).await;
            file.fsync().await.unwrap();
            assert_eq!(file.read(0, 99).await.unwrap(), "early");
        });
    }
}

/// A truncation does not wait for space for the dirty data that it removes.
#[test]
fn truncation_unblocks_a_file_that_waits_for_space() {
    let mut cluster = FakeCluster::new(23, 3, small_config());
    let full = cluster.world.servers.clone();
    set_full(&full, true);
    cluster.run(|mount| async move {
        let file = mount.open(1, "copies=2");
        file.write(0, b"lost").await.unwrap();
        assert!(matches!(file.fsync().await, Err(FileError::NoSpace { .. })));
        file.truncate(&Caller::ROOT, 0).await.unwrap();
        file.fsync().await.unwrap();
        assert_eq!((file.size(), file.read(0, 9).await.unwrap()), (0, Bytes::new()));
    });
}

#[test]
fn a_failed_commit_is_reported_and_abandons_its_slices() {
    let mut cluster = FakeCluster::new(13, 3, small_config());
    cluster.meta().commit_error = Some(FileError::Io { what: "refused".to_owned() });
    cluster.run(|mount| async move {
        let file = mount.open(1, "copies=2");
        file.write(0, b"lost").await.unwrap();
        assert!(matches!(file.flush().await, Err(FileError::Io { .. })));
    });
    assert_eq!(cluster.meta().abandoned.len(), 1);
}

/// While the servers hang, dirty data stay within the limits per file and per mount. Writers resume
/// afterwards.
#[test]
fn writers_block_at_the_dirty_data_limits() {
    let config = small_config();
    let (file_max, all_max) = (config.file_unwritten_max, config.unwritten_max);
    let mut cluster = FakeCluster::new(14, 3, config);
    cluster.world.servers.values().for_each(|server| server.state().puts_left = Some(0));
    let accepted = Arc::new(Mutex::new([0usize; 4]));
    let (mount, env) = (cluster.mount.clone(), cluster.env());
    for writer in 0..4usize {
        let (mount, env, accepted) = (mount.clone(), env.clone(), accepted.clone());
        cluster.world.sim.spawn(mount.node, "writer", async move {
            let file = mount.open(writer as u64 + 1, "copies=2");
            let block = random_bytes(&mut env.rng("block", writer as u64), 50_000);
            for step in 0..60 {
                file.write(step * 50_000, &block).await.unwrap();
                accepted.lock()[writer] += block.len();
            }
            file.flush().await.unwrap();
            assert_eq!(file.read(2_950_000, 1 << 20).await.unwrap(), block);
            accepted.lock()[writer] = usize::MAX;
        });
    }
    cluster.world.sim.run_for(Duration::from_millis(500));
    let buffered = *accepted.lock();
    assert!(
        buffered.iter().all(|buffered| *buffered <= file_max) && buffered.iter().sum::<usize>() <= all_max,
        "{buffered:?}"
    );
    assert!(buffered.iter().sum::<usize>() > all_max / 2, "{buffered:?}: the buffer is underused");
    cluster.world.servers.values().for_each(|server| server.state().puts_left = None);
    cluster.world.sim.run_for(Duration::from_secs(60));
    assert_eq!(*accepted.lock(), [usize::MAX; 4]);
}

/// Repair moves a part and garbage collection deletes the old copy. A reader with a stale map still finds it.
#[test]
fn a_part_that_moved_is_found() {
    let mut cluster =
        FakeCluster::new(15, 4, FileConfig { map_age: Duration::from_secs(100), ..small_config() });
    let data: Bytes = random_bytes(&mut stream(2, "", 0, 0), 30_000).into();
    let written = data.clone();
    let file = cluster.run(|mount| async move {
        let file = mount.open(1, "copies=2");
        file.write(0, &written).await.unwrap();
        file.flush().await.unwrap();
        assert_eq!(file.read(100, 100).await.unwrap(), written[100..200]);
        file
    });
    let slice = cluster.meta().files[&inode(1)].extents[0].slice;
    let mut info = cluster.meta().slices[&slice].clone();
    let unused: Vec<u64> = (1..=4).filter(|server| !info.parts.contains(&Some(ServerId(*server)))).collect();
    for (index, target) in unused.into_iter().enumerate() {
        let part = PartId { slice, index: index as u8 };
        let source = info.parts[index].replace(ServerId(target)).unwrap();
        let moved = cluster.world.server(source).state().sealed.remove(&part).unwrap();
        cluster.world.server(ServerId(target)).state().sealed.insert(part, moved);
    }
    cluster.meta().slices.insert(slice, info);
    let file = cluster.run(|_| async move {
        assert_eq!(file.read(0, 1 << 20).await.unwrap(), data);
        file
    });
    // With no copy left, the read fails instead of hanging.
    cluster.world.servers.values().for_each(|server| server.state().sealed.clear());
    cluster.run(|_| async move {
        assert!(matches!(file.read(0, 100).await, Err(FileError::Io { .. })));
    });
}

#[test]
fn mounts_have_close_to_open_consistency() {
    let old_maps = FileConfig { map_age: Duration::from_secs(100), ..small_config() };
    let mut cluster = FakeCluster::new(16, 3, old_maps.clone());
    let other = cluster.add_client("other", old_maps);
    for round in 0..4u8 {
        cluster.run(|mount| async move {
            let file = mount.open(1, "copies=2");
            file.write(0, &vec![round; 200_000]).await.unwrap();
            file.flush().await.unwrap();
        });
        cluster.run_on(&other, |mount| async move {
            let file = mount.open(1, "copies=2");
            assert_eq!(file.read(50_000, 100_000).await.unwrap(), vec![round; 100_000]);
        });
    }
}

/// Read-ahead returns the same data in less time and with fewer calls.
#[test]
fn read_ahead_speeds_up_sequential_reads() {
    let config = FileConfig { ahead_bytes_max: 4 << 20, ..FileConfig::default() };
    let mut cluster = FakeCluster::new(17, 3, config.clone());
    let data: Bytes = random_bytes(&mut stream(3, "", 0, 0), 12 << 20).into();
    let written = data.clone();
    cluster.run(|mount| async move {
        let file = mount.open(1, "copies=2");
        file.write(0, &written).await.unwrap();
        file.flush().await.unwrap();
    });
    let mut took = Vec::new();
    for (name, ahead_max) in [("plain", 0), ("ahead", 256 << 20)] {
        let reads = |cluster: &FakeCluster| {
            cluster.world.servers.values().map(|server| server.state().reads).sum::<u32>()
        };
        let before = reads(&cluster);
        let reader = cluster.add_client(name, FileConfig { ahead_max, ..config.clone() });
        let start = cluster.world.sim.now();
        let whole = data.clone();
        cluster.run_on(&reader, |mount| async move {
            let file = mount.open(1, "copies=2");
            for at in (0..whole.len()).step_by(128 << 10) {
                let read = file.read(at as u64, 128 << 10).await.unwrap();
                assert!(read == whole[at..at + read.len()]);
            }
        });
        took.push((cluster.world.sim.now().since(start), reads(&cluster) - before));
    }
    let [(plain, plain_reads), (ahead, ahead_reads)] = took[..] else { panic!("two readers") };
    assert!(ahead * 2 < plain, "ahead {ahead:?}, plain {plain:?}");
    assert!(ahead_reads * 2 < plain_reads, "ahead {ahead_reads} reads, plain {plain_reads}");
}

/// Read-ahead data are not fetched again for a slow reader.
#[test]
fn a_slow_stream_is_read_once() {
    let config = FileConfig { ahead_bytes_max: 4 << 20, ..FileConfig::default() };
    let mut cluster = FakeCluster::new(21, 3, config);
    let env = cluster.env();
    cluster.run(|mount| async move {
        let file = mount.open(1, "copies=1");
        file.write(0, &vec![7; 6 << 20]).await.unwrap();
        file.flush().await.unwrap();
        for at in (0..6u64 << 20).step_by(128 << 10) {
            assert_eq!(file.read(at, 128 << 10).await.unwrap(), vec![7; 128 << 10]);
            sleep(&env, Duration::from_millis(200)).await;
        }
    });
    let bytes: u64 = cluster.world.servers.values().map(|server| server.state().read_bytes).sum();
    assert!(bytes < 13 << 19, "{bytes} bytes of {}", 6 << 20);
}

/// With many small files in one directory, slice ids are requested in growing batches.
#[test]
fn slice_ids_are_granted_in_batches() {
    let mut cluster = FakeCluster::new(18, 3, small_config());
    cluster.run(|mount| async move {
        for number in 1..=100 {
            let file = mount.open(number, "copies=2");
            file.write(0, &[1; 500]).await.unwrap();
            file.flush().await.unwrap();
        }
    });
    let metadata = cluster.meta();
    assert_eq!((metadata.commits, metadata.grant_requests), (100, 3));
}

/// The copy includes the source's dirty data.
#[test]
fn a_copy_refers_to_the_slices_of_its_source() {
    let mut cluster = FakeCluster::new(24, 3, small_config());
    cluster.run(|mount| async move {
        let (source, target) = (mount.open(1, "copies=2"), mount.open(2, "copies=2"));
        target.write(0, &[9; 60_000]).await.unwrap();
        target.fsync().await.unwrap();
        assert_eq!(target.read(0, 10).await.unwrap(), vec![9; 10]);
        source.write(0, &[1; 30_000]).await.unwrap();
        source.write(40_000, &[2; 10_000]).await.unwrap();
        assert_eq!(source.copy_range(&Caller::ROOT, 0, (&target, 5_000), 1 << 20).await, Ok(50_000));
        let copied = [vec![9; 5_000], vec![1; 30_000], vec![0; 10_000], vec![2; 10_000], vec![9; 5_000]];
        assert!(target.read(0, 1 << 20).await.unwrap() == copied.concat());
        assert_eq!(
            source.copy_range(&Caller::ROOT, 50_000, (&target, 0), 1 << 20).await,
            Ok(0),
            "the source ends there"
        );
        let short = source.copy_range(&Caller::ROOT, 10, (&target, 0), 100).await;
        assert_eq!(short, Err(FileError::Refused(Refusal::Unsupported)), "short ranges are refused");
    });
    let extents = |number| cluster.meta().files[&inode(number)].extents.clone();
    let slices = |number| extents(number).iter().map(|extent| extent.slice).collect::<BTreeSet<_>>();
    assert!(slices(2).is_superset(&slices(1)));
}

#[test]
fn scattered_writes_fit_commits_of_any_size() {
    for extents_max in [1, 2, 7, 60] {
        let commit = CommitLimits { extents_max, slices_max: 2 };
        let config = FileConfig { commit, slice_bytes_max: 64 << 10, batches_max: 2, ..small_config() };
        let mut cluster = FakeCluster::new(19, 4, config);
        cluster.meta().extents_max = Some(extents_max);
        let env = cluster.env();
        let model = cluster.run(|mount| async move {
            let file = mount.open(1, "copies=2");
            let mut rng = env.rng("scattered", 0);
            let mut model = vec![0u8; 2_000_000];
            for round in 1..200u8 {
                let at = rng.below(1_999_900) as usize;
                file.write(at as u64, &[round; 100]).await.unwrap();
                model[at..at + 100].fill(round);
                if round % 20 == 0 {
                    file.fsync().await.unwrap();
                }
            }
            file.flush().await.unwrap();
            model.truncate(file.size() as usize);
            assert!(file.read(0, 1 << 22).await.unwrap() == model);
            model
        });
        let other = cluster.add_client("other", small_config());
        cluster.run_on(&other, |mount| async move {
            assert!(mount.open(1, "copies=2").read(0, 1 << 22).await.unwrap() == model);
        });
    }
}

/// The data of a lost session are committed, unless another client has changed the file meanwhile.
#[test]
fn a_lost_session_loses_no_data() {
    let mut cluster = FakeCluster::new(22, 4, small_config());
    cluster.run(|mount| async move {
        let file = mount.open(1, "copies=2");
        let lose_session = || {
            let mut metadata = mount.meta();
            metadata.commit_error = Some(FileError::SessionLost);
            metadata.sessions_lost += 1;
        };
        file.write(0, b"first").await.unwrap();
        lose_session();
        file.fsync().await.unwrap();
        file.write(5, b" and more").await.unwrap();
        lose_session();
        mount.meta().files.get_mut(&inode(1)).unwrap().version += 1;
        assert_eq!(file.fsync().await, Err(FileError::Fenced));
        assert_eq!(mount.open(1, "copies=2").read(0, 99).await.unwrap(), &b"first"[..]);
    });
}

#[test]
fn a_commit_with_an_unknown_outcome_is_never_applied_twice() {
    let mut cluster = FakeCluster::new(28, 3, FileConfig::default());
    cluster.meta().shared = true;
    cluster.run(|mount| async move {
        let (file, metadata) = (mount.open(1, "copies=2"), || mount.meta());
        metadata().commit_error = Some(FileError::SessionLost);
        assert_eq!(
            file.append(b"one", WriteMode::default()).await,
            Ok(0),
            "the file is unchanged, so it is repeated"
        );
        metadata().after_lost_reply = Some(|file| file.size += 9);
        assert_eq!(
            file.append(b"two", WriteMode::default()).await,
            Ok(3),
            "it is found before the data of others"
        );
        metadata().after_lost_reply = Some(|file| file.extents.clear());
        assert!(matches!(file.append(b"three", WriteMode::default()).await, Err(FileError::Io { .. })));
        metadata().after_lost_reply = Some(|file| file.extents.clear());
        assert!(matches!(file.write(0, b"four").await, Err(FileError::Io { .. })));
        assert_eq!(metadata().commits, 4);
    });
}

/// On a shared file, writes commit at once, reads see the current data, and appends go to the current end.
#[test]
fn a_shared_file_is_neither_buffered_nor_cached() {
    let mut cluster = FakeCluster::new(24, 4, small_config());
    cluster.meta().shared = true;
    let other = cluster.add_client("other", small_config());
    cluster.run(move |mount| async move {
        let (here, there) = (mount.open(1, "copies=2"), other.open(1, "copies=2"));
        here.write(0, b"from here").await.unwrap();
        assert_eq!(there.read(0, 99).await.unwrap(), &b"from here"[..]);
        assert_eq!(there.append(b", there", WriteMode::default()).await.unwrap(), 9);
        assert_eq!(here.append(b" and here", WriteMode::default()).await.unwrap(), 16);
        assert_eq!(there.read(0, 99).await.unwrap(), &b"from here, there and here"[..]);
        there.truncate(&Caller::ROOT, 4).await.unwrap();
        assert_eq!(here.read(0, 99).await.unwrap(), &b"from"[..]);
    });
}

/// At the limit of pending slices, the client returns the ids that it has pooled for other slots.
#[test]
fn unused_slice_ids_are_returned() {
    let mut cluster = FakeCluster::new(20, 3, small_config());
    cluster.meta().pending_max = Some(20);
    cluster.run(|mount| async move {
        for slot in 1..=6 {
            let inode = InodeId::new(0, IdKind::File, Slot::new(slot).unwrap(), 1).unwrap();
            let file = mount.files.open(
                inode,
                "copies=2".parse().unwrap(),
                Size { bytes: 0, version: 0, replacements: 0 },
            );
            file.write(0, &[1; 500]).await.unwrap();
            file.flush().await.unwrap();
        }
    });
    assert!(cluster.meta().abandoned.len() > 20);
}

/// A commit uses a slice id from a lost session. The pooled ids may belong to the new session.
#[test]
fn slice_ids_do_not_leak_when_the_pool_is_emptied() {
    let mut cluster = FakeCluster::new(29, 3, FileConfig { grant_batch: 16, ..small_config() });
    cluster.meta().commit_error = Some(FileError::Refused(Refusal::NotPending));
    cluster.run(|mount| async move {
        let file = mount.open(1, "copies=2");
        file.write(0, b"kept").await.unwrap();
        file.fsync().await.unwrap();
    });
    assert_eq!(cluster.meta().abandoned.len(), 15);
}

/// One thread writes and closes a file while another thread's open is in flight. The size in the reply to
/// that open is older than the one that the mount knows.
#[test]
fn a_stale_open_reply_does_not_hide_local_writes() {
    let mut cluster = FakeCluster::new(21, 3, small_config());
    cluster.run(|mount| async move {
        let stale_size = Size { bytes: 0, version: 0, replacements: 0 };
        let file = mount.open(1, "copies=2");
        file.write(0, &[1; 500]).await.unwrap();
        file.flush().await.unwrap();
        drop(file);
        let late = mount.files.open(inode(1), "copies=2".parse().unwrap(), stale_size);
        assert_eq!(late.read(0, 1_000).await.unwrap(), [1; 500][..]);
        drop(late);
        let newer_size = {
            let mut metadata = mount.meta();
            let file = metadata.files.get_mut(&inode(1)).unwrap();
            (file.size, file.version) = (0, file.version + 1);
            Size { bytes: 0, version: file.version, replacements: 0 }
        };
        let truncated = mount.files.open(inode(1), "copies=2".parse().unwrap(), newer_size);
        assert!(truncated.read(0, 1_000).await.unwrap().is_empty(), "the newer version wins");
    });
}
