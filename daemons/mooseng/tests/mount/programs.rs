//! Runs third-party programs on a mount: version control, compilers, copy tools, databases and editors. A
//! case is left out if its program is not installed.

use super::{ExtraMount, Mounted};
use crate::support::TempDir;
use std::fmt::Write as _;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Whether all `programs` are installed. Otherwise the case is left out.
pub(super) fn installed(case: &str, programs: &[&str]) -> bool {
    let in_path = |program: &str| {
        let path = std::env::var_os("PATH").unwrap_or_default();
        std::env::split_paths(&path).any(|directory| directory.join(program).is_file())
    };
    let Some(missing) = programs.iter().find(|program| !in_path(program)) else { return true };
    crate::support::leave_out(case, &format!("{missing} is not installed"));
    false
}

/// Compiles one C source into a new directory. Prints a note and returns `None` without a C compiler.
pub(super) fn compiled(case: &str, name: &str, text: &str) -> Option<TempDir> {
    if !installed(case, &["cc"]) {
        return None;
    }
    let directory = TempDir::fresh();
    let source = directory.path().join(format!("{name}.c"));
    fs::write(&source, text).expect("write");
    let program = directory.path().join(name);
    let done = Command::new("cc").arg("-O1").arg("-o").arg(program).arg(source).status();
    assert!(done.expect("spawn").success(), "compilation failed");
    Some(directory)
}

#[test]
fn third_party_programs_work() {
    let Some(mounted) = Mounted::start("third_party_programs_work") else { return };
    if installed("version control", &["git"]) {
        git_repositories_stay_consistent(&mounted);
    }
    if installed("a build", &["make", "cc", "ar"]) {
        sources_are_built(&mounted);
    }
    if installed("copies", &["rsync"]) {
        copies_are_equal(&mounted);
    }
    if installed("a database", &["sqlite3", "stdbuf"]) {
        databases_survive_writer_crashes(&mounted, "delete");
        databases_survive_writer_crashes(&mounted, "wal");
    }
    if installed("sparse copies", &["python3", "tar"]) {
        mounted.shell(concat!("python3 '", env!("CARGO_MANIFEST_DIR"), "/tests/mount/sparse.py'"));
    }
    if installed("editors", &["sed"]) {
        saves_are_atomic(&mounted);
    }
    mounted.stop();
}

/// Clones this repository, commits, merges and repacks, then clones the result to the local disk.
fn git_repositories_stay_consistent(mounted: &Mounted) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let root = root.canonicalize().expect("the sources are there");
    let outside = TempDir::fresh();
    let output = mounted.shell(&format!(
        r#"
        mkdir home; export HOME="$PWD/home" GIT_CONFIG_NOSYSTEM=1
        git config --global user.name tester; git config --global user.email tester@example.org
        git config --global safe.directory '*'; git config --global gc.auto 0
        git config --global init.defaultBranch main; git config --global advice.detachedHead false
        if ! git clone -q "file://{root}" work 2>/dev/null; then
            rm -rf work; git init -q work; cp -r "{root}/core" "{root}/docs" work
            git -C work add -A; git -C work commit -q -m sources
        fi
        cd work
        git checkout -q -b changed
        for round in 1 2 3 4 5 6; do
            mkdir "directory-$round"; seq 1 $((round * 3000)) > "directory-$round/file"
            seq 1 $round >> first; git add -A; git commit -q -m "round $round"
        done
        git checkout -q -b other HEAD~3
        git mv directory-1 moved; git commit -q -m moved; git merge -q -m merged changed
        seq 9 > untracked; git stash -q -u; git stash pop -q; rm untracked
        git repack -q -a -d; git gc -q --prune=now; git fsck --full --no-progress
        changes=$(git status --porcelain); test -z "$changes"
        git worktree add -q ../tree HEAD~1; git -C ../tree status --porcelain
        cd ..; git clone -q work again; git clone -q "file://$PWD/work" "{outside}/copy"
        test "$(git -C again rev-parse HEAD)" = "$(git -C work rev-parse HEAD)"
        git -C again fsck --full --no-progress; git -C "{outside}/copy" fsck --full --no-progress
        diff -r -x .git work again; diff -r -x .git work "{outside}/copy"
        git -C work rev-list --all --objects | wc -l
        rm -rf home work tree again
        "#,
        root = root.display(),
        outside = outside.path().display(),
    ));
    eprintln!("git: a repository of {} objects", output.trim());
}

const MODULES: usize = 24;

/// Builds and runs a program whose modules each include the previous one. Checks that incremental builds
/// compile only the affected files.
fn sources_are_built(mounted: &Mounted) {
    let directory = mounted.path("build");
    fs::create_dir(&directory).expect("mkdir");
    let write = |name: String, text: String| fs::write(directory.join(name), text).expect("write");
    for module in 0..MODULES {
        write(format!("m{module}.h"), format!("#pragma once\nlong m{module}(long value);\n"));
        let mut text = format!("#include \"m{module}.h\"\n");
        let result = match module.checked_sub(1) {
            Some(before) => {
                let _ = writeln!(text, "#include \"m{before}.h\"");
                format!("m{before}(value) + {module}")
            }
            None => "value".to_owned(),
        };
        let _ = writeln!(text, "long m{module}(long value) {{ return {result}; }}");
        write(format!("m{module}.c"), text);
    }
    let last = MODULES - 1;
    let main = format!(
        "#include \"m{last}.h\"\n#include <stdio.h>\nint main(void) {{ printf(\"%ld\\n\", m{last}(1000)); return 0; }}\n"
    );
    write("main.c".to_owned(), main);
    let rules = "CFLAGS = -O1 -MMD -MP\nOBJECTS = $(patsubst %.c,%.o,$(wildcard m[0-9]*.c))\n\
                 program: main.o library.a\n\tcc -o $@ main.o library.a\n\
                 library.a: $(OBJECTS)\n\trm -f $@ && ar rcs $@ $^\n\
                 -include $(wildcard *.d)\n";
    write("Makefile".to_owned(), rules.to_owned());
    let sum = 1_000 + MODULES * last / 2;
    let compiled = |change: &str| {
        let output = mounted.shell(&format!("cd build && {change} && make -j2 && make -q && ./program"));
        assert_eq!(output.lines().last(), Some(sum.to_string().as_str()), "{output}");
        output.lines().filter(|line| line.contains(" -c ")).count()
    };
    assert_eq!(compiled("true"), MODULES + 1, "everything");
    assert_eq!(compiled("true"), 0, "nothing has changed");
    assert_eq!(compiled("touch m3.h"), 2, "the sources that include m3.h");
    assert_eq!(compiled("sed -i 's/value;/value + 0;/' m0.c"), 1, "one source");
    mounted.shell("rm -r build");
}

/// Copies a tree with all attributes to the mount and back, then updates it in place.
fn copies_are_equal(mounted: &Mounted) {
    let outside = TempDir::fresh();
    let script = format!(
        r#"
        local="{outside}"; remote="$PWD/copies"; mkdir "$local/there"
        cp -r "{sources}" "$local/there/sources"; cd "$local/there"
        ln -s sources/nowhere link; ln sources/lib.rs hard; mkfifo pipe
        printf x > "a name with  spaces
        and a line"; printf y > -n; chmod 4750 hard; mkdir -m 1777 shared
        seq 1 2000000 > large; truncate -s 70000000 sparse; printf end >> sparse
        touch -d @123456789.123456789 sources/lib.rs; chown 12:34 shared
        rsync -aHX --sparse . "$remote/"; rsync -aHX --sparse "$remote/" ../back
        rsync -aHXni --checksum --delete . ../back/; rsync -aHXni --checksum --delete . "$remote/"
        find . -type f -exec cksum {{}} + | sort > ../sums
        (cd ../back; find . -type f -exec cksum {{}} + | sort) | diff ../sums -
        (cd "$remote"; find . -type f -exec cksum {{}} + | sort) | diff ../sums -
        printf changed | dd of=large bs=1 seek=7000000 conv=notrunc status=none; seq 1 9 >> sources/lib.rs
        rm pipe; rsync -aHX --inplace --no-whole-file --delete . "$remote/"
        rsync -aHXni --checksum --delete . "$remote/"; rm -r "$remote"
        "#,
        outside = outside.path().display(),
        sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("src").display(),
    );
    assert_eq!(mounted.shell(&script), "", "nothing differs");
}

/// How often a writer is killed, for each kind of journal.
const WRITERS: u64 = 6;

/// Repeatedly kills a busy writer. The database must stay consistent and contain every acknowledged row.
fn databases_survive_writer_crashes(mounted: &Mounted, journal: &str) {
    let name = format!("{journal}.db");
    let tables = "CREATE TABLE rows(number INTEGER PRIMARY KEY, noise BLOB); CREATE TABLE counter(count INTEGER); \
                  CREATE INDEX by_noise ON rows(noise); INSERT INTO counter VALUES(0);";
    mounted.shell(&format!("sqlite3 {name} 'PRAGMA journal_mode={journal}; {tables}'"));
    let mut count = 0;
    for writer in 0..WRITERS {
        let acknowledged = write_rows(mounted, &name, count + 1, Duration::from_millis(150 + 97 * writer));
        let query = "PRAGMA integrity_check; SELECT count(*) || ' ' || coalesce(max(number), 0) FROM rows; SELECT count FROM counter;";
        let output = mounted.shell(&format!("sqlite3 {name} \"{query}\""));
        let lines: Vec<&str> = output.lines().collect();
        let [integrity, rows, counted] = lines[..] else { panic!("{output}") };
        assert_eq!(integrity, "ok", "{journal}: after writer {writer}");
        assert_eq!(rows, format!("{counted} {counted}"), "{journal}: after writer {writer}");
        count = counted.parse().expect("a number");
        assert!(acknowledged <= count, "{journal}: {acknowledged} was acknowledged, {count} exist");
    }
    eprintln!("sqlite3 with journal_mode={journal}: {count} rows by {WRITERS} writers that were killed");
    assert!(count >= WRITERS, "each writer has committed a row: {count}");
    mounted.shell(&format!("rm {name}*"));
}

/// Inserts rows starting at `first`, one per transaction, and kills the writer `lifetime` after its first
/// commit. Returns the last row reported as committed.
fn write_rows(mounted: &Mounted, database: &str, first: u64, lifetime: Duration) -> u64 {
    let mut writer = Command::new("stdbuf")
        .args(["-oL", "sqlite3", database])
        .current_dir(mounted.point.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("spawn");
    let mut input = writer.stdin.take().expect("piped");
    let output = BufReader::new(writer.stdout.take().expect("piped"));
    let feeder = std::thread::spawn(move || {
        let mut line = "PRAGMA synchronous=FULL; PRAGMA busy_timeout=5000;\n".to_owned();
        for number in first.. {
            let _ = writeln!(
                line,
                "BEGIN; INSERT INTO rows VALUES({number}, randomblob(1500)); UPDATE counter SET count = {number}; \
                 COMMIT; SELECT 'row', {number};"
            );
            if input.write_all(line.as_bytes()).is_err() {
                return;
            }
            line.clear();
        }
    });
    let lines = output.lines().map_while(Result::ok);
    let mut numbers = lines.filter_map(|line| line.strip_prefix("row|")?.parse().ok());
    let committed = numbers.next().expect("a row is committed");
    let reader = std::thread::spawn(move || numbers.last().unwrap_or(committed));
    std::thread::sleep(lifetime);
    writer.kill().expect("kill");
    writer.wait().expect("wait");
    feeder.join().expect("no panic");
    reader.join().expect("no panic")
}

const SAVES: usize = 120;

/// The file's contents at `version`.
fn text_of(version: usize) -> String {
    format!("version {version}\n").repeat(1 + version * 37 % 4_000)
}

/// Saves as editors do: write a temporary file, sync, rename. Readers on either mount must see a complete
/// version, and never an older one than before.
fn saves_are_atomic(mounted: &Mounted) {
    let second = ExtraMount::start(&mounted.cluster, &[]);
    let (file, temporary) = (mounted.path("letter"), mounted.path(".letter.swp"));
    let save = |version: usize| {
        let mut new = fs::File::create(&temporary).expect("create");
        new.write_all(text_of(version).as_bytes()).expect("write");
        new.sync_all().expect("fsync");
        fs::rename(&temporary, &file).expect("rename");
        fs::File::open(mounted.point.path()).and_then(|point| point.sync_all()).expect("fsync directory");
    };
    save(0);
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let watch = |path| {
            let done = &done;
            move || {
                let (mut last, mut seen) = (0, 0);
                while !done.load(Ordering::Relaxed) {
                    let text = fs::read_to_string(&path).expect("the file always exists");
                    let line = text.lines().next().expect("the file is never empty");
                    let version = line.strip_prefix("version ").and_then(|number| number.parse().ok());
                    let version: usize = version.expect("a version");
                    assert!(text == text_of(version), "version {version} is torn");
                    assert!(last <= version, "version {version} after {last}");
                    seen += usize::from(last != version);
                    last = version;
                }
                seen
            }
        };
        let watchers =
            [file.clone(), second.point.path().join("letter")].map(|path| scope.spawn(watch(path)));
        (1..=SAVES).for_each(save);
        done.store(true, Ordering::Relaxed);
        let seen = watchers.map(|watcher| watcher.join().expect("no panic"));
        eprintln!("{SAVES} saves; versions seen on each mount: {seen:?}");
    });
    // The other way to save: rename the old file to a backup, then write a new one.
    let last = mounted.shell(
        "mv letter letter~ && cp -p letter~ letter && sed -i -e '$a last' letter && rm letter~ && tail -n 1 letter",
    );
    assert_eq!(last, "last\n");
    assert!(fs::read_to_string(second.point.path().join("letter")).expect("read").ends_with("\nlast\n"));
    mounted.shell("rm letter");
}
