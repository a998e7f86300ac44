//! One mount reads a directory, or fails to remove it, while another one works there.

use crate::cluster::{add_chunk_servers, add_idle_node, add_metadata_servers, metadata_addresses};
use mooseng_client::SessionConfig;
use mooseng_client::mount::{AccessMode, FsError, Mount, MountConfig, NewFile, WriteMode};
use mooseng_client::write_behind::WriteBehind;
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Attr, Caller, Op, Refusal};
use mooseng_sim_machine::{MachineConfig, Sim};
use mooseng_sim_model::testing::{mkdir_in, name};
use std::time::Duration;

const ROOT: &Caller = &Caller::ROOT;

struct World {
    env: Env,
    writer: Mount,
    reader: Mount,
    /// It is named `home`, and has the file `first`.
    home: InodeId,
}

async fn mount(env: &Env) -> Mount {
    Box::pin(Mount::open(env, MountConfig::new(SessionConfig::new(metadata_addresses())))).await.unwrap()
}

fn run<F: Future<Output = ()> + Send>(mode: WriteBehind, story: impl FnOnce(World) -> F + Send + 'static) {
    let mut sim = Sim::new(1, MachineConfig::calm());
    add_metadata_servers(&mut sim);
    add_chunk_servers(&mut sim, &metadata_addresses());
    let node = add_idle_node(&mut sim, "client");
    sim.run_for(Duration::from_secs(5));
    let env = sim.env(node);
    let story = async move {
        let writer = mount(&env).await;
        let reader = mount(&env).await;
        writer.set_write_behind(mode);
        sleep(&env, Duration::from_secs(6)).await;
        let home = Box::pin(writer.change_inode(ROOT, &mkdir_in(InodeId::ROOT, "home"))).await.unwrap().inode;
        let world = World { env, writer, reader, home };
        world.put("first").await;
        Box::pin(story(world)).await
    };
    sim.run(node, Duration::from_secs(200), story).expect("in time");
}

impl World {
    async fn put(&self, text: &str) {
        let mode = AccessMode { write: true, ..AccessMode::default() };
        let file = NewFile::plain(self.home, name(text));
        let (_, handle) = Box::pin(self.writer.create(ROOT, file, mode)).await.unwrap();
        Box::pin(self.writer.write(handle, 0, b"data", WriteMode::default())).await.unwrap();
        Box::pin(self.writer.release(handle)).await.unwrap();
    }

    async fn find(&self, text: &str) -> Attr {
        Box::pin(self.reader.lookup(ROOT, self.home, name(text))).await.unwrap()
    }

    fn is_cached(&self, text: &str, file: &Attr) -> bool {
        !self.reader.entry_ttl(self.home, &name(text), Some(file.inode)).is_zero()
            && self.reader.is_leased(file)
    }
}

async fn remove_home(mount: &Mount, caller: &Caller) -> Result<(), FsError> {
    Box::pin(mount.change(caller, &Op::Rmdir { parent: InodeId::ROOT, name: name("home") })).await.map(drop)
}

#[test]
fn a_reader_sees_each_file_and_leaves_the_directory_to_its_holder() {
    run(WriteBehind::On, |world| async move {
        for number in 0..100_u32 {
            sleep(&world.env, Duration::from_millis(100)).await;
            world.put(&number.to_string()).await;
            assert!(world.writer.write_behind_stats().queued > 0);
            let file = world.find(&number.to_string()).await;
            assert!(file.size == 4 && !world.reader.is_leased(&file));
        }
        assert_eq!(world.writer.write_behind_stats().recalls, 0);
    });
}

#[test]
fn a_reader_that_never_pauses_gets_leases() {
    run(WriteBehind::On, |world| async move {
        for _ in 0..100 {
            world.find("first").await;
        }
        assert_eq!(world.writer.write_behind_stats().recalls, 1);
        assert!(world.is_cached("first", &world.find("first").await));
    });
}

#[test]
fn a_failing_rmdir_ends_no_lease() {
    run(WriteBehind::Off, |world| async move {
        let file = world.find("first").await;
        for mount in [&world.writer, &world.reader, &world.writer, &world.reader] {
            assert_eq!(remove_home(mount, ROOT).await, Err(Refusal::NotEmpty.into()));
            assert!(world.is_cached("first", &file));
        }
        let user = Caller { uid: 7, gid: 7, groups: Vec::new() };
        assert_eq!(remove_home(&world.reader, &user).await, Err(Refusal::AccessDenied.into()));
        let unlink = Op::Unlink { parent: world.home, name: name("first"), expected: None };
        Box::pin(world.writer.change(ROOT, &unlink)).await.unwrap();
        assert_eq!(remove_home(&world.reader, ROOT).await, Ok(()));
    });
}
