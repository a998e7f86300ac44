//! Local mkdirs and rewrites under write-behind, in time and late.

use crate::cluster::{add_chunk_servers, add_idle_node, add_metadata_servers, metadata_addresses};
use bytes::Bytes;
use mooseng_client::SessionConfig;
use mooseng_client::mount::{AccessMode, HandleId, Mount, MountConfig, NewFile, WriteMode};
use mooseng_client::write_behind::WriteBehind;
use mooseng_core::env::{Env, sleep, timeout};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{AttrChange, Caller, Op};
use mooseng_sim_machine::{Fault, MachineConfig, NodeId, Sim};
use mooseng_sim_model::testing::{mkdir_in, name};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const ROOT: &Caller = &Caller::ROOT;
const WRITER: usize = 0;
const RIVAL: usize = 1;

struct World {
    sim: Sim,
    users: [(NodeId, Arc<User>); 2],
}

struct User {
    env: Env,
    mount: Mount,
}

impl World {
    fn cut_off() -> Self {
        let mut world = Self::new();
        world.cut_writer_off();
        world
    }

    /// The writer holds `/top/home`, which has the file `old`, and has spares.
    fn new() -> Self {
        let mut sim = Sim::new(1, MachineConfig::calm());
        add_metadata_servers(&mut sim);
        add_chunk_servers(&mut sim, &metadata_addresses());
        let nodes = ["writer", "rival"].map(|node| add_idle_node(&mut sim, node));
        sim.run_for(Duration::from_secs(5));
        let users = nodes.map(|node| {
            let env = sim.env(node);
            let open = async move {
                let config = MountConfig::new(SessionConfig::new(metadata_addresses()));
                let mount = Box::pin(Mount::open(&env, config)).await.unwrap();
                Arc::new(User { env, mount })
            };
            (node, sim.run(node, Duration::from_secs(20), open).unwrap())
        });
        let mut world = Self { sim, users };
        world.run(WRITER, |user| async move {
            user.mount.set_write_behind(WriteBehind::On);
            sleep(&user.env, Duration::from_secs(6)).await;
            let top = user.mkdir(InodeId::ROOT, "top").await;
            let home = user.mkdir(top, "home").await;
            user.mkdir(home, "first").await;
            user.create(home, "old", b"old contents").await;
            user.mount.sync().await.unwrap();
            user.find(InodeId::ROOT, &["top", "home"]).await;
        });
        world
    }

    fn cut_writer_off(&mut self) {
        self.sim.apply(&Fault::Isolate { node: "writer".to_owned(), for_ms: Some(15_000) }).unwrap();
    }

    fn run<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &mut self,
        user: usize,
        story: impl FnOnce(Arc<User>) -> F,
    ) -> T {
        let (node, user) = self.users[user].clone();
        self.sim.run(node, Duration::from_secs(100), story(user)).expect("in time")
    }

    /// Makes `/home/new/deep/file`, and rewrites `/home/old`. Returns `new`.
    fn queue_changes(&mut self) -> InodeId {
        self.run(WRITER, |user| async move {
            let changes = async {
                let home = user.find(InodeId::ROOT, &["top", "home"]).await;
                let new = user.mkdir(home, "new").await;
                let deep = user.mkdir(new, "deep").await;
                user.create(deep, "file", b"deep").await;
                let old = user.find(home, &["old"]).await;
                user.rewrite(old, b"first").await;
                user.rewrite(old, b"second").await;
                new
            };
            timeout(&user.env, Duration::from_millis(100), changes).await.expect("no call waits for a server")
        })
    }

    fn sync(&mut self) -> bool {
        self.run(WRITER, |user| async move { user.mount.sync().await.and(user.mount.report_loss()).is_ok() })
    }

    fn read(&mut self, path: &[&str]) -> Bytes {
        let path = Vec::from_iter(path.iter().map(|text| (*text).to_owned()));
        self.run(RIVAL, |user| async move {
            let file = user.find(InodeId::ROOT, &Vec::from_iter(path.iter().map(String::as_str))).await;
            let mode = AccessMode { read: true, ..AccessMode::default() };
            let handle = Box::pin(user.mount.open_file(ROOT, file, mode)).await.unwrap().handle;
            Box::pin(user.mount.read(handle, 0, 100)).await.unwrap()
        })
    }
}

impl User {
    async fn find(&self, mut inode: InodeId, path: &[&str]) -> InodeId {
        for text in path {
            inode = Box::pin(self.mount.lookup(ROOT, inode, name(text))).await.unwrap().inode;
        }
        inode
    }

    async fn mkdir(&self, parent: InodeId, text: &str) -> InodeId {
        Box::pin(self.mount.change_inode(ROOT, &mkdir_in(parent, text))).await.unwrap().inode
    }

    async fn create(&self, parent: InodeId, text: &str, bytes: &[u8]) {
        let mode = AccessMode { write: true, ..AccessMode::default() };
        let (_, handle) =
            Box::pin(self.mount.create(ROOT, NewFile::plain(parent, name(text)), mode)).await.unwrap();
        self.fill(handle, bytes).await;
    }

    async fn rewrite(&self, file: InodeId, bytes: &[u8]) {
        let mode = AccessMode { write: true, ..AccessMode::default() };
        let handle = Box::pin(self.mount.open_file(ROOT, file, mode)).await.unwrap().handle;
        let truncation = AttrChange { size: Some(0), ..AttrChange::default() };
        Box::pin(self.mount.setattr(ROOT, file, None, truncation)).await.unwrap();
        self.fill(handle, bytes).await;
    }

    async fn fill(&self, handle: HandleId, bytes: &[u8]) {
        Box::pin(self.mount.write(handle, 0, bytes, WriteMode::default())).await.unwrap();
        Box::pin(self.mount.release(handle)).await.unwrap();
    }
}

#[test]
fn new_directories_and_rewrites_wait_for_no_server() {
    let mut world = World::cut_off();
    world.queue_changes();
    assert!(world.sync());
    assert_eq!(world.read(&["top", "home", "new", "deep", "file"]), "deep");
    assert_eq!(world.read(&["top", "home", "old"]), "second");
}

#[test]
fn a_late_directory_keeps_its_id_and_a_late_rewrite_succeeds() {
    let mut world = World::cut_off();
    let new = world.queue_changes();
    world.run(RIVAL, |user| async move {
        user.mkdir(user.find(InodeId::ROOT, &["top", "home"]).await, "other").await;
    });
    assert!(world.sync());
    assert_eq!(
        world.run(RIVAL, |user| async move { user.find(InodeId::ROOT, &["top", "home", "new"]).await }),
        new
    );
    assert_eq!(world.read(&["top", "home", "new", "deep", "file"]), "deep");
    assert_eq!(world.read(&["top", "home", "old"]), "second");
}

#[test]
fn a_late_directory_and_a_late_rewrite_give_way_to_another_mount() {
    let mut world = World::cut_off();
    let new = world.queue_changes();
    let old = world.run(RIVAL, |user| async move {
        let home = user.find(InodeId::ROOT, &["top", "home"]).await;
        user.mkdir(home, "new").await;
        let old = user.find(home, &["old"]).await;
        user.rewrite(old, b"of the rival").await;
        old
    });
    assert!(!world.sync());
    assert_eq!(world.read(&["top", "home", "old"]), "of the rival");
    assert_eq!(world.read(&["lost+found", "0", &old.raw().to_string()]), "second");
    assert_eq!(world.read(&["lost+found", "0", &format!("{}-new", new.raw()), "deep", "file"]), "deep");
}

#[test]
fn an_open_file_outlasts_the_delegation_of_its_directory() {
    for read in [true, false] {
        let mut world = World::new();
        let (old, handle) = world.run(WRITER, |user| async move {
            let old = user.find(InodeId::ROOT, &["top", "home", "old"]).await;
            let mode = AccessMode { read, write: true, ..AccessMode::default() };
            let handle = Box::pin(user.mount.open_file(ROOT, old, mode)).await.unwrap().handle;
            if !read {
                sleep(&user.env, Duration::from_millis(200)).await;
            }
            (old, handle)
        });
        world.cut_writer_off();
        world.run(RIVAL, |user| async move {
            let parent = user.find(InodeId::ROOT, &["top", "home"]).await;
            let unlink = Op::Unlink { parent, name: name("old"), expected: None };
            Box::pin(user.mount.change(ROOT, &unlink)).await.unwrap();
        });
        world.sim.run_for(Duration::from_secs(20));
        world.run(WRITER, |user| async move {
            assert_eq!(Box::pin(user.mount.getattr(ROOT, old)).await.unwrap().links, 0);
            if read {
                assert_eq!(Box::pin(user.mount.read(handle, 0, 100)).await.unwrap(), "old contents");
            }
            Box::pin(user.mount.release(handle)).await.unwrap();
        });
    }
}

#[test]
fn each_project_stays_in_a_range_of_its_own() {
    let ranges = World::new().run(WRITER, |user| async move {
        let top = user.find(InodeId::ROOT, &["top"]).await;
        let mut ranges = BTreeSet::new();
        for project in 0..12 {
            let project = user.mkdir(top, &project.to_string()).await;
            for child in 0..12 {
                let child = user.mkdir(project, &child.to_string()).await;
                assert_eq!(user.mkdir(child, "deep").await.slot().range(), project.slot().range());
            }
            ranges.insert(project.slot().range());
        }
        ranges
    });
    assert!(ranges.len() >= 6, "{ranges:?}");
}
