//! Owners and ACLs. The export owns all that it shows, and every ACL is `private`.

use super::{Reply, empty};
use crate::headers::refusal;
use mooseng_objects::{Error, Objects};
use s3s::dto::{AccessControlPolicy, Grant, Grantee, Owner, Permission, Type};
use s3s::s3_error;

pub(super) fn owner(objects: &Objects) -> Option<Owner> {
    let name = objects.mount().export().map(|export| export.name().to_owned());
    Some(Owner { id: name.clone(), display_name: name })
}

pub(super) fn grants(objects: &Objects) -> Option<Vec<Grant>> {
    let Owner { id, display_name } = owner(objects)?;
    let type_ = Type::from_static(Type::CANONICAL_USER);
    let grantee = Grantee { id, display_name, type_, email_address: None, uri: None };
    Some(vec![Grant {
        grantee: Some(grantee),
        permission: Some(Permission::from_static(Permission::FULL_CONTROL)),
    }])
}

/// Accepts only the ACL that applies already. The screening has checked the headers.
pub(super) fn set<Output: Default>(objects: &Objects, policy: Option<AccessControlPolicy>) -> Reply<Output> {
    if objects.mount().export().is_some_and(|export| !export.rule.writable) {
        return Err(refusal(Error::AccessDenied));
    }
    let rights = |grants: Option<Vec<Grant>>| {
        let right = |grant: Grant| (grant.grantee.and_then(|grantee| grantee.id), grant.permission);
        Vec::from_iter(grants.into_iter().flatten().map(right))
    };
    if policy.is_some_and(|policy| rights(policy.grants) != rights(grants(objects))) {
        return Err(s3_error!(NotImplemented, "the only ACL is `private`; exports decide the access"));
    }
    empty()
}
