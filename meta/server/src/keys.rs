//! The `Keys` service, and the opening of slices for replies. [`mooseng_meta_state::keys`] has the rules.

use crate::chunk_servers::Follow;
use crate::groups::{Leader, Leaders, Proto, Question, Share, cover_all_slots, question};
use crate::{Result, Service};
use mooseng_core::env::sleep;
use mooseng_core::event::Event;
use mooseng_core::extent::{CompactionJob, SliceInfo};
use mooseng_core::identity::{IdentityError, MasterKey};
use mooseng_core::key::{KeyName, KeyVersion};
use mooseng_core::namespace::Refusal;
use mooseng_meta_service::keys::denial;
use mooseng_meta_state::State;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::keys::{KEY_VERSIONS_MAX, KeyCommand, KeyError, Keyring};
use mooseng_net::keys::unknown_key;
use mooseng_net::proto::groups::GroupKeyUse;
use mooseng_net::proto::keys::{
    AddKeyVersionReply, AddKeyVersionRequest, DestroyKeyVersionsReply, DestroyKeyVersionsRequest,
    ForgetMasterKeysReply, ForgetMasterKeysRequest, KeyReport, KeyUse, KeyVersionStatus, Keys,
    ListKeysRequest,
};
use mooseng_net::rpc::{Call, Status};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long a call waits for the other servers to apply a change of keys, and how often it asks.
const SPREAD_WAIT: Duration = Duration::from_secs(1);
const SPREAD_PAUSE: Duration = Duration::from_millis(50);

fn changed() -> Status {
    Status::overloaded("the keys have changed meanwhile")
}

fn still_needed(KeyVersionStatus { name, version, replaced, .. }: &KeyVersionStatus, used: KeyUse) -> Status {
    let remedy = if used.held_slices == used.slices {
        "only backups or restore points hold them, so take a new backup and release the older ones; wait until the \
         points have expired, or release them with `mooseng config set points.keep off`"
            .to_owned()
    } else if *replaced {
        "wait until `mooseng security key ls` shows that they are rewritten; if they stay, see `mooseng status`"
            .to_owned()
    } else {
        format!("run `mooseng security key rotate {name} --rewrite` first")
    };
    let slices = used.slices;
    Status::invalid(format!("version: slices ({slices}) still need version {version} of {name}; {remedy}"))
}

/// The keys, with their use in the root group and in the `others`.
pub(crate) fn key_report<'a>(
    root: &State,
    others: impl Iterator<Item = &'a GroupKeyUse>,
    has_all_slots: bool,
) -> KeyReport {
    let own = root.key_use();
    let mut groups = Vec::from_iter(others.map(|group| &group.versions));
    groups.push(&own);
    root.class_keys().report(groups, has_all_slots)
}

question!(40 => CountKeyUse -> Share<Proto<GroupKeyUse>>);

/// Counts the slices of each key version.
impl Question for CountKeyUse {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        Ok(leader.share(Proto(GroupKeyUse { versions: leader.state.key_use() })))
    }
}

impl Leaders {
    pub(crate) fn keyring(&self) -> Arc<Keyring> {
        self.known_groups.keys.lock().keyring(self.env.authority())
    }

    pub(crate) fn master_keys(&self) -> Vec<MasterKey> {
        self.known_groups.keys.lock().master_keys()
    }
}

/// Changes the keys of file data, and opens slices with them.
#[derive(Clone)]
pub(crate) struct DataKeys {
    pub(crate) leaders: Arc<Leaders>,
}

impl DataKeys {
    /// Unwraps the keys and opens the inline bytes of slices that the caller may read.
    pub(crate) fn open_slices(&self, slices: &mut [SliceInfo]) -> Result<()> {
        let keyring = self.keyring();
        let opened = slices.iter_mut().try_for_each(|info| keyring.open_slice(self.env.authority(), info));
        Ok(opened.map_err(denial)?)
    }

    /// Also decides whether the worker seals. A planner that has not heard of a key must not have data decrypted.
    pub(crate) fn open_job(&self, state: &State, job: &mut CompactionJob) -> Result<()> {
        let keyring = self.keyring();
        if keyring.keys.changes() < state.keys.key_changes() {
            return Err(denial(KeyError::Lagging).into());
        }
        job.target.is_sealed |= keyring.keys.current(job.target.format.class).is_some();
        self.open_slices(&mut job.slices)
    }

    /// Takes one step towards sealing all keys under the master key of a rotation.
    pub(crate) async fn reseal_keys(&self, root: &State) -> Result<()> {
        let command = KeyCommand::reseal(root, self.env.authority(), &self.master_keys());
        self.commit_keys(command.map_err(|error| self.unusable_master_key(error))?).await
    }

    fn unusable_master_key(&self, error: IdentityError) -> Status {
        let number = self.identity.server.0;
        Status::invalid(format!(
            "metadata server {number}: {error}; restart it with the cluster's master.key"
        ))
    }

    async fn commit_keys(&self, command: KeyCommand) -> Result<()> {
        match self.group()?.propose(CommandKind::Keys(command)).await?.0 {
            Reply::Done => Ok(()),
            Reply::Refused(Refusal::NotFound) => {
                Err(Status::invalid("previous: the key has no such version; see `mooseng security key ls`"))
            }
            Reply::Refused(Refusal::NoSpace) => Err(Status::invalid(format!(
                "a cluster keeps at most {KEY_VERSIONS_MAX} key versions; remove some with `mooseng security key destroy`"
            ))),
            _ => Err(changed()),
        }
    }

    /// Returns when each other group has logged the changes of keys so far.
    pub(crate) async fn spread_key_changes(&self) -> Result<()> {
        let end = self.now() + SPREAD_WAIT;
        loop {
            match self.ask_all(Follow).await {
                Err(_) if self.now() < end => sleep(&self.env, SPREAD_PAUSE).await,
                result => return result.map(drop),
            }
        }
    }

    async fn destroy_keys(&self, versions: BTreeSet<KeyVersion>, erase: bool) -> Result<()> {
        let keys = self.confirmed_state().await?.1.class_keys();
        keys.check_destruction(&versions).map_err(Status::invalid)?;
        if versions.iter().all(|version| keys.is_destroyed(*version)) {
            return Ok(());
        }
        // After these entries no slot gains a slice of the versions, wherever it moves.
        let changes = keys.changes();
        self.commit_keys(KeyCommand::Require { changes }).await?;
        self.spread_key_changes().await?;
        if !erase && mooseng_core::plant!("needed-key-is-destroyed", true, false) {
            self.check_unused(&versions).await?;
        }
        let numbers = Vec::from_iter(versions.iter().map(KeyVersion::to_string)).join(", ");
        self.commit_keys(KeyCommand::Destroy { versions, changes }).await?;
        let data = if erase { ", with their data" } else { "" };
        self.env.note(Event::Info(format!("key versions are destroyed{data}: {numbers}")));
        Ok(())
    }

    async fn check_unused(&self, versions: &BTreeSet<KeyVersion>) -> Result<()> {
        let (_, root) = self.confirmed_state().await?;
        let others = self.ask_shares(&root, CountKeyUse).await?;
        for status in key_report(&root, others.iter().map(|used| &used.0), true).versions {
            if let Some(used) = status.used
                && KeyVersion::from_raw(status.version).is_some_and(|version| versions.contains(&version))
            {
                return Err(still_needed(&status, used));
            }
        }
        Ok(())
    }
}

impl Keys for Service {
    async fn add_key_version(&self, _: Call, request: AddKeyVersionRequest) -> Result<AddKeyVersionReply> {
        let server = &self.server;
        let name: KeyName = request.name.parse().map_err(|why| Status::invalid(format!("name: {why}")))?;
        let previous = KeyVersion::from_raw(request.previous);
        let (_, root) = server.confirmed_state().await?;
        let tool = server.env.authority();
        let command = KeyCommand::draw(&root, tool, &server.master_keys(), name.clone(), previous);
        server.keys.commit_keys(command.map_err(|error| server.keys.unusable_master_key(error))?).await?;
        let added = server.confirmed_state().await?.1.keys.key_after(&name, previous).ok_or_else(changed)?;
        // A recovery may find only a copy of the root group from before this.
        server.keys.spread_key_changes().await?;
        server.keys.commit_keys(KeyCommand::Activate { version: added, rewrites: request.rewrite }).await?;
        server.keys.spread_key_changes().await?;
        let version = server.confirmed_state().await?.1.keys.current_key(Some(&name));
        Ok(AddKeyVersionReply { version: version.ok_or_else(|| unknown_key(&name))?.to_raw() })
    }

    async fn list_keys(&self, _: Call, _: ListKeysRequest) -> Result<KeyReport> {
        let (_, root) = self.server.confirmed_state().await?;
        let replies = self.server.ask_each(CountKeyUse).await;
        let shares = || replies.iter().flat_map(|(_, reply)| reply);
        Ok(key_report(&root, shares().map(|share| &share.value.0), cover_all_slots(&root, shares())))
    }

    async fn destroy_key_versions(
        &self,
        _: Call,
        request: DestroyKeyVersionsRequest,
    ) -> Result<DestroyKeyVersionsReply> {
        let versions = request.versions.into_iter().map(KeyVersion::from_raw).collect::<Option<_>>();
        let versions = versions
            .ok_or_else(|| Status::invalid("versions: they begin at 1; see `mooseng security key ls`"))?;
        self.server.keys.destroy_keys(versions, request.erase).await?;
        self.server.keys.spread_key_changes().await.map(|()| DestroyKeyVersionsReply {})
    }

    async fn forget_master_keys(&self, _: Call, _: ForgetMasterKeysRequest) -> Result<ForgetMasterKeysReply> {
        self.server.hosts.forget_master_keys().await.map(|()| ForgetMasterKeysReply {})
    }
}
