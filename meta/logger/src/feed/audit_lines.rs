//! The lines of the audit log that follow from log entries: refused changes, sessions, and changes of the cluster. Pure.
//!
//! A line shows no secret, and no hash of one.

use super::event::{Event, EventOp};
use super::logs::Step;
use super::names::Names;
use mooseng_core::delegation::LocalAction;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Name, Op, Outcome, Refusal, Subject};
use mooseng_meta_state::command::{ClassCommand, CommandKind, Effect, GroupCommand, Reply};
use mooseng_meta_state::exports::ExportCommand;
use mooseng_meta_state::hosts::{Grant, HostCommand};
use mooseng_meta_state::keys::KeyCommand;
use mooseng_meta_state::snapshots::SnapshotCommand;

/// The lines have neither an ID nor a time, and a session instead of a principal.
pub(super) fn lines(names: &Names, step: &Step) -> Vec<Event> {
    match (&step.command.kind, &step.applied.reply) {
        // A repeated request has the index of its first entry.
        (CommandKind::Mutate { session, op, caller, .. }, Reply::Outcome { outcome, index })
            if *index == step.index =>
        {
            let line = of_request(names, op, outcome);
            Vec::from_iter(line.map(|line| Event {
                session: Some(session.0),
                uid: line.uid.or(Some(caller.uid)),
                ..line
            }))
        }
        (
            CommandKind::OpenSession { .. }
            | CommandKind::CloseSession { .. }
            | CommandKind::ExpireSessions { .. },
            _,
        ) => {
            step.applied.effects.iter().filter_map(|effect| of_session(&step.command.kind, *effect)).collect()
        }
        (kind, Reply::Done | Reply::Hosts(Ok(_))) => Vec::from_iter(of_cluster(names, kind)),
        (CommandKind::Hosts(HostCommand::UseToken { .. }), Reply::Hosts(Err(refusal))) => {
            vec![Event { op: EventOp::Refused, error: Some(refusal.to_string()), ..admin("use_token") }]
        }
        _ => Vec::new(),
    }
}

fn of_request(names: &Names, op: &Op, outcome: &Outcome) -> Option<Event> {
    match (op, outcome) {
        (Op::PurgeTrash { directory, .. }, Ok(_)) => Some(at(names, *directory, admin(op.name()))),
        (Op::Batch(batch), Ok(Answer::Batch(answer))) => {
            let refusal = answer.refusal?;
            let change = batch.changes.get(answer.applied as usize)?;
            let line = match &change.action {
                LocalAction::Op { op, .. } => of_refusal(names, op, refusal)?,
                LocalAction::Append(append) => at(names, append.inode, refused("commit", refusal)),
            };
            Some(Event { uid: Some(change.caller.uid), ..line })
        }
        (_, Ok(_)) => None,
        (_, Err(refusal)) => of_refusal(names, op, *refusal),
    }
}

fn of_refusal(names: &Names, op: &Op, refusal: Refusal) -> Option<Event> {
    let line = refused(op.name(), refusal);
    let shape = op.shape();
    match (op, shape.subject) {
        (Op::PurgeTrash { .. }, _) if refusal == Refusal::NotFound => return None,
        (Op::PurgeTrash { directory, .. }, _) => return Some(at(names, *directory, line)),
        _ if refusal == Refusal::TooManyLocks => {}
        (_, Subject::Slices | Subject::Lock | Subject::Unlock | Subject::AccessTimes(_)) => return None,
        (_, Subject::Batch(batch)) => {
            return (!batch.changes.is_empty())
                .then_some(Event { count: Some(batch.changes.len() as u64), ..line });
        }
        _ => {}
    }
    let path = |(directory, name): (InodeId, &Name)| names.path_in(directory, name.as_bytes());
    Some(match shape.names {
        [Some(source), Some(target)] => Event { from: path(source), path: path(target), ..line },
        [Some(name), None] => Event { path: path(name), ..line },
        _ => at(names, shape.inodes[0]?, line),
    })
}

fn of_session(kind: &CommandKind, effect: Effect) -> Option<Event> {
    let (session, action) = match effect {
        Effect::SessionOpened(session) => (session, "open"),
        Effect::SessionEnded(session) if matches!(kind, CommandKind::CloseSession { .. }) => {
            (session, "close")
        }
        Effect::SessionEnded(session) => (session, "expire"),
        Effect::CachingEnabled(_) | Effect::CachingDisabled(_) => return None,
    };
    Some(Event { op: EventOp::Session, session: Some(session.0), ..admin(action) })
}

fn of_cluster(names: &Names, kind: &CommandKind) -> Option<Event> {
    Some(match kind {
        CommandKind::Export(ExportCommand::Grant(export)) => {
            let detail = format!("{}: {}", export.principal, export.options());
            at(names, export.root, detailed("grant_export", detail))
        }
        CommandKind::Export(ExportCommand::Revoke(principal)) => {
            detailed("revoke_export", principal.to_string())
        }
        CommandKind::Hosts(command) => of_hosts(command)?,
        CommandKind::Groups(GroupCommand::Snapshots(command)) => of_snapshots(names, command)?,
        CommandKind::PurgeTrash { items, reason } => Event {
            count: Some(items.len() as u64),
            ..detailed("purge_trash", format!("{reason:?}").to_lowercase())
        },
        CommandKind::SetSetting { setting, value, .. } => {
            let value = value.map_or("default".into(), |value| value.to_string());
            detailed("set", format!("{} {value}", setting.name()))
        }
        CommandKind::Classes(ClassCommand::Define(class)) => detailed("define_class", class.name.clone()),
        CommandKind::Keys(KeyCommand::Add { name, .. }) => detailed("add_key", name.to_string()),
        CommandKind::Keys(KeyCommand::Destroy { versions, .. }) => {
            Event { count: Some(versions.len() as u64), ..admin("destroy_keys") }
        }
        _ => return None,
    })
}

fn of_hosts(command: &HostCommand) -> Option<Event> {
    Some(match command {
        HostCommand::CreateToken { grant: Grant::Client(principal) | Grant::SignIn(principal), .. } => {
            detailed("create_token", principal.to_string())
        }
        HostCommand::CreateToken { grant: Grant::Brokered { broker, user }, .. } => {
            detailed("create_token", format!("{user} through {broker}"))
        }
        HostCommand::SetBroker { broker, may } => {
            detailed("set_broker", format!("{broker} may give [{may}]"))
        }
        HostCommand::CreateToken { .. } => detailed("create_token", "for hosts".into()),
        HostCommand::DeleteToken { .. } => admin("delete_token"),
        HostCommand::UseToken { host, .. } => {
            Event { detail: host.as_ref().map(|host| format!("host {}", host.name)), ..admin("use_token") }
        }
        HostCommand::Remove { host } => detailed("remove_host", host.0.to_string()),
        HostCommand::Revoke { principal } | HostCommand::RevokeAgain { principal } => {
            detailed("revoke", principal.to_string())
        }
        HostCommand::Certify { principal, .. } => detailed("certify", principal.to_string()),
        HostCommand::BeginRotation { .. } => admin("begin_rotation"),
        _ => return None,
    })
}

fn of_snapshots(names: &Names, command: &SnapshotCommand) -> Option<Event> {
    Some(match command {
        SnapshotCommand::Commit { number, record } => {
            let name = String::from_utf8_lossy(record.request.name.as_bytes());
            at(names, record.request.root, detailed("take_snapshot", format!("number {}: {name}", number.0)))
        }
        SnapshotCommand::Remove(number) => detailed("remove_snapshot", format!("number {}", number.0)),
        SnapshotCommand::Schedule { root, record } => {
            let schedule = record.as_ref().map_or("none".into(), |record| record.schedule.to_string());
            at(names, *root, detailed("set_schedule", schedule))
        }
        _ => return None,
    })
}

fn admin(action: &str) -> Event {
    Event { op: EventOp::Admin, action: Some(action.into()), ..Event::default() }
}

fn detailed(action: &str, detail: String) -> Event {
    Event { detail: Some(detail), ..admin(action) }
}

fn refused(action: &str, refusal: Refusal) -> Event {
    Event { op: EventOp::Refused, error: Some(refusal.to_string()), ..admin(action) }
}

fn at(names: &Names, inode: InodeId, line: Event) -> Event {
    Event { inode: Some(inode), path: names.path(inode), ..line }
}
