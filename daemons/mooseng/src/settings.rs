//! Configuration. Every key can be set by a flag, an environment variable or the TOML file, in that order of
//! precedence. An unknown key or invalid value gives a one-line error that names the key, its source and the
//! remedy. Each role defines its own keys.
//!
//! ```text
//! [meta]                          # the role
//! listen = "10.0.0.1:9421"        # or --listen 10.0.0.1:9421, or MOOSENG_META_LISTEN
//! ```

mod file;

pub use mooseng_admin::value::{ByteSize, FromText, Percent};

use clap::{Arg, ArgMatches, Command, ValueHint};
use file::ConfigFile;
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

/// The definition of a setting.
#[derive(Clone, Copy, Debug)]
pub struct SettingKey {
    /// The name in the file and in the flag, in kebab-case.
    pub name: &'static str,
    /// The placeholder for the value in help texts.
    pub value_name: &'static str,
    pub default: Option<&'static str>,
    pub help: &'static str,
}

/// These keys select the cluster. All sections share their variables, which rank below the file of `--config`.
const SHARED: [&str; 2] = ["metadata", "credential"];

/// The placeholder of a boolean key.
pub const SWITCH: &str = "true|false";

/// Shorthand that keeps tables of keys compact.
pub const fn key(
    name: &'static str,
    value_name: &'static str,
    default: Option<&'static str>,
    help: &'static str,
) -> SettingKey {
    SettingKey { name, value_name, default, help }
}

/// A section of the file, and the keys it may have.
#[derive(Clone, Copy, Debug)]
pub struct Section {
    pub name: &'static str,
    pub keys: &'static [SettingKey],
}

#[derive(Clone, PartialEq, Eq, Debug, strum::Display)]
enum Source {
    #[strum(to_string = "command line")]
    Flag,
    #[strum(to_string = "variable {0}")]
    Environment(String),
    #[strum(to_string = "in {0}")]
    File(String),
    #[strum(to_string = "default")]
    Default,
}

/// A configuration error. Prints as one line.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SettingsError {
    #[error("{path}: {problem}; {remedy}")]
    File { path: String, problem: String, remedy: String },
    #[error("{key}: not set; pass {flag}, set {variable}, or write `{key} = …` under [{section}]")]
    Missing { key: &'static str, section: &'static str, flag: String, variable: String },
    #[error("{key}: {found:?} ({origin}) {why}; use {form}")]
    Value { key: &'static str, found: String, origin: String, why: String, form: String },
}

/// The resolved values of one section.
#[derive(Clone, Debug)]
pub struct RoleSettings {
    section: &'static Section,
    values: BTreeMap<&'static str, (String, Source)>,
    file: Option<PathBuf>,
}

impl Section {
    /// The flags of this section, and `--config`.
    pub fn flags(&self, command: Command) -> Command {
        let config = Arg::new("config").long("config").value_name("FILE").help("TOML configuration file");
        let config = config.global(true).value_hint(ValueHint::FilePath);
        self.keys.iter().fold(command.arg(config), |command, key| {
            let help = match key.default {
                Some(default) => format!("{} [default: {default}]", key.help),
                None => key.help.to_owned(),
            };
            let flag = Arg::new(key.name).long(key.name).value_name(key.value_name).help(help).global(true);
            // Report `-1s` as an invalid value, not as an unknown flag.
            let flag = flag.allow_hyphen_values(["NUMBER", "TIME", "SIZE"].contains(&key.value_name));
            // `--soft` alone, or `--soft=false`.
            let flag = match key.value_name {
                SWITCH => flag.num_args(0..=1).require_equals(true).default_missing_value("true"),
                "FILE" => flag.value_hint(ValueHint::FilePath),
                "DIRECTORY" => flag.value_hint(ValueHint::DirPath),
                _ => flag.value_hint(ValueHint::Other),
            };
            command.arg(flag)
        })
    }

    pub fn variable(&self, name: &str) -> String {
        let section = if SHARED.contains(&name) { String::new() } else { format!("{}_", self.name) };
        format!("MOOSENG_{section}{name}").replace('-', "_").to_uppercase()
    }
}

impl RoleSettings {
    /// Merges flags, environment, file and defaults. `sections` lists every valid section, so that typos in
    /// another role's section are found too.
    pub fn resolve(
        section: &'static Section,
        sections: &[&'static Section],
        flags: &ArgMatches,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, SettingsError> {
        let path = flags.get_one::<String>("config").map(Path::new);
        let file = path.map(|path| ConfigFile::read(path, sections)).transpose()?.unwrap_or_default();
        let mut values = BTreeMap::new();
        for key in section.keys {
            let found = match flags.get_one::<String>(key.name) {
                Some(text) => Some((text.clone(), Source::Flag)),
                None if SHARED.contains(&key.name) && file.value(section.name, key.name).is_some() => None,
                None => {
                    let name = section.variable(key.name);
                    variable(&name).map(|text| (text, Source::Environment(name)))
                }
            };
            values.extend(found.map(|found| (key.name, found)));
        }
        Self { section, values, file: None }.with_file(path, sections)
    }

    /// Reads a file that has only this section, without flags or variables.
    pub fn of_file(section: &'static Section, path: &Path) -> Result<Self, SettingsError> {
        Self { section, values: BTreeMap::new(), file: None }.with_file(Some(path), &[section])
    }

    /// Keeps the values of flags and variables, and takes all others from this file or from the defaults.
    pub fn with_file(
        mut self,
        path: Option<&Path>,
        sections: &[&'static Section],
    ) -> Result<Self, SettingsError> {
        let file = path.map(|path| ConfigFile::read(path, sections)).transpose()?.unwrap_or_default();
        self.values.retain(|_, (_, source)| matches!(source, Source::Flag | Source::Environment(_)));
        for key in self.section.keys {
            let found = match file.value(self.section.name, key.name) {
                Some(text) => Some((text, Source::File(file.path().to_owned()))),
                None => key.default.map(|text| (text, Source::Default)),
            };
            if let Some((text, source)) = found {
                self.values.entry(key.name).or_insert((text.to_owned(), source));
            }
        }
        self.file = path.map(|path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned()));
        Ok(self)
    }

    /// The absolute path of the file that was read.
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// The keys that have another text in `other`.
    pub fn differences(&self, other: &Self) -> Vec<&'static str> {
        let text = |settings: &Self, name| settings.values.get(name).map(|(text, _)| text.clone());
        let names = self.section.keys.iter().map(|key| key.name);
        names.filter(|name| text(self, *name) != text(other, *name)).collect()
    }

    /// Sets a value that the command line gives in another form than the key's flag.
    pub fn set_from_command_line(&mut self, key: &'static str, text: String) {
        self.values.insert(key, (text, Source::Flag));
    }

    /// Whether a flag or a variable has set the key.
    pub fn is_explicit(&self, key: &'static str) -> bool {
        matches!(self.values.get(key), Some((_, Source::Flag | Source::Environment(_))))
    }

    pub fn is_default(&self, key: &'static str) -> bool {
        matches!(self.values.get(key), Some((_, Source::Default)))
    }

    /// The value of a key as it was written.
    pub fn text(&self, key: &'static str) -> Option<&str> {
        self.values.get(key).map(|(text, _)| text.as_str())
    }

    /// The value of a key that must be set.
    pub fn get<T: FromText>(&self, key: &'static str) -> Result<T, SettingsError> {
        self.find(key)?.ok_or_else(|| {
            let (flag, variable) = (format!("--{key}"), self.section.variable(key));
            SettingsError::Missing { key, section: self.section.name, flag, variable }
        })
    }

    /// The value of a key that must be set and at least `min`.
    pub fn at_least<T: FromText + PartialOrd + fmt::Debug>(
        &self,
        key: &'static str,
        min: T,
    ) -> Result<T, SettingsError> {
        let value: T = self.get(key)?;
        if value < min {
            return Err(self.invalid(key, "is too small", &format!("{min:?} or more")));
        }
        Ok(value)
    }

    /// An amount of memory in bytes, at least 1 MiB.
    pub fn memory_budget(&self, key: &'static str) -> Result<usize, SettingsError> {
        let ByteSize(bytes) = self.get(key)?;
        if bytes < 1 << 20 {
            return Err(self.invalid(key, "is too small", "1MiB or more"));
        }
        Ok(usize::try_from(bytes).unwrap_or(usize::MAX))
    }

    /// The value of a key that may be missing.
    pub fn find<T: FromText>(&self, key: &'static str) -> Result<Option<T>, SettingsError> {
        let Section { name, keys } = self.section;
        assert!(keys.iter().any(|known| known.name == key), "bug: [{name}] has no key {key}");
        let Some((text, _)) = self.values.get(key) else {
            return Ok(None);
        };
        T::from_text(text).map(Some).map_err(|why| self.invalid(key, &why, T::FORM))
    }

    /// Builds the error for an invalid value. `form` describes the valid values.
    pub fn invalid(&self, key: &'static str, why: &str, form: &str) -> SettingsError {
        let (found, source) = self.values.get(key).cloned().unwrap_or((String::new(), Source::Default));
        let (origin, why, form) = (source.to_string(), why.to_owned(), form.to_owned());
        SettingsError::Value { key, found, origin, why, form }
    }
}

#[cfg(test)]
mod tests;
