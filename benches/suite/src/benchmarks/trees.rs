//! Everyday programs on a generated source tree, whose original is on the local disk.

use super::load::{random_bytes, time};
use super::{Benchmark, Figure, each_round};
use crate::Result;
use crate::error::ensure;
use crate::host::command;
use crate::targets::Site;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const ORIGINAL: &str = "tree";
const ARCHIVE: &str = "tree.tar";
/// As in a real source tree, directories are small and deep.
const DIRECTORY_FILES: u64 = 6;
const SUBDIRECTORIES: u64 = 4;
/// A checkout rests for the time of so many rounds before its removal: two minutes in the profile `full`.
const AGE_ROUNDS: u32 = 40;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Caches {
    Warm,
    Cold,
}

impl Caches {
    fn prepare(self, site: &mut Site, program: &str) -> Result<()> {
        if self == Self::Cold {
            site.commit()?;
            site.make_cold()?;
            // This loads the program again.
            site.host.run(command(program).arg("--version"))?;
        }
        Ok(())
    }
}

/// A program that copies the tree into an empty directory.
struct Copies<F> {
    command: F,
    last: PathBuf,
}

impl<F: Fn(&Site, &Path) -> Command> Benchmark for Copies<F> {
    fn round(&mut self, site: &mut Site) -> Result<Vec<Figure>> {
        self.last = site.new_directory()?;
        Ok(vec![measure(site, &mut (self.command)(site, &self.last))?])
    }

    fn verify(&mut self, site: &mut Site) -> Result<()> {
        site.remount()?;
        for number in 0..site.sizes.files {
            ensure(
                fs::read(self.last.join(name(number)))? == text(number),
                "a copied file has wrong contents",
            )?;
        }
        Ok(())
    }
}

fn copies(command: impl Fn(&Site, &Path) -> Command + 'static) -> Result<Box<dyn Benchmark>> {
    Ok(Box::new(Copies { command, last: PathBuf::new() }))
}

pub(super) fn untar(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let original = generate(site, site.host.path(ORIGINAL))?;
    site.host.run(command("tar").arg("-cf").arg(site.host.path(ARCHIVE)).arg("-C").arg(original).arg("."))?;
    copies(|site, target| {
        let mut tar = command("tar");
        tar.args(["--no-same-owner", "-xf"]).arg(site.host.path(ARCHIVE)).arg("-C").arg(target);
        tar
    })
}

pub(super) fn copy(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    generate(site, site.host.path(ORIGINAL))?;
    copies(|site, target| {
        let mut cp = command("cp");
        cp.arg("-rT").arg(site.host.path(ORIGINAL)).arg(target);
        cp
    })
}

pub(super) fn remove() -> Result<Box<dyn Benchmark>> {
    each_round(|site| {
        let tree = generate(site, site.path(ORIGINAL))?;
        measure_removal(site, &tree)
    })
}

/// The figure counts the source files. `.git` has about as many again, in up to 256 directories.
pub(super) fn remove_checkout(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let original = generate(site, site.host.path(ORIGINAL))?;
    commit(site, &original)?;
    let mut checkouts = Vec::new();
    each_round(move |site| {
        if checkouts.is_empty() {
            for _ in 0..site.sizes.rounds {
                let checkout = site.new_directory()?.join("checkout");
                site.host.run(command("cp").arg("-r").arg(&original).arg(&checkout))?;
                checkouts.push(checkout);
            }
            site.commit()?;
            site.host.sleep(site.sizes.time * AGE_ROUNDS)?;
        }
        Caches::Cold.prepare(site, "rm")?;
        measure_removal(site, &checkouts.remove(0))
    })
}

fn measure_removal(site: &Site, tree: &Path) -> Result<Figure> {
    let figure = measure(site, command("rm").arg("-rf").arg(tree))?;
    ensure(!fs::exists(tree)?, "the tree still exists")?;
    Ok(figure)
}

pub(super) fn grep(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let tree = generate(site, site.path(ORIGINAL))?;
    each_round(move |site| {
        Caches::Cold.prepare(site, "grep")?;
        measure(site, command("grep").args(["-rc", "a"]).arg(&tree))
    })
}

pub(super) fn git_clone(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let original = generate(site, site.host.path(ORIGINAL))?;
    commit(site, &original)?;
    site.host.run(&mut git(&original, "repack -ad"))?;
    copies(move |_, target| {
        let mut clone = git(&original, "clone --quiet --no-local .");
        clone.arg(target);
        clone
    })
}

pub(super) fn git_add(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let tree = generate(site, site.path(ORIGINAL))?;
    each_round(move |site| {
        site.host.run(&mut git(&tree, "init --template="))?;
        let figure = measure(site, &mut git(&tree, "add --all"))?;
        let added = site.host.run(&mut git(&tree, "ls-files"))?;
        ensure(added.lines().count() as u64 == site.sizes.files, "the index is incomplete")?;
        fs::rename(tree.join(".git"), site.new_directory()?.join("old"))?;
        Ok(figure)
    })
}

pub(super) fn git_status(site: &mut Site, caches: Caches) -> Result<Box<dyn Benchmark>> {
    let tree = generate(site, site.path(ORIGINAL))?;
    // git reads a file again and again if the index is from the same second.
    site.host.sleep(std::time::Duration::from_secs(1))?;
    commit(site, &tree)?;
    each_round(move |site| {
        caches.prepare(site, "git")?;
        measure(site, &mut git(&tree, "status --short"))
    })
}

fn measure(site: &Site, command: &mut Command) -> Result<Figure> {
    // The preparation must not count.
    site.commit()?;
    Ok(Figure::rate("files/s", site.sizes.files, time(|| site.host.run(command))? + time(|| site.commit())?))
}

fn commit(site: &Site, tree: &Path) -> Result<()> {
    for arguments in
        ["init", "add --all", "-c user.name=A -c user.email=a@example.org -c gc.auto=0 commit -qm tree"]
    {
        site.host.run(&mut git(tree, arguments))?;
    }
    Ok(())
}

/// The environment is empty, because `GIT_DIR` would lead to a real repository, and settings would change the work.
fn git(tree: &Path, arguments: &str) -> Command {
    let mut git = command("git");
    git.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("GIT_CONFIG_NOSYSTEM", "1");
    git.args(["-c", "safe.directory=*", "-C"]).arg(tree).args(arguments.split(' '));
    git
}

fn generate(site: &Site, root: PathBuf) -> Result<PathBuf> {
    for number in 0..site.sizes.files {
        site.host.stop.check()?;
        let path = root.join(name(number));
        if number.is_multiple_of(DIRECTORY_FILES) {
            fs::create_dir_all(path.parent().unwrap_or(&root))?;
        }
        fs::write(path, text(number))?;
    }
    Ok(root)
}

fn name(number: u64) -> String {
    let mut path = format!("file-{number:05}.txt");
    let mut directory = number / DIRECTORY_FILES;
    while directory > 0 {
        path = format!("part-{directory:03}/{path}");
        directory = (directory - 1) / SUBDIRECTORIES;
    }
    path
}

/// From 0.5 to 6.5 KiB of letters.
fn text(number: u64) -> Vec<u8> {
    random_bytes(512 + number as usize * 37 % 6_000, number).iter().map(|byte| b'a' + byte % 26).collect()
}
