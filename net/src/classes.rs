//! Defines and lists named storage classes, at whichever metadata server leads.

use crate::convert::{self, Malformed};
use crate::hosts::{LeaderError, LeaderRoute};
use crate::proto::admin::{AdminClient, DefineClassRequest, ListClassesRequest, NamedClass};
use mooseng_core::class::{ClassDefinition, Classes, FileClass, Since, Stage};

/// Defines a class, or replaces the definition with this name. `force` is as in [`DefineClassRequest`].
pub async fn define(
    route: &mut LeaderRoute,
    definition: &ClassDefinition,
    force: bool,
) -> Result<FileClass, LeaderError> {
    let request = &DefineClassRequest { definition: Some(definition.into()), force };
    let call =
        |channel, deadline| async move { AdminClient::new(channel).define_class(request, deadline).await };
    convert::file_class("class", route.call(call).await?.class).map_err(refused)
}

pub async fn list(route: &mut LeaderRoute) -> Result<Classes, LeaderError> {
    let request = &ListClassesRequest {};
    let call =
        |channel, deadline| async move { AdminClient::new(channel).list_classes(request, deadline).await };
    let classes = take_classes(&route.call(call).await?.classes);
    classes.map_err(|why| refused(Malformed::new("classes", why)))
}

impl From<&ClassDefinition> for NamedClass {
    fn from(definition: &ClassDefinition) -> Self {
        Self {
            name: definition.name.clone(),
            stages: definition.stages.iter().map(Stage::to_string).collect(),
            since_read: definition.since == Since::Read,
            key: definition.key.as_ref().map(ToString::to_string),
            class: 0,
        }
    }
}

impl NamedClass {
    /// The error is one line for the operator.
    pub fn parse(&self) -> Result<ClassDefinition, String> {
        let since = if self.since_read { Since::Read } else { Since::Write };
        ClassDefinition::parse(&self.name, &self.stages, since, self.key.as_deref())
    }
}

pub fn put_classes(classes: &Classes) -> Vec<NamedClass> {
    let all = classes.0.iter();
    all.map(|(id, definition)| NamedClass { class: FileClass::Named(*id).to_raw(), ..definition.into() })
        .collect()
}

pub fn take_classes(classes: &[NamedClass]) -> Result<Classes, String> {
    let each = classes.iter().map(|named| match FileClass::from_raw(named.class) {
        Some(FileClass::Named(id)) => Ok((id, named.parse()?)),
        _ => Err(format!("{} is not a named class", named.class)),
    });
    each.collect::<Result<_, _>>().map(Classes)
}

fn refused(error: Malformed) -> LeaderError {
    LeaderError::Refused(error.into())
}
