//! Parses each command that a message, a page or a unit names, with the real parser.

use clap::builder::ValueParser;
use clap::error::ErrorKind;
use clap::{Arg, Command};
use std::path::{Path, PathBuf};

const EXTENSIONS: [&str; 10] = ["rs", "md", "js", "proto", "service", "yaml", "yml", "json", "tpl", "txt"];
/// What precedes a command, as opposed to the program's name in a sentence.
const LEADS: [&str; 11] = ["`", "“", ": ", "$ ", "| ", "&& ", "sudo ", "exec ", "bin/", "release/", "<("];

fn collect(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if path.is_dir() && !name.starts_with('.') && !["target", "tests", "mooseng-data"].contains(&name) {
            collect(&path, found);
        } else if path.extension().is_some_and(|extension| EXTENSIONS.iter().any(|known| extension == *known))
        {
            found.push(path);
        }
    }
}

/// The arguments of each command in a text, up to the first that stands for several.
fn mentions(text: &str) -> Vec<Vec<String>> {
    let lines = Vec::from_iter(text.split("\\\n").map(str::trim_start));
    let text = lines.concat();
    let mut found = Vec::new();
    for (start, name) in text.match_indices("mooseng ") {
        let before = &text[..start];
        let is_in_block = before.ends_with('\n') && before.matches("```").count() % 2 == 1;
        if is_in_block || LEADS.iter().any(|lead| before.ends_with(lead)) {
            let line = text[start + name.len()..]
                .split(['`', '”', '\n', '"', '#', '|', '&', ';', '<', '>', ')'])
                .next();
            found.push(words(line.unwrap_or_default()));
        }
    }
    found
}

fn words(line: &str) -> Vec<String> {
    let mut is_quoted = false;
    let words = line.split(|letter| {
        is_quoted ^= letter == '\'';
        letter == ' ' && !is_quoted
    });
    let is_vague = |word: &str| {
        word.starts_with(['[', '$', '(']) || word.contains('…') || word.contains("...") || word.contains('\\')
    };
    words.filter(|word| !word.is_empty()).take_while(|word| !is_vague(word)).map(str::to_owned).collect()
}

/// Accepts any value, because texts have placeholders.
fn lenient(command: Command) -> Command {
    let any_value = |flag: Arg| {
        if flag.get_action().takes_values() { flag.value_parser(ValueParser::string()) } else { flag }
    };
    command.mut_args(any_value).mut_subcommands(lenient)
}

fn problem(program: &mut Command, words: &[String]) -> Option<String> {
    let error = program.try_get_matches_from_mut(words).err()?;
    let is_wrong = matches!(
        error.kind(),
        ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument | ErrorKind::TooManyValues
    );
    let line = super::one_line(&error.to_string());
    // The program fills this word in.
    let is_placeholder = ["'{", "'--{", "'--("].iter().any(|start| line.contains(start));
    (is_wrong && !is_placeholder).then_some(line)
}

#[test]
fn each_named_command_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut files = Vec::new();
    collect(&root, &mut files);
    let mut program = lenient(super::command()).no_binary_name(true);
    let mut count = 0;
    let mut wrong = Vec::new();
    for file in files {
        for words in mentions(&std::fs::read_to_string(&file).expect("UTF-8")) {
            count += 1;
            let place = file.strip_prefix(&root).expect("below the root").display();
            wrong.extend(
                problem(&mut program, &words).map(|why| format!("{place}: {}: {why}", words.join(" "))),
            );
        }
    }
    assert!(count > 500, "only {count} commands were found");
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
fn old_names_and_flags_are_found() {
    let mut program = lenient(super::command()).no_binary_name(true);
    let text = "`mooseng node ls`, `mooseng host ls --disks`, `mooseng trash ls A B`, `mooseng trash set PATH TIME -r`";
    let is_wrong = Vec::from_iter(mentions(text).iter().map(|words| problem(&mut program, words).is_some()));
    assert_eq!(is_wrong, [true, true, true, false]);
}
