//! The names of users and groups on this computer. `getent` also knows those of LDAP and other directory services.

use mooseng_core::owner::Owner;
use std::collections::BTreeMap;
use std::process::Command;

/// Max keys in one call of `getent`.
const KEYS_MAX: usize = 4_096;

pub(super) fn user(text: &str) -> Result<Owner, String> {
    id_of("passwd", text).map(Owner::User)
}

pub(super) fn group(text: &str) -> Result<Owner, String> {
    id_of("group", text).map(Owner::Group)
}

fn id_of(database: &str, text: &str) -> Result<u32, String> {
    // `getent` would cut a number beyond 32 bits down to another ID.
    if text.trim().parse::<f64>().is_ok_and(f64::is_finite) {
        return text.parse().map_err(|_| format!("write an ID from 0 to {}", u32::MAX));
    }
    let found = entries(database, &[text.to_owned()]).pop();
    found.map(|(id, _)| id).ok_or_else(|| "this computer does not know that name; write the ID".to_owned())
}

/// The ID and the name for each key that is known.
fn entries(database: &str, keys: &[String]) -> Vec<(u32, String)> {
    let mut entries = Vec::new();
    for keys in keys.chunks(KEYS_MAX) {
        let Ok(output) = Command::new("getent").args([database, "--"]).args(keys).output() else { break };
        entries.extend(String::from_utf8_lossy(&output.stdout).lines().filter_map(|line| {
            let mut fields = line.split(':');
            let name = fields.next()?.to_owned();
            Some((fields.nth(1)?.parse::<u32>().ok()?, name))
        }));
    }
    entries
}

pub(super) struct Names(BTreeMap<Owner, String>);

impl Names {
    pub(super) fn of(owners: impl IntoIterator<Item = Owner>) -> Self {
        let mut users = Vec::new();
        let mut groups = Vec::new();
        for owner in owners {
            match owner {
                Owner::User(id) => users.push(id.to_string()),
                Owner::Group(id) => groups.push(id.to_string()),
            }
        }
        let users = entries("passwd", &users).into_iter().map(|(id, name)| (Owner::User(id), name));
        let groups = entries("group", &groups).into_iter().map(|(id, name)| (Owner::Group(id), name));
        Self(users.chain(groups).collect())
    }

    /// The ID stands for an unknown name.
    pub(super) fn get(&self, owner: Owner) -> String {
        self.0.get(&owner).cloned().unwrap_or_else(|| owner.id().to_string())
    }
}
