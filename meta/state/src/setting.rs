//! Cluster-wide settings, which `mooseng config ls` changes. A setting that is not set has no record, and each server then
//! follows its own configuration.

use crate::subject::subject;
use crate::{Result, SmallTable, State, fields};
use mooseng_core::label::Label;
use mooseng_core::namespace::Refusal;
use mooseng_core::schedule::PointSchedule;
use mooseng_core::setting::Setting;
use mooseng_meta_store::keyed_records;

subject! {
    /// The cluster-wide settings that are set.
    pub struct Settings {
        tables {
            records: SmallTable<SettingValue> => pub(crate) records,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SettingValue(u64);

fields!(struct SettingValue { 0 });
keyed_records! { 104 => SettingValue: Setting, }

impl Settings {
    pub fn get(&self, setting: Setting) -> Option<u64> {
        self.records.get(&setting).map(|value| value.0)
    }

    pub fn workers_label(&self) -> Option<Label> {
        Label::from_raw(self.get(Setting::WorkersLabel)?)
    }

    pub fn point_schedule(&self) -> PointSchedule {
        self.get(Setting::PointsKeep).and_then(PointSchedule::from_raw).unwrap_or_default()
    }
}

impl State {
    pub(crate) fn apply_setting(&mut self, setting: Setting, value: Option<u64>) -> Result<()> {
        match value {
            Some(value) if setting.check(value).is_err() => return Err(Refusal::Invalid),
            Some(value) => self.settings.records.insert(setting, SettingValue(value)),
            None => self.settings.records.remove(&setting),
        };
        self.backups.follow_point_schedule(&self.settings);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StateConfig;
    use crate::command::{CommandKind, Reply};
    use crate::fixtures::apply_next;
    use crate::image::{image, restore};
    use mooseng_core::level::Level;

    fn set(state: &mut State, value: Option<u64>) -> Reply {
        apply_next(state, CommandKind::set(Setting::RepairRate, value))
    }

    #[test]
    fn a_valid_setting_lasts_until_it_is_reset() {
        let mut state = State::new(StateConfig::default());
        assert_eq!(set(&mut state, Some(4 << 20)), Reply::Done);
        assert_eq!(set(&mut state, Some((4 << 20) - 1)), Reply::Refused(Refusal::Invalid));
        let mut state = restore(image(&state)).unwrap();
        let values = Setting::ALL.map(|setting| state.settings.get(setting));
        assert_eq!(values, [Some(4 << 20), None, None, None, None, None, None]);
        assert_eq!((set(&mut state, None), state.settings.get(Setting::RepairRate)), (Reply::Done, None));
    }

    #[test]
    fn the_repair_share_is_a_percentage() {
        let share = |value| CommandKind::set(Setting::RepairShare, Some(value));
        let mut state = State::new(StateConfig::default());
        let accepted = [0, 1, 100, 101].map(|value| apply_next(&mut state, share(value)) == Reply::Done);
        assert_eq!(accepted, [false, true, true, false]);
        assert_eq!(restore(image(&state)).unwrap().settings.get(Setting::RepairShare), Some(100));
    }

    #[test]
    fn the_test_setting_needs_the_test_level() {
        let set = CommandKind::set(Setting::Test, Some(7));
        let mut state = State::new(StateConfig::default());
        assert_eq!(apply_next(&mut state, set.clone()), Reply::Refused(Refusal::Unsupported));
        apply_next(&mut state, CommandKind::RaiseLevel { level: Level::TEST });
        assert_eq!(apply_next(&mut state, set), Reply::Done);
        assert_eq!(restore(image(&state)).unwrap().settings.get(Setting::Test), Some(7));
    }
}
