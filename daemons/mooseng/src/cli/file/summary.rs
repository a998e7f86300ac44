//! The summary of `mooseng file info`. Its length follows the number of servers, not the size of the file.

use super::FileInfo;
use crate::cli::ns::Namespace;
use crate::cli::output::{count, escaped, human_size, liveness_name, or_dash, table};
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::ServerId;
use std::collections::BTreeMap;

#[derive(Default)]
struct PartCount {
    all: u64,
    damaged: u64,
}

impl FileInfo {
    pub(super) fn summary(&self, namespace: &Namespace) -> Vec<String> {
        let size = human_size(self.attr.size);
        let slices = count(self.slices.len() as u64, "slice");
        let mut lines = vec![format!("{}: {size} in {slices}; storage class {}", self.path, self.attr.class)];
        lines.extend(self.inline_line(namespace));
        if let Some(line) = self.redundancy_line() {
            lines.push(line);
            lines.extend(self.server_table());
        }
        if self.damaged.is_none() {
            lines.push("only an operator's credential shows whether parts are damaged".to_owned());
        }
        lines
    }

    fn stored_slices(&self) -> impl Iterator<Item = &SliceInfo> {
        self.slices.values().filter(|slice| !slice.is_inline())
    }

    fn inline_line(&self, namespace: &Namespace) -> Option<String> {
        let inline = self.slices.values().filter(|slice| slice.is_inline());
        let bytes = inline.map(|slice| u64::from(slice.length)).reduce(|sum, length| sum + length)?;
        let map = namespace.session.slot_map();
        let group = map.slots.line(self.attr.inode.slot()).group;
        // A cluster with one group sends no map.
        let servers = map.servers.get(&group).unwrap_or(&namespace.settings.servers);
        let servers = Vec::from_iter(servers.iter().map(|server| escaped(server.as_str()))).join(", ");
        Some(format!("{} inline in metadata at {servers}, until chunk servers store them", human_size(bytes)))
    }

    fn redundancy_line(&self) -> Option<String> {
        let spare = |slice: &SliceInfo| self.parts_alive(slice).checked_sub(slice.class.data().into());
        Some(match self.stored_slices().map(spare).min()? {
            None => {
                let unreadable = self.stored_slices().filter(|slice| spare(slice).is_none()).count();
                format!("{} cannot be read", count(unreadable as u64, "slice"))
            }
            Some(0) => "readable, but would not survive the loss of a chunk server".to_owned(),
            Some(spare) => format!("survives the loss of {}", count(spare as u64, "chunk server")),
        })
    }

    fn server_table(&self) -> Vec<String> {
        let mut counts = BTreeMap::<Option<ServerId>, PartCount>::new();
        for slice in self.stored_slices() {
            for (index, server) in (0..).zip(&slice.parts) {
                let parts =
                    counts.entry(server.filter(|server| self.servers.contains_key(server))).or_default();
                parts.all += 1;
                parts.damaged += u64::from(self.is_damaged(slice.slice, index));
            }
        }
        let rows = counts.into_iter().map(|(server, parts)| {
            let status = server.and_then(|server| self.servers.get(&server));
            [
                or_dash(server.map(|server| server.0)),
                or_dash(status.map(|status| escaped(&status.address))),
                or_dash(status.map(|status| escaped(&status.rack)).filter(|rack| !rack.is_empty())),
                status.map_or("repair pending", |status| liveness_name(status.liveness())).to_owned(),
                parts.all.to_string(),
                or_dash(self.damaged.is_some().then_some(parts.damaged)),
            ]
        });
        table(["SERVER", "ADDRESS", "RACK", "STATE", "PARTS", "DAMAGED"], rows)
    }
}
