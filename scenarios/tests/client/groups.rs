//! A mount in a cluster of two groups, each of which is one fake server.

use crate::cluster::{add_idle_node, metadata};
use futures::future::{BoxFuture, FutureExt};
use mooseng_client::SessionConfig;
use mooseng_client::cache::{CacheListener, Invalidation};
use mooseng_client::mount::{AccessMode, Mount, MountConfig};
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::{GroupId, IdKind, InodeId, ServerId, Slot};
use mooseng_core::identity::Principal;
use mooseng_core::namespace::{Answer, Attr, Caller, FileKind, Name, Op, Query, Refusal};
use mooseng_core::slot_table::{Ownership, SlotTable};
use mooseng_core::sync::Mutex;
use mooseng_core::time::{Instant, WallTime};
use mooseng_net::convert;
use mooseng_net::proto::metadata::hold_request::What;
use mooseng_net::proto::metadata::*;
use mooseng_net::rpc::{self, Call, Code, Status};
use mooseng_net::slot_map::{SlotMap, wrong_group};
use mooseng_sim_machine::{MachineConfig, Sim};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const OTHER: GroupId = GroupId(2);
const SECOND: Duration = Duration::from_secs(1);

/// A file of the second group.
fn file(counter: u64) -> InodeId {
    InodeId::new(0, IdKind::File, Slot::default(), counter).unwrap()
}

fn attr(inode: InodeId, version: u64) -> Attr {
    let (time, is_root) = (WallTime(5), inode == InodeId::ROOT);
    Attr {
        inode,
        kind: if is_root { FileKind::Directory } else { FileKind::Regular },
        mode: 0o755,
        links: 1,
        uid: 0,
        gid: 0,
        size: 0,
        atime: time,
        mtime: time,
        ctime: time,
        version,
        class: Default::default(),
        blocks: 0,
        rdev: 0,
        flags: mooseng_core::namespace::InodeFlags::NONE,
        acls: mooseng_core::namespace::AclSummary::NONE,
        may_have_xattrs: false,
        replacements: 0,
    }
}

#[derive(Default)]
struct World {
    map: SlotMap,
    /// How often the second group has changed its leader.
    failovers: u64,
    /// The inodes that successive lookups find. The last one stays, and the others are deleted.
    found: Vec<InodeId>,
    version: u64,
    /// The second group's recalls: the number of the last one, and of the last one acknowledged.
    recalls: (u64, u64),
    /// The time of each poll of the second group, and whether it has offered leases.
    polls: Vec<(Instant, bool)>,
    /// Each query's group.
    reads: Vec<GroupId>,
    /// The open files that each group knows.
    open: BTreeMap<GroupId, Vec<u64>>,
    invalidations: Vec<Invalidation>,
}

#[derive(Clone)]
struct Fake {
    env: Env,
    group: GroupId,
    world: Arc<Mutex<World>>,
}

impl Fake {
    /// Checks that the request is for this group, and returns the lease epoch.
    fn epoch(&self, named: u64) -> u64 {
        assert_eq!(convert::group(named), self.group);
        1 + if self.group == OTHER { self.world.lock().failovers } else { 0 }
    }
}

impl CacheListener for Fake {
    fn before_change(&self, _: &[InodeId]) {}

    fn invalidate(&self, dropped: Invalidation) -> BoxFuture<'static, ()> {
        self.world.lock().invalidations.push(dropped);
        async {}.boxed()
    }
}

fn unsupported<T>() -> Result<T, Status> {
    Err(Status::new(Code::Invalid, "not implemented by the fake server"))
}

impl Metadata for Fake {
    async fn open_session(&self, _: Call, _: OpenSessionRequest) -> Result<OpenSessionReply, Status> {
        let slot_map = self.world.lock().map.newer_than(0);
        Ok(OpenSessionReply { session: 1, lifetime_ms: 600_000, slot_map, ..Default::default() })
    }

    async fn query(&self, _: Call, request: QueryRequest) -> Result<QueryReply, Status> {
        let (query, lease_epoch) = (Query::try_from(request.query.unwrap())?, self.epoch(request.group));
        let mut world = self.world.lock();
        let owner = world.map.slots.line(query.slot());
        if owner.group != self.group {
            return Err(wrong_group(query.slot(), owner));
        }
        world.reads.push(self.group);
        let outcome = match query {
            Query::Lookup { .. } => {
                let inode = if world.found.len() > 1 { world.found.remove(0) } else { world.found[0] };
                Ok(Answer::Elsewhere { inode, kind: FileKind::Regular })
            }
            _ if world.found.contains(&query.inode()) => Ok(Answer::Attr(attr(query.inode(), world.version))),
            _ => Err(Refusal::Stale),
        };
        let leased = vec![query.inode().raw()];
        Ok(QueryReply { outcome: Some((&outcome).into()), lease_epoch, leased, ..Default::default() })
    }

    /// Links a file of the second group, which first recalls its lease.
    async fn mutate(&self, _: Call, request: MutateRequest) -> Result<MutateReply, Status> {
        assert_eq!((self.group, request.dropped), (GroupId::ROOT, vec![InodeId::ROOT.raw()]));
        let mut world = self.world.lock();
        world.recalls.0 = 1;
        if world.recalls.1 == 0 {
            return Err(Status::overloaded("a lease is being recalled"));
        }
        world.version += 1;
        let outcome = Ok(Answer::Attr(attr(file(7), world.version)));
        Ok(MutateReply { outcome: Some((&outcome).into()), ..Default::default() })
    }

    async fn recalls(&self, _: Call, request: RecallsRequest) -> Result<RecallsReply, Status> {
        let has_offer = !request.unused.is_empty();
        if self.group == OTHER {
            self.world.lock().polls.push((self.env.clock().now(), has_offer));
        }
        if !has_offer {
            sleep(&self.env, SECOND / 20).await;
        }
        let mut reply =
            RecallsReply { epoch: self.epoch(request.group), lease_ms: 5_000, ..Default::default() };
        if self.group == OTHER {
            let mut world = self.world.lock();
            (reply.number, world.recalls.1) = (world.recalls.0, request.acknowledged);
            reply.inodes.extend((reply.number > request.acknowledged).then_some(file(7).raw()));
        }
        Ok(reply)
    }

    async fn hold(&self, _: Call, request: HoldRequest) -> Result<HoldReply, Status> {
        self.epoch(request.group);
        let (mut world, mut outcome) = (self.world.lock(), Ok(Answer::Done));
        let open = world.open.entry(self.group).or_default();
        match request.what.unwrap() {
            What::Open(HoldOpen { inode, .. }) => {
                open.push(inode);
                outcome = Ok(Answer::Attr(attr(convert::inode("inode", inode)?, 0)));
            }
            What::Ahead(_) => {}
            What::Attach(attach) => open.extend(attach.inodes),
            What::Release(release) => open.retain(|inode| !release.inodes.contains(inode)),
        }
        Ok(HoldReply { outcome: Some((&outcome).into()), ..Default::default() })
    }

    async fn keep_alive(&self, _: Call, _: KeepAliveRequest) -> Result<KeepAliveReply, Status> {
        unsupported()
    }

    async fn close_session(&self, _: Call, _: CloseSessionRequest) -> Result<CloseSessionReply, Status> {
        unsupported()
    }

    async fn wait_for_lock(&self, _: Call, _: WaitForLockRequest) -> Result<WaitForLockReply, Status> {
        unsupported()
    }

    async fn find_answer(&self, _: Call, _: FindAnswerRequest) -> Result<FindAnswerReply, Status> {
        unsupported()
    }
}

/// Runs `story` with a mount that has leases in both groups, and has cached the name `f` and its file.
fn run<F: Future<Output = ()> + Send + 'static>(story: impl FnOnce(Mount, Fake) -> F + Send + 'static) {
    let servers = [1, 2].map(|number| (GroupId(number), vec![metadata(number)])).into();
    let map = SlotMap { version: 1, slots: SlotTable::initial(2), servers, ..SlotMap::default() };
    let world = Arc::new(Mutex::new(World { map, found: vec![file(6), file(7)], ..World::default() }));
    let mut sim = Sim::new(1, MachineConfig::calm());
    for number in [1, 2] {
        let (node, world) = (sim.add_node(&format!("meta-{number}"), Default::default()), world.clone());
        sim.certify(node, Principal::meta(ServerId(number)));
        sim.boot(node, move |env| {
            let handler =
                MetadataHandler::new(Fake { env: env.clone(), group: GroupId(number), world: world.clone() });
            async move {
                let (listener, config) =
                    (env.net().listen(&metadata(number)).await.unwrap(), rpc::ServerConfig::default());
                rpc::serve(env, listener, handler, config, rpc::Admission::new(&config)).await;
            }
        });
    }
    let node = add_idle_node(&mut sim, "mount");
    let fake = Fake { env: sim.env(node), group: GroupId::ROOT, world };
    let work = async move {
        let config = MountConfig::new(SessionConfig::new(vec![metadata(1)]));
        let mount = Mount::open(&fake.env, config).await.unwrap();
        mount.cache().unwrap().set_listener(Arc::new(fake.clone()));
        assert_eq!(look_up(&mount, &fake).await.1, [1, 2, 1, 2], "the first inode was gone");
        look_up(&mount, &fake).await;
        assert_eq!(look_up(&mount, &fake).await, (0, vec![]));
        fake.world.lock().invalidations.clear();
        story(mount, fake).await;
    };
    sim.run(node, 60 * SECOND, work).expect("the story ends");
}

/// Returns the file's version, and the groups that were asked. Then lets a second pass.
async fn look_up(mount: &Mount, fake: &Fake) -> (u64, Vec<u64>) {
    let found = mount.lookup(&Caller::ROOT, InodeId::ROOT, Name::new("f").unwrap()).await.unwrap();
    assert_eq!(found.inode, file(7));
    sleep(&fake.env, SECOND).await;
    (found.version, fake.world.lock().reads.drain(..).map(|group| group.0).collect())
}

#[test]
fn a_failover_drops_only_its_own_groups_share_of_the_caches() {
    run(|mount, fake| async move {
        fake.world.lock().failovers += 1;
        sleep(&fake.env, SECOND).await;
        assert_eq!(look_up(&mount, &fake).await, (0, vec![2]));
        let covers = |inode| fake.world.lock().invalidations.iter().any(|dropped| dropped.covers(inode));
        assert_eq!([file(7), InodeId::ROOT].map(covers), [true, false]);
    });
}

#[test]
fn a_lease_of_another_group_is_returned_while_the_change_waits_for_it() {
    run(|mount, fake| async move {
        let link = Op::Link { inode: file(7), parent: InodeId::ROOT, name: Name::new("g").unwrap() };
        mount.change(&Caller::ROOT, &link).await.unwrap();
        assert_eq!(look_up(&mount, &fake).await, (1, vec![2]));
    });
}

/// The FUSE adapter holds each file that it removes from another group. The next removal needs a recall.
#[test]
fn the_next_poll_follows_an_offer_without_a_pause() {
    run(|mount, fake| async move {
        fake.world.lock().polls.clear();
        let hold = mount.hold_inode(file(8)).await.unwrap();
        mount.release_inode(hold).await;
        sleep(&fake.env, SECOND).await;
        let polls = fake.world.lock().polls.clone();
        let offer = polls.iter().position(|(_, has_offer)| *has_offer).expect("the closed file is offered");
        let pause = polls[offer + 1].0.since(polls[offer].0);
        assert!(pause < Duration::from_millis(10), "{pause:?}");
    });
}

#[test]
fn requests_and_open_files_follow_a_slot_to_its_new_owner() {
    run(|mount, fake| async move {
        let mode = AccessMode { read: true, write: true, ..AccessMode::default() };
        let handle = mount.open_file(&Caller::ROOT, file(7), mode).await.unwrap().handle;
        let open = |group| fake.world.lock().open.get(&group).map_or(0, Vec::len);
        assert_eq!([GroupId::ROOT, OTHER].map(open), [0, 1]);
        fake.world.lock().map.slots.update(file(7).slot(), Ownership { group: GroupId::ROOT, epoch: 2 });
        fake.world.lock().recalls.0 = 1;
        sleep(&fake.env, SECOND).await;
        assert_eq!((look_up(&mount, &fake).await.1, open(GroupId::ROOT)), (vec![1], 1));
        mount.release(handle).await.unwrap();
        sleep(&fake.env, SECOND).await;
        assert_eq!(open(GroupId::ROOT), 0);
    });
}
