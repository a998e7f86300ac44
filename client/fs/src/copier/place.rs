//! Directories that the copier returns to. A process cannot keep all of a large tree open.

use super::{Copier, Files, Found, Status};
use crate::mount::FsError;
use mooseng_core::limit;
use mooseng_core::namespace::{Name, Refusal};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// Max directories that stay open of those that the plan has read, and as many of the new ones.
const KEPT_DIRECTORIES_MAX: usize = 1_024;

pub(super) struct Place<N> {
    pub(super) status: Status,
    way: Way<N>,
}

enum Way<N> {
    Open(Arc<Found<N>>),
    /// Without a name, it is that directory's trash.
    Below(Arc<Place<N>>, Option<Name>),
}

impl<N> Place<N> {
    pub(super) fn top(found: Found<N>) -> Arc<Self> {
        Arc::new(Self { status: found.status, way: Way::Open(Arc::new(found)) })
    }
}

/// The place that a worker has opened last.
pub(super) struct Recent<N> {
    place: Arc<Place<N>>,
    found: Arc<Found<N>>,
}

impl<F: Files> Copier<'_, F> {
    pub(super) fn place(
        &self,
        parent: &Arc<Place<F::Node>>,
        name: Option<&Name>,
        found: Found<F::Node>,
    ) -> Arc<Place<F::Node>> {
        if self.opened.fetch_add(1, Relaxed) < limit!(KEPT_DIRECTORIES_MAX, 1) {
            return Place::top(found);
        }
        Arc::new(Place { status: found.status, way: Way::Below(parent.clone(), name.cloned()) })
    }

    /// Fails if the names now lead to another inode.
    pub(super) async fn open(&self, place: &Place<F::Node>) -> Result<Arc<Found<F::Node>>, FsError> {
        let mut names = Vec::new();
        let mut above = place;
        let mut found = loop {
            match &above.way {
                Way::Open(found) => break found.clone(),
                Way::Below(parent, name) => {
                    names.push(name);
                    above = parent;
                }
            }
        };
        while let Some(name) = names.pop() {
            found = Arc::new(match name {
                Some(name) => self.files.find(&found, name).await?,
                None => self.files.trash(&found).await?,
            });
        }
        if found.status.inode == place.status.inode { Ok(found) } else { Err(Refusal::Stale.into()) }
    }

    pub(super) async fn open_again(
        &self,
        place: &Arc<Place<F::Node>>,
        recent: &mut Option<Recent<F::Node>>,
    ) -> Result<Arc<Found<F::Node>>, FsError> {
        if let Some(recent) = recent
            && Arc::ptr_eq(&recent.place, place)
        {
            return Ok(recent.found.clone());
        }
        let found = self.open(place).await?;
        *recent = Some(Recent { place: place.clone(), found: found.clone() });
        Ok(found)
    }
}
