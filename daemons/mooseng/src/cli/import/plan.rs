//! `mooseng file import --dry-run`: the space that an import needs, and what it would lose. It changes nothing.

use super::classes::ClassTable;
use super::tree::{Trees, walk};
use super::{exports, moosefs};
use crate::cli::failure::{Result, problem};
use crate::cli::ns::with_namespace;
use crate::cli::output::{count, escaped, human_size, print_line, table};
use mooseng_admin::context::ClientSettings;
use mooseng_core::class::StorageClass;
use mooseng_core::history::VIEWS_NAME;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

#[derive(Default)]
struct Totals {
    files: u64,
    bytes: u64,
    /// With copies or parity.
    disk_bytes: u64,
}

/// `choices` is `None` unless the source is MooseFS.
pub(super) fn print(
    settings: ClientSettings,
    trees: &Trees,
    choices: Option<&BTreeMap<String, String>>,
    exports: Option<&Path>,
) -> Result<()> {
    let grants = exports.map(|file| grants(trees, file)).transpose()?.unwrap_or_default();
    let classes = choices.map(|choices| ClassTable::read(settings.clone(), &trees.source, choices));
    let classes = classes.transpose()?.unwrap_or_default();
    let (inherited_name, inherited) = inherited_class(settings, trees)?;
    let mut obstacles = Vec::from_iter(classes.rows().filter_map(|row| row.obstacle.clone()));
    let mut totals = BTreeMap::<[&str; 2], Totals>::new();
    let mut entries = 0;
    walk("entries scanned", &trees.source, (), |path, found, ()| {
        entries += 1;
        if path.ends_with(VIEWS_NAME) {
            obstacles.push(format!("{}: MooseNG reserves this name", trees.source.join(path).display()));
        }
        if found.is_file() {
            let row = classes.row_of(path);
            let names = row.map_or(["-", &inherited_name], |row| [&row.source, &row.target_name]);
            let redundancy = row.map_or(inherited, |row| row.redundancy);
            let bytes = found.len().min(found.blocks().saturating_mul(512)) / found.nlink().max(1);
            let disk_bytes = (bytes / u64::from(redundancy.data())).saturating_mul(redundancy.parts().into());
            let totals = totals.entry(names).or_default();
            totals.files += 1;
            totals.bytes = totals.bytes.saturating_add(bytes);
            totals.disk_bytes = totals.disk_bytes.saturating_add(disk_bytes);
        }
        Ok(Some(()))
    })?;
    let rows = totals.iter().map(|([source, target], Totals { files, bytes, disk_bytes })| {
        [
            source.to_string(),
            target.to_string(),
            files.to_string(),
            human_size(*bytes),
            human_size(*disk_bytes),
        ]
    });
    let mut lines = table(["SOURCE", "CLASS", "FILES", "SIZE", "ON DISKS"], rows);
    let needed = totals.values().fold(0, |sum: u64, totals| sum.saturating_add(totals.disk_bytes));
    lines.push(format!("{} need up to {} on disks", count(entries, "name"), human_size(needed)));
    let mut losses = vec!["access times, change times and the flags of `chattr`".to_owned()];
    if choices.is_some() {
        losses.extend(losses_of_moosefs(trees, &classes)?);
    }
    for (heading, items) in [("obstacles:", obstacles), ("not carried over:", losses), ("exports:", grants)] {
        lines.extend((!items.is_empty()).then(|| heading.to_owned()));
        lines.extend(items.iter().map(|item| format!("  {item}")));
    }
    lines.iter().try_for_each(|line| print_line(escaped(line)))
}

/// The name and the redundancy of the class that the target gives to new files.
fn inherited_class(settings: ClientSettings, trees: &Trees) -> Result<(String, StorageClass)> {
    let mut path = trees.in_cluster(Path::new(""))?;
    if !trees.target.exists() {
        path = path.split_last().map(|(parent, _)| parent).unwrap_or_default();
    }
    with_namespace(settings, async |namespace| {
        let class = namespace.find(&path).await?.class;
        let classes = namespace.classes().await?;
        Ok((classes.name_of(class), super::classes::redundancy(&classes, class)))
    })
}

fn losses_of_moosefs(trees: &Trees, classes: &ClassTable) -> Result<Vec<String>> {
    let mut losses = vec![
        "the trash, and the trash times of single files".to_owned(),
        "the sharing of chunks between snapshots: each becomes a full copy".to_owned(),
    ];
    losses.extend(classes.rows().filter_map(|row| {
        let rules = row.lost_rules.as_ref()?;
        Some(format!("the rules of {} ({rules}); see `mooseng class create` and --map-class", row.source))
    }));
    losses.extend(moosefs::lost_attributes(&trees.source)?);
    let quotas = moosefs::quotas(&trees.source)?;
    losses.extend(quotas.iter().filter_map(|(path, quota)| quota.loss(&trees.source.join(path))));
    Ok(losses)
}

/// Takes the source's mount point for the root of MooseFS.
fn grants(trees: &Trees, file: &Path) -> Result<Vec<String>> {
    let text = fs::read_to_string(file).map_err(|error| problem(file, error))?;
    let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
    let point = trees.source.ancestors().take_while(|above| device(above) == device(&trees.source)).last();
    let source = point.and_then(|point| trees.source.strip_prefix(point).ok()).unwrap_or(Path::new(""));
    let target = trees.in_cluster(Path::new(""))?.to_string();
    Ok(exports::grants(&text, &Path::new("/").join(source), Path::new(&target)))
}
