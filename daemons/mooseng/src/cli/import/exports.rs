//! Turns the lines of `mfsexports.cfg` into commands, which an operator reads and runs.

use std::path::Path;

/// The operations of `disable=` that `deny=` has under the same name.
const SAME_OPERATIONS: &str = "chown chmod symlink mkfifo mkdev mksock mkdir unlink rmdir rename move link create \
    readdir read write truncate setxattr setfacl";
/// These have no meaning for a client with a certificate.
const NEEDLESS: &str = "alldirs dynamicip ignoregid password md5pass minversion";

/// `source` is a path in MooseFS, and `target` one in the cluster. Leaves out the exports of other trees.
pub(super) fn grants(text: &str, source: &Path, target: &Path) -> Vec<String> {
    let grant = |(number, line): (u32, &str)| {
        let mut words = line.split('#').next()?.split_whitespace();
        let clients = words.next()?;
        let exported = Path::new("/").join(words.next().filter(|path| *path != ".")?);
        let path = match exported.strip_prefix(source) {
            _ if source.starts_with(&exported) => target.to_owned(),
            below => target.join(below.ok()?),
        };
        let path = path.display().to_string().replace('\'', r"'\''");
        let (options, lost) = options(words.next().unwrap_or_default());
        let lost = if lost.is_empty() { String::new() } else { format!("; without {}", lost.join(", ")) };
        Some(format!("mooseng export create mfs-{number} '{path}' {options}  # for {clients}{lost}"))
    };
    (1..).zip(text.lines()).filter_map(grant).collect()
}

/// Returns the options of `export create`, and those that it lacks.
fn options(text: &str) -> (String, Vec<&str>) {
    let mut access = "ro";
    let mut squash = "squash=root uid=999 gid=999".to_owned();
    let mut denied = Vec::new();
    let mut lost = Vec::new();
    for option in text.split_terminator(',') {
        match option.split_once('=').unwrap_or((option, "")) {
            ("rw" | "readwrite", _) => access = "rw",
            ("ro" | "readonly", _) => access = "ro",
            ("maproot", "0" | "0:0" | "root" | "root:root") => squash = "squash=none".to_owned(),
            (name @ ("maproot" | "mapall"), owner) => {
                squash = format!("squash={}", &name[3..]);
                let ids = owner.split_once(':').unwrap_or((owner, ""));
                match (ids.0.parse::<u32>(), ids.1.parse::<u32>()) {
                    (Ok(uid), Ok(gid)) => squash += &format!(" uid={uid} gid={gid}"),
                    // Only the master's computer knows these names.
                    _ => lost.push(option),
                }
            }
            ("disable", operations) => {
                for operation in operations.split(':') {
                    match operation {
                        "setsclass" => denied.push("setclass"),
                        "seteattr" => denied.push("setflags"),
                        _ if SAME_OPERATIONS.split(' ').any(|same| same == operation) => {
                            denied.push(operation)
                        }
                        _ => lost.push(operation),
                    }
                }
            }
            (name, _) if NEEDLESS.split(' ').any(|needless| needless == name) => {}
            _ => lost.push(option),
        }
    }
    let deny = if denied.is_empty() { String::new() } else { format!(" deny={}", denied.join(":")) };
    (format!("{access} {squash}{deny}"), lost)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exports_of_the_tree_become_grants_without_their_passwords() {
        let text = "# all\n* / rw,alldirs,admin,maproot=0:0\n* . rw\n* /other rw\n\
            10.0.0.0/8 /photos/it's mapall=7:8,password=secret,disable=unlink:snapshot\n* photos maproot=bo\n";
        assert_eq!(
            grants(text, Path::new("/photos"), Path::new("/new")),
            [
                "mooseng export create mfs-2 '/new' rw squash=none  # for *; without admin",
                r"mooseng export create mfs-5 '/new/it'\''s' ro squash=all uid=7 gid=8 deny=unlink  # for 10.0.0.0/8; without snapshot",
                "mooseng export create mfs-6 '/new' ro squash=root  # for *; without maproot=bo",
            ]
        );
    }
}
