//! LDAP over TLS: finds the user's entry, binds as it, and finds its groups.

use crate::settings::Ldap as Settings;
use crate::throttle::Throttle;
use crate::user::{Failure, User};
use ldap3::asn1::StructureTag;
use ldap3::{Ldap, LdapConnAsync, LdapConnSettings, LdapError, Scope, SearchOptions, ldap_escape};
use rustls::ClientConfig;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::task::JoinSet;

/// A search with more results fails.
const ENTRIES_MAX: i32 = 4_096;

/// A result of a search, with the values of the attribute that was asked for.
struct Entry {
    dn: String,
    values: Vec<String>,
}

pub(crate) async fn authenticate(
    settings: &Settings,
    tls: Arc<ClientConfig>,
    throttle: &Throttle,
    address: IpAddr,
    name: &str,
    password: &str,
) -> Result<User, Failure> {
    // A server may take a bind without a password for an anonymous one, and report success.
    if password.is_empty() {
        return Err(Failure::Refused(format!("{name} gave no password")));
    }
    let options = LdapConnSettings::new().set_config(tls).set_starttls(true);
    let connecting = LdapConnAsync::from_url_with_settings(options, &settings.url);
    let (connection, mut ldap) = connecting.await.map_err(Failure::unavailable)?;
    // Dropping the set closes the connection.
    let mut driver = JoinSet::new();
    driver.spawn(connection.drive());

    let Entry { dn, values } = &find_user(&mut ldap, settings, name).await?;
    // The server ignores case and spaces. With the entry's own spelling, a user cannot evade a revocation.
    let Some(name) = values.iter().min() else {
        return Err(Failure::Unavailable(format!("{dn} shows no {}", settings.name_attribute)));
    };
    let bind = async {
        let bound = ldap.simple_bind(dn, password).await.map_err(Failure::unavailable)?;
        bound.success().map_err(|why| Failure::Refused(format!("{dn}: {why}")))
    };
    throttle.attempt(dn, address, bind).await?;
    // An entry may have a second name, which must not be that of another user.
    if values.len() > 1 {
        find_user(&mut ldap, settings, name).await?;
    }

    let filter =
        format!("(|(member={0})(uniqueMember={0})(memberUid={1}))", ldap_escape(dn), ldap_escape(name));
    let groups = search(&mut ldap, settings, &settings.group_base, &filter, "cn").await;
    let groups = groups.map_err(Failure::unavailable)?.into_iter().flat_map(|group| group.values).collect();
    Ok(User { name: name.clone(), groups })
}

/// Fails unless exactly one entry has the name.
async fn find_user(ldap: &mut Ldap, settings: &Settings, name: &str) -> Result<Entry, Failure> {
    let filter = format!("({}={})", settings.name_attribute, ldap_escape(name));
    let found = search(ldap, settings, &settings.user_base, &filter, &settings.name_attribute).await;
    match <[Entry; 1]>::try_from(found.map_err(Failure::unavailable)?) {
        Ok([entry]) => Ok(entry),
        Err(found) => Err(Failure::Refused(format!("{} entries have the name {name}", found.len()))),
    }
}

/// Searches as the account of the settings.
async fn search(
    ldap: &mut Ldap,
    settings: &Settings,
    base: &str,
    filter: &str,
    attribute: &str,
) -> Result<Vec<Entry>, LdapError> {
    ldap.simple_bind(&settings.bind_dn, &settings.bind_password).await?.success()?;
    let limited = ldap.with_search_options(SearchOptions::new().sizelimit(ENTRIES_MAX));
    let (entries, _) = limited.search(base, Scope::Subtree, filter, vec![attribute]).await?.success()?;
    Ok(entries.into_iter().filter_map(|entry| parse(entry.0)).collect())
}

/// `SearchEntry::construct` would panic on a malformed entry.
fn parse(entry: StructureTag) -> Option<Entry> {
    let text = |tag: StructureTag| String::from_utf8(tag.expect_primitive()?).ok();
    let [dn, attributes] = <[StructureTag; 2]>::try_from(entry.expect_constructed()?).ok()?;
    let mut values = Vec::new();
    for attribute in attributes.expect_constructed()? {
        let [_name, set] = <[StructureTag; 2]>::try_from(attribute.expect_constructed()?).ok()?;
        values.extend(set.expect_constructed()?.into_iter().filter_map(text));
    }
    Some(Entry { dn: text(dn)?, values })
}
