//! The summary of `mooseng file show`. Its length follows the number of servers, not the size of the file.

use super::FileInfo;
use crate::classes::ratio;
use crate::keys::is_erased;
use crate::namespace::Namespace;
use crate::words::{count, escaped, human_size, liveness_name, or_dash, table};
use mooseng_core::blocks::Codec;
use mooseng_core::class::SliceFormat;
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
        let mut lines = vec![format!("{}: {size} in {slices}; storage class {}", self.path, self.class_name)];
        lines.extend(self.format_lines());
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

    /// One line for each way in which slices are stored, unless the file's class says it all.
    fn format_lines(&self) -> Vec<String> {
        let mut sums = BTreeMap::<SliceFormat, [u64; 2]>::new();
        for slice in self.stored_slices() {
            let [plain, stored] = sums.entry(slice.format).or_default();
            *plain += u64::from(slice.plain_length);
            *stored += u64::from(slice.length);
        }
        if self.attr.class.plain().is_some() && sums.keys().eq([&SliceFormat::of(self.attr.class)]) {
            return Vec::new();
        }
        let line = |(format, [plain, stored]): (SliceFormat, [u64; 2])| {
            let place =
                if format.in_bucket { "in a bucket".to_owned() } else { format!("as {}", format.redundancy) };
            let mut words = vec![format!("{} {place}", human_size(plain))];
            if format.class != self.attr.class {
                words.push("from another class".to_owned());
            } else if format.class.plain().is_none() {
                words.push(format!("stage {}", format.stage + 1));
            }
            if format.codec != Codec::None {
                words.push(format!("compressed {} with {}", or_dash(ratio(plain, stored)), format.codec));
            }
            words
                .extend(format.key.map(|version| format!("encrypted with key version {}", version.to_raw())));
            words.join(", ")
        };
        sums.into_iter().map(line).collect()
    }

    fn inline_line(&self, namespace: &Namespace) -> Option<String> {
        let inline = self.slices.values().filter(|slice| slice.is_inline());
        let bytes = inline.map(|slice| u64::from(slice.length)).reduce(|sum, length| sum + length)?;
        let map = namespace.session.slot_map();
        let group = map.slots.line(self.attr.inode.slot()).group;
        // A cluster with one group sends no map.
        let servers = map.servers.get(&group).unwrap_or(&namespace.admin.settings.servers);
        let servers = Vec::from_iter(servers.iter().map(|server| escaped(server.as_str()))).join(", ");
        Some(format!("{} inline in metadata at {servers}, until chunk servers store them", human_size(bytes)))
    }

    fn redundancy_line(&self) -> Option<String> {
        let erased = self.slices.values().filter(|slice| is_erased(slice)).count();
        if erased > 0 {
            return Some(format!("{} cannot be read: the key is destroyed", count(erased as u64, "slice")));
        }
        let spare = |slice: &SliceInfo| self.parts_alive(slice).checked_sub(slice.class.data().into());
        // A bucket supplies its own redundancy.
        let counted = self.stored_slices().filter(|slice| !slice.format.in_bucket || spare(slice).is_none());
        Some(match counted.map(spare).min()? {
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
                let parts = counts
                    .entry(server.filter(|server| server.is_bucket() || self.servers.contains_key(server)))
                    .or_default();
                parts.all += 1;
                parts.damaged += u64::from(self.is_damaged(slice.stored_id(), index));
            }
        }
        let rows = counts.into_iter().map(|(server, parts)| {
            let status = server.and_then(|server| self.servers.get(&server));
            [
                or_dash(
                    server.map(|one| if one.is_bucket() { self.bucket_name(one) } else { one.0.to_string() }),
                ),
                or_dash(status.map(|status| escaped(&status.address))),
                or_dash(status.map(|status| escaped(&status.rack)).filter(|rack| !rack.is_empty())),
                server.map_or("repair pending", |server| liveness_name(self.liveness(server))).to_owned(),
                parts.all.to_string(),
                or_dash(self.damaged.is_some().then_some(parts.damaged)),
            ]
        });
        table(["SERVER", "ADDRESS", "RACK", "STATE", "PARTS", "DAMAGED"], rows)
    }
}
