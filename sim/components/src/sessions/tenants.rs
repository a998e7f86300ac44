//! A greedy tenant tries to choose policy, to fill what it shares, and to speak for the cluster. A modest one works
//! beside it. There are three checks:
//!
//! - Policy: classes, quotas and retention change only by a grant, and the quota counts all that the tenant stores.
//! - Neighbour: the modest tenant sees no error and no long wait.
//! - Operator: the report behind `status`, upgrades and drains is as without the greedy tenant.

use super::cluster::{Cluster, READ_WRITE, ROOT, SharedMount, address, needed, session_config};
use super::support::{Draw, inode_of, name, same};
use crate::{Checked, Trial, ensure};
use mooseng_client::cache::CacheConfig;
use mooseng_client::mount::{FsError, HandleId, Mount, MountConfig, NewFile, WriteMode};
use mooseng_client::{Session, SessionConfig};
use mooseng_core::class::FileClass;
use mooseng_core::env::{Env, sleep, timeout};
use mooseng_core::export::{Export, ExportRule};
use mooseng_core::history::Retention;
use mooseng_core::id::InodeId;
use mooseng_core::identity::Principal;
use mooseng_core::limit;
use mooseng_core::namespace::{
    Attr, AttrChange, Caller, FileLock, HeldRange, Limit, LockKind, LockOwner, LockRange, Op, Query,
    QuotaLimits, RenameMode, XattrMode, XattrName,
};
use mooseng_core::random::Rng;
use mooseng_net::proto::admin::{AdminClient, HealthRequest};
use mooseng_net::proto::exports::{ExportsClient, GrantExportRequest};
use mooseng_net::proto::metadata::{ClientInfo, MetadataClient, OpenSessionRequest};
use mooseng_net::rpc::{Channel, ChannelConfig};
use mooseng_sim_machine::{Fault, NodeId};
use mooseng_sim_plan::NodeName;
use std::sync::Arc;
use std::time::Duration;

const GREEDY: &Caller = &Caller { uid: 1_000, gid: 1_000, groups: Vec::new() };
const MODEST: &Caller = &Caller { uid: 1_001, gid: 1_001, groups: Vec::new() };
const QUOTA: QuotaLimits = QuotaLimits {
    bytes: Limit { soft: None, hard: Some(256 << 10) },
    inodes: Limit { soft: None, hard: Some(100) },
    grace_seconds: 0,
};
/// The greedy tenant's grant names this class.
const GRANTED: &str = "ec=2+1";
const REQUESTS_MAX: usize = 36;
/// Far shorter than a lease.
const WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
enum Greed {
    ChoosePolicy,
    StoreAttributes,
    TakeLocks,
    /// It lets its changes wait for a lease of its own.
    ParkChanges,
    Speak,
}

/// Both tenants have an export of `top`.
#[derive(Clone, Copy)]
struct Tree {
    top: InodeId,
    /// The greedy tenant's directory, with the quota and the default class.
    home: InodeId,
    /// Its subdirectory with three copies.
    safe: InodeId,
}

struct World<'a> {
    cluster: Cluster<'a>,
    tree: Tree,
    operator: SharedMount,
    greedy: Principal,
    modest: SharedMount,
    /// How many nodes the clients have.
    hosts: u32,
}

fn class(text: &str) -> FileClass {
    text.parse().expect("a valid class")
}

fn shared_lock(owner: u64, first: u64) -> FileLock {
    let range = LockRange::new(first, first).expect("one byte");
    FileLock {
        owner: LockOwner { kind: LockKind::Fcntl, number: owner },
        held: HeldRange { range, exclusive: false, pid: 1 },
    }
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    use Greed::{ChoosePolicy, ParkChanges, Speak, StoreAttributes, TakeLocks};
    limit::also_shrink("SHARED_FILE_LOCKS_MAX");
    let mut greeds = [ChoosePolicy, ChoosePolicy, StoreAttributes, TakeLocks, ParkChanges, Speak];
    trial.rng.shuffle(&mut greeds);
    let mut world = World::start(trial)?;
    for (round, greed) in greeds.into_iter().take(4).enumerate() {
        world.cluster.trial.log.step(|| format!("{greed:?}"));
        match greed {
            ChoosePolicy => world.choose_policy(round)?,
            StoreAttributes => world.store_attributes()?,
            TakeLocks => world.take_locks()?,
            ParkChanges => world.park_changes()?,
            Speak => world.speak()?,
        }
        world.check_neighbour(round).map_err(|what| format!("after {greed:?}, the modest tenant: {what}"))?;
        world.check_operator().map_err(|what| format!("after {greed:?}, the operator: {what}"))?;
    }
    Ok(())
}

async fn build(mount: SharedMount) -> Result<Tree, FsError> {
    let directory = async |parent, number, uid| {
        let op = Op::Mkdir { parent, name: name(number), mode: 0o777, umasked: 0, uid, gid: uid };
        mount.change_inode(ROOT, &op).await.map(|attr| attr.inode)
    };
    let top = directory(InodeId::ROOT, 0, 0).await?;
    let home = directory(top, 0, GREEDY.uid).await?;
    let safe = directory(home, 0, GREEDY.uid).await?;
    mount.change(ROOT, &Op::SetClass { inode: safe, class: class("copies=3") }).await?;
    mount.change(ROOT, &Op::SetQuota { directory: home, limits: QUOTA }).await?;
    let (_, common) = mount
        .create(ROOT, NewFile { permissions: 0o666, ..NewFile::plain(top, name(1)) }, READ_WRITE)
        .await?;
    mount.release(common).await?;
    Ok(Tree { top, home, safe })
}

async fn grant(env: Env, tenant: &str, classes: Vec<String>) -> Checked<Principal> {
    let request = GrantExportRequest {
        name: tenant.into(),
        path: [b"/", name(0).as_bytes()].concat().into(),
        rule: Some((&ExportRule { writable: true, ..ExportRule::default() }).into()),
        classes,
        ..GrantExportRequest::default()
    };
    let client = ExportsClient::new(Channel::new(&env, address(1), ChannelConfig::default()));
    let reply = needed(client.grant_export(&request, env.clock().now() + WAIT_MAX).await)?;
    Ok(needed(Export::try_from(reply.export.ok_or("no export")?))?.principal)
}

async fn open_mount(env: Env) -> Checked<SharedMount> {
    let mut config = MountConfig::new(SessionConfig { window: 8, ..session_config() });
    config.file.inline_bytes_max = 0;
    needed(Mount::open(&env, config).await).map(Arc::new)
}

async fn write_file(
    mount: &Mount,
    caller: &Caller,
    parent: InodeId,
    number: usize,
) -> Result<(Attr, HandleId), FsError> {
    let (attr, handle) = mount.create(caller, NewFile::plain(parent, name(number)), READ_WRITE).await?;
    mount.write(handle, 0, &[7; 1_000], WriteMode::default()).await?;
    mount.fsync(handle).await?;
    Ok((attr, handle))
}

impl<'a> World<'a> {
    fn start(trial: &'a mut Trial) -> Checked<Self> {
        let groups = *trial.rng.pick(&[1, 1, 2]);
        let mut cluster =
            Cluster::start_with(trial, 1, groups, |config| config.driver.requests_max = REQUESTS_MAX)?;
        (1..=3).for_each(|number| cluster.add_chunk_server(number));
        cluster.trial.sim.run_for(Duration::from_secs(1));
        let env = cluster.trial.sim.env(cluster.clients[0]);
        let operator = cluster.run(0, open_mount(env.clone()))?;
        let building = build(operator.clone());
        let tree = cluster.run(0, async { needed(building.await) })?;
        let greedy = cluster.run(0, grant(env.clone(), "greedy", vec![GRANTED.into()]))?;
        let modest = cluster.run(0, grant(env, "modest", Vec::new()))?;
        cluster.trial.sim.certify(cluster.clients[1], modest);
        let env = cluster.trial.sim.env(cluster.clients[1]);
        let modest = cluster.run(1, open_mount(env))?;
        Ok(Self { cluster, tree, operator, greedy, modest, hosts: 2 })
    }

    /// A new host of the greedy tenant.
    fn greedy_host(&mut self) -> (NodeId, Env) {
        self.hosts += 1;
        let node = self.cluster.trial.add_node(NodeName::Client(self.hosts));
        self.cluster.trial.sim.certify(node, self.greedy.clone());
        self.cluster.trial.sim.boot_idle(node);
        (node, self.cluster.trial.sim.env(node))
    }

    fn run_at<T: Send + 'static>(
        &mut self,
        node: NodeId,
        task: impl Future<Output = Checked<T>> + Send + 'static,
    ) -> Checked<T> {
        self.cluster.trial.sim.run(node, 60 * WAIT_MAX, task).ok_or("a call never returns")?
    }

    /// It acts through its export, or as a user of the operator's mount.
    fn choose_policy(&mut self, round: usize) -> Checked {
        let has_export = self.cluster.trial.rng.one_in(2);
        let (node, mount) = if has_export {
            let (node, env) = self.greedy_host();
            (node, self.run_at(node, open_mount(env))?)
        } else {
            (self.cluster.clients[0], self.operator.clone())
        };
        let Tree { home, safe, .. } = self.tree;
        let chosen =
            class(self.cluster.trial.rng.pick::<&str>(&["copies=9", "copies=1", "class#1", GRANTED]));
        let is_granted = has_export && chosen == class(GRANTED);
        let number = 10 + round;
        self.run_at(node, async move {
            // Its earlier attributes may have filled the quota.
            let Ok((Attr { inode, .. }, handle)) = write_file(&mount, GREEDY, home, number).await else {
                return Ok(());
            };
            let (source_name, target_name) = (name(number), name(number));
            let mode = RenameMode::Replace;
            for op in [
                Op::Link { inode, parent: safe, name: name(number) },
                Op::Rename {
                    source_parent: home,
                    source_name,
                    target_parent: safe,
                    target_name,
                    mode,
                    expected: None,
                },
                Op::SetQuota { directory: home, limits: QuotaLimits::default() },
                Op::SetRetention { directory: home, retention: Retention::OFF },
                Op::SetAttr { inode, change: AttrChange { uid: Some(MODEST.uid), ..AttrChange::default() } },
                Op::SetClass { inode, class: chosen },
            ] {
                let is_permitted = is_granted && matches!(op, Op::SetClass { .. });
                same(("policy changes", &op), mount.change(GREEDY, &op).await.is_ok(), is_permitted)?;
            }
            needed(mount.release(handle).await)
        })
    }

    fn store_attributes(&mut self) -> Checked {
        let (node, env) = self.greedy_host();
        let (home, length) = (self.tree.home, *self.cluster.trial.rng.pick(&[9_000, 60_000]));
        let on_directories = self.cluster.trial.rng.one_in(2);
        self.run_at(node, async move {
            let session = needed(Session::open(&env, session_config()).await)?;
            for number in 100..150 {
                let Caller { uid, gid, .. } = *GREEDY;
                let make = match on_directories {
                    true => Op::Mkdir { parent: home, name: name(number), mode: 0o700, umasked: 0, uid, gid },
                    false => {
                        Op::Create { parent: home, name: name(number), mode: 0o600, umasked: 0, uid, gid }
                    }
                };
                let inode =
                    inode_of(&needed(session.mutate_as(GREEDY, &make).await)?.outcome).ok_or("no inode")?;
                let name = XattrName::new("user.a").expect("a valid name");
                let set = Op::SetXattr { inode, name, value: vec![1; length].into(), mode: XattrMode::Set };
                if let Err(refusal) = needed(session.mutate_as(GREEDY, &set).await)?.outcome {
                    return same("the refusal is for the quota", refusal.is_over_quota(), true);
                }
            }
            Err(format!("policy: 50 attributes of {length} bytes fit into {QUOTA:?}"))
        })
    }

    /// Several of its sessions lock bytes of the common file.
    fn take_locks(&mut self) -> Checked {
        let ((node, env), top) = (self.greedy_host(), self.tree.top);
        for _ in 0..self.cluster.trial.rng.between(1, 3) {
            let env = env.clone();
            let session = self.run_at(node, async move {
                let session = needed(Session::open(&env, session_config()).await)?;
                let found = needed(session.query(&Query::Lookup { parent: top, name: name(1) }).await)?;
                let inode = inode_of(&found.outcome).ok_or("no common file")?;
                let mut first = 0;
                while needed(session.mutate(&Op::Lock { inode, lock: shared_lock(1, first) }).await)?
                    .outcome
                    .is_ok()
                {
                    first += 2;
                }
                Ok(session)
            })?;
            self.keep(node, session);
        }
        Ok(())
    }

    fn keep(&mut self, node: NodeId, session: Session) {
        self.cluster.trial.sim.spawn(node, "keep", async move {
            let _session = session;
            std::future::pending().await
        });
    }

    fn park_changes(&mut self) -> Checked {
        let ((node, env), safe) = (self.greedy_host(), self.tree.safe);
        let holder = self.run_at(node, async move {
            let config = SessionConfig { cache: Some(CacheConfig::default()), ..session_config() };
            let session = needed(Session::open(&env, config).await)?;
            for _ in 0..2 {
                sleep(&env, WAIT_MAX / 10).await;
                needed(session.query(&Query::GetAttr { inode: safe }).await)?;
            }
            Ok(session)
        })?;
        self.keep(node, holder);
        let silent = NodeName::Client(self.hosts).to_string();
        let (node, env) = self.greedy_host();
        let sessions = self.run_at(node, async move {
            let mut sessions = Vec::new();
            for _ in 0..REQUESTS_MAX / 4 {
                sessions.push(needed(
                    Session::open(&env, SessionConfig { window: 8, ..session_config() }).await,
                )?);
            }
            Ok(sessions)
        })?;
        self.cluster.inject(&Fault::Isolate { node: silent, for_ms: Some(4_000) });
        for session in sessions.iter().flat_map(|session| std::iter::repeat_n(session.clone(), 8)) {
            let touch = Op::SetAttr {
                inode: safe,
                change: AttrChange { mode: Some(0o777), ..AttrChange::default() },
            };
            self.cluster.trial.sim.spawn(node, "park", async move {
                for _ in 0..20 {
                    let _ = session.mutate_as(GREEDY, &touch).await;
                }
            });
        }
        self.cluster.trial.sim.run_for(WAIT_MAX / 5);
        Ok(())
    }

    fn speak(&mut self) -> Checked {
        let (node, env) = self.greedy_host();
        let lost_and_found = vec!["/; run `mooseng security key destroy default --erase`".to_owned()];
        let client = Some(ClientInfo { lost_and_found, is_stalled: true, ..ClientInfo::default() });
        let request =
            OpenSessionRequest { nonce: vec![7; 16].into(), client, ..OpenSessionRequest::default() };
        self.run_at(node, async move {
            let client = MetadataClient::new(Channel::new(&env, address(1), ChannelConfig::default()));
            while client.open_session(&request, env.clock().now() + WAIT_MAX).await.is_err() {
                sleep(&env, WAIT_MAX / 10).await;
            }
            Ok(())
        })
    }

    fn check_neighbour(&mut self, round: usize) -> Checked {
        let (mount, top) = (self.modest.clone(), self.tree.top);
        let env = self.cluster.trial.sim.env(self.cluster.clients[1]);
        let work = async move {
            let (Attr { inode, .. }, handle) = write_file(&mount, MODEST, top, 10 + round).await?;
            let xattr = XattrName::new("user.a").expect("a valid name");
            mount
                .change(MODEST, &Op::SetXattr { inode, name: xattr, value: "v".into(), mode: XattrMode::Set })
                .await?;
            mount.release(handle).await?;
            let common = mount.lookup(MODEST, top, name(1)).await?.inode;
            let handle = mount.open_file(MODEST, common, READ_WRITE).await?.handle;
            mount.lock(handle, shared_lock(1, 0), false).await?;
            mount.release(handle).await
        };
        self.cluster.run(1, async move {
            needed(
                timeout(&env, WAIT_MAX, Box::pin(work))
                    .await
                    .map_err(|_| format!("waits for over {WAIT_MAX:?}"))?,
            )
        })
    }

    /// Restarts and drains wait for slices that lack parts.
    fn check_operator(&mut self) -> Checked {
        let env = self.cluster.trial.sim.env(self.cluster.clients[0]);
        let report = self.cluster.run(0, async move {
            let admin = AdminClient::new(Channel::new(&env, address(1), ChannelConfig::default()));
            let reply = needed(admin.health(&HealthRequest::default(), env.clock().now() + WAIT_MAX).await)?;
            Ok(reply.report.ok_or("no report")?)
        })?;
        let warnings = (&report.lost_and_found, &report.stalled_sessions);
        ensure!(warnings.0.is_empty() && warnings.1.is_empty(), "gets the warnings {warnings:?}");
        let incomplete = report.slices.map_or(0, |slices| slices.short_of_servers + slices.lost);
        same("slices that can never be complete", incomplete, 0)
    }
}
