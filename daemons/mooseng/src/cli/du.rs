//! `mooseng du`: the totals of a directory tree, which the metadata servers keep up to date.

use super::client::{self, ClientSettings};
use super::failure::CliError;
use super::ns::path::NsPath;
use super::ns::with_namespace;
use super::output::{human_size, print_line, table};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use mooseng_core::namespace::Totals;
use serde_json::json;

pub(super) fn command() -> Command {
    let path = Arg::new("path").value_name("PATH").required(true).value_parser(value_parser!(NsPath));
    let command = Command::new("du")
        .about("Show the files, directories and bytes below a directory, without walking it")
        .after_help(
            "Bytes are the lengths of files, with holes and without redundancy. Each hard link counts.",
        )
        .arg(path.help("A directory, below a mount point or from the root of the file system"))
        .arg(Arg::new("json").long("json").action(ArgAction::SetTrue).help("Print JSON"));
    client::SECTION.flags(command)
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let path: &NsPath = matches.get_one("path").expect("clap requires a path");
    with_namespace(ClientSettings::read(matches)?, async |namespace| {
        let directory = namespace.find(path).await?.inode;
        let (Totals { files, directories, bytes }, _) = namespace.usage(path, directory).await?;
        let path = path.to_string();
        if matches.get_flag("json") {
            return print_line(
                json!({ "path": path, "files": files, "directories": directories, "bytes": bytes }),
            );
        }
        let row = [files.to_string(), directories.to_string(), human_size(bytes), path];
        table(["FILES", "DIRECTORIES", "SIZE", "PATH"], [row].into_iter()).iter().try_for_each(print_line)
    })
}
