//! Judges metadata servers that run, but that are slow or that only some packets reach.

use super::Topic;
use crate::survey::{MetaReplies, Survey};
use mooseng_meta_raft::condition::is_much_faster;
use mooseng_net::proto::admin::MemberHealth;
use mooseng_net::proto::raft::ServerCondition;
use mooseng_net::rpc::CallError;

pub(super) const CUT_OFF: &str = "the cluster may have a leader that this computer cannot reach. Run `mooseng status` \
    again, and on another host. Check the firewall and the MTU of this one, and whether servers hang";

pub(super) fn is_stalled(server: &MetaReplies) -> bool {
    server.status.as_ref().is_err_and(CallError::is_stalled_connection)
}

/// Might the cluster have a leader that this computer cannot reach?
pub(super) fn is_view_partial(survey: &Survey) -> bool {
    let voters = Vec::from_iter(survey.members().iter().filter(|member| member.votes));
    let replies = || voters.iter().filter_map(|voter| survey.replies_of(voter));
    let running = replies().filter(|server| server.status.is_ok() || is_stalled(server)).count();
    let is_hidden_leader = |voter: &&MemberHealth| {
        let followers =
            replies().filter_map(MetaReplies::group).filter(|group| group.leader == voter.replica);
        2 * followers.count() > voters.len()
            && survey.replies_of(voter).is_some_and(|server| server.status.is_err())
    };
    let has_hidden_quorum = 2 * running > voters.len() && replies().any(is_stalled);
    survey.report().is_none() && (has_hidden_quorum || voters.iter().any(is_hidden_leader))
}

fn condition(server: &MetaReplies) -> Option<ServerCondition> {
    server.status.as_ref().ok()?.condition
}

pub(super) fn judge(topic: &mut Topic, survey: &Survey, member: &MemberHealth, name: &str) {
    let Some(own) = survey.replies_of(member).and_then(condition) else { return };
    // Without a leader, the other voters may simply be down.
    if own.cut_off && survey.report().is_some() && member.silent_ms == 0 {
        topic.warn(format!(
            "{name} cannot exchange large packets with most voters; check its MTU and firewall"
        ));
    }
    if own.slow_disk {
        let finding = format!("{name} needs {} ms for a write to its journal", own.write_ms);
        if survey.servers.iter().filter_map(condition).any(|other| is_much_faster(other, own)) {
            topic.warn(format!("{finding}, and lets others lead; check its disk"));
        } else {
            topic.facts.push(finding);
        }
    }
}
