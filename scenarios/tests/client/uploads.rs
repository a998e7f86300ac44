//! New files whose data are uploaded after their close, under write-behind.

use crate::cluster::{add_chunk_servers, add_idle_node, add_metadata_servers, metadata_addresses};
use mooseng_client::SessionConfig;
use mooseng_client::mount::{AccessMode, HandleId, Mount, MountConfig, NewFile, WriteMode};
use mooseng_client::write_behind::WriteBehind;
use mooseng_core::env::{Env, sleep, timeout};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Op, RenameMode};
use mooseng_sim_machine::{Control, Fault, MachineConfig, Sim};
use mooseng_sim_model::testing::{mkdir_in, name};
use std::time::Duration;

const ROOT: &Caller = &Caller::ROOT;
/// Too many for an inline slice.
const BYTES: usize = 110_000;

struct World {
    env: Env,
    control: Control,
    writer: Mount,
    reader: Mount,
    /// The writer has its delegation, and slice ids for its files.
    home: InodeId,
}

async fn mount(env: &Env) -> Mount {
    Box::pin(Mount::open(env, MountConfig::new(SessionConfig::new(metadata_addresses())))).await.unwrap()
}

fn run<F: Future<Output = ()> + Send>(story: impl FnOnce(World) -> F + Send + 'static) {
    let mut sim = Sim::new(1, MachineConfig::calm());
    add_metadata_servers(&mut sim);
    add_chunk_servers(&mut sim, &metadata_addresses());
    let node = add_idle_node(&mut sim, "client");
    sim.run_for(Duration::from_secs(5));
    let env = sim.env(node);
    let control = sim.control().clone();
    let story = async move {
        let writer = mount(&env).await;
        let reader = mount(&env).await;
        writer.set_write_behind(WriteBehind::On);
        sleep(&env, Duration::from_secs(6)).await;
        let home = Box::pin(writer.change_inode(ROOT, &mkdir_in(InodeId::ROOT, "home"))).await.unwrap().inode;
        let world = World { env, control, writer, reader, home };
        for text in ["first", "second", "third"] {
            world.put(text, BYTES).await;
        }
        world.writer.sync().await.unwrap();
        Box::pin(story(world)).await
    };
    sim.run(node, Duration::from_secs(200), story).expect("in time");
}

fn contents(length: usize) -> Vec<u8> {
    (0..length).map(|at| (at % 251) as u8).collect()
}

impl World {
    async fn create(&self, text: &str, length: usize) -> HandleId {
        let mode = AccessMode { write: true, ..AccessMode::default() };
        let file = NewFile::plain(self.home, name(text));
        let (_, handle) = Box::pin(self.writer.create(ROOT, file, mode)).await.unwrap();
        Box::pin(self.writer.write(handle, 0, &contents(length), WriteMode::default())).await.unwrap();
        handle
    }

    async fn put(&self, text: &str, length: usize) {
        let handle = self.create(text, length).await;
        Box::pin(self.writer.release(handle)).await.unwrap();
    }

    /// Writes, closes and renames, without waiting for any server.
    async fn save(&self, text: &str, length: usize) {
        for text in ["new", text] {
            Box::pin(self.writer.lookup(ROOT, self.home, name(text))).await.unwrap_err();
        }
        let rename = Op::Rename {
            source_parent: self.home,
            source_name: name("new"),
            target_parent: self.home,
            target_name: name(text),
            mode: RenameMode::Replace,
            expected: None,
        };
        let save = async {
            self.put("new", length).await;
            Box::pin(self.writer.change(ROOT, &rename)).await.unwrap();
        };
        assert!(timeout(&self.env, Duration::from_millis(100), save).await.is_ok(), "the calls wait");
    }

    async fn verify(&self, text: &str, length: usize) {
        let file = Box::pin(self.reader.lookup(ROOT, self.home, name(text))).await.unwrap();
        let mode = AccessMode { read: true, ..AccessMode::default() };
        let handle = Box::pin(self.reader.open_file(ROOT, file.inode, mode)).await.unwrap().handle;
        let found = Box::pin(self.reader.read(handle, 0, length + 1)).await.unwrap();
        assert!(found == contents(length), "{text} has {} of {length} bytes", found.len());
    }

    fn cut_off_chunk_servers(&self, ms: u64) {
        for server in 1..=6 {
            self.control
                .apply(&Fault::Isolate { node: format!("chunk-{server}"), for_ms: Some(ms) })
                .unwrap();
        }
    }
}

#[test]
fn a_close_waits_for_no_upload_and_another_mount_reads_the_whole_file() {
    for length in [BYTES, 10 << 20] {
        run(move |world| async move {
            // The mount queues only what it has been seen to store in a second.
            world.writer.fsync(world.create("first", 12 << 20).await).await.unwrap();
            world.cut_off_chunk_servers(1_000);
            world.save("saved", length).await;
            world.verify("saved", length).await;
            assert_eq!(world.writer.write_behind_stats().late_changes, 0);
        });
    }
}

#[test]
fn files_share_a_commit() {
    run(|world| async move {
        let before = world.writer.write_behind_stats().batches;
        for number in 0..10 {
            world.put(&number.to_string(), BYTES).await;
        }
        sleep(&world.env, Duration::from_millis(200)).await;
        let stats = world.writer.write_behind_stats();
        assert!(stats.queued == 0 && stats.batches - before <= 3, "{stats:?} after {before} batches");
    });
}

#[test]
fn an_fsync_waits_for_the_upload() {
    run(|world| async move {
        world.cut_off_chunk_servers(1_000);
        let began = world.env.clock().now();
        let handle = world.create("synced", BYTES).await;
        Box::pin(world.writer.fsync(handle)).await.unwrap();
        assert!(world.env.clock().now().since(began) > Duration::from_millis(900));
        assert_eq!(world.writer.write_behind_stats().queued, 0);
    });
}

#[test]
fn a_stalled_upload_is_committed_late_and_holds_up_no_other_directory() {
    run(|world| async move {
        world.cut_off_chunk_servers(20_000);
        world.save("saved", BYTES).await;
        let mkdir = mkdir_in(InodeId::ROOT, "other");
        let made = Box::pin(world.writer.change(ROOT, &mkdir));
        assert!(matches!(timeout(&world.env, Duration::from_secs(12), made).await, Ok(Ok(_))));
        let early = Box::pin(world.reader.lookup(ROOT, world.home, name("saved"))).await;
        assert!(early.is_err(), "the rename has overtaken the data");
        Box::pin(world.writer.sync()).await.unwrap();
        world.verify("saved", BYTES).await;
        let stats = world.writer.write_behind_stats();
        assert!(stats.late_changes > 0 && stats.lost_changes == 0, "{stats:?}");
    });
}
