//! The trash at its default settings: it expires by two clocks, and gives way before any request fails.

use crate::cluster::{add_chunk_servers, add_idle_node, add_tuned_metadata_servers, metadata_addresses};
use mooseng_client::data::{SliceStore, SliceStoreConfig};
use mooseng_client::file::{FileConfig, FileError, OpenFileSet, Size};
use mooseng_client::{ClientError, Session, SessionConfig};
use mooseng_core::env::{Env, sleep};
use mooseng_core::history::View;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, Caller, Op, Query};
use mooseng_meta_server::MetaServerConfig;
use mooseng_meta_state::fixtures::name;
use mooseng_sim_machine::{Control, Fault, MachineConfig, Sim};
use std::sync::Arc;
use std::time::Duration;

const ROOT: InodeId = InodeId::ROOT;

struct User {
    env: Env,
    control: Control,
    session: Session,
}

fn run<F: Future<Output = ()> + Send>(
    tune: fn(&mut MetaServerConfig),
    story: impl FnOnce(User) -> F + Send + 'static,
) {
    let mut sim = Sim::new(1, MachineConfig::calm());
    add_tuned_metadata_servers(&mut sim, tune);
    add_chunk_servers(&mut sim, &metadata_addresses());
    let node = add_idle_node(&mut sim, "client");
    let env = sim.env(node);
    let control = sim.control().clone();
    let task = async move {
        let session = Session::open(&env, SessionConfig::new(metadata_addresses())).await.unwrap();
        story(User { env, control, session }).await;
    };
    sim.run(node, Duration::from_secs(300), task).expect("the story ends");
}

impl User {
    async fn wait(&self, seconds: u64) {
        sleep(&self.env, Duration::from_secs(seconds)).await;
    }

    async fn create(&self, text: &str) -> Result<Attr, ClientError> {
        let op = Op::Create { parent: ROOT, name: name(text), mode: 0o644, umasked: 0, uid: 0, gid: 0 };
        let Ok(Answer::Attr(attr)) = self.session.mutate(&op).await?.outcome else {
            panic!("{text} is refused")
        };
        Ok(attr)
    }

    async fn unlink(&self, text: &str) {
        self.session
            .mutate(&Op::Unlink { parent: ROOT, name: name(text), expected: None })
            .await
            .unwrap()
            .outcome
            .unwrap();
    }

    async fn is_in_trash(&self, text: &str) -> bool {
        let query = Query::Lookup { parent: ROOT, name: name(text) };
        self.session.query_view(&Caller::ROOT, View::Trash, &query).await.unwrap().outcome.is_ok()
    }

    async fn write(&self, files: &OpenFileSet, text: &str) -> Result<(), FileError> {
        let attr = self.create(text).await.unwrap();
        let file =
            files.open(attr.inode, attr.class, Size { bytes: 0, version: attr.version, replacements: 0 });
        file.write(0, &vec![1; 4 << 20]).await?;
        file.flush().await
    }
}

#[test]
fn wrong_clocks_expire_nothing() {
    run(
        |_| {},
        |user| async move {
            user.create("file").await.unwrap();
            user.wait(5).await;
            user.unlink("file").await;
            let step = |server: u64, hours: i64| {
                user.control
                    .apply(&Fault::WallStep { node: format!("meta-{server}"), by_ms: hours * 3_600_000 })
                    .unwrap();
            };
            for server in 1..=3 {
                step(server, 25);
                user.wait(2).await;
                step(server, -25);
                user.wait(1).await;
            }
            assert!(user.is_in_trash("file").await);
            (1..=3).for_each(|server| step(server, 25));
            user.wait(2).await;
            assert!(user.is_in_trash("file").await);
        },
    );
}

#[test]
fn full_memory_takes_as_many_files_again_right_after_their_removal() {
    run(
        |config| config.memory_budget = Some(16 << 10),
        |user| async move {
            let mut count = 0;
            while user.create(&count.to_string()).await.is_ok() {
                count += 1;
                sleep(&user.env, Duration::from_millis(100)).await;
            }
            assert!(count > 50, "{count}");
            user.wait(5).await;
            for number in 0..count {
                user.unlink(&number.to_string()).await;
            }
            for number in 0..count - 5 {
                user.create(&number.to_string()).await.unwrap();
                sleep(&user.env, Duration::from_millis(100)).await;
            }
        },
    );
}

#[test]
fn a_writer_waits_for_the_trash_if_the_disks_fill_up_at_once() {
    run(
        |_| {},
        |user| async move {
            let store = SliceStore::new(&user.env, SliceStoreConfig::default(), user.session.clone());
            let files =
                OpenFileSet::new(&user.env, FileConfig::default(), store, Arc::new(user.session.clone()));
            user.write(&files, "old").await.unwrap();
            user.wait(5).await;
            user.unlink("old").await;
            user.wait(15).await;
            assert!(user.is_in_trash("old").await);
            for server in 1..=6 {
                let node = format!("chunk-{server}");
                user.control.apply(&Fault::DiskFull { node, free_bytes: 127 << 20, for_ms: None }).unwrap();
            }
            user.wait(4).await;
            assert_eq!(user.write(&files, "new").await, Ok(()));
            assert!(!user.is_in_trash("old").await);
            user.wait(4).await;
            let start = user.env.clock().now();
            assert!(matches!(user.write(&files, "surplus").await, Err(FileError::NoSpace { .. })));
            let wait = user.env.clock().now().since(start);
            assert!(wait < Duration::from_secs(12), "{wait:?}");
        },
    );
}

#[test]
fn full_metadata_disks_refuse_nothing_before_even_a_small_trash_is_gone() {
    run(
        |_| {},
        |user| async move {
            for number in 0..60 {
                user.create(&number.to_string()).await.unwrap();
            }
            user.wait(5).await;
            user.unlink("0").await;
            let fill = |server: u64, for_ms| {
                let node = format!("meta-{server}");
                user.control.apply(&Fault::DiskFull { node, free_bytes: 32 << 20, for_ms }).unwrap();
            };
            for server in 1..=3 {
                fill(server, Some(5_000));
                user.wait(8).await;
            }
            assert!(user.is_in_trash("0").await, "a handover is enough");
            (1..=3).for_each(|server| fill(server, Some(12_000)));
            user.wait(4).await;
            user.create("new").await.unwrap();
            assert!(!user.is_in_trash("0").await);
            (1..=3).for_each(|server| fill(server, None));
            user.wait(4).await;
            assert!(matches!(user.create("surplus").await, Err(ClientError::NoSpace { .. })));
        },
    );
}
