//! Tests the life of keys, and what a leader seals.

use super::*;
use crate::command::{CommandKind, Reply};
use crate::fixtures::batches::{batch, delegate, local, request, with_mounts};
use crate::fixtures::{apply_next, mutate, name, with_file};
use crate::hosts::{AuthorityRecord, HostCommand, RotationStage};
use crate::image::{image, restore};
use crate::{StateConfig, check};
use mooseng_core::class::{ClassDefinition, Since};
use mooseng_core::delegation::{LocalAction, LocalAppend, LocalChange};
use mooseng_core::env::Authority;
use mooseng_core::id::{GroupId, InodeId, ServerId, SessionId};
use mooseng_core::identity::records::{CLEAR_KEY_END, Records};
use mooseng_core::identity::{Certificate, MasterKey};
use mooseng_core::key::SliceSecret;
use mooseng_core::namespace::{Answer, Caller, CommitTerms, FileExtent, Op, Refusal, SliceInfo};

static TOOL: Records = Records::new();
const OLD: [MasterKey; 1] = [MasterKey([1; 32])];
const NEW: [MasterKey; 1] = [MasterKey([2; 32])];
const SESSION: SessionId = SessionId(1);
const TEXT: &[u8] = b"a secret text";

fn draw(state: &State, key: &str) -> CommandKind {
    let key: KeyName = key.parse().unwrap();
    let previous = state.keys.current_key(Some(&key));
    CommandKind::Keys(KeyCommand::draw(state, &TOOL, &OLD, key, previous).unwrap())
}

/// Adds a pending version.
fn begin(state: &mut State, key: &str) -> KeyVersion {
    let name: KeyName = key.parse().unwrap();
    // The second is a retry.
    for command in [draw(state, key), draw(state, key)] {
        assert_eq!(apply_next(state, command), Reply::Done);
    }
    state.keys.key_after(&name, state.keys.current_key(Some(&name))).unwrap()
}

fn add(state: &mut State, key: &str, rewrites: bool) -> KeyVersion {
    let late = draw(state, key);
    let version = begin(state, key);
    for command in [CommandKind::Keys(KeyCommand::Activate { version, rewrites }), late] {
        assert_eq!(apply_next(state, command), Reply::Done);
    }
    assert_eq!(state.keys.current_key(Some(&key.parse().unwrap())), Some(version));
    version
}

fn define(state: &mut State, key: Option<&str>) -> FileClass {
    let stages = vec!["copies=2".parse().unwrap()];
    let key = key.map(|key| key.parse().unwrap());
    let definition = ClassDefinition { name: "shop".into(), stages, since: Since::Write, key };
    assert_eq!(state.apply_classes(&crate::classes::ClassCommand::Define(definition)), Ok(()));
    state.classes.all().parse("shop").unwrap()
}

fn keyring(state: &State) -> Keyring {
    Keyring::new(state.class_keys(), &TOOL, &OLD)
}

/// A commit of an inline slice and a stored one, as a mount sends it.
fn commit(state: &mut State, inode: InodeId, class: FileClass) -> (CommandKind, Vec<SliceInfo>) {
    let Ok(Answer::Slices { first, .. }) = mutate(state, SESSION, Op::GrantSlices { inode, count: 2 }) else {
        panic!("no grant")
    };
    let mut stored = SliceInfo::inline(first.plus(1).unwrap(), class, Bytes::new());
    stored.parts = vec![Some(ServerId(1)), Some(ServerId(2))];
    stored.key = Some(SliceSecret::Clear(TOOL.create_slice_key()));
    let slices = vec![
        SliceInfo::inline(first, class, TEXT.into()),
        SliceInfo { length: 116, plain_length: 100, ..stored },
    ];
    let extent = |(offset, info): (u64, &SliceInfo)| FileExtent {
        offset,
        length: 1,
        slice: info.slice,
        slice_offset: 0,
    };
    let extents = (0..).zip(&slices).map(extent).collect();
    let op = Op::Commit {
        inode,
        slices: slices.clone(),
        extents,
        mtime: WallTime(1),
        terms: CommitTerms::default(),
    };
    (request(state, SESSION, op), slices)
}

fn seal_and_apply(state: &mut State, mut kind: CommandKind) {
    assert_eq!(keyring(state).seal(&TOOL, state, &mut kind), Ok(()));
    let reply = apply_next(state, kind);
    assert!(matches!(reply, Reply::Outcome { outcome: Ok(_), .. }), "{reply:?}");
    assert_eq!(check(state), Ok(()));
}

/// The slices of a file, as a mount gets them.
fn opened(state: &State, keyring: &Keyring, inode: InodeId) -> Result<Vec<SliceInfo>, KeyError> {
    let slices =
        state.extents_in(inode, 0, u64::MAX).filter_map(|extent| state.data.resolve_slice(extent.slice));
    slices.map(|mut info| keyring.open_slice(&TOOL, &mut info).map(|()| info)).collect()
}

fn image_has(state: &State, wanted: &[u8]) -> bool {
    Vec::from_iter(image(state)).concat().windows(wanted.len()).any(|window| window == wanted)
}

#[test]
fn only_a_current_keyring_with_the_master_key_seals_and_opens() {
    let (mut state, file) = with_file();
    let lagging = keyring(&state);
    let version = add(&mut state, "default", false);
    let locked = Keyring::new(state.class_keys(), &TOOL, &NEW);
    let (kind, mut sent) = commit(&mut state, file, FileClass::default());
    assert_eq!(lagging.seal(&TOOL, &state, &mut kind.clone()), Err(KeyError::Lagging));
    assert_eq!(locked.seal(&TOOL, &state, &mut kind.clone()), Err(KeyError::Locked));
    let mut forged = kind.clone();
    let twice = [(); 2].map(|()| keyring(&state).seal(&TOOL, &state, &mut forged));
    assert_eq!(twice, [Ok(()), Err(KeyError::Forged)]);

    seal_and_apply(&mut state, kind);
    assert!(image_has(&state, b"default") && !image_has(&state, TEXT) && !image_has(&state, CLEAR_KEY_END));
    let state = restore(image(&state)).unwrap();
    sent.iter_mut().for_each(|info| info.format.key = Some(version));
    assert_eq!(opened(&state, &keyring(&state), file), Ok(sent));
    assert_eq!(opened(&state, &lagging, file), Err(KeyError::Lagging));
    assert_eq!(opened(&state, &locked, file), Err(KeyError::Locked));
    assert_eq!(state.key_use()[&version.to_raw()].slices, 2);
}

#[test]
fn a_file_of_the_same_batch_gets_the_key_of_its_directory() {
    let mut state = with_mounts();
    add(&mut state, "default", false);
    let version = add(&mut state, "acme", false);
    let class = define(&mut state, Some("acme"));
    mutate(&mut state, SESSION, Op::SetClass { inode: InodeId::ROOT, class }).unwrap();
    let inode = delegate(&mut state, SESSION, InodeId::ROOT).grants[0].ids[0].first;
    let create =
        Op::Create { parent: InodeId::ROOT, name: name("new"), mode: 0o644, umasked: 0, uid: 0, gid: 0 };
    let append = LocalAppend {
        inode,
        offset: 0,
        bytes: TEXT.into(),
        slices: Vec::new(),
        mtime: WallTime(1),
        clear_set_id: false,
        key: None,
    };
    let append = LocalChange { caller: Caller::ROOT, time: WallTime(1), action: LocalAction::Append(append) };
    let op = Op::Batch(Box::new(batch(&state, SESSION, vec![local(create, Some(inode)), append])));
    let kind = request(&state, SESSION, op);
    seal_and_apply(&mut state, kind);
    assert!(!image_has(&state, TEXT));
    let info = opened(&state, &keyring(&state), inode).unwrap().remove(0);
    assert_eq!((&info.inline[..], info.format.key), (TEXT, Some(version)));
}

#[test]
fn a_version_for_new_data_is_never_destroyed_and_an_erased_one_opens_nothing() {
    let (mut state, file) = with_file();
    let first = add(&mut state, "acme", false);
    let may_destroy = |state: &State, all: &[KeyVersion]| {
        state.class_keys().check_destruction(&all.iter().copied().collect()).is_ok()
    };
    let destroy = |changes| CommandKind::Keys(KeyCommand::Destroy { versions: [first].into(), changes });
    assert!(may_destroy(&state, &[first]));
    let checked = state.keys.key_changes();
    let class = define(&mut state, Some("acme"));
    assert_eq!(apply_next(&mut state, destroy(checked)), Reply::Refused(Refusal::Conflict));
    assert!(!may_destroy(&state, &[first]));

    let (kind, _) = commit(&mut state, file, class);
    seal_and_apply(&mut state, kind);
    let second = add(&mut state, "acme", false);
    assert!(may_destroy(&state, &[first]) && !may_destroy(&state, &[first, second]));
    define(&mut state, None);
    assert!(may_destroy(&state, &[first, second]) && !may_destroy(&state, &[second]));
    let checked = state.keys.key_changes();
    assert_eq!(apply_next(&mut state, destroy(checked)), Reply::Done);
    let slices = opened(&state, &keyring(&state), file).unwrap();
    assert_eq!(slices.iter().filter_map(|info| info.key?.wrapped()).count(), 2);
    assert_eq!(state.class_keys().report([&state.key_use()], true).erased.unwrap().slices, 2);
    assert!(!state.class_keys().needs_new_key(class, Some(first)));
}

#[test]
fn a_rewrite_is_due_without_the_key_of_the_class_or_on_request() {
    let (mut state, file) = with_file();
    let acme = add(&mut state, "acme", false);
    let class = define(&mut state, None);
    let is_due = |state: &State, version| state.class_keys().needs_new_key(class, version);
    assert!(!is_due(&state, None) && is_due(&state, Some(acme)));
    // Its writer still has an earlier definition.
    let (kind, sent) = commit(&mut state, file, class);
    seal_and_apply(&mut state, kind);
    let info = opened(&state, &keyring(&state), file).unwrap().remove(1);
    assert!(info.key == sent[1].key && is_due(&state, info.format.key));

    let first = add(&mut state, "default", false);
    add(&mut state, "default", false);
    assert!(is_due(&state, None) && !is_due(&state, Some(first)));
    let third = add(&mut state, "default", true);
    assert!(is_due(&state, Some(first)) && !is_due(&state, Some(third)));
    assert_eq!(third.to_raw(), 4);
}

#[test]
fn a_rotation_of_the_ca_waits_until_the_new_master_key_opens_all_keys() {
    let authority = |master: &MasterKey| AuthorityRecord {
        certificate: Certificate("a CA".into()),
        sealed_key: TOOL.seal(master, b"its key").unwrap(),
    };
    let advance = |state: &mut State| {
        let steps = state.hosts.rotation().steps;
        apply_next(state, CommandKind::Hosts(HostCommand::AdvanceRotation { steps }));
        state.hosts.rotation_stage()
    };
    let locked =
        |state: &State| [OLD, NEW].map(|stored| Keyring::new(state.class_keys(), &TOOL, &stored).locked());
    let (mut state, file) = with_file();
    state.hosts.found_authority(authority(&OLD[0]));
    assert!(KeyCommand::draw(&state, &TOOL, &NEW, KeyName::default(), None).is_err());
    add(&mut state, "default", false);
    let (kind, _) = commit(&mut state, file, FileClass::default());
    seal_and_apply(&mut state, kind);
    let late = draw(&state, "late");
    let pending = begin(&mut state, "default");
    let sealed_master_key = TOOL.seal(&OLD[0], &NEW[0].0).unwrap();
    let rotation = HostCommand::BeginRotation { steps: 0, next: authority(&NEW[0]), sealed_master_key };
    apply_next(&mut state, CommandKind::Hosts(rotation));
    assert_eq!(apply_next(&mut state, late), Reply::Refused(Refusal::Conflict));
    add(&mut state, "acme", false);
    assert_eq!((advance(&mut state), locked(&state)), (RotationStage::Announced, [0, 2]));

    let reseal = KeyCommand::reseal(&state, &TOOL, &OLD).unwrap();
    apply_next(&mut state, CommandKind::Keys(reseal));
    assert!(state.class_keys().is_destroyed(pending));
    assert_eq!((advance(&mut state), locked(&state)), (RotationStage::Reissuing, [0, 0]));
    advance(&mut state);
    assert_eq!((advance(&mut state), locked(&state)), (RotationStage::Idle, [2, 0]));
    assert_eq!(opened(&state, &Keyring::new(state.class_keys(), &TOOL, &NEW), file).unwrap()[0].inline, TEXT);
}

fn follow(state: &mut State, root: &State) {
    for command in root.class_keys().updates_for(state, root.keys.key_changes()).unwrap() {
        assert_eq!(apply_next(state, CommandKind::Keys(command)), Reply::Done);
    }
    assert_eq!(root.class_keys().updates_for(state, root.keys.key_changes()), Some(Vec::new()));
}

#[test]
fn each_group_copies_a_version_before_data_get_it_and_drops_it_when_it_is_destroyed() {
    let [mut root, mut other] =
        [1, 2].map(|group| State::of_group(StateConfig::default(), GroupId(group), 2));
    let lagging = root.class_keys();
    let version = begin(&mut root, "acme");
    assert_eq!(root.keys.current_key(Some(&"acme".parse().unwrap())), None);
    assert_eq!(lagging.updates_for(&other, root.keys.key_changes()), None);
    let late = root.class_keys().updates_for(&other, root.keys.key_changes()).unwrap();
    follow(&mut other, &root);
    assert!(restore(image(&other)).unwrap().keys.key_versions.get(&version).is_some());

    let changes = root.keys.key_changes();
    apply_next(&mut root, CommandKind::Keys(KeyCommand::Destroy { versions: [version].into(), changes }));
    follow(&mut other, &root);
    for command in late {
        apply_next(&mut other, CommandKind::Keys(command));
    }
    assert!(other.keys.key_versions.is_empty());
}

/// A file with data of one version, and a root group from before that version.
fn with_older_root() -> ([State; 2], InodeId, KeyVersion) {
    let (mut newer, file) = with_file();
    let version = add(&mut newer, "default", false);
    let (kind, _) = commit(&mut newer, file, FileClass::default());
    seal_and_apply(&mut newer, kind);
    ([State::new(StateConfig::default()), newer], file, version)
}

#[test]
fn a_recovery_takes_a_needed_version_from_another_group() {
    let (states, file, version) = with_older_root();
    let mut pending = states[0].clone();
    pending.keys.key_versions = states[1].keys.key_versions.clone();
    pending.keys.key_versions.change(&version, |record| record.is_pending = true);
    for mut states in [[pending, states[1].clone()], states] {
        assert_eq!(SurvivingKeys::of(&states).unite(&mut states), 0);
        assert_eq!(states[0].keys.current_key(None), Some(version));
        assert_eq!(opened(&states[1], &keyring(&states[0]), file).unwrap()[0].inline, TEXT);
    }
}

#[test]
fn a_recovery_never_reuses_the_number_of_a_version_that_it_has_lost() {
    let (mut states, _, lost) = with_older_root();
    SurvivingKeys::of(&states[..1]).unite(&mut states);
    assert!(states[0].class_keys().is_destroyed(lost));
    assert!(add(&mut states[0], "default", false) > lost);
}
