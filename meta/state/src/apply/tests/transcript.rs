//! A golden transcript of replies and state hashes. Every build must reproduce it exactly: a change here
//! changes the behaviour of running groups.

use super::data::named;
use super::{Shard, command};
use crate::StateConfig;
use crate::apply::apply;
use crate::command::{CommandKind, Reply};
use mooseng_core::id::{InodeId, ServerId};
use mooseng_core::namespace::{Answer, AttrChange, Caller, Op, RenameMode};

fn ops() -> Vec<Op> {
    let parent = InodeId::ROOT;
    let slot = parent.slot();
    let directory = InodeId::new(0, mooseng_core::id::IdKind::Directory, slot, 2).unwrap();
    let file = InodeId::new(0, mooseng_core::id::IdKind::File, slot, 3).unwrap();
    let rename = |mode, to: &str| Op::Rename {
        source_parent: parent,
        source_name: named("f"),
        target_parent: directory,
        target_name: named(to),
        mode,
        expected: None,
    };
    let change = AttrChange { size: Some(5), uid: Some(9), ..Default::default() };
    vec![
        Op::Mkdir { parent, name: named("d"), mode: 0o755, umasked: 0, uid: 1, gid: 2 },
        Op::Create { parent, name: named("f"), mode: 0o644, umasked: 0, uid: 1, gid: 2 },
        Op::Create { parent, name: named("f"), mode: 0o644, umasked: 0, uid: 1, gid: 2 },
        Op::Link { inode: file, parent: directory, name: named("g") },
        Op::SetAttr { inode: file, change },
        rename(RenameMode::Keep, "g"),
        rename(RenameMode::Replace, "h"),
        rename(RenameMode::Exchange, "h"),
        Op::Rmdir { parent, name: named("d") },
        Op::Unlink { parent: directory, name: named("g"), expected: None },
        Op::Unlink { parent: directory, name: named("h"), expected: None },
        Op::Rmdir { parent, name: named("d") },
        Op::SetAttr { inode: directory, change: AttrChange::default() },
    ]
}

fn line(reply: &Reply) -> String {
    match reply {
        Reply::Outcome { outcome: Ok(Answer::Attr(attr)), .. } => format!(
            "{:?} mode {:o} links {} size {} owner {}.{} times {} {} {} version {}",
            attr.inode,
            attr.mode,
            attr.links,
            attr.size,
            attr.uid,
            attr.gid,
            attr.atime.0,
            attr.mtime.0,
            attr.ctime.0,
            attr.version
        ),
        Reply::Outcome { outcome, .. } => format!("{outcome:?}"),
        other => format!("{other:?}"),
    }
}

#[test]
fn a_transcript_is_pinned() {
    let mut shard = Shard::new(StateConfig::default());
    let session = shard.session;
    let mut kinds: Vec<CommandKind> = (1..)
        .zip(ops())
        .map(|(sequence, op)| {
            let slot = op.slot();
            CommandKind::Mutate {
                session,
                sequence,
                low_water: 1,
                slot,
                op,
                caller: Caller::ROOT,
                plan: None,
            }
        })
        .collect();
    kinds.push(CommandKind::AllotReplica { server: ServerId(3), nonce: [5; 16] });
    kinds.push(CommandKind::CloseSession { session });
    kinds.push(CommandKind::Collect {
        orphans: vec![InodeId::new(0, mooseng_core::id::IdKind::File, InodeId::ROOT.slot(), 3).unwrap()],
    });
    let mut lines = Vec::new();
    for (index, kind) in (2..).zip(kinds) {
        let applied = apply(&mut shard.state, index, &command(10 * index as i64, kind));
        let hash = (shard.state.hash() >> 96) as u32;
        lines.push(format!("{index} {hash:08x} {}", line(&applied.reply)));
    }
    let transcript = lines.join("\n");
    assert_eq!(transcript, PINNED.trim(), "\n{transcript}");
}

const PINNED: &str = "
2 f1d650d3 d2@0.1317 mode 755 links 2 size 0 owner 1.2 times 20 20 20 version 1
3 86e56128 f3@0.1317 mode 644 links 1 size 0 owner 1.2 times 30 30 30 version 1
4 283b9101 Err(Exists)
5 ef332911 f3@0.1317 mode 644 links 2 size 0 owner 1.2 times 30 30 50 version 2
6 d9543466 f3@0.1317 mode 644 links 2 size 5 owner 9.2 times 30 60 60 version 3
7 2cbd1cfb Err(Exists)
8 bdd23e97 Ok(Done)
9 fd692d40 Err(NotFound)
10 91297422 Err(NotEmpty)
11 3088845a Ok(Done)
12 28e2a342 Ok(Done)
13 7a403edf Ok(Done)
14 4b39c210 Err(Stale)
15 b707658c Replica { replica: r1000 }
16 39124281 Done
17 30e7620f Done
";
