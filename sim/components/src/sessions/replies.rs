//! Sessions and their cached replies, under reordered and repeated requests. Each request takes effect once, and its
//! fate stays known after its session has expired.

use super::support::{Action, Draw, apply_next, create, drive, inode_of, request, same};
use crate::{Checked, Trial, ensure};
use mooseng_core::capability::PrincipalId;
use mooseng_core::id::{GroupId, InodeId, SessionId};
use mooseng_core::limit;
use mooseng_core::namespace::{LockKind, LockOwner, Op, Outcome, Refusal, RequestFate};
use mooseng_core::random::Rng;
use mooseng_meta_service::sessions::expired::ExpiredSessions;
use mooseng_meta_state::command::{Applied, CommandKind, Effect, GroupCommand, Reply};
use mooseng_meta_state::{State, StateConfig};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;

/// Named as in the product, so that both shrink in the same runs.
pub(super) const RECORDS_MAX: usize = 65_536;

#[derive(Default)]
struct ModelSession {
    nonce: u8,
    caches: bool,
    low_water: u64,
    replies: BTreeMap<u64, (Outcome, u64)>,
    pending_slices: usize,
}

struct Driver {
    state: State,
    expired: ExpiredSessions,
    live: BTreeMap<SessionId, ModelSession>,
    remembered: Vec<(SessionId, ModelSession)>,
    last_session: u64,
    map_index: u64,
    files: Vec<InodeId>,
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let (session_window, sessions_max) = (trial.rng.between(1, 5), trial.rng.between(1, 4));
    let config = StateConfig { session_window, sessions_max, ..StateConfig::default() };
    let is_root = !trial.rng.one_in(4);
    let state = if is_root { State::new(config) } else { State::of_group(config, GroupId(2), 2) };
    let (expired, live, remembered, files) = Default::default();
    let actions: &[Action<Driver>] = &[
        ("open", 2, if is_root { Driver::open } else { Driver::register }),
        ("end", 1, Driver::end),
        ("set caching", 1, Driver::set_caching),
        ("request", if is_root { 12 } else { 0 }, Driver::request),
    ];
    drive(
        trial,
        Driver { state, expired, live, remembered, last_session: 0, map_index: 0, files },
        actions,
        Driver::check,
    )
}

impl Driver {
    fn draw_session(&self, rng: &mut ChaCha8Rng) -> SessionId {
        let live = self.live.keys().nth(rng.index(self.live.len() + 1)).copied();
        live.unwrap_or_else(|| SessionId(rng.between(1, self.last_session + 2)))
    }

    fn with_nonce(&self, nonce: u8) -> Option<SessionId> {
        self.live.iter().find(|(_, model)| model.nonce == nonce).map(|(session, _)| *session)
    }

    fn admit(&mut self, session: SessionId, nonce: u8, caches: bool, reply: Reply) -> Applied {
        if self.live.len() as u64 == self.state.config().sessions_max {
            return without_effect(Reply::TooManySessions);
        }
        self.last_session = self.last_session.max(session.0);
        self.live.insert(session, ModelSession { nonce, caches, low_water: 1, ..ModelSession::default() });
        Applied { reply, effects: vec![Effect::SessionOpened(session)] }
    }

    fn open(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let (session, nonce, caches) = (SessionId(self.last_session + 1), rng.below(6) as u8, rng.one_in(2));
        let expected = match self.with_nonce(nonce) {
            Some(session) => without_effect(Reply::Session { session }),
            None => self.admit(session, nonce, caches, Reply::Session { session }),
        };
        same(
            "open",
            apply_next(&mut self.state, CommandKind::OpenSession { nonce: [nonce; 16], caches }),
            expected,
        )
    }

    fn register(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let (session, nonce, caches) = (self.draw_session(rng), rng.below(6) as u8, rng.one_in(2));
        let map_index = (self.map_index + 1).saturating_sub(rng.below(3));
        let expected = if self.live.contains_key(&session) {
            without_effect(Reply::Done)
        } else if map_index < self.map_index || self.with_nonce(nonce).is_some() {
            without_effect(Reply::Refused(Refusal::Conflict))
        } else {
            self.admit(session, nonce, caches, Reply::Done)
        };
        let command = GroupCommand::RegisterSession { session, nonce: [nonce; 16], caches, map_index };
        same("register", apply_next(&mut self.state, CommandKind::Groups(command)), expected)
    }

    fn end(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let session = self.draw_session(rng);
        self.map_index += rng.below(2);
        let (sessions, map_index) = (vec![session], self.map_index);
        let command = match self.state.layout.group() {
            GroupId::ROOT => CommandKind::ExpireSessions { sessions },
            _ => CommandKind::Groups(GroupCommand::EndSessions { sessions, map_index }),
        };
        self.expired.remember(&self.state, session);
        let ended = self.live.remove_entry(&session);
        let effects = ended.iter().map(|_| Effect::SessionEnded(session)).collect();
        self.remembered.extend(ended);
        while self.remembered.iter().map(|(_, model)| 1 + model.replies.len()).sum::<usize>()
            > limit!(RECORDS_MAX, 1)
        {
            self.remembered.remove(0);
        }
        same("end", apply_next(&mut self.state, command).effects, effects)
    }

    fn set_caching(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let (session, caches) = (self.draw_session(rng), rng.one_in(2));
        let effect = self.live.get_mut(&session).map(|model| {
            model.caches = caches;
            if caches { Effect::CachingEnabled(session) } else { Effect::CachingDisabled(session) }
        });
        let applied =
            apply_next(&mut self.state, CommandKind::SetCaching { sessions: vec![session], caches });
        same("set caching", applied.effects, Vec::from_iter(effect))
    }

    fn request(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let (session, window) = (self.draw_session(rng), self.state.config().session_window);
        let base = self.live.get(&session).map_or(0, |model| model.low_water.saturating_sub(2));
        let (sequence, low_water) = (base + rng.below(window + 5), base + rng.below(5));
        let op = match (self.files.first(), rng.below(3)) {
            (Some(&inode), 0) => Op::GrantSlices { inode, count: 1 },
            (Some(&inode), 1) => {
                Op::Lock { inode, lock: rng.file_lock(LockOwner { kind: LockKind::Fcntl, number: 1 }) }
            }
            _ => create(InodeId::ROOT, self.files.len()),
        };
        let reply = apply_next(&mut self.state, request(session, sequence, low_water, op.clone())).reply;
        let what = (session, sequence, low_water);
        let Some(model) = self.live.get_mut(&session) else {
            return same(what, reply, Reply::UnknownSession);
        };
        if sequence < low_water || sequence < model.low_water {
            return same(what, reply, Reply::AnswerGone);
        }
        model.low_water = model.low_water.max(low_water);
        model.replies.retain(|sequence, _| *sequence >= low_water);
        if let Some((outcome, index)) = model.replies.get(&sequence).cloned() {
            return same(what, reply, Reply::Outcome { outcome, index });
        }
        if sequence >= model.low_water + window {
            return same(what, reply, Reply::TooManyInFlight);
        }
        let Reply::Outcome { outcome, index } = reply else {
            return Err(format!("the new request {what:?} got {reply:?}"));
        };
        self.files.extend(inode_of(&outcome).filter(|_| matches!(op, Op::Create { .. })));
        model.pending_slices += usize::from(matches!(op, Op::GrantSlices { .. }));
        model.replies.insert(sequence, (outcome, index));
        same(what, index, self.state.applied())
    }

    fn check(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let Self { state, live, .. } = &*self;
        let caching = live.keys().copied().filter(|session| live[session].caches);
        same("sessions", Vec::from_iter(state.sessions.ids()), live.keys().copied().collect())?;
        same("caching sessions", Vec::from_iter(state.sessions.caching()), caching.collect())?;
        same(
            "cached replies",
            state.sessions.answers_count(),
            live.values().map(|model| model.replies.len()).sum(),
        )?;
        same(
            "pending slices",
            state.data.pending().count(),
            live.values().map(|model| model.pending_slices).sum(),
        )?;
        same("created files", state.namespace.names().count(), self.files.len())?;
        ensure!(
            state.locks.all().all(|(_, session, _)| live.contains_key(&session)),
            "a lock outlives its session"
        );

        let session = SessionId(self.last_session.saturating_sub(rng.below(6)));
        let model = self.remembered.iter().rfind(|(id, _)| *id == session).map(|(_, model)| model);
        let sequence = model.map_or(0, |model| model.low_water - 1) + rng.below(6);
        let asker = rng.one_in(2).then(|| rng.below(6) as u8);
        let known = model
            .filter(|model| sequence >= model.low_water && asker.is_none_or(|asker| asker == model.nonce));
        let expected = match known.map(|model| model.replies.get(&sequence).cloned()) {
            None => RequestFate::Unknown,
            Some(None) => RequestFate::NeverApplied,
            Some(Some((outcome, index))) => RequestFate::Applied { outcome, index },
        };
        // A nonce begins with the id of its principal.
        let asker = asker.map(|asker| PrincipalId(u64::from_be_bytes([asker; 8])));
        same(("fate", session, sequence), self.expired.fate(session, sequence, asker), expected)
    }
}

fn without_effect(reply: Reply) -> Applied {
    Applied { reply, effects: Vec::new() }
}
