//! Removes secrets and file names from the texts of a report. Pure.
//!
//! A log writes a name only within a path or within quotes. Its end cannot be recognised, because it may contain any
//! character. So a line loses everything from the first word that may begin one.

use serde_json::Value;
use toml::Table;

pub(super) const MARK: &str = "[removed]";

/// Words that begin like this have a slash, but are principals, a server's own files, or plain language.
const HARMLESS: &str = "meta/ chunk/ mount/ operator/ reader/ console/ gateway/ region/ metalogger/ \
    auditor/ store/ journal/ group- \
                        /etc/mooseng/ http:// https:// input/output Input/output I/O status= KiB/s MiB/s GiB/s";
/// logger(1) continues a longer line in the next one.
const SPLIT_LINE_BYTES: usize = 1_000;

fn without_keys(text: &str) -> String {
    let mut result = String::new();
    let mut is_in_key = false;
    for line in text.lines() {
        is_in_key |= line.contains("-----BEGIN ");
        result.extend([if is_in_key { MARK } else { line }, "\n"]);
        is_in_key &= !line.contains("-----END ");
    }
    result
}

fn without_secret_words(text: &str) -> String {
    const SEPARATORS: [char; 3] = [' ', '"', '\n'];
    let mut result = String::new();
    for piece in text.split_inclusive(SEPARATORS) {
        let word = piece.trim_end_matches(SEPARATORS);
        result.extend([if is_secret(word) { MARK } else { word }, &piece[word.len()..]]);
    }
    result
}

/// A token, a link for signing in, a URL with a password, or a master key.
fn is_secret(word: &str) -> bool {
    (word.contains("mooseng1.") && word.contains('@'))
        || (word.contains("://") && word.contains(['@', '#', '?']))
        || word.split(|letter: char| !letter.is_ascii_hexdigit()).any(|digits| digits.len() >= 64)
}

pub(super) struct Redactor {
    /// The servers' data directories, which are not in the file system.
    directories: Vec<String>,
}

impl Redactor {
    pub(super) fn new<'a>(settings: impl Iterator<Item = &'a str>) -> Self {
        let sections = settings.filter_map(|text| text.parse::<Table>().ok()).flatten();
        let directories = sections.filter_map(|(_, section)| Some(section.get("data")?.as_str()?.to_owned()));
        Self { directories: directories.collect() }
    }

    /// No process logs a secret, but an operator may have pasted one into a setting.
    pub(super) fn redact(&self, text: &str, removes_names: bool) -> String {
        let text = without_keys(text);
        // Names go first, because a word that looks like a secret may begin one.
        without_secret_words(&if removes_names { self.without_names(&text) } else { text })
    }

    fn without_names(&self, log: &str) -> String {
        let mut result = String::new();
        let mut may_continue_name = false;
        for line in log.lines() {
            let kept = match may_continue_name {
                true => MARK.to_owned(),
                false => self.json_line(line).unwrap_or_else(|| self.text_line(line)),
            };
            may_continue_name = line.len() >= SPLIT_LINE_BYTES && kept != line;
            result.extend([&kept, "\n"]);
        }
        result
    }

    /// A line of `--log-format json`, possibly after the prefix of the journal.
    fn json_line(&self, line: &str) -> Option<String> {
        let (prefix, object) = line.split_at(line.find('{')?);
        let mut object: Value = serde_json::from_str(object).ok()?;
        let message = object.get_mut("message")?;
        *message = self.text_line(message.as_str()?).into();
        (self.text_line(prefix) == prefix).then(|| format!("{prefix}{object}"))
    }

    fn text_line(&self, line: &str) -> String {
        let mut kept = String::new();
        for word in line.split_inclusive(' ') {
            let is_source_file = kept.ends_with(" panicked at ");
            // A failed assertion prints a name as a list of bytes.
            let is_bytes = word.contains('[') && (kept.contains(" left: ") || kept.contains(" right: "));
            let is_path = word.contains('/') && !is_source_file && !self.is_harmless(word);
            if word.contains('"') || is_bytes || is_path {
                let inode = line
                    .strip_suffix(')')
                    .and_then(|line| line.rsplit_once(" (inode ")?.1.parse::<u64>().ok());
                return kept + MARK + &inode.map(|inode| format!(" (inode {inode})")).unwrap_or_default();
            }
            kept += word;
        }
        kept
    }

    fn is_harmless(&self, word: &str) -> bool {
        let word = word.trim_matches([' ', '(', ')', '`', ':', ',', ';']);
        HARMLESS.split(' ').any(|start| word.starts_with(start))
            || self.directories.iter().any(|own| own == word)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn redacted(log: &str) -> String {
        Redactor::new(["[chunk]\ndata = '/mnt'"].into_iter()).redact(log, true)
    }

    #[test]
    fn no_form_of_a_name_or_a_secret_remains() {
        for log in [
            "/mnt/a b: SECRET: write-back failed: full (inode 7)",
            "inode 7/a SECRET: a change is lost",
            "inode 7: the file is saved as lost+found/host/a SECRET, because its change was refused",
            r#"cannot create "a\" SECRET": other clients keep creating it"#,
            r#"host mooseng[1]: {"kind":"message","message":"/a/b SECRET: lost"}"#,
            r#"/mnt/{"message":"SECRET"}"#,
            &format!("/{}\n{}\nSECRET: lost", "a".repeat(1_023), "a".repeat(1_024)),
            "  left: Some([83, SECRET])",
            "mooseng1.00.SECRET@host:1 postgres://user:SECRET@host https://host/login#SECRET",
            "-----BEGIN PRIVATE KEY-----\nSECRET\n-----END PRIVATE KEY-----",
            &format!("SECRET{}", "0a".repeat(32)),
        ] {
            let kept = redacted(&format!("{log}\nthe end"));
            assert!(!kept.contains("SECRET") && kept.ends_with("\nthe end\n"), "{kept}");
        }
    }

    #[test]
    fn what_a_developer_needs_remains() {
        let log = "chunk/101 starts, data directory /mnt: store/parts/1.part: input/output error\n\
                   thread 'main' panicked at meta/state/src/lib.rs:1:2:\n\
                   {\"kind\":\"elected\",\"message\":\"group 1: replica 3 became leader\"}\n";
        assert_eq!(redacted(log), log);
        assert_eq!(redacted("12:00 /mnt/a: write-back failed (inode 7)"), "12:00 [removed] (inode 7)\n");
    }
}
