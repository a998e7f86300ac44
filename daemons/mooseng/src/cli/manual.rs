//! `mooseng help --man`: writes man pages, generated from the command line's definition.

use super::SECTIONS;

use super::mount::fstab;
use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};
use std::path::Path;
use std::{fs, io};

const SETTINGS: &str = "Most flags are settings, which can also come from an environment variable or from the TOML \
                        file of --config, in this order of precedence. For example, --lost-after of mooseng server meta is \
                        also MOOSENG_META_LOST_AFTER, and the key lost-after under [meta]. The sections and their \
                        keys are:";

pub(super) fn write_all(directory: &Path) -> io::Result<()> {
    let mut program = super::command();
    // Gives each subcommand its full name and the flags that it inherits.
    program.build();
    let mut sections = Roff::new();
    sections.control("SH", ["SETTINGS"]).text([roman(SETTINGS)]);
    for section in SECTIONS {
        let keys: Vec<_> = section.keys.iter().map(|key| key.name).collect();
        item(&mut sections, &format!("[{}]", section.name), &keys.join(", "));
    }
    see_also(&mut sections, "mount.mooseng(8)");
    write_page(directory, &program, "1", &sections)?;
    write_subcommands(directory, &program)?;
    write_page(directory, &fstab::command(), "8", &fstab::manual_sections())
}

fn write_subcommands(directory: &Path, parent: &Command) -> io::Result<()> {
    let mut sections = Roff::new();
    see_also(&mut sections, &format!("{}(1)", parent.get_display_name().unwrap_or(parent.get_name())));
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        write_page(directory, command, "1", &sections)?;
        write_subcommands(directory, command)?;
    }
    Ok(())
}

/// Writes the page of a command. `further` has the sections that follow the generated ones.
fn write_page(directory: &Path, command: &Command, section: &str, further: &Roff) -> io::Result<()> {
    let page = Man::new(command.clone())
        .section(section)
        // An empty argument would shift the following ones. A real date would make the output vary.
        .date(" ")
        .source(concat!("MooseNG ", env!("CARGO_PKG_VERSION")))
        .manual("MooseNG Manual");
    let mut text = Vec::new();
    page.render(&mut text)?;
    further.to_writer(&mut text)?;
    let text = String::from_utf8_lossy(&text).replace(".SH EXTRA\n", ".SH NOTES\n");
    // Without hyphenation, names of flags and options stay whole.
    let text = text.replace(".SH NAME\n", ".nh\n.ad l\n.SH NAME\n");
    let directory = directory.join(format!("man{section}"));
    fs::create_dir_all(&directory)?;
    fs::write(directory.join(page.get_filename()), text)
}

/// Adds an entry to a list of definitions.
pub(super) fn item(page: &mut Roff, name: &str, text: &str) {
    page.control("TP", []).text([bold(name)]).text([roman(text)]);
}

pub(super) fn see_also(page: &mut Roff, pages: &str) {
    page.control("SH", ["SEE ALSO"]).text([roman(pages)]);
}
