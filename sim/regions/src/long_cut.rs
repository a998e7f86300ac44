//! Measures the merges after a long cut, in visited records. The model is too slow for so many changes.

use crate::operation::Operation;
use crate::replica::{Replica, volume};
use crate::{Checked, check_without_history, ensure, name};
use mooseng_volume::{ByteRange, Mode, Place};

/// A merge may hold its group for 50 ms. A record takes about 1.4 µs, with its share of the edits.
pub const LONG_CUT_WORK_MAX: u64 = 35_000;

/// What both sides of the cut do.
#[derive(Clone, Copy, Debug)]
pub enum CutLoad {
    DifferentNames,
    SameNames,
    WritesToOneFile,
    /// An editor keeps renaming a new file over the old one.
    SavesOfOneName,
    MovesOfOneDirectory,
    /// Each side creates the same directory, and fills it.
    UnitedDirectory,
    /// One side writes to a file that the other removes half-way.
    WritesToRemovedFile,
    RenamesOfOneFile,
    /// Each side keeps creating and removing the same directory.
    LockDirectory,
}

/// The work of some merges.
#[derive(Clone, Copy, Debug, Default)]
pub struct Replay {
    pub work: u64,
    /// Of one pass.
    pub work_max: u64,
}

impl Replay {
    pub(crate) fn join(self, other: Self) -> Self {
        Self { work: self.work + other.work, work_max: self.work_max.max(other.work_max) }
    }
}

fn place(text: &str) -> Place {
    Place { directory: volume().root(), name: name(text) }
}

impl CutLoad {
    pub const ALL: [Self; 9] = [
        Self::DifferentNames,
        Self::SameNames,
        Self::WritesToOneFile,
        Self::SavesOfOneName,
        Self::MovesOfOneDirectory,
        Self::UnitedDirectory,
        Self::WritesToRemovedFile,
        Self::RenamesOfOneFile,
        Self::LockDirectory,
    ];

    fn operation(self, replica: &Replica, number: u64, changes: u64) -> Operation {
        let own = place(&format!("{}-{number}", replica.store.region.get()));
        let write = |text: &str| Operation::Write(place(text), ByteRange { offset: number, length: 1 });
        match self {
            Self::DifferentNames => Operation::Create(own),
            Self::SameNames => Operation::Create(place(&number.to_string())),
            Self::WritesToOneFile => write("file"),
            Self::SavesOfOneName => match number % 3 {
                0 => Operation::Create(place("temporary")),
                1 => write("temporary"),
                _ => Operation::Rename(place("temporary"), place("file")),
            },
            Self::MovesOfOneDirectory if number % 2 == 1 => {
                Operation::Rename(place("moved"), place("directory"))
            }
            Self::MovesOfOneDirectory => Operation::Rename(place("directory"), place("moved")),
            Self::UnitedDirectory => match replica.store.tree.get(&place("new")) {
                Some(directory) => Operation::Create(Place { directory: *directory, ..own }),
                None => Operation::Mkdir(place("new"), 0o755),
            },
            Self::WritesToRemovedFile if replica.store.region.get() == 0 => write("file"),
            Self::WritesToRemovedFile if number == changes / 2 => Operation::Remove(place("file")),
            Self::WritesToRemovedFile => Operation::Create(own),
            Self::RenamesOfOneFile if number % 2 == 1 => Operation::Rename(place("moved"), place("file")),
            Self::RenamesOfOneFile => Operation::Rename(place("file"), place("moved")),
            Self::LockDirectory if number % 2 == 1 => Operation::Remove(place("lock")),
            Self::LockDirectory => Operation::Mkdir(place("lock"), 0o755),
        }
    }
}

/// Two members each make `changes` changes at the same times, and then merge those of the other.
pub fn long_cut(load: CutLoad, changes: u64) -> Checked<Replay> {
    let mut replicas = Replica::federate(Mode::Convergent, 2)?;
    let [left, right] = &mut replicas[..] else { unreachable!("there are two members") };
    left.operate(&Operation::Create(place("file")))?;
    left.operate(&Operation::Mkdir(place("directory"), 0o755))?;
    right.pull(left)?;
    for replica in [&mut *left, &mut *right] {
        for number in 0..changes {
            let operation = load.operation(replica, number, changes);
            replica.clock_ms += 1;
            replica.operate(&operation)?;
            replica.made.clear();
        }
    }
    let work = [left.pull(right)?, right.pull(left)?].concat();
    ensure!(work.len() as u64 == 2 * changes, "{load:?}: only {} changes are merged", work.len());
    ensure!(left.store.tree == right.store.tree, "{load:?}: the trees differ");
    left.acknowledge(&right.progress());
    left.trim(u64::MAX)?;
    check_without_history(&left.store)?;
    Ok(work.into_iter().fold(Replay::default(), Replay::join))
}
