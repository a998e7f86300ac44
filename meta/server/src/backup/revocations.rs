//! Keeps revocations in force across a restore. Each chunk server stores the list, and hands it to a later generation.
//!
//! A tag proves that a leader has made the list, so a hostile chunk server can revoke nothing. Its key follows from the
//! sealed key of the CA, which chunk servers never see.

use crate::{MetaServer, Result};
use bytes::Bytes;
use mooseng_core::capability::{Key, PrincipalId};
use mooseng_core::event::Event;
use mooseng_core::identity::Principal;
use mooseng_core::sync::Mutex;
use mooseng_meta_state::State;
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::exports::ExportCommand;
use mooseng_meta_state::hosts::HostCommand;
use mooseng_net::proto::cluster::{ExportRevocation, Revocations};
use mooseng_net::rpc::REVOKED_EXPORTS_MAX;

fn keyed_hash(root: &State, principals: &[String]) -> Option<blake3::Hash> {
    let key = blake3::derive_key("mooseng revocations", &root.hosts.authority()?.sealed_key);
    Some(blake3::keyed_hash(&key, principals.join("\n").as_bytes()))
}

/// Empty if the cluster keeps its CA elsewhere.
pub(crate) fn tag(root: &State, principals: &[String]) -> Bytes {
    keyed_hash(root, principals).map(|hash| Bytes::copy_from_slice(hash.as_bytes())).unwrap_or_default()
}

/// The principals of a genuine list that this state admits.
pub(super) fn undone(root: &State, list: &Revocations) -> Vec<Principal> {
    if keyed_hash(root, &list.principals).is_none_or(|hash| hash != list.tag[..]) {
        return Vec::new();
    }
    let principals = list.principals.iter().filter_map(|principal| principal.parse().ok());
    principals.filter(|principal| !root.hosts.is_revoked(principal)).collect()
}

/// The last list of revoked exports, and the key of its tags. Every heartbeat needs it, and it rarely changes.
#[derive(Default)]
pub(crate) struct TaggedExports(Mutex<(Option<Key>, Vec<ExportRevocation>)>);

impl TaggedExports {
    /// The revoked exports that the state still has. Each has a tag of its own, because chunk servers collect them.
    pub(crate) fn of(&self, root: &State) -> Vec<ExportRevocation> {
        let Some(key) = root.exports.keys().map(|keys| keys.tag_key) else { return Vec::new() };
        let revoked = || root.exports.revoked_principals().take(REVOKED_EXPORTS_MAX);
        let (last_key, list) = &mut *self.0.lock();
        if *last_key != Some(key) || revoked().ne(list.iter().map(|export| PrincipalId(export.principal))) {
            *last_key = Some(key);
            *list = revoked()
                .map(|id| ExportRevocation { principal: id.0, tag: key.revocation_tag(id) })
                .collect();
        }
        list.clone()
    }
}

/// The exports of this state for which the list has a genuine revocation.
pub(super) fn undone_exports(root: &State, list: &Revocations) -> Vec<Principal> {
    let undone = |revocation: &ExportRevocation| {
        let id = PrincipalId(revocation.principal);
        let export = root.exports.get(id)?;
        (root.exports.keys()?.tag_key.revocation_tag(id) == revocation.tag).then(|| export.principal.clone())
    };
    list.exports.iter().filter_map(undone).collect()
}

impl MetaServer {
    pub(crate) async fn revoke_again(&self, list: &Revocations) -> Result<()> {
        let (handle, view, root) = self.leading().await?;
        let voters = view.answer.members.voting_servers();
        for principal in undone(&root, list) {
            // The restored server may have taken the number of a removed host.
            let line = if root.hosts.host_of(&principal).is_some_and(|(host, _)| voters.contains(&host)) {
                format!("{principal} was revoked before the restore, but its host votes; replace that host")
            } else {
                let line = format!("{principal} was revoked before the restore, and is revoked again");
                handle.propose(CommandKind::Hosts(HostCommand::RevokeAgain { principal })).await?;
                line
            };
            self.env.note(Event::Note(line));
        }
        for principal in undone_exports(&root, list) {
            let line =
                format!("the export of {principal} was revoked before the restore, and is revoked again");
            // That ends its sessions in the root group, and the other groups follow.
            handle.propose(CommandKind::Export(ExportCommand::Revoke(principal))).await?;
            self.env.note(Event::Note(line));
        }
        Ok(())
    }
}
