//! A mount is cut off with queued changes and buffered data. A rival takes some of their names and files. Back in
//! contact, the programs go on in any order: they write, sync, rename and reopen.
//!
//! Each handle, directory and `syncfs` must report exactly the losses that the manual names. The rival's work stays, and
//! the mount's files are under their names or in lost+found.

use super::cluster::{Cluster, LEASE, LIFETIME, READ_WRITE, ROOT, SharedMount, needed};
use super::support::{Draw, mkdir, name, same};
use crate::{Checked, Trial};
use mooseng_client::mount::{AccessMode, FsError, HandleId, Mount, NewFile, WriteMode};
use mooseng_client::write_behind::WriteBehind;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{AttrChange, Name, Op, Refusal, RenameMode};
use mooseng_core::probe;
use mooseng_core::random::Rng;
use mooseng_sim_machine::Fault;
use std::time::Duration;

/// Names in each directory. Only `OLD` exists before the cut.
const OLD: usize = 0;
const NEW: usize = 1;
const SPARE: usize = 2;
/// The contents of files differ in their lengths, too.
const BEFORE: &[u8] = &[1; 10];
const OWN: &[u8] = &[2; 20];
const RIVALS: &[u8] = &[3; 30];
const WRITE_ONLY: AccessMode = AccessMode { read: false, ..READ_WRITE };
/// A call that takes longer has asked a server.
const LOCAL_MAX: Duration = Duration::from_millis(100);

/// What a program does while its mount is cut off, in this order: later writes would wait for a lock file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Work {
    Overwrite,
    Rewrite,
    Remove,
    /// Writes a new file, and renames it over the old one.
    Save,
    Create,
    LockFile,
}

const WORKS: [Work; 6] =
    [Work::Overwrite, Work::Rewrite, Work::Remove, Work::Save, Work::Create, Work::LockFile];

/// One program, in a directory of its own.
#[derive(Clone, Copy, Debug)]
struct Program {
    work: Work,
    directory: InodeId,
    stays_open: bool,
    has_rival: bool,
    /// The rival removes its lock file again.
    is_rival_gone: bool,
    handle: Option<HandleId>,
}

#[derive(Clone, Copy, Debug)]
enum Check {
    Handle(Program),
    ChangeInDirectory(Program),
    SyncDirectory(Program),
    Reopen(Program),
    SyncAll,
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let mut cluster = Cluster::start(trial, 1)?;
    let [mount, rival] = cluster.mount()?;
    mount.set_write_behind(WriteBehind::On);
    let mut programs = Vec::new();
    for number in 0..cluster.trial.rng.between(1, 4) as usize {
        programs.push(prepare(&mut cluster, &mount, number)?);
    }
    programs.sort_by_key(|program| program.work);
    cluster.trial.log.step(|| format!("{programs:?}"));

    let away = *cluster.trial.rng.pick(&[LEASE * 4, LIFETIME * 2]);
    cluster.inject(&Fault::Isolate { node: "client-1".into(), for_ms: Some(away.as_millis() as u64) });
    let Some(programs) = work_alone(&mut cluster, &mount, programs)? else { return Ok(()) };
    if cluster.trial.rng.one_in(3) {
        cluster.pause();
        cluster.inject(&Fault::Kill { node: "meta-1".into(), restart_ms: Some(1) });
    }
    for program in programs.iter().copied().filter(|program| program.has_rival) {
        cluster.run(1, interfere(rival.clone(), program))?;
    }
    if cluster.trial.sim.now() >= cluster.calm_at {
        return Ok(());
    }
    cluster.trial.sim.run_until(cluster.calm_at + LEASE * 3);
    probe!("programs go on after a cut");

    let mut checks = vec![Check::SyncAll];
    for program in &programs {
        let kinds = [Check::Handle, Check::ChangeInDirectory, Check::SyncDirectory, Check::Reopen];
        checks.extend(kinds.map(|kind| kind(*program)));
    }
    cluster.trial.rng.shuffle(&mut checks);
    for check in checks {
        cluster.trial.log.step(|| format!("{check:?}"));
        cluster.run(0, go_on(mount.clone(), check, programs.clone()))?;
    }
    check_lost_and_found(&cluster, &programs)?;
    programs.into_iter().try_for_each(|program| cluster.run(0, start_anew(mount.clone(), program)))
}

impl Program {
    fn name(self) -> Name {
        name(if matches!(self.work, Work::Create | Work::LockFile) { NEW } else { OLD })
    }

    /// Has its work failed to take effect?
    fn is_refused(self) -> bool {
        self.has_rival && !self.is_rival_gone
    }

    fn has_lost_names(self) -> bool {
        self.is_refused() && self.work != Work::Overwrite
    }

    fn contents(self) -> Option<&'static [u8]> {
        match self.work {
            _ if self.is_refused() => Some(RIVALS),
            Work::Remove => None,
            _ => Some(OWN),
        }
    }
}

/// Creates the old file, and makes enough changes for a delegation.
fn prepare(cluster: &mut Cluster<'_>, mount: &SharedMount, number: usize) -> Checked<Program> {
    let rng = &mut cluster.trial.rng;
    let work = *rng.pick(&WORKS);
    let has_rival = !rng.one_in(3);
    let is_rival_gone = work == Work::LockFile && rng.one_in(2);
    let stays_open = work == Work::Overwrite || rng.one_in(2);
    let mount = mount.clone();
    cluster.run(0, async move {
        let directory = needed(mount.change_inode(ROOT, &mkdir(InodeId::ROOT, number)).await)?.inode;
        for number in (SPARE..SPARE + 4).chain([OLD]) {
            needed(store(&mount, directory, name(number), BEFORE).await)?;
        }
        needed(mount.sync().await)?;
        let old = needed(mount.lookup(ROOT, directory, name(OLD)).await)?.inode;
        let mut handle = None;
        if work == Work::Overwrite {
            handle = Some(needed(mount.open_file(ROOT, old, READ_WRITE).await)?.handle);
        }
        Ok(Program { work, directory, stays_open, has_rival, is_rival_gone, handle })
    })
}

async fn store(mount: &Mount, parent: InodeId, name: Name, bytes: &[u8]) -> Result<(), FsError> {
    let (_, handle) = mount.create(ROOT, NewFile::plain(parent, name), READ_WRITE).await?;
    mount.write(handle, 0, bytes, WriteMode::default()).await?;
    mount.flush(handle).await.and(mount.release(handle).await)
}

fn rename(directory: InodeId, source: usize, target: usize) -> Op {
    Op::Rename {
        source_parent: directory,
        source_name: name(source),
        target_parent: directory,
        target_name: name(target),
        mode: RenameMode::Replace,
        expected: None,
    }
}

/// `None` if a small limit keeps the mount from answering a call itself.
fn work_alone(
    cluster: &mut Cluster<'_>,
    mount: &SharedMount,
    programs: Vec<Program>,
) -> Checked<Option<Vec<Program>>> {
    let mount = mount.clone();
    let task = async move {
        let mut done = Vec::new();
        for program in programs {
            done.push(Program { handle: needed(work(&mount, program).await)?, ..program });
        }
        Ok(done)
    };
    cluster.trial.sim.run(cluster.clients[0], LOCAL_MAX, task).transpose()
}

/// Returns the handle that stays open.
async fn work(mount: &Mount, program: Program) -> Result<Option<HandleId>, FsError> {
    let Program { work, directory, .. } = program;
    let handle = match work {
        Work::Overwrite => {
            let handle = program.handle.expect("it was opened before the cut");
            return mount.write(handle, 0, OWN, WriteMode::default()).await.map(|_| Some(handle));
        }
        Work::Remove => {
            let unlink = Op::Unlink { parent: directory, name: name(OLD), expected: None };
            return mount.change(ROOT, &unlink).await.map(|_| None);
        }
        Work::Rewrite => {
            let old = mount.lookup(ROOT, directory, name(OLD)).await?.inode;
            let handle = mount.open_file(ROOT, old, WRITE_ONLY).await?.handle;
            mount.setattr(ROOT, old, None, AttrChange { size: Some(0), ..AttrChange::default() }).await?;
            handle
        }
        Work::Save | Work::Create | Work::LockFile => {
            let file = NewFile { exclusive: work == Work::LockFile, ..NewFile::plain(directory, name(NEW)) };
            mount.create(ROOT, file, READ_WRITE).await?.1
        }
    };
    mount.write(handle, 0, OWN, WriteMode::default()).await?;
    mount.flush(handle).await?;
    // The file of a save is always closed: its rename would be refused, but not its data.
    let stays_open = program.stays_open && work != Work::Save;
    if !stays_open {
        mount.release(handle).await?;
    }
    if work == Work::Save {
        mount.change(ROOT, &rename(directory, NEW, OLD)).await?;
    }
    Ok(stays_open.then_some(handle))
}

async fn interfere(rival: SharedMount, program: Program) -> Checked {
    needed(store(&rival, program.directory, program.name(), RIVALS).await)?;
    if program.is_rival_gone {
        let unlink = Op::Unlink { parent: program.directory, name: program.name(), expected: None };
        needed(rival.change(ROOT, &unlink).await)?;
    }
    Ok(())
}

/// A loss is reported to the first call only.
fn fails_once(what: Check, results: [Result<(), FsError>; 2], fails: bool) -> Checked {
    same((what, "fails", &results), [results[0].is_err(), results[1].is_err()], [fails, false])
}

async fn go_on(mount: SharedMount, check: Check, all: Vec<Program>) -> Checked {
    let is_fenced = all.iter().any(|program| program.work == Work::LockFile && program.has_rival);
    match check {
        Check::Handle(program) => {
            let Some(handle) = program.handle else { return Ok(()) };
            for round in 0..2 {
                let written = mount.write(handle, 0, OWN, WriteMode::default()).await;
                let synced = mount.fsync(handle).await;
                same((check, round, &written, &synced), synced.is_err(), program.is_refused() || is_fenced)?;
                same((check, round, &written), program.is_refused() && written.is_ok(), false)?;
            }
            Ok(())
        }
        Check::ChangeInDirectory(program) => {
            let first = mount.change(ROOT, &rename(program.directory, SPARE, SPARE + 1)).await.map(drop);
            let second = mount.change(ROOT, &rename(program.directory, SPARE + 2, SPARE + 3)).await.map(drop);
            fails_once(check, [first, second], program.has_lost_names())
        }
        Check::SyncDirectory(program) => {
            let first = mount.sync_directory(program.directory).await;
            fails_once(
                check,
                [first, mount.sync_directory(program.directory).await],
                program.has_lost_names(),
            )
        }
        // A fence may have dropped the buffer, or have come after its commit.
        Check::Reopen(Program { work: Work::Overwrite, has_rival: false, .. }) if is_fenced => Ok(()),
        Check::Reopen(program) => {
            let found = needed(read(&mount, program).await)?;
            same((check, "finds"), found.as_deref(), program.contents())
        }
        Check::SyncAll => {
            let result = mount.sync().await.and(mount.report_loss());
            let is_refused = all.iter().any(|program| program.is_refused());
            same((check, &result), result.is_err(), is_refused || is_fenced && result.is_err())
        }
    }
}

async fn read(mount: &Mount, program: Program) -> Result<Option<Vec<u8>>, FsError> {
    let inode = match mount.lookup(ROOT, program.directory, program.name()).await {
        Err(FsError::Refused(Refusal::NotFound)) => return Ok(None),
        found => found?.inode,
    };
    let handle = mount.open_file(ROOT, inode, AccessMode { write: false, ..READ_WRITE }).await?.handle;
    let bytes = mount.read(handle, 0, 100).await;
    mount.release(handle).await.and(bytes).map(|bytes| Some(bytes.to_vec()))
}

fn check_lost_and_found(cluster: &Cluster<'_>, programs: &[Program]) -> Checked {
    let has_file = |program: &&Program| program.has_lost_names() && program.work != Work::Remove;
    let saved = cluster.states.find(|state| {
        let (_, top) = state.find(InodeId::ROOT, &Name::new("lost+found").ok()?).ok()?;
        let (_, own) = state.find(top, &Name::new("0").ok()?).ok()?;
        let files = state.namespace.names().filter(|(parent, ..)| *parent == own);
        Some(Vec::from_iter(files.filter_map(|(.., inode)| Some(state.attr(inode)?.size))))
    });
    let expected = vec![OWN.len() as u64; programs.iter().filter(has_file).count()];
    same("the sizes in lost+found", saved.unwrap_or_default(), expected)
}

/// Errors and fences end with the last close. A new handle may report an old loss once.
async fn start_anew(mount: SharedMount, program: Program) -> Checked {
    if let Some(handle) = program.handle {
        let _ = mount.release(handle).await;
    }
    let file = NewFile::plain(program.directory, program.name());
    let (_, handle) = needed(mount.create(ROOT, file, READ_WRITE).await)?;
    let _ = mount.fsync(handle).await;
    needed(mount.write(handle, 0, RIVALS, WriteMode::default()).await)?;
    needed(mount.fsync(handle).await.and(mount.release(handle).await))?;
    same((program, "ends with"), needed(read(&mount, program).await)?.as_deref(), Some(RIVALS))
}
