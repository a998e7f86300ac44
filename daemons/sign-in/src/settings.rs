//! The settings file.

use mooseng_core::identity::{Principal, Role, Roles};
use openidconnect::url::{Host, Url};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Settings {
    /// Where browsers reach the page.
    pub(crate) url: Url,
    #[serde(default = "default_listen")]
    pub(crate) listen: String,
    pub(crate) certificate: Option<PathBuf>,
    pub(crate) credential: Option<PathBuf>,
    #[serde(default)]
    pub(crate) metadata: Vec<String>,
    /// The CAs of the providers, instead of the system's.
    pub(crate) authorities: Option<PathBuf>,
    /// Instead of the URLs that the consoles announce.
    pub(crate) console: Option<Url>,
    pub(crate) oidc: Option<Oidc>,
    pub(crate) ldap: Option<Ldap>,
    #[serde(default, rename = "plugin")]
    pub(crate) plugins: BTreeMap<String, Plugin>,
    #[serde(default, rename = "rule")]
    pub(crate) rules: Vec<Rule>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Oidc {
    pub(crate) issuer: openidconnect::IssuerUrl,
    pub(crate) client_id: String,
    pub(crate) client_secret: Option<String>,
    /// Besides `openid`.
    #[serde(default)]
    pub(crate) scopes: Vec<String>,
    /// It has no default, because some providers let users choose their `preferred_username`.
    pub(crate) name_claim: String,
    /// Each name must end with it, and loses it.
    #[serde(default)]
    pub(crate) name_suffix: String,
    #[serde(default = "default_groups_claim")]
    pub(crate) groups_claim: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Ldap {
    pub(crate) url: Url,
    /// The account that searches. Without it, searches are anonymous.
    #[serde(default)]
    pub(crate) bind_dn: String,
    #[serde(default)]
    pub(crate) bind_password: String,
    pub(crate) user_base: String,
    #[serde(default = "default_name_attribute")]
    pub(crate) name_attribute: String,
    pub(crate) group_base: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Plugin {
    pub(crate) command: Vec<String>,
    /// The inputs of its form. The page hides what is typed into all but the first.
    #[serde(default = "password_fields")]
    pub(crate) fields: Vec<String>,
}

/// What the members of a group get.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Rule {
    pub(crate) group: String,
    role: Option<String>,
    /// `{user}` in it stands for the user's name.
    pub(crate) export: Option<String>,
}

fn default_listen() -> String {
    "127.0.0.1:9440".to_owned()
}

fn default_groups_claim() -> String {
    "groups".to_owned()
}

fn default_name_attribute() -> String {
    "uid".to_owned()
}

pub(crate) fn password_fields() -> Vec<String> {
    vec!["name".to_owned(), "password".to_owned()]
}

impl Rule {
    pub(crate) fn role(&self) -> Option<Role> {
        self.role.as_ref()?.parse().ok().filter(|role| Roles::BROKERED.contains(*role))
    }
}

/// Is the URL safe from others on the network?
pub(crate) fn is_protected(url: &Url) -> bool {
    let is_local = match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    };
    url.scheme() == "https" || (url.scheme() == "http" && is_local)
}

fn require(holds: bool, otherwise: impl Into<String>) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise.into()) }
}

impl Settings {
    #[allow(clippy::disallowed_methods, reason = "the settings are a file of this host")]
    pub(crate) fn read(path: &Path) -> Result<Self, String> {
        let text = std::fs::read_to_string(path)
            .map_err(|error| format!("{error}; name the settings with --config"))?;
        // The error's own text would quote the line, which may hold a secret.
        let settings: Self = toml::from_str(&text).map_err(|error: toml::de::Error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            format!("line {}: {}", before.matches('\n').count() + 1, error.message())
        })?;
        settings.check().map(|()| settings)
    }

    fn check(&self) -> Result<(), String> {
        require(
            is_protected(&self.url) && self.url.path() == "/",
            "url: use https://HOST[:PORT], without a path",
        )?;
        require(self.console.as_ref().is_none_or(is_protected), "console: use https://HOST[:PORT]")?;
        let has_method = self.oidc.is_some() || self.ldap.is_some() || !self.plugins.is_empty();
        require(has_method, "users have no way to sign in; add [oidc], [ldap] or [plugin.NAME]")?;
        if let Some(oidc) = &self.oidc {
            require(is_protected(oidc.issuer.url()), "oidc.issuer: use an https:// URL")?;
        }
        if let Some(ldap) = &self.ldap {
            let is_ldap = matches!(ldap.url.scheme(), "ldap" | "ldaps") && ldap.url.host().is_some();
            require(is_ldap, "ldap.url: use ldaps://HOST, or ldap://HOST for StartTLS")?;
            let is_paired = ldap.bind_dn.is_empty() == ldap.bind_password.is_empty();
            require(is_paired, "ldap.bind-dn, ldap.bind-password: set both or neither")?;
        }
        for (name, plugin) in &self.plugins {
            Principal::new(Role::Reader, name).map_err(|why| format!("plugin.{name}: {why}"))?;
            require(!plugin.command.is_empty(), format!("plugin.{name}.command: name a program"))?;
        }
        require(!self.rules.is_empty(), "no user would get access; add a [[rule]]")?;
        for rule in &self.rules {
            let is_valid = if rule.role.is_some() { rule.role().is_some() } else { rule.export.is_some() };
            let group = &rule.group;
            require(is_valid, format!("rule for {group}: set `export`, or `role` to {}", Roles::BROKERED))?;
        }
        Ok(())
    }
}
