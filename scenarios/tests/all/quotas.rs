//! Stories of a quota whose directories are in three groups.

use crate::testbed::{self, Testbed, address};
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::sleep;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, AttrChange, Limit, Name, Op, Query, QuotaLimits, Refusal, RenameMode};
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

    /// Starts a writer that appends until it has been refused for 3 s. Then it sends the size.
    fn append(&mut self, inode: InodeId, pause: Duration, sender: mpsc::Sender<u64>) {
        let (node, session) = self.client.clone();
        let env = self.testbed.sim.env(node);
        self.testbed.sim.spawn(node, "writer", async move {
            let mut size = 0;
            let mut refusals = 0;
            while refusals < 6 {
                let has_grown =
                    session.mutate(&resize(inode, size + 1)).await.expect("a reply").outcome.is_ok();
                size += u64::from(has_grown);
                refusals = if has_grown { 0 } else { refusals + 1 };
                sleep(&env, if has_grown { pause } else { Duration::from_millis(500) }).await;
            }
            sender.send(size).expect("the test waits");
        });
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
            expected: None,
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

#[test]
fn renames_within_a_quota_free_nothing_of_it() {
    for (source, target) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        let mut tree = Tree::with_inodes(10);
        let began = tree.testbed.sim.now();
        let mut created = 0;
        while tree.testbed.sim.now().since(began) < Duration::from_secs(10) {
            let text = created.to_string();
            if tree.create(source, &text).is_ok() {
                created += 1;
                assert_eq!(tree.rename_at_once(&text, source, target), None);
            } else {
                tree.testbed.sim.run_for(Duration::from_millis(50));
            }
        }
        // The quota has two directories.
        assert_eq!(created, 8, "from {source} to {target}");
    }
}

#[test]
fn a_file_with_names_in_all_groups_counts_under_each() {
    let mut tree = Tree::with(bytes(100));
    let inode = tree.create(0, "file").expect("create");
    let link = |tree: &mut Tree, depth: usize| {
        tree.change(Op::Link { inode, parent: tree.path[depth], name: name("link") }).err()
    };
    assert_eq!([2, 3].map(|depth| link(&mut tree, depth)), [None; 2]);
    assert_eq!([51, 50].map(|size| tree.change(resize(inode, size)).err()), [EXCEEDED, None]);
    assert_eq!(link(&mut tree, 1), EXCEEDED);
}

#[test]
fn a_tree_with_a_busy_writer_enters_a_quota_with_all_that_it_has() {
    let mut tree = Tree::with(bytes(600));
    let inode = tree.create(3, "file").expect("create");
    assert_eq!(tree.rename("middle", 1, 0), None);
    let (sender, sizes) = mpsc::channel();
    tree.append(inode, Duration::from_millis(5), sender);
    tree.testbed.wait(1);
    assert_eq!(tree.rename("middle", 0, 1), None);
    tree.testbed.wait(10);
    assert_eq!(sizes.try_recv(), Ok(600));
}

#[test]
fn df_shows_a_quota_of_another_group_and_the_groups_fall_silent() {
    let mut tree = Tree::with_inodes(10);
    tree.create(2, "file").expect("create");
    tree.testbed.wait(5);
    let (node, session) = tree.client.clone();
    let query = Query::Space { inode: tree.path[3] };
    let reply = tree.testbed.sim.run(node, TIMEOUT, async move { session.query(&query).await });
    let shown = reply.expect("in time").expect("a reply").outcome;
    assert!(
        matches!(shown, Ok(Answer::Space { inodes: Some(inodes), .. }) if inodes.free() == 7),
        "{shown:?}"
    );
    let [first, second] = [5, 10].map(|seconds| {
        tree.testbed.wait(seconds);
        [2, 3].map(|group| tree.testbed.view_of(1, group).expect("a replica").applied)
    });
    assert_eq!(first, second);
}

#[test]
fn a_file_of_another_group_grows_only_within_the_quota() {
    let mut tree = Tree::with(bytes(100));
    let inode = tree.create(0, "file").expect("create");
    let resize = |tree: &mut Tree, size| tree.change(resize(inode, size)).err();
    assert_eq!([resize(&mut tree, 101), tree.rename("file", 0, 1)], [None, EXCEEDED]);
    assert_eq!([resize(&mut tree, 50), tree.rename("file", 0, 1)], [None, None]);
    assert_eq!([resize(&mut tree, 101), resize(&mut tree, 100)], [EXCEEDED, None]);
    tree.change(Op::Unlink { parent: tree.path[1], name: name("file"), expected: None }).expect("unlink");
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
    tree.change(Op::Rename {
        source_parent: parent,
        source_name,
        target_parent: parent,
        target_name,
        mode,
        expected: None,
    })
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

/// Six writers append until they are refused. One of their files is renamed from group to group meanwhile.
fn fill_at_once(seed: u64) {
    let (mut tree, rng) = (Tree::of_seed(seed, bytes(600)), &mut random::stream(seed, "faults", 0, 0));
    let files = [0, 1, 2, 2, 3, 3]
        .into_iter()
        .zip(0..)
        .map(|(depth, text)| tree.create(depth, text).expect("create"));
    let (files, (sender, sizes)) = (Vec::from_iter(files), mpsc::channel());
    assert_eq!(tree.rename("0", 0, 1), None);
    for inode in files {
        tree.append(inode, Duration::from_millis(rng.between(5, 80)), sender.clone());
    }
    for pair in [1, 3, 2, 1, 2, 3, 1].windows(2) {
        let (first, for_ms) = (rng.between(1, 3), Some(rng.between(50, 1_500)));
        let [node, target] = [first, 1 + first % 3].map(testbed::name);
        tree.testbed.fault(&match rng.below(4) {
            0 => Fault::Crash { node, restart_ms: for_ms },
            1 => Fault::Pause { node, for_ms },
            2 => Fault::Clog { source: node, target, for_ms },
            _ => Fault::Isolate { node, for_ms },
        });
        assert_eq!(tree.rename("0", pair[0], pair[1]), None, "seed {seed}");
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

/// The lower directories get nothing spare, so each claim climbs to the quota. In some seeds, two of them share a slot.
#[test]
fn a_claim_passes_twenty_groups_within_one_attempt() {
    (0..24).for_each(nest_twenty_directories);
}

fn nest_twenty_directories(seed: u64) {
    let limits = QuotaLimits { inodes: Limit { soft: None, hard: Some(100) }, ..QuotaLimits::default() };
    let mut tree = Tree::of_seed(seed, limits);
    let mut parent = tree.path[3];
    for depth in 0..20 {
        let began = tree.testbed.sim.now();
        parent = tree
            .change(Op::Mkdir { parent, name: name("d"), mode: 0o755, umasked: 0, uid: 0, gid: 0 })
            .expect("mkdir");
        let took = tree.testbed.sim.now().since(began);
        assert!(took < Duration::from_millis(100), "{took:?} at depth {depth} of seed {seed}");
    }
}
