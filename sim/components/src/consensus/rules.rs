//! Compares the small pure parts of a group with their documented rules. Tiny numbers make the boundaries frequent.

use super::{founders, has_quorum, one_in, same};
use crate::{Checked, Trial};
use mooseng_core::id::{GroupId, ReplicaId, ServerId};
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_meta_raft::Members;
use mooseng_meta_raft::ambiguity::{Inquiry, InquiryAnswer, InquiryResult, LogEnd};
use mooseng_meta_raft::disk_space::{DiskReserve, SpaceLevel, majority_has_space};
use mooseng_meta_raft::driver::inquire;
use mooseng_meta_raft::hash_vote::{HashReport, HashVerdict, HashVote};
use mooseng_meta_raft::inbox::{Inbox, Lane};
use mooseng_meta_raft::quiescence::{Partner, Presence, PresenceTable};
use mooseng_meta_raft::recent_hashes::RecentHashes;
use mooseng_net::proto::raft::ReplicaState;
use raft::eraftpb::ConfState;
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

const OWN: ReplicaId = ReplicaId(1);

pub(super) fn play(trial: &mut Trial) -> Checked {
    for round in 0..10 {
        trial.log.step(|| format!("round {round}"));
        let rules = [inquiry, hash_vote, recent_hashes, disk_space, inbox, presence];
        rules.iter().try_for_each(|rule| rule(&mut trial.rng))?;
    }
    Ok(())
}

/// Five replicas in any roles.
fn draw_members(rng: &mut ChaCha8Rng) -> Members {
    let (first, is_joint) = (rng.between(1, 5), one_in(rng, 3));
    let voters: Vec<u64> = (1..=5).filter(|id| *id == first || one_in(rng, 2)).collect();
    let voters_outgoing: Vec<u64> = (1..=5).filter(|_| is_joint && one_in(rng, 2)).collect();
    let learners = (1..=5).filter(|id| !voters.contains(id) && !voters_outgoing.contains(id)).collect();
    let conf = ConfState { voters, voters_outgoing, learners, ..ConfState::default() };
    Members::genesis(&founders(1..=5)).after(&conf, &[]).expect("all replicas are known")
}

fn draw_answer(rng: &mut ChaCha8Rng, asked: u64) -> InquiryAnswer {
    use ReplicaState::{Absent, Damaged, Serving, Waiting};
    let (health, replacement) = (*rng.pick(&[Serving, Serving, Waiting, Damaged, Absent]), rng.between(2, 6));
    InquiryAnswer {
        replica: (health != Absent).then(|| ReplicaId(*rng.pick(&[asked, asked, replacement]))),
        health,
        term: rng.below(6),
        end: LogEnd { term: rng.below(4), index: rng.below(4) },
        counted: !one_in(rng, 4),
        commit: rng.below(5),
        members: if one_in(rng, 5) { Members::default() } else { draw_members(rng) },
    }
}

fn inquiry(rng: &mut ChaCha8Rng) -> Checked {
    let own = draw_answer(rng, OWN.0);
    let (mut inquiry, mut newest) = (Inquiry::new(OWN, own.members.clone(), own.commit), own.clone());
    // The latest reply of each replica: `None` if its log is gone.
    let (mut logs, mut serving) = (BTreeMap::new(), BTreeSet::new());
    for _ in 0..10 {
        let asked = ReplicaId(rng.between(2, 5));
        let answer = draw_answer(rng, asked.0);
        same("reply", inquire::parse_reply(&inquire::to_reply(&answer)).as_ref(), Some(&answer))?;
        inquiry.answered(asked, &answer);
        let has_log = !matches!(answer.health, ReplicaState::Damaged | ReplicaState::Absent);
        logs.insert(asked, None);
        logs.extend(answer.replica.map(|replica| (replica, has_log.then(|| answer.clone()))));
        serving.extend(answer.replica.filter(|_| answer.health == ReplicaState::Serving));
        if has_log && !answer.members.is_empty() && answer.commit > newest.commit {
            newest = answer;
        }
        let (voters, order) = (newest.members.all_voters(), |end: &LogEnd| (end.term, end.index));
        let missing =
            Vec::from_iter(voters.iter().copied().filter(|id| *id != OWN && !logs.contains_key(id)));
        let ahead = logs.values().flatten().filter(|log| log.counted && order(&log.end) > order(&own.end));
        let required_end = ahead.clone().map(|log| log.end).max_by_key(order).unwrap_or(own.end);
        let term = logs.values().flatten().map(|log| log.term).fold(own.term, u64::max);
        let result = missing.is_empty().then_some(InquiryResult { term, required_end });
        same("result", inquiry.result(own.term, own.end), result)?;
        same("unanswered", inquiry.unanswered(), missing)?;
        same("ahead", inquiry.ahead_of(own.end), ahead.filter_map(|log| log.replica).collect())?;
        let uncertain = voters.iter().filter(|id| !serving.contains(*id)).count();
        same("conclusive", inquiry.is_conclusive(), uncertain <= voters.len() / 2)?;
    }
    Ok(())
}

fn hash_vote(rng: &mut ChaCha8Rng) -> Checked {
    let (mut vote, mut hashes) = (HashVote::new(HashReport { replica: OWN, index: 5, hash: 0 }), [None; 7]);
    for _ in 0..12 {
        let (id, index, hash) = (rng.between(1, 6), *rng.pick(&[4, 5, 5, 5, 6]), rng.below(3).into());
        vote.record(HashReport { replica: ReplicaId(id), index, hash });
        if index == 5 {
            hashes[id as usize] = Some(hash);
        }
        hashes[OWN.0 as usize] = Some(0);
        let members = draw_members(rng);
        let verdict = match (0..3).find(|hash| has_quorum(&members, |id| hashes[id as usize] == Some(*hash)))
        {
            None => HashVerdict::Undecided,
            Some(0) => HashVerdict::Confirmed,
            Some(_) => HashVerdict::Outvoted,
        };
        same("verdict", vote.verdict(&members), verdict)?;
    }
    Ok(())
}

fn recent_hashes(rng: &mut ChaCha8Rng) -> Checked {
    let (count, mut last) = (rng.between(1, 5), 0);
    let mut recent = RecentHashes::new(count as usize);
    for _ in 0..3 {
        let (first, hash) = (last + rng.below(4), |index: u64| u128::from(index) << 70);
        // A long log has more milestones than are kept.
        last = first + if one_in(rng, 300) { 4_100 * count } else { rng.below(14) };
        recent.begin(first, hash(first));
        (first + 1..=last).for_each(|index| recent.step(index, hash(index)));
        let milestones =
            BTreeSet::from_iter((first + 1..=last).rev().filter(|index| index % count == 0).take(4_096));
        for index in last.saturating_sub(20)..last + 2 {
            let is_kept =
                milestones.contains(&index) || ((first..=last).contains(&index) && index + count > last);
            same("hash", recent.at(index), is_kept.then(|| hash(index)))?;
            same("milestone", recent.milestone_after(index), milestones.range(index + 1..).max().copied())?;
            let (mut leader, error) = (RecentHashes::new(2), u128::from(rng.below(2)) << rng.below(128));
            leader.begin(index, hash(index) ^ error);
            let differs = is_kept && error != 0;
            same("divergence", recent.diverges_at(&leader.context()), differs.then_some(index))?;
        }
        same("context", recent.context(), [&last.to_le_bytes()[..], &hash(last).to_le_bytes()].concat())?;
    }
    Ok(())
}

fn disk_space(rng: &mut ChaCha8Rng) -> Checked {
    use SpaceLevel::{Enough, Full, NearlyFull};
    let mut level = SpaceLevel::default();
    for _ in 0..30 {
        let reserve = DiskReserve { segment: 8, snapshot: rng.below(20), journal: rng.below(10) };
        let (before, free, is_writing) = (level, rng.below(60), one_in(rng, 3));
        let reserved = reserve.segment + reserve.snapshot * 9 / 8 + reserve.journal;
        let needed = if before == Enough { reserved } else { reserved * 9 / 8 };
        let measured =
            [Full, NearlyFull, Enough][usize::from(free >= reserve.segment) + usize::from(free >= needed)];
        let is_frozen = is_writing && (measured == Enough || (measured != Full && before != Full));
        same("level", level.update(free, &reserve, is_writing), if is_frozen { before } else { measured })?;
        same("long journal", reserve.allow_long_journal(free), free >= 2 * reserved)?;
    }
    let (spacious, short) = (rng.below(4) as usize, rng.below(4) as usize);
    same("majority with space", majority_has_space(spacious + short, short), spacious > short)
}

fn inbox(rng: &mut ChaCha8Rng) -> Checked {
    let (requests, messages) = (rng.between(1, 3) as usize, rng.between(1, 3) as usize);
    let lanes = [
        (Lane::Request, requests),
        (Lane::KeepAlive, requests),
        (Lane::Message, messages),
        (Lane::Report, 99),
    ];
    let (inbox, mut queue) = (Inbox::new(requests, messages), VecDeque::new());
    for item in 0..40 {
        let (lane, limit) = *rng.pick(&lanes);
        let waiting = queue.iter().filter(|(other, _)| *other == lane).count();
        same("waiting items", inbox.waiting(lane), waiting)?;
        same("accepted", inbox.put(lane, item).is_ok(), waiting < limit)?;
        queue.extend((waiting < limit).then_some((lane, item)));
        if one_in(rng, 2) {
            same("next item", inbox.take(), queue.pop_front().map(|(_, item)| item))?;
        }
    }
    inbox.close();
    let _ = inbox.put(rng.pick(&lanes).0, 0);
    same("item of a closed inbox", inbox.take(), None)
}

/// What a peer's last heartbeat has shown of the group, when it arrived, and when the next was found missing.
#[derive(Clone, Copy)]
struct Heartbeat {
    shown: Option<Presence>,
    at: Instant,
    missed: Option<Instant>,
}

fn presence(rng: &mut ChaCha8Rng) -> Checked {
    let (group, timeout, leads) = (GroupId(2), Duration::from_nanos(rng.between(3, 12)), one_in(rng, 2));
    let (mut table, mut peers) = (PresenceTable::default(), BTreeMap::<ServerId, Heartbeat>::new());
    let count = if leads { rng.between(1, 4) } else { 1 };
    let draw = |rng: &mut ChaCha8Rng, leads: bool| Presence {
        term: 1 + u64::from(one_in(rng, 12)),
        leads,
        idle_at: (!one_in(rng, 12)).then(|| u64::from(one_in(rng, 12))),
    };
    for now in (1..40).map(Instant::from_nanos) {
        let own = draw(rng, leads);
        let partners = Vec::from_iter((1..=count).map(ServerId).map(|server| Partner {
            server,
            has_log: !one_in(rng, 12),
            heard: one_in(rng, 3).then(|| now - Duration::from_nanos(rng.below(6))),
        }));

        let mut votes = partners.iter().filter_map(|partner| match peers.get(&partner.server) {
            Some(Heartbeat { shown, missed: None, .. }) => {
                Some(partner.has_log && *shown == Some(Presence { leads: !leads, ..own }))
            }
            // A server that is down has no say, unless its replica was heard since.
            peer => partner.heard.filter(|at| Some(*at) >= peer.and_then(|peer| peer.missed)).map(|_| false),
        });
        let has_majority = 2 * votes.clone().count() >= partners.len();
        let may_quiesce = own.idle_at.is_some() && has_majority && votes.all(|agrees| agrees);
        let is_quiescent = table.update(group, own, &partners);
        same("may quiesce", is_quiescent, may_quiesce)?;
        same("shown presence", table.own().get(&group), (leads || is_quiescent).then_some(&own))?;
        let (server, peer_leads) = (ServerId(rng.between(1, count + 1)), leads == one_in(rng, 8));
        let shown = (!one_in(rng, 12)).then(|| draw(rng, peer_leads));
        let mut woken = table.receive(server, shown.map(|shown| (group, shown)).into_iter().collect(), now);
        let old = peers.insert(server, Heartbeat { shown, at: now, missed: None });
        let mut has_news = old.is_none_or(|old| old.shown != shown || old.missed.is_some());
        woken.extend(table.expire(timeout, now));
        for peer in peers.values_mut().filter(|peer| now == peer.at + timeout) {
            peer.missed = Some(now);
            has_news |= peer.shown.is_some();
        }
        same("woken", woken == [group], is_quiescent && has_news)?;
        same("quiescent", table.is_quiescent(group), is_quiescent && !has_news)?;
        let is_partner = shown.is_some_and(|shown| shown.term == own.term && shown.leads != leads);
        same("last seen", table.last_seen(server, group, own), is_partner.then_some(now))?;
        let leaders = peers.iter().filter_map(|(server, peer)| {
            Some((peer.shown.filter(|shown| shown.leads && peer.missed.is_none())?, *server))
        });
        let mut all = leaders.clone().map(|(shown, _)| shown).chain(leads.then_some(own));
        let is_idle = all.any(|leader| leader.idle_at.is_some());
        same("idle group", table.idle_groups().contains(&group.0), is_idle)?;
        let latest = leaders.max_by_key(|(shown, _)| shown.term);
        same("leading peer", table.leading_peer(group), latest.map(|(_, server)| server))?;
    }
    Ok(())
}
