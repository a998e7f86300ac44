//! Applies the rules to a user, and gets a token for each role and export that they give.

use crate::settings::{Rule, Settings};
use crate::user::{Failure, User};
use mooseng_core::export::Export;
use mooseng_core::identity::{Principal, Role};
use mooseng_fs::broker::Broker;
use mooseng_machine::LogLevel;
use mooseng_net::hosts::{LeaderError, Token};
use std::collections::BTreeSet;
use std::time::Duration;

pub(crate) const TOKEN_MINUTES: u64 = 10;
/// Each costs a log entry.
const EXPORTS_MAX: usize = 32;

#[derive(Default)]
pub(crate) struct Offers {
    /// The URLs at which the tokens of `roles` work.
    pub(crate) consoles: Vec<String>,
    pub(crate) roles: Vec<(Role, Token)>,
    pub(crate) exports: Vec<(Export, Token)>,
}

/// The roles, and the names of the exports.
fn entitlements(rules: &[Rule], user: &User) -> (BTreeSet<Role>, BTreeSet<String>) {
    let matching = || rules.iter().filter(|rule| user.groups.contains(&rule.group));
    let exports = matching().filter_map(|rule| Some(rule.export.as_ref()?.replace("{user}", &user.name)));
    (matching().filter_map(Rule::role).collect(), exports.collect())
}

pub(crate) async fn collect(settings: &Settings, broker: &Broker, user: &User) -> Result<Offers, Failure> {
    let name = &user.name;
    let principal = |role| broker.user(role, name).map_err(|why| Failure::NoAccess(format!("{name}: {why}")));
    // An export needs a valid name, too.
    principal(Role::Reader)?;
    let (roles, export_names) = entitlements(&settings.rules, user);
    let mut offers = Offers::default();
    for role in roles {
        offers.roles.extend(token(broker, name, &principal(role)?).await?.map(|token| (role, token)));
    }
    if !offers.roles.is_empty() {
        offers.consoles = match &settings.console {
            Some(url) => vec![url.to_string()],
            None => broker.consoles().await.map_err(Failure::unavailable)?,
        };
    }
    if !export_names.is_empty() {
        let all = broker.exports().await.map_err(Failure::unavailable)?.into_iter().map(|one| one.export);
        let given =
            Vec::from_iter(all.filter(|export| export_names.contains(export.name())).take(EXPORTS_MAX));
        for export in given {
            offers.exports.extend(token(broker, name, &export.principal).await?.map(|token| (export, token)));
        }
    }
    if offers.roles.is_empty() && offers.exports.is_empty() {
        let groups = &user.groups;
        return Err(Failure::NoAccess(format!(
            "no rule gives {name} of {groups:?} a role or an export of this broker"
        )));
    }
    Ok(offers)
}

/// `None` if the cluster refuses it. The log is the only record of which user has got an export's token.
async fn token(broker: &Broker, name: &str, principal: &Principal) -> Result<Option<Token>, Failure> {
    let env = broker.connection().env();
    match broker.token(principal, Duration::from_secs(TOKEN_MINUTES * 60)).await {
        Ok(token) => {
            env.log(LogLevel::Info, format_args!("{name} gets a token of {principal}"));
            Ok(Some(token))
        }
        Err(LeaderError::Refused(why)) => {
            env.log(LogLevel::Warning, format_args!("{name} gets no token of {principal}: {}", why.message));
            Ok(None)
        }
        Err(error) => Err(Failure::unavailable(error)),
    }
}
