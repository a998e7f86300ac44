//! Cluster-wide settings, which `mooseng set` changes. A setting that is not set has no record, and each server then
//! follows its own configuration.

use crate::State;
use crate::command::Reply;
use crate::store::record::{Reader, Sink, StateRecord};
use mooseng_core::namespace::Refusal;
use mooseng_core::setting::Setting;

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
            None => self.settings.remove(&setting),
        };
        self.follow_point_schedule();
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
    use crate::StateConfig;
    use crate::command::CommandKind;
    use crate::fixtures::apply_next;
    use crate::image::{image, restore};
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
        assert_eq!(
            Setting::ALL.map(|setting| state.setting(setting)),
            [Some(4 << 20), None, None, None, None, None, None]
        );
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
