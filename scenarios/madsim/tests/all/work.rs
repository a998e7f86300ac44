//! The client workload and its model. Each client works in a private directory, where it can predict every
//! reply, and in a shared one, where clients race for names.

use crate::cluster::Cluster;
use mooseng_client::{Answered, ClientError, Session};
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, AttrChange, Name, Op, Outcome, Query, Refusal, RenameMode};
use mooseng_core::random::Rng;
use std::collections::BTreeMap;
use mooseng_core::sync::{Mutex};
use std::sync::{Arc};
use std::time::Duration;

/// The expected entries of a directory. `None` means that the outcome is unknown, so the entry may or may not
/// exist.
pub(crate) type Expected = BTreeMap<String, Option<InodeId>>;

/// The expected contents of all directories, shared by the clients.
#[derive(Clone, Default)]
pub(crate) struct Model(Arc<Mutex<BTreeMap<InodeId, Expected>>>);

impl Model {
    pub(crate) fn with<T>(&self, directory: InodeId, change: impl FnOnce(&mut Expected) -> T) -> T {
        let mut model = self.0.lock();
        change(model.entry(directory).or_default())
    }

    pub(crate) fn acknowledged(&self) -> usize {
        let model = self.0.lock();
        model.values().flat_map(BTreeMap::values).flatten().count()
    }

    pub(crate) fn all(&self) -> BTreeMap<InodeId, Expected> {
        self.0.lock().clone()
    }
}

pub(crate) fn name(name: &str) -> Name {
    Name::new(name.to_owned()).expect("a valid name")
}

pub(crate) fn attr(outcome: Outcome) -> Result<Attr, Refusal> {
    match outcome? {
        Answer::Attr(attr) => Ok(attr),
        other => panic!("expected attributes, got {other:?}"),
    }
}

/// A name whose length varies by round, so that log entries span one or several sectors.
fn padded_name(letter: &str, round: u32) -> String {
    format!("{letter}{round}-{}", "long".repeat((round * 7 % 60) as usize))
}

pub(crate) struct Client {
    pub(crate) env: Env,
    session: Session,
    pub(crate) model: Model,
}

impl Client {
    pub(crate) async fn open(cluster: &Cluster, env: Env, model: Model) -> Self {
        let session = Session::open(&env, cluster.session_config()).await.expect("a session opens");
        Self { env, session, model }
    }

    /// Executes a change. Returns `None` if the outcome is unknown.
    async fn change(&self, op: Op) -> Option<Outcome> {
        match self.session.mutate(&op).await {
            Ok(Answered { outcome, .. }) => Some(outcome),
            Err(ClientError::TimedOut { .. } | ClientError::NotReached { .. }) => None,
            Err(error) => panic!("{op:?}: {error}"),
        }
    }

    pub(crate) async fn query(&self, query: Query) -> Outcome {
        loop {
            match self.session.query(&query).await {
                Ok(Answered { outcome, .. }) => return outcome,
                Err(ClientError::TimedOut { .. } | ClientError::NotReached { .. }) => {}
                Err(error) => panic!("{query:?}: {error}"),
            }
        }
    }

    /// Creates an entry. Returns `None` if the name exists or the outcome is unknown.
    async fn create(&self, parent: InodeId, entry: &str, directory: bool) -> Option<InodeId> {
        let (mode, uid, gid) = (0o750, 7, 7);
        let op = if directory {
            Op::Mkdir { parent, name: name(entry), mode, umasked: 0, uid, gid }
        } else {
            Op::Create { parent, name: name(entry), mode, umasked: 0, uid, gid }
        };
        match self.change(op).await {
            None => {
                self.model.with(parent, |entries| *entries.entry(entry.to_owned()).or_insert(None));
                None
            }
            Some(Err(Refusal::Exists)) => None,
            Some(outcome) => {
                let inode = attr(outcome).expect("a new name can be created").inode;
                let before = self.model.with(parent, |entries| entries.insert(entry.to_owned(), Some(inode)));
                assert_eq!(before.flatten(), None, "{entry} was created twice");
                Some(inode)
            }
        }
    }

    async fn create_private(&self, parent: InodeId, entry: &str, directory: bool) -> Option<InodeId> {
        let created = self.create(parent, entry, directory).await;
        let uncertain = self.model.with(parent, |entries| entries.get(entry) == Some(&None));
        assert!(created.is_some() || uncertain, "{entry} already exists in a private directory");
        created
    }

    /// Renames an existing entry to an unused name.
    async fn rename(&self, source: (InodeId, &str), target: (InodeId, &str)) {
        let inode = self.model.with(source.0, |entries| entries.insert(source.1.to_owned(), None));
        self.model.with(target.0, |entries| entries.insert(target.1.to_owned(), None));
        let op = Op::Rename {
            source_parent: source.0,
            source_name: name(source.1),
            target_parent: target.0,
            target_name: name(target.1),
            mode: RenameMode::Keep,
            expected: None,
        };
        let Some(outcome) = self.change(op).await else { return };
        assert_eq!(outcome, Ok(Answer::Done), "{} to {}", source.1, target.1);
        self.model.with(source.0, |entries| entries.remove(source.1));
        self.model.with(target.0, |entries| entries.insert(target.1.to_owned(), inode.flatten()));
    }

    /// Creates a hard link to an existing entry.
    async fn link(&self, (parent, source): (InodeId, &str), target: &str) {
        let inode = self.model.with(parent, |entries| entries.get(source).copied().flatten());
        let inode = inode.expect("the source was acknowledged");
        self.model.with(parent, |entries| entries.insert(target.to_owned(), None));
        let Some(outcome) = self.change(Op::Link { inode, parent, name: name(target) }).await else { return };
        assert_eq!(attr(outcome).map(|attr| attr.inode), Ok(inode), "{source} as {target}");
        self.model.with(parent, |entries| entries.insert(target.to_owned(), Some(inode)));
    }

    /// Makes a change whose retry can enter the log. A retry that changes a name waits for its first attempt.
    async fn set_mode(&self, inode: InodeId, mode: u16) {
        let change = AttrChange { mode: Some(mode), ..AttrChange::default() };
        let Some(outcome) = self.change(Op::SetAttr { inode, change }).await else { return };
        assert_eq!(attr(outcome).map(|attr| attr.mode), Ok(mode), "mode of {inode:?}");
    }

    /// Checks a lookup against the model. No other client may change the entry meanwhile.
    pub(crate) async fn check(&self, parent: InodeId, entry: &str) {
        let expected = self.model.with(parent, |entries| entries.get(entry).copied());
        let found =
            self.query(Query::Lookup { parent, name: name(entry) }).await.and_then(|found| attr(Ok(found)));
        match expected {
            None => assert_eq!(found, Err(Refusal::NotFound), "{entry} was moved away"),
            Some(None) => {}
            Some(Some(inode)) => assert_eq!(found.map(|attr| attr.inode), Ok(inode), "{entry}"),
        }
    }

    /// Runs rounds of changes and queries, with random pauses.
    pub(crate) async fn work(&self, own: &str, rounds: u32, sets_modes: bool) {
        let mut rng = self.env.rng("work", 0);
        let shared = self.shared_directory().await;
        let Some(own) = self.create_private(InodeId::ROOT, own, true).await else { return };
        let mut inner = None;
        for round in 0..rounds {
            if sets_modes {
                self.set_mode(own, 0o700 | (round % 0o100) as u16).await;
            }
            let [fresh, moved, linked] = ["f", "m", "l"].map(|letter| padded_name(letter, round));
            let created = self.create_private(own, &fresh, false).await;
            if round % 5 == 0 {
                inner = self.create_private(own, &format!("d{round}"), true).await;
            }
            if created.is_some() && round % 2 == 0 {
                let target = inner.filter(|_| rng.chance(500_000)).unwrap_or(own);
                self.rename((own, &fresh), (target, &moved)).await;
                self.check(target, &moved).await;
            }
            if created.is_some() && round % 4 == 1 {
                self.link((own, &fresh), &linked).await;
            }
            self.check(own, &fresh).await;
            self.create(shared, &format!("s{round}"), false).await;
            sleep(&self.env, Duration::from_millis(rng.between(0, 40))).await;
        }
    }

    pub(crate) async fn shared_directory(&self) -> InodeId {
        self.create(InodeId::ROOT, "shared", true).await;
        let found = self.query(Query::Lookup { parent: InodeId::ROOT, name: name("shared") }).await;
        attr(found).expect("the shared directory exists").inode
    }
}
