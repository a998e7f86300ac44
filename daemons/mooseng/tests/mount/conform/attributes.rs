//! System calls that open a file or change its attributes.

use super::*;
use rustix::fs::{FallocateFlags, fallocate};

pub(super) fn changing_modes(suite: &mut Suite) {
    for (kind, path) in suite.all_kinds() {
        if kind == "a symbolic link" {
            continue;
        }
        for mode in [0o111, 0o7_777, 0o640] {
            wait_for_tick();
            let before = times(&path);
            suite.works(format!("of {kind}"), chmod(&path, bits(mode)));
            suite.same(format!("of {kind}"), mode_of(&path), mode);
            let after = times(&path);
            suite
                .check(format!("ctime of {kind}"), after.ctime > before.ctime && after.mtime == before.mtime);
        }
    }
    let file = suite.file_of(USER, 0o644);
    let link = suite.new_path();
    symlink(&file, &link).expect("a link");
    suite.works("through a link", chmod(&link, bits(0o600)));
    suite.same("through a link", mode_of(&file), 0o600);
    suite.works("by its owner", USER.run(|| chmod(&file, bits(0o644))));
    let before = times(&file);
    suite.fails("by a non-owner", OTHER.run(|| chmod(&file, bits(0o777))), Errno::PERM);
    suite.same("by a non-owner", (mode_of(&file), times(&file)), (0o644, before));
    // chmod clears set-gid if the owner is not in the file's group.
    chown(&file, None, Some(OTHER.gid)).expect("allowed for root");
    suite.works("set-gid", USER.run(|| chmod(&file, bits(0o2_755))));
    suite.same("set-gid of a foreign group", mode_of(&file), 0o755);
    suite.works("set-gid", MEMBER.run(|| chmod(&file, bits(0o2_755))));
    suite.same("set-gid of a group of the owner", mode_of(&file), 0o2_755);
    let directory = suite.directory_of(USER, 0o755);
    chown(&directory, None, Some(OTHER.gid)).expect("allowed for root");
    suite.works("set-gid", USER.run(|| chmod(&directory, bits(0o2_755))));
    suite.same("set-gid of a directory of a foreign group", mode_of(&directory), 0o755);
    suite.works("sticky", USER.run(|| chmod(&directory, bits(0o1_755))));
    suite.same("sticky", mode_of(&directory), 0o1_755);
}

pub(super) fn changing_owners(suite: &mut Suite) {
    for (kind, path) in suite.all_kinds() {
        wait_for_tick();
        let before = times(&path);
        let result =
            chownat(CWD, &path, Some(Uid::from_raw(12)), Some(Gid::from_raw(34)), AtFlags::SYMLINK_NOFOLLOW);
        suite.works(format!("of {kind}"), result);
        suite.same(format!("of {kind}"), owners(&path), (12, 34));
        suite.check(format!("ctime of {kind}"), times(&path).ctime > before.ctime);
    }
    let file = suite.file_of(USER, 0o644);
    suite.works("no change", chown(&file, None, None));
    suite.works("the user alone", chown(&file, Some(7), None));
    suite.same("the user alone", owners(&file), (7, USER.gid));
    suite.works("the group alone", chown(&file, None, Some(8)));
    suite.same("the group alone", owners(&file), (7, 8));
    set_owner_and_mode(&file, USER, 0o644);
    for (what, user, uid, gid) in [
        ("the user by its owner", USER, Some(OTHER.uid), None),
        ("a foreign group by its owner", USER, None, Some(OTHER.gid)),
        ("by a non-owner", OTHER, Some(OTHER.uid), None),
        ("the group by a non-owner", OTHER, None, Some(OTHER.gid)),
    ] {
        suite.fails(what, user.run(|| chown(&file, uid, gid)), Errno::PERM);
    }
    suite.works("to a group of the owner", MEMBER.run(|| chown(&file, None, Some(OTHER.gid))));
    suite.works("to the owner itself", USER.run(|| chown(&file, Some(USER.uid), None)));
    suite.same("to a group of the owner", owners(&file), (USER.uid, OTHER.gid));
    for (mode, left) in [(0o6_755, 0o755), (0o6_745, 0o2_745), (0o4_644, 0o644), (0o1_755, 0o1_755)] {
        set_owner_and_mode(&file, USER, mode);
        suite.works("by root", chown(&file, Some(0), Some(0)));
        suite.same(format!("{mode:o} after root"), mode_of(&file), left);
        set_owner_and_mode(&file, USER, mode);
        suite.works("by the owner", USER.run(|| chown(&file, None, Some(USER.gid))));
        suite.same(format!("{mode:o} after its owner"), mode_of(&file), left);
    }
    let directory = suite.directory_of(USER, 0o6_755);
    suite.works("of a directory", chown(&directory, Some(0), Some(0)));
    suite.same("set-id bits of a directory", mode_of(&directory), 0o6_755);
}

pub(super) fn opening(suite: &mut Suite) {
    let parent = suite.directory_of(USER, 0o755);
    let path = parent.join("new");
    let before = times(&parent);
    wait_for_tick();
    let created = USER.run(|| open(&path, OFlags::CREATE | OFlags::RDWR, bits(0o642)));
    suite.works("create", created);
    suite.same("its mode and owner", (mode_of(&path), owners(&path)), (0o640, (USER.uid, USER.gid)));
    suite.check("the directory's times", times(&parent).modified_since(before));
    let before = times(&parent);
    wait_for_tick();
    suite.works("O_CREAT again", open(&path, OFlags::CREATE | OFlags::RDWR, bits(0o777)));
    suite.same("nothing changes", (mode_of(&path), times(&parent)), (0o640, before));
    let exclusive = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY;
    for (kind, path) in suite.all_kinds() {
        suite.fails(format!("{kind} exists"), open(&path, exclusive, bits(0o644)), Errno::EXIST);
    }
    let file = suite.file(0o644);
    let written = open(&file, OFlags::WRONLY, Mode::empty()).and_then(|file| write(file, b"words"));
    suite.same("written", written, Ok(5));
    let before = times(&file);
    wait_for_tick();
    suite.works("O_TRUNC", open(&file, OFlags::WRONLY | OFlags::TRUNC, Mode::empty()));
    suite.same("O_TRUNC", stat(&file).map(|stat| stat.st_size), Ok(0));
    suite.check("its times", times(&file).modified_since(before));
    for (mode, flags) in [
        (0o077, OFlags::RDONLY),
        (0o377, OFlags::RDONLY),
        (0o477, OFlags::WRONLY),
        (0o477, OFlags::RDWR),
        (0o277, OFlags::RDWR),
        (0o477, OFlags::RDONLY | OFlags::TRUNC),
    ] {
        let file = suite.file_of(USER, mode);
        let denied = USER.run(|| open(&file, flags, Mode::empty()));
        suite.fails(format!("{mode:o} with {flags:?}"), denied, Errno::ACCESS);
        suite.works(
            format!("{mode:o} with {flags:?} by a non-owner"),
            OTHER.run(|| open(&file, flags, Mode::empty())),
        );
        suite.works(format!("{mode:o} with {flags:?} by root"), open(&file, flags, Mode::empty()));
    }
    let directory = suite.directory(0o755);
    for flags in
        [OFlags::WRONLY, OFlags::RDWR, OFlags::RDONLY | OFlags::TRUNC, OFlags::RDONLY | OFlags::CREATE]
    {
        let denied = open(&directory, flags, bits(0o644));
        suite.fails(format!("a directory with {flags:?}"), denied, Errno::ISDIR);
    }
    suite.works("a directory", open(&directory, OFlags::DIRECTORY, Mode::empty()));
    suite.fails("not a directory", open(&file, OFlags::DIRECTORY, Mode::empty()), Errno::NOTDIR);
    let link = suite.new_path();
    symlink(&file, &link).expect("a link");
    suite.fails("a link itself", open(&link, OFlags::NOFOLLOW, Mode::empty()), Errno::LOOP);
    let fifo = suite.new_path();
    mkfifoat(CWD, &fifo, bits(0o644)).expect("a fifo");
    let unread = open(&fifo, OFlags::WRONLY | OFlags::NONBLOCK, Mode::empty());
    suite.fails("a fifo without a reader", unread, Errno::NXIO);
    let sticky = suite.directory_of(OTHER, 0o2_777);
    let path = sticky.join("new");
    suite.works("in a set-gid directory", USER.run(|| create(&path)));
    suite.same("its group", owners(&path), (USER.uid, OTHER.gid));
}

pub(super) fn truncating(suite: &mut Suite) {
    let file = suite.file(0o644);
    for size in [1_000_000, 4_097, 4_096, 0, 1 << 40, 5] {
        let before = times(&file);
        wait_for_tick();
        suite.works(format!("to {size}"), truncate(&file, size));
        suite.same(format!("to {size}"), stat(&file).map(|stat| stat.st_size as u64), Ok(size));
        let after = times(&file);
        suite.check(format!("to {size}: times"), after.modified_since(before));
    }
    suite.same("the extension reads as zeros", std::fs::read(&file).ok(), Some(vec![0; 5]));
    suite.fails("a directory", truncate(&suite.base.clone(), 0), Errno::ISDIR);
    let foreign = suite.file_of(OTHER, 0o644);
    suite.fails("without write permission", USER.run(|| truncate(&foreign, 0)), Errno::ACCESS);
    suite.fails(
        "read-only descriptor",
        open(&file, OFlags::RDONLY, Mode::empty()).and_then(|file| ftruncate(file, 1)),
        Errno::INVAL,
    );
    suite.fails("size overflow", truncate(&file, u64::MAX / 2 + 1), Errno::INVAL);
    // A descriptor that is open for writing ignores later mode changes.
    let owned = suite.file_of(USER, 0o644);
    let result = USER.run(|| {
        let open = open(&owned, OFlags::WRONLY, Mode::empty())?;
        chmod(&owned, bits(0o400))?;
        ftruncate(&open, 77)
    });
    suite.works("through a file that is open for writing", result);
    suite.same("through a file that is open for writing", stat(&owned).map(|stat| stat.st_size), Ok(77));
    for (mode, left) in [(0o6_777, 0o777), (0o2_767, 0o2_767), (0o4_766, 0o766)] {
        let file = suite.file_of(OTHER, mode);
        suite.works("set-id bits", MEMBER.run(|| truncate(&file, 3)));
        suite.same(format!("{mode:o} after a non-owner's truncate"), mode_of(&file), left);
    }
    for flags in [FallocateFlags::empty(), FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE] {
        let file = suite.file_of(OTHER, 0o6_777);
        let open = || open(&file, OFlags::WRONLY, Mode::empty());
        suite.works("set-id bits", MEMBER.run(|| fallocate(open()?, flags, 0, 9)));
        suite.same(format!("set-id bits after a non-owner's fallocate, {flags:?}"), mode_of(&file), 0o777);
    }
    // Only a member of its group keeps the set-gid bit of a file that the group cannot execute.
    for (user, left) in [(MEMBER, 0o2_666), (USER, 0o666)] {
        for call in ["write", "ftruncate", "fallocate"] {
            let file = suite.file_of(OTHER, 0o2_666);
            let result = user.run(|| {
                let file = open(&file, OFlags::WRONLY, Mode::empty())?;
                match call {
                    "write" => rustix::io::write(file, b"x").map(drop),
                    "ftruncate" => ftruncate(file, 3),
                    _ => fallocate(file, FallocateFlags::empty(), 0, 9),
                }
            });
            suite.works(call, result);
            suite.same(format!("set-gid after {call}, groups {:?}", user.groups), mode_of(&file), left);
        }
    }
}

pub(super) fn setting_times(suite: &mut Suite) {
    let stamps = |atime, mtime| Timestamps { last_access: atime, last_modification: mtime };
    let omit = Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT };
    for (kind, path) in suite.all_kinds() {
        let before = times(&path);
        wait_for_tick();
        let some = stamps(at(1_900_000_000, 123_456_789), at(-77, 5));
        suite.works(kind, utimensat(CWD, &path, &some, AtFlags::SYMLINK_NOFOLLOW));
        let after = times(&path);
        suite.same(kind, (after.atime, after.mtime), ((1_900_000_000, 123_456_789), (-77, 5)));
        suite.check(format!("{kind}: ctime"), after.ctime > before.ctime);
        let one = stamps(omit, at(5, 6));
        suite.works("mtime only", utimensat(CWD, &path, &one, AtFlags::SYMLINK_NOFOLLOW));
        suite.same("mtime only", (times(&path).atime, times(&path).mtime), (after.atime, (5, 6)));
        suite.works("now", utimensat(CWD, &path, &now(), AtFlags::SYMLINK_NOFOLLOW));
        suite.check("now", times(&path).mtime >= after.ctime && times(&path).atime == times(&path).mtime);
        let before = times(&path);
        wait_for_tick();
        let neither = utimensat(CWD, &path, &stamps(omit, omit), AtFlags::SYMLINK_NOFOLLOW);
        suite.works("neither", neither);
        suite.same("neither", times(&path), before);
    }
    let some = stamps(at(1, 0), at(2, 0));
    for (what, mode, user, times, expected) in [
        ("by the owner", 0o444, USER, &some, None),
        ("now, by the owner", 0o444, USER, &now(), None),
        ("with write permission", 0o666, OTHER, &some, Some(Errno::PERM)),
        ("now, with write permission", 0o666, OTHER, &now(), None),
        ("now, without write permission", 0o644, OTHER, &now(), Some(Errno::ACCESS)),
        ("without write permission", 0o644, OTHER, &some, Some(Errno::PERM)),
    ] {
        let file = suite.file_of(USER, mode);
        suite.same(what, user.run(|| touch(&file, times)).err(), expected);
    }
    for seconds in [i64::MIN, i64::MIN + 1, i64::MAX] {
        let file = suite.file(0o644);
        suite.works(format!("{seconds} s"), touch(&file, &stamps(at(seconds, 5), at(seconds, 5))));
        let found = times(&file).mtime.0;
        suite.check(format!("{seconds} s: {found}"), found.signum() == seconds.signum());
    }
    let file = suite.file(0o644);
    suite.fails("too many nanoseconds", touch(&file, &stamps(at(1, 1_000_000_000), at(1, 0))), Errno::INVAL);
    let link = suite.new_path();
    symlink(&file, &link).expect("a link");
    suite.works("through a link", touch(&link, &some));
    suite.same("through a link", times(&file).mtime, (2, 0));
    suite.check("the link's times are unchanged", times(&link).mtime != (2, 0));
}
