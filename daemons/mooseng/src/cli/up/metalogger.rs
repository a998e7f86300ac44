//! The metalogger of a cluster on one computer.

use super::Cluster;
use super::supervisor::ProcessSpec;
use crate::settings::{SWITCH, SettingKey, key};
use mooseng_core::identity::Principal;
use std::path::Path;

pub(super) const METALOGGER: SettingKey =
    key("metalogger", SWITCH, Some("false"), "Also run a metalogger, in `metalogger` of the data directory");

pub(super) fn principal() -> Principal {
    format!("metalogger/{}", mooseng_admin::local::METALOGGER).parse().expect("a valid principal")
}

impl Cluster {
    pub(super) fn metalogger_spec(&self, program: &Path) -> Option<ProcessSpec> {
        let mut arguments = self.service_arguments("metalogger", &principal());
        arguments.extend(["--data".into(), self.data.join("metalogger").into()]);
        self.has_metalogger
            .then(|| ProcessSpec { optional: true, ..self.spec(program, "metalogger", arguments) })
    }
}
