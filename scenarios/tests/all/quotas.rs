//! Stories of a quota whose directories are in three groups.

use crate::testbed::{self, Testbed, address};
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::sleep;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, AttrChange, Limit, Name, Op, QuotaLimits, Refusal, RenameMode};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::{Fault, NodeConfig, NodeId};
use std::sync::mpsc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);
const EXCEEDED: Option<Refusal> = Some(Refusal::QuotaExceeded);

/// `/top` has the quota. It, `/top/middle` and `/top/middle/bottom` are each in another group than their parent.
struct Tree {
    testbed: Testbed,
    client: (NodeId, Session),
    path: Vec<InodeId>,
}

fn name(text: impl ToString) -> Name {
    Name::new(text.to_string()).expect("a name")
}

fn bytes(hard: u64) -> QuotaLimits {
    QuotaLimits { bytes: Limit { soft: None, hard: Some(hard) }, ..QuotaLimits::default() }
}

fn resize(inode: InodeId, size: u64) -> Op {
    Op::SetAttr { inode, change: AttrChange { size: Some(size), ..AttrChange::default() } }
}

impl Tree {
    fn with(limits: QuotaLimits) -> Self {
        Self::of_seed(0, limits)
    }

    fn of_seed(seed: u64, limits: QuotaLimits) -> Self {
        let mut testbed = Testbed::with_groups(seed, 3, None, 3);
        (1..=3).for_each(|server| {
            testbed.start_with(server, |config| config.files.remote_directories_percent = Some(100))
        });
        let node = testbed.sim.add_node("client", NodeConfig::default());
        testbed.sim.boot_idle(node);
        let (env, config) = (testbed.sim.env(node), SessionConfig::new((1..=3).map(address).collect()));
        let session = testbed.sim.run(node, TIMEOUT, async move { Session::open(&env, config).await });
        let mut tree = Self {
            testbed,
            client: (node, session.expect("in time").expect("a session")),
            path: vec![InodeId::ROOT],
        };
        for (depth, text) in ["top", "middle", "bottom"].into_iter().enumerate() {
            let made = tree.change(Op::Mkdir {
                parent: tree.path[depth],
                name: name(text),
                mode: 0o755,
                umasked: 0,
                uid: 0,
                gid: 0,
            });
            tree.path.push(made.expect("mkdir"));
        }
        tree.change(Op::SetQuota { directory: tree.path[1], limits }).expect("a quota");
        tree.testbed.wait(2);
        tree
    }

    fn with_inodes(hard: u64) -> Self {
        Self::with(QuotaLimits { inodes: Limit { soft: None, hard: Some(hard) }, ..QuotaLimits::default() })
    }

    fn change(&mut self, op: Op) -> Result<InodeId, Refusal> {
        let (node, session) = self.client.clone();
        let reply = self.testbed.sim.run(node, TIMEOUT, async move { session.mutate(&op).await });
        let answer = reply.expect("in time").expect("a reply").outcome?;
        Ok(if let Answer::Attr(attr) = answer { attr.inode } else { InodeId::UNUSED })
    }

    fn create(&mut self, depth: usize, text: impl ToString) -> Result<InodeId, Refusal> {
        self.change(Op::Create {
            parent: self.path[depth],
            name: name(text),
            mode: 0o644,
            umasked: 0,
            uid: 0,
            gid: 0,
        })
    }

    /// Returns how many of 20 files fit.
    fn fill(&mut self, depth: usize) -> usize {
        let count = (0..20).filter(|number| self.create(depth, number).is_ok()).count();
        self.testbed.wait(2);
        count
    }

    /// Renames, and waits until all groups know the new totals.
    fn rename(&mut self, text: &str, source: usize, target: usize) -> Option<Refusal> {
        let refusal = self.rename_at_once(text, source, target);
        self.testbed.wait(2);
        refusal
    }

    fn rename_at_once(&mut self, text: &str, source: usize, target: usize) -> Option<Refusal> {
        let (source_parent, target_parent, mode) =
            (self.path[source], self.path[target], RenameMode::Replace);
        self.change(Op::Rename {
            source_parent,
            source_name: name(text),
            target_parent,
            target_name: name(text),
            mode,
        })
        .err()
    }
}

#[test]
fn one_writer_gets_exactly_what_is_free() {
    let mut tree = Tree::with_inodes(10);
    assert_eq!([3, 2, 1, 0].map(|depth| tree.fill(depth)), [8, 0, 0, 20]);
    assert_eq!(tree.rename("bottom", 2, 0), None);
    assert_eq!(tree.fill(3), 12);
    assert_eq!(tree.rename("bottom", 0, 2), EXCEEDED);
    assert_eq!(tree.fill(2), 9);
}

#[test]
fn a_full_quota_allows_renames_within_it() {
    let mut tree = Tree::with_inodes(10);
    tree.fill(3);
    for (text, source, target) in [("0", 3, 2), ("0", 2, 1), ("0", 1, 3), ("bottom", 2, 1)] {
        assert_eq!(tree.rename(text, source, target), None);
    }
}

/// A renamed file frees its source's allowance before the quota's group learns of the target's gain.
#[test]
fn renames_within_a_quota_exceed_it_for_less_than_a_second() {
    for (source, target) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        let mut tree = Tree::with_inodes(10);
        let (began, mut created) = (tree.testbed.sim.now(), Vec::new());
        while tree.testbed.sim.now().since(began) < Duration::from_secs(5) {
            let text = created.len().to_string();
            if tree.create(source, &text).is_ok() {
                created.push(tree.testbed.sim.now());
                assert_eq!(tree.rename_at_once(&text, source, target), None);
            }
        }
        // The quota has two directories, so the eighth file fills it.
        let late = created[created.len() - 1].since(created[7]);
        println!("from {source} to {target}: {} files, the last one {late:?} late", created.len());
        assert!(late < Duration::from_secs(1));
    }
}

#[test]
fn a_file_of_another_group_grows_only_within_the_quota() {
    let mut tree = Tree::with(bytes(100));
    let inode = tree.create(0, "file").expect("create");
    let resize = |tree: &mut Tree, size| tree.change(resize(inode, size)).err();
    assert_eq!([resize(&mut tree, 101), tree.rename("file", 0, 1)], [None, EXCEEDED]);
    assert_eq!([resize(&mut tree, 50), tree.rename("file", 0, 1)], [None, None]);
    assert_eq!([resize(&mut tree, 101), resize(&mut tree, 100)], [EXCEEDED, None]);
    tree.change(Op::Unlink { parent: tree.path[1], name: name("file") }).expect("unlink");
    assert_eq!(resize(&mut tree, 101), EXCEEDED);
}

#[test]
fn a_new_or_renamed_directory_is_limited_at_once() {
    let mut tree = Tree::with_inodes(5);
    let parent = tree.path[3];
    let made = tree.change(Op::Mkdir { parent, name: name("new"), mode: 0o755, umasked: 0, uid: 0, gid: 0 });
    tree.path.push(made.expect("mkdir"));
    assert_eq!(tree.fill(4), 2);
    let (source_name, target_name, mode) = (name("new"), name("renamed"), RenameMode::Replace);
    tree.change(Op::Rename { source_parent: parent, source_name, target_parent: parent, target_name, mode })
        .expect("rename");
    assert_eq!(tree.fill(4), 0);
}

#[test]
fn a_grace_period_ends_in_all_groups() {
    let mut tree = Tree::with(QuotaLimits {
        inodes: Limit { soft: Some(5), hard: None },
        grace_seconds: 20,
        ..QuotaLimits::default()
    });
    assert_eq!((tree.fill(3), tree.create(3, "early").err()), (20, None));
    tree.testbed.wait(30);
    assert_eq!(tree.create(3, "late").err(), EXCEEDED);
}

#[test]
fn a_quota_over_both_parents_excuses_no_other_one() {
    let mut tree = Tree::with_inodes(10);
    let limits = QuotaLimits { inodes: Limit { soft: None, hard: Some(1_000) }, ..QuotaLimits::default() };
    tree.change(Op::SetQuota { directory: InodeId::ROOT, limits }).expect("a quota");
    tree.create(0, "file").expect("create");
    tree.fill(3);
    assert_eq!([1, 2, 3].map(|target| tree.rename("file", 0, target)), [EXCEEDED; 3]);
}

/// Six writers append until they are refused. One of their files is in another group than its name.
fn fill_at_once(seed: u64) {
    let (mut tree, rng) = (Tree::of_seed(seed, bytes(600)), &mut random::stream(seed, "faults", 0, 0));
    let files = [0, 1, 2, 2, 3, 3]
        .into_iter()
        .zip(0..)
        .map(|(depth, text)| tree.create(depth, text).expect("create"));
    let (files, (sender, sizes)) = (Vec::from_iter(files), mpsc::channel());
    assert_eq!(tree.rename("0", 0, 1), None);
    for inode in files {
        let ((node, session), sender) = (tree.client.clone(), sender.clone());
        let (env, pause) = (tree.testbed.sim.env(node), Duration::from_millis(rng.between(5, 80)));
        tree.testbed.sim.spawn(node, "writer", async move {
            let mut size = 0;
            while session.mutate(&resize(inode, size + 1)).await.expect("a reply").outcome.is_ok() {
                size += 1;
                sleep(&env, pause).await;
            }
            sender.send(size).expect("the test waits");
        });
    }
    for _ in 0..6 {
        let (first, for_ms) = (rng.between(1, 3), Some(rng.between(50, 1_500)));
        let [node, target] = [first, 1 + first % 3].map(testbed::name);
        tree.testbed.fault(&match rng.below(4) {
            0 => Fault::Crash { node, restart_ms: for_ms },
            1 => Fault::Pause { node, for_ms },
            2 => Fault::Clog { source: node, target, for_ms },
            _ => Fault::Isolate { node, for_ms },
        });
        tree.testbed.wait(2);
    }
    tree.testbed.wait(10);
    let sizes = Vec::from_iter(sizes.try_iter());
    assert_eq!((sizes.len(), sizes.iter().sum()), (6, 600), "seed {seed}: {sizes:?}");
}

#[test]
fn writers_in_all_groups_share_exactly_the_limit_under_faults() {
    (0..20).for_each(fill_at_once);
}

#[test]
fn a_busy_group_leaves_a_large_change_all_that_is_free() {
    let mut tree = Tree::with(bytes(1_000_000));
    let large = tree.create(1, "large").expect("create");
    // The grants of the two files end at different times.
    for text in ["one", "other"] {
        let ((node, session), inode) = (tree.client.clone(), tree.create(2, text).expect("create"));
        assert_eq!(tree.rename(text, 2, 1), None);
        let env = tree.testbed.sim.env(node);
        tree.testbed.sim.spawn(node, "writer", async move {
            for size in [1, 0].into_iter().cycle() {
                session.mutate(&resize(inode, size)).await.expect("a reply").outcome.expect("free space");
                sleep(&env, Duration::from_millis(2)).await;
            }
        });
    }
    tree.testbed.wait(1);
    assert_eq!(tree.change(resize(large, 999_998)).err(), None);
}

#[test]
fn a_change_gets_its_allowance_although_each_commit_outlasts_an_attempt() {
    let mut tree = Tree::with(bytes(100));
    let inode = tree.create(2, "file").expect("create");
    for node in (1..=3).map(testbed::name) {
        tree.testbed.fault(&Fault::DiskSlow { node, factor: 4_000, for_ms: None });
    }
    assert_eq!(tree.change(resize(inode, 100)).err(), None);
}

/// The lower directories get nothing spare, so each claim climbs to the quota.
#[test]
fn a_claim_passes_twenty_groups_within_one_attempt() {
    let mut tree = Tree::with_inodes(100);
    let mut parent = tree.path[3];
    for depth in 0..20 {
        let began = tree.testbed.sim.now();
        parent = tree
            .change(Op::Mkdir { parent, name: name("d"), mode: 0o755, umasked: 0, uid: 0, gid: 0 })
            .expect("mkdir");
        let took = tree.testbed.sim.now().since(began);
        assert!(took < Duration::from_millis(100), "{took:?} at depth {depth}");
    }
}
