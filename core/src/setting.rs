//! What an operator can set: cluster-wide values, and the drain of a chunk server.

use crate::label::Label;
use crate::schedule::PointSchedule;

/// For how many backups a cluster holds the data by default, and at most.
pub const BACKUPS_HELD: u64 = 3;
pub const BACKUPS_HELD_MAX: u64 = 32;

/// Rates are in bytes per second.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Setting {
    /// How fast each chunk server reads to rebuild or move parts.
    RepairRate,
    /// How fast each chunk server verifies its parts.
    ScrubRate,
    /// The percentage of the time in which a chunk server may rebuild parts while clients use it.
    RepairShare,
    /// How many metadata servers vote in each group, if the cluster has that many.
    Voters,
    /// For how many backups the cluster holds the data.
    BackupsHeld,
    /// Only the workers of hosts with a disk of this label get jobs. The value is [`Label::to_raw`].
    WorkersLabel,
    /// Which restore points the cluster holds. The value is [`PointSchedule::to_raw`].
    PointsKeep,
    /// Has no effect. The format level for tests adds it, so other clusters refuse it.
    Test,
}

crate::fields!(enum Setting {
    1 => RepairRate,
    2 => ScrubRate,
    3 => RepairShare,
    4 => Voters,
    5 => BackupsHeld,
    6 => WorkersLabel,
    7 => PointsKeep,
    255 => Test since 200,
});

impl Setting {
    /// The settings that operators see.
    pub const ALL: [Self; 7] = [
        Self::RepairRate,
        Self::ScrubRate,
        Self::RepairShare,
        Self::Voters,
        Self::BackupsHeld,
        Self::WorkersLabel,
        Self::PointsKeep,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::RepairRate => "repair.rate",
            Self::ScrubRate => "scrub.rate",
            Self::RepairShare => "repair.share",
            Self::Voters => "metadata.voters",
            Self::BackupsHeld => "backups.held",
            Self::WorkersLabel => "workers.label",
            Self::PointsKeep => "points.keep",
            Self::Test => "test.level",
        }
    }

    /// Finds a setting by its name. The error is one line for the operator.
    pub fn named(name: &str) -> Result<Self, String> {
        Self::ALL.into_iter().chain([Self::Test]).find(|setting| setting.name() == name).ok_or_else(|| {
            let shown: String = name.chars().take(64).flat_map(char::escape_debug).collect();
            format!(
                "name: there is no setting `{shown}`; use one of {}",
                Self::ALL.map(Self::name).join(", ")
            )
        })
    }

    /// The lowest valid value in MiB/s, percent, servers or backups, and the harm of a lower one.
    pub fn lower_bound(self) -> (u64, &'static str) {
        match self {
            Self::RepairRate => (4, "would nearly stop repair"),
            Self::ScrubRate => (1, "would nearly stop scrubbing"),
            Self::RepairShare => (1, "would stop repair"),
            Self::Voters => (3, "would survive no failure"),
            Self::BackupsHeld => (1, "would make every backup useless"),
            Self::WorkersLabel | Self::PointsKeep | Self::Test => (0, "has no effect"),
        }
    }

    /// Validates a value. The error is one line for the operator.
    pub fn check(self, value: u64) -> Result<(), String> {
        let (name, (min, harm)) = (self.name(), self.lower_bound());
        match self {
            Self::RepairShare if !(min..=100).contains(&value) => {
                Err(format!("{name}: {value}% is out of range; use {min}% to 100%"))
            }
            Self::RepairRate | Self::ScrubRate if value < min << 20 => {
                Err(format!("{name}: {value} bytes per second {harm}; use {min}MiB/s or more"))
            }
            Self::Voters if ![3, 5].contains(&value) => {
                Err(format!("{name}: {value} is not possible; use 3 or 5"))
            }
            Self::BackupsHeld if !(min..=BACKUPS_HELD_MAX).contains(&value) => {
                Err(format!("{name}: {value} is out of range; use {min} to {BACKUPS_HELD_MAX}"))
            }
            Self::WorkersLabel if Label::from_raw(value).is_none() => {
                Err(format!("{name}: {value} stands for no label; use `mooseng config set {name} LABEL`"))
            }
            Self::PointsKeep if PointSchedule::from_raw(value).is_none() => Err(format!(
                "{name}: {value} stands for no schedule; use `mooseng config set {name} 10m=6,1h=24`"
            )),
            _ => Ok(()),
        }
    }
}

/// Whether a server's parts move to other servers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Drain {
    #[default]
    Off,
    /// A part moves only if its slice stays as widely spread over racks and hosts.
    KeepSpread,
    IgnoreRacks,
}

crate::fields!(enum Drain {
    0 => Off,
    1 => KeepSpread,
    2 => IgnoreRacks,
});
