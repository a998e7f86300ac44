//! `mooseng class`: defines and lists storage classes, and gets or sets that of a file or directory.

pub mod definitions;
mod tree;

use crate::action::Outcome;
use crate::context::{Admin, Surface};
use crate::error::{AdminError, Result};
use crate::namespace::Namespace;
use crate::path::NsPath;
use clap::Args;
use mooseng_core::class::{Classes, ParseClassError, StorageClass};
use mooseng_core::namespace::{Attr, Op};
use mooseng_meta_state::check_file_class;
use serde::Serialize;
use utoipa::ToSchema;

/// Show the storage class for new data
#[derive(Args)]
pub struct ClassShow {
    /// The file or directory
    path: NsPath,
}

pub(crate) async fn show(admin: &Admin, options: ClassShow) -> Result<Outcome<ClassOfPath>> {
    class_of(&admin.namespace().await?, &options.path).await
}

/// Set the storage class of a file and its data, or of a directory's new files and subdirectories
///
/// A file or directory that is moved into a directory keeps its own class.
#[derive(Args)]
pub struct ClassSet {
    /// The file or directory
    path: NsPath,
    /// A name from `class ls`, copies=N or ec=K+M; append `,strict` to the last two to refuse writes that cannot store every part
    #[arg(value_parser = class_text)]
    class: String,
    /// Also set it for everything below, and wait until the stored data are converted
    #[arg(short, long)]
    recursive: bool,
    /// Do not wait; the cluster converts the data anyway
    #[arg(long, requires = "recursive")]
    no_wait: bool,
    /// Accept a class that the loss of one host or rack makes unreadable
    #[arg(long)]
    force: bool,
    /// Also change files below the path whose class has a key of its own that the new class lacks
    #[arg(long)]
    change_key: bool,
}

pub(crate) async fn set(admin: &Admin, options: ClassSet) -> Result<Outcome<ClassOfPath>> {
    let ClassSet { path, class, recursive, no_wait, force, change_key } = options;
    let namespace = &admin.namespace().await?;
    let Attr { inode, class: old, .. } = namespace.find(&path).await?;
    let classes = namespace.classes().await?;
    let class = classes.parse(&class).map_err(|why| AdminError::Other(format!("class: {why}")))?;
    let disks = namespace.session.chunk_servers().await?;
    check_file_class(class, &classes, &disks.servers, force).map_err(AdminError::Other)?;
    // The operator has named this path, but may not know what is below it.
    let mut guarded = if change_key { Classes::default() } else { classes };
    if let Err(why) = guarded.check_keeps_key(old, class)
        && let Some(key) = guarded.definition(old).and_then(|definition| definition.key.clone())
    {
        // The API cannot warn.
        if admin.surface == Surface::Rest {
            return Err(AdminError::Other(format!("class: the path {why}")));
        }
        admin.surface.warn(format_args!(
            "warning: {path} leaves the key `{key}`, so its erasure will not reach these data"
        ));
        guarded.0.retain(|_, definition| definition.key.as_ref() != Some(&key));
    }
    admin.note_subject(inode);
    if recursive {
        tree::convert(namespace, &path, (class, guarded), !no_wait).await?;
    } else {
        namespace.change(&path, Op::SetClass { inode, class }).await?;
    }
    class_of(namespace, &path).await
}

#[derive(Clone, Serialize, ToSchema)]
pub struct ClassOfPath {
    path: String,
    class: String,
}

async fn class_of(namespace: &Namespace, path: &NsPath) -> Result<Outcome<ClassOfPath>> {
    let class = namespace.class_name(namespace.find(path).await?.class).await?;
    Ok(Outcome::line(ClassOfPath { path: path.to_string(), class: class.clone() }, class))
}

/// Checks what needs no cluster.
pub fn class_text(text: &str) -> Result<String, ParseClassError> {
    if text.contains('=') {
        text.parse::<StorageClass>()?;
    }
    Ok(text.to_owned())
}
