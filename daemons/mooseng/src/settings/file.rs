//! Parses the TOML configuration file. Rejects nested tables, unknown sections and unknown keys.

use super::{Section, SettingsError};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use toml::{Table, Value};

#[derive(Debug, Default)]
pub(super) struct ConfigFile {
    path: String,
    values: BTreeMap<(String, String), String>,
}

impl ConfigFile {
    #[allow(clippy::disallowed_methods, reason = "the configuration is read before an `Env` exists")]
    pub(super) fn read(path: &Path, sections: &[&'static Section]) -> Result<Self, SettingsError> {
        let name = path.display().to_string();
        match std::fs::read_to_string(path) {
            Ok(text) => Self::parse(name, &text, sections),
            Err(error) => {
                let (problem, remedy) = match error.kind() {
                    io::ErrorKind::InvalidData => ("is not UTF-8".to_owned(), "save it as UTF-8"),
                    io::ErrorKind::IsADirectory => ("is a directory".to_owned(), "specify a file"),
                    _ => (error.to_string(), "specify a readable file"),
                };
                Err(SettingsError::File { path: name, problem, remedy: remedy.to_owned() })
            }
        }
    }

    pub(super) fn parse(path: String, text: &str, sections: &[&Section]) -> Result<Self, SettingsError> {
        let invalid = |problem: String, remedy: &str| {
            Err(SettingsError::File { path: path.clone(), problem, remedy: remedy.to_owned() })
        };
        let table: Table = match text.parse() {
            Ok(table) => table,
            Err(error) => {
                let error: toml::de::Error = error;
                let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
                let line = before.matches('\n').count() + 1;
                let problem = error.message().replace('\n', ", ");
                return invalid(format!("line {line}: {problem}"), "correct that line");
            }
        };
        let mut values = BTreeMap::new();
        for (name, value) in table {
            let Some(section) = sections.iter().find(|section| section.name == name) else {
                let known = sections.iter().map(|section| format!("[{}]", section.name));
                let known = known.collect::<Vec<_>>().join(", ");
                return invalid(format!("`{name}` is not a section"), &format!("use {known}"));
            };
            let Value::Table(entries) = value else {
                return invalid(format!("`{name}` is a section"), &format!("write [{name}]"));
            };
            for (key, value) in entries {
                if !section.keys.iter().any(|known| known.name == key) {
                    let known = section.keys.iter().map(|key| key.name).collect::<Vec<_>>().join(", ");
                    return invalid(format!("[{name}] has no key `{key}`"), &format!("use one of: {known}"));
                }
                let Some(text) = text_of(&value) else {
                    let problem = format!("`{key}` in [{name}] is {}", kind_of(&value));
                    return invalid(problem, "use a string, an integer, true or false, or a list of strings");
                };
                values.insert((name.clone(), key), text);
            }
        }
        Ok(Self { path, values })
    }

    pub(super) fn value(&self, section: &str, key: &str) -> Option<&str> {
        self.values.get(&(section.to_owned(), key.to_owned())).map(String::as_str)
    }

    pub(super) fn path(&self) -> &str {
        &self.path
    }
}

/// Describes an unsupported value type for an error message.
fn kind_of(value: &Value) -> &'static str {
    match value {
        Value::Array(_) => "a list with non-string items",
        Value::Float(_) => "a float",
        Value::Datetime(_) => "a date",
        Value::Table(_) => "a table",
        Value::String(_) | Value::Integer(_) | Value::Boolean(_) => "something else",
    }
}

/// Converts a value to its command-line form. Lists are joined by commas.
fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Integer(number) => Some(number.to_string()),
        Value::Boolean(boolean) => Some(boolean.to_string()),
        Value::Array(items) => {
            let items: Option<Vec<&str>> = items.iter().map(Value::as_str).collect();
            Some(items?.join(","))
        }
        Value::Float(_) | Value::Datetime(_) | Value::Table(_) => None,
    }
}
