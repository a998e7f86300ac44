//! What a server adds to the audit log: notes of what is in no log, and the hashes that metaloggers report.
//!
//! No call waits for a note. Only their count is on the disk, so that a restart leaves a loss with a number.

mod chains;
mod limits;
mod noting;
mod ring;

pub(crate) use noting::Noting;

use bytes::Bytes;
use futures::StreamExt;
use futures::channel::mpsc;
use mooseng_core::checksum::crc32c;
use mooseng_core::env::{DiskError, Env, OpenMode, sleep};
use mooseng_core::id::{ServerId, SessionId};
use mooseng_core::identity::{Principal, Role};
use mooseng_core::namespace::{Outcome, Refusal};
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_meta_service::exports::Requester;
use mooseng_net::proto::audit::{AuditNote, NoteKind, NotePage, NotePosition, NotesRequest};
use mooseng_net::proto::metadata::TenantLimit;
use mooseng_net::rpc::Call;
use ring::NoteRing;
use std::sync::Arc;
use std::time::Duration;

/// The file with the next note's number (8 bytes) and its CRC (4). It is never synced.
const COUNTER_FILE: &str = "notes";
const COUNTER_PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct Notes {
    env: Env,
    ring: Arc<Mutex<NoteRing>>,
    /// Wakes the task that saves the counter.
    changed: Mutex<mpsc::Sender<()>>,
    limits: Mutex<limits::Limits>,
}

impl Notes {
    pub(crate) async fn start(env: &Env, server: ServerId) -> Self {
        let run = env.rng("notes", 0).word();
        let next = read_counter(env).await.unwrap_or(0);
        let ring = Arc::new(Mutex::new(NoteRing::new(NotePosition { server: server.0, run, next })));
        let (changed, changes) = mpsc::channel(0);
        env.spawn("notes counted", keep_counter(env.clone(), ring.clone(), changes));
        Self { env: env.clone(), ring, changed: Mutex::new(changed), limits: Mutex::default() }
    }

    fn push(&self, note: AuditNote) {
        self.ring.lock().push(note);
        let _ = self.changed.lock().try_send(());
    }

    fn note(&self, note: AuditNote) {
        self.push(AuditNote { time: self.env.clock().wall().0, ..note });
    }

    pub(crate) fn notes_since(&self, request: NotesRequest) -> NotePage {
        self.ring.lock().page(&request.positions, self.env.clock().wall().0)
    }

    /// Notes a mount's request if its export has refused it, or wants its opens.
    pub(crate) fn note_request(&self, call: &Call, requester: Option<&Requester>, outcome: &Outcome) {
        let Some(note) = requester.and_then(Requester::take_note) else { return };
        let kind = match outcome {
            Ok(_) if note.kind() == NoteKind::Open => NoteKind::Open,
            // An earlier attempt has passed, or the mount repeats it in another group.
            Ok(_) | Err(Refusal::Conflict) => return,
            Err(_) => NoteKind::Denied,
        };
        let AuditNote { kind, principal, peer, .. } = note_of(call, kind, "");
        let error = outcome.as_ref().err().map(Refusal::to_string).unwrap_or_default();
        self.note(AuditNote { kind, principal, peer, error, ..*note });
    }

    /// Remembers for `status` that a user has met a limit. The audit log has that from the log.
    pub(crate) fn note_limit(&self, call: &Call, uid: Option<u32>, outcome: &Outcome) {
        if let (Some(who), &Err(refusal)) = (&call.who, outcome)
            && (refusal.is_over_quota() || refusal == Refusal::TooManyLocks)
        {
            self.limits.lock().add(&who.principal, refusal.to_string(), uid, self.env.clock().now());
        }
    }

    /// Notes for `status` and the audit log that a tenant has met a limit of which no log has a trace.
    pub(crate) fn note_refusal(&self, principal: &Principal, uid: Option<u32>, limit: TenantLimit) {
        let Some((action, why)) = limits::describe(limit) else { return };
        self.limits.lock().add(principal, why.to_owned(), uid, self.env.clock().now());
        self.note(AuditNote {
            kind: NoteKind::Denied.into(),
            principal: principal.to_string(),
            action: action.to_owned(),
            error: why.to_owned(),
            uid,
            ..AuditNote::default()
        });
    }

    pub(crate) fn limited_tenants(&self) -> Vec<String> {
        self.limits.lock().lines(self.env.clock().now())
    }

    /// The log has the changes of an operator's session. Only this note tells whose session it is.
    pub(crate) fn note_session(&self, call: &Call, session: SessionId) {
        if call.who.as_ref().is_some_and(|who| who.principal.role() == Role::Operator) {
            self.note(AuditNote {
                session: session.0,
                ..note_of(call, NoteKind::Call, "Metadata.OpenSession")
            });
        }
    }
}

fn encode_counter(next: u64) -> Bytes {
    let number = next.to_le_bytes();
    [&number[..], &crc32c(&number).to_le_bytes()].concat().into()
}

async fn read_counter(env: &Env) -> Option<u64> {
    let file = env.disk().open(COUNTER_FILE, OpenMode::Existing).await.ok()?;
    let bytes = file.read_at(0, 12).await.ok()?;
    let next = u64::from_le_bytes(*bytes.first_chunk()?);
    (encode_counter(next) == bytes && next < u64::MAX / 2).then_some(next)
}

async fn keep_counter(env: Env, ring: Arc<Mutex<NoteRing>>, mut changes: mpsc::Receiver<()>) {
    while changes.next().await.is_some() {
        let next = ring.lock().next();
        // After a failure, the next restart only reports too small a loss.
        let _ = write_counter(&env, next).await;
        sleep(&env, COUNTER_PAUSE).await;
    }
}

async fn write_counter(env: &Env, next: u64) -> Result<(), DiskError> {
    let file = match env.disk().open(COUNTER_FILE, OpenMode::Existing).await {
        Err(DiskError::NotFound { .. }) => env.disk().open(COUNTER_FILE, OpenMode::New).await?,
        opened => opened?,
    };
    file.write_at(0, encode_counter(next)).await
}

/// The start of each note about a call.
fn note_of(call: &Call, kind: NoteKind, action: &str) -> AuditNote {
    let principal = call.who.as_ref().map_or_default(|who| who.principal.to_string());
    let peer = call.peer.to_string();
    AuditNote { kind: kind.into(), principal, peer, action: action.to_owned(), ..AuditNote::default() }
}
