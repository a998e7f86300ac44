//! The metalogger of a cluster on one computer.

use super::Cluster;
use super::supervisor::ProcessSpec;
use crate::settings::{SWITCH, SettingKey, key};
use mooseng_core::identity::Principal;
use std::ffi::OsString;
use std::path::Path;

pub(super) const METALOGGER: SettingKey =
    key("metalogger", SWITCH, Some("false"), "Also run a metalogger, in `metalogger` of the data directory");

pub(super) fn principal() -> Principal {
    format!("metalogger/{}", mooseng_admin::local::METALOGGER).parse().expect("a valid principal")
}

impl Cluster {
    pub(super) fn metalogger_spec(&self, program: &Path) -> Option<ProcessSpec> {
        let servers = self.addresses();
        let parent = std::process::id().to_string();
        let fixed = ["server", "metalogger", "--metadata", &servers, "--parent", &parent];
        let mut arguments = Vec::from(fixed.map(OsString::from));
        arguments.extend(["--data".into(), self.data.join("metalogger").into()]);
        arguments.extend(self.credential_flag(&principal()));
        self.has_metalogger
            .then(|| ProcessSpec { optional: true, ..self.spec(program, "metalogger", arguments) })
    }
}
