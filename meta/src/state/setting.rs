//! Cluster-wide settings, which `mooseng set` changes. A setting that is not set has no record, and each server then
//! follows its own configuration.

use super::State;
use super::record::{Reader, Sink, StateRecord};
use crate::command::Reply;
use mooseng_core::namespace::Refusal;
use mooseng_core::plant;

/// Rates are in bytes per second. The numbers are in the log and in images, so a new one needs a new level.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Setting {
    /// How fast each chunk server reads to rebuild or move parts.
    RepairRate = 1,
    /// How fast each chunk server verifies its parts.
    ScrubRate = 2,
    /// The percentage of the time in which a chunk server may rebuild parts while clients use it.
    RepairShare = 3,
    /// Has no effect. It is all that the format level for tests adds, so other clusters refuse it.
    Test = 255,
}

impl Setting {
    /// The settings that operators see.
    pub const ALL: [Self; 3] = [Self::RepairRate, Self::ScrubRate, Self::RepairShare];

    pub fn name(self) -> &'static str {
        match self {
            Self::RepairRate => "repair.rate",
            Self::ScrubRate => "scrub.rate",
            Self::RepairShare => "repair.share",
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

    pub(crate) fn numbered(number: u32) -> Option<Self> {
        Self::ALL.into_iter().chain([Self::Test]).find(|setting| *setting as u32 == number)
    }

    /// The lowest valid value in MiB/s or percent, and the harm of a lower one.
    pub fn lower_bound(self) -> (u64, &'static str) {
        match self {
            Self::RepairRate => (4, "would nearly stop repair"),
            Self::ScrubRate => (1, "would nearly stop scrubbing"),
            Self::RepairShare => (1, "would stop repair"),
            Self::Test => (0, "has no effect"),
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
            _ => Ok(()),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SettingValue(u64);

impl State {
    pub fn setting(&self, setting: Setting) -> Option<u64> {
        self.settings.get(&setting).map(|value| value.0)
    }

    pub(crate) fn apply_setting(&mut self, setting: Setting, value: Option<u64>) -> Reply {
        match value {
            Some(value) if setting.check(value).is_err() => return Reply::Refused(Refusal::Invalid),
            Some(value) => self.settings.insert(setting, SettingValue(value)),
            None => plant!("setting-not-reset", self.settings.remove(&setting), None),
        };
        Reply::Done
    }
}

impl StateRecord for SettingValue {
    type Key = Setting;
    const TABLE: u8 = 104;

    fn put<S: Sink>(&self, key: &Setting, sink: &mut S) {
        sink.u8(*key as u8);
        sink.u64(self.0);
    }

    fn take(reader: &mut Reader<'_>) -> Result<(Setting, Self), &'static str> {
        let setting = Setting::numbered(reader.u8("setting")?.into()).ok_or("setting")?;
        Ok((setting, Self(reader.u64("value of a setting")?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::CommandKind;
    use crate::fixtures::apply_next;
    use crate::image::{image, restore};
    use crate::state::StateConfig;
    use mooseng_core::level::Level;

    fn set(state: &mut State, value: Option<u64>) -> Reply {
        apply_next(state, CommandKind::SetSetting { setting: Setting::RepairRate, value })
    }

    #[test]
    fn a_valid_setting_lasts_until_it_is_reset() {
        let mut state = State::new(StateConfig::default());
        assert_eq!(set(&mut state, Some(4 << 20)), Reply::Done);
        assert_eq!(set(&mut state, Some((4 << 20) - 1)), Reply::Refused(Refusal::Invalid));
        let mut state = restore(image(&state)).unwrap();
        assert_eq!(Setting::ALL.map(|setting| state.setting(setting)), [Some(4 << 20), None, None]);
        assert_eq!((set(&mut state, None), state.setting(Setting::RepairRate)), (Reply::Done, None));
    }

    #[test]
    fn the_repair_share_is_a_percentage() {
        let share = |value| CommandKind::SetSetting { setting: Setting::RepairShare, value: Some(value) };
        let mut state = State::new(StateConfig::default());
        let accepted = [0, 1, 100, 101].map(|value| apply_next(&mut state, share(value)) == Reply::Done);
        assert_eq!(accepted, [false, true, true, false]);
        assert_eq!(restore(image(&state)).unwrap().setting(Setting::RepairShare), Some(100));
    }

    #[test]
    fn the_test_setting_needs_the_test_level() {
        let set = CommandKind::SetSetting { setting: Setting::Test, value: Some(7) };
        let mut state = State::new(StateConfig::default());
        assert_eq!(apply_next(&mut state, set.clone()), Reply::Refused(Refusal::Unsupported));
        apply_next(&mut state, CommandKind::RaiseLevel { level: Level::TEST });
        assert_eq!(apply_next(&mut state, set), Reply::Done);
        assert_eq!(restore(image(&state)).unwrap().setting(Setting::Test), Some(7));
    }
}
