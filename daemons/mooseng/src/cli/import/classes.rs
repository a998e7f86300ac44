//! Which storage class each goal or class of MooseFS becomes.

use super::moosefs;
use crate::cli::failure::{CliError, Result};
use crate::cli::ns::with_namespace;
use crate::cli::output::escaped;
use mooseng_admin::context::ClientSettings;
use mooseng_core::class::{Classes, FileClass, StorageClass};
use mooseng_meta_state::check_file_class;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Parses an argument of `--map-class`.
pub(super) fn choice(text: &str) -> Result<(String, String), String> {
    let (goal, class) = text.split_once('=').ok_or("write the goal and its class, as in 3=ec=4+2")?;
    Ok((
        goal.to_owned(),
        mooseng_admin::actions::class::class_text(class).map_err(|error| error.to_string())?,
    ))
}

/// That of new data.
pub(super) fn redundancy(classes: &Classes, class: FileClass) -> StorageClass {
    let named = classes.definition(class).and_then(|definition| definition.stages.first()?.redundancy);
    class.plain().or(named).unwrap_or_default()
}

/// The default sets no class, so files inherit that of the target.
#[derive(Default)]
pub(super) struct ClassTable {
    /// By their names in MooseFS.
    rows: BTreeMap<String, ClassRow>,
    /// The name for each path that has another than its parent.
    exceptions: BTreeMap<PathBuf, String>,
}

pub(super) struct ClassRow {
    /// Such as `goal 3`.
    pub(super) source: String,
    pub(super) target_name: String,
    class: FileClass,
    pub(super) redundancy: StorageClass,
    /// Why the cluster cannot use the class.
    pub(super) obstacle: Option<String>,
    /// The labels and archive rules that no choice replaces.
    pub(super) lost_rules: Option<String>,
}

impl ClassTable {
    pub(super) fn read(
        settings: ClientSettings,
        source: &Path,
        choices: &BTreeMap<String, String>,
    ) -> Result<Self> {
        let definitions = moosefs::definitions(source)?;
        let exceptions = moosefs::classes(source)?;
        let names = BTreeSet::from_iter(exceptions.values());
        if let Some(name) = choices.keys().find(|it| !definitions.contains_key(*it) && !names.contains(it)) {
            let line = format!("class: MooseFS has no goal or class `{name}`; see `mfslistsclass`");
            return Err(CliError::Usage(escaped(&line)));
        }
        let mut rows = BTreeMap::new();
        with_namespace(settings, async |namespace| {
            let classes = namespace.classes().await?;
            let disks = namespace.session.chunk_servers().await?.servers;
            for name in names {
                let kind = if name.parse::<u8>().is_ok() { "goal" } else { "class" };
                let remedy =
                    |why: String| escaped(&format!("{kind} {name}: {why}; use --map-class {name}=CLASS"));
                let choice = choices.get(name);
                let (target_name, lost_rules) = match (choice, definitions.get(name)) {
                    (Some(choice), _) => (choice.clone(), None),
                    (None, Some(it)) => (format!("copies={}", it.copies), it.rules.clone()),
                    (None, None) => return Err(CliError::Other(remedy("its form is unknown".to_owned()))),
                };
                let class = classes.parse(&target_name).map_err(|why| CliError::Other(remedy(why)))?;
                let row = ClassRow {
                    source: format!("{kind} {name}"),
                    target_name,
                    class,
                    redundancy: redundancy(&classes, class),
                    obstacle: check_file_class(class, &classes, &disks, choice.is_some()).err().map(remedy),
                    lost_rules,
                };
                rows.insert(name.clone(), row);
            }
            Ok(())
        })?;
        Ok(Self { rows, exceptions })
    }

    pub(super) fn check(&self) -> Result<()> {
        self.rows().find_map(|row| row.obstacle.clone()).map_or(Ok(()), |line| Err(CliError::Other(line)))
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = &ClassRow> {
        self.rows.values()
    }

    /// For a path below the source.
    pub(super) fn row_of(&self, path: &Path) -> Option<&ClassRow> {
        self.rows.get(path.ancestors().find_map(|above| self.exceptions.get(above))?)
    }

    pub(super) fn class_of(&self, path: &Path) -> Option<FileClass> {
        self.row_of(path).map(|row| row.class)
    }
}
