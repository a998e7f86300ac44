//! Exports on real processes: a mount from a token, a hostile client, and their revocation.

use super::{Mounted, errno};
use crate::binary::{failure, mooseng, stdout};
use crate::support::{self, KillOnDrop, TempDir, WAIT_MAX, wait_until};
use mooseng_client::data::{SliceStore, SliceStoreConfig};
use mooseng_client::{ClientError, Session, SessionConfig};
use mooseng_core::env::{Address, Net};
use mooseng_core::history::View;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, CommitTerms, FileExtent, Name, Op, Query, Refusal, SliceInfo};
use mooseng_core::time::WallTime;
use mooseng_machine::RealEnv;
use mooseng_net::proto::chunk::{ChunkClient, ReadPartRequest};
use mooseng_net::rpc::{CallError, Channel, ChannelConfig, Code};
use rustix::fs::{XattrFlags, setxattr};
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// A client with a directory for credentials of its own, and two mount points.
struct Laptop {
    files: TempDir,
    points: [TempDir; 2],
}

impl Laptop {
    fn new() -> Self {
        Self { files: TempDir::fresh(), points: [TempDir::fresh(), TempDir::fresh()] }
    }

    /// Grants an export, and mounts it with the command that the grant prints.
    fn start(mounted: &Mounted, grant: &str) -> Self {
        let laptop = Self::new();
        let arguments: Vec<&str> = ["export", "create"].into_iter().chain(grant.split(' ')).collect();
        let printed = mounted.cluster.run_ok(&arguments);
        let token = printed.split(' ').find(|word| word.starts_with("mooseng1.")).expect("a token");
        // This attempt uses the token, and then cannot listen.
        assert!(!laptop.mount(&[token, "--http", "192.0.2.1:9"], 0).status.success());
        assert!(laptop.files.path().join("mount.pem").exists());
        let line = stdout(laptop.mount(&[token, "--background"], 0));
        assert!(!laptop.files.path().join("mount.pem.old").exists());
        assert!(line.starts_with(&format!("{} is mounted at ", arguments[3])), "{line}");
        assert!(!laptop.mount(&[token, "--background"], 1).status.success(), "a token works once");
        laptop
    }

    fn mount(&self, arguments: &[&str], point: usize) -> Output {
        self.command(arguments, point).output().expect("the binary starts")
    }

    fn command(&self, arguments: &[&str], point: usize) -> Command {
        let mut command = mooseng(&["mount", arguments[0], self.points[point].as_str()]);
        command.args(&arguments[1..]).args(["--state", self.files.as_str()]);
        command.arg("--log-file").arg(self.files.path().join("log"));
        command.env("MOOSENG_CREDENTIALS", self.files.path());
        command
    }

    fn path(&self, name: &str) -> PathBuf {
        self.points[0].path().join(name)
    }
}

impl Drop for Laptop {
    fn drop(&mut self) {
        self.points.iter().for_each(|point| _ = unmount(point.path(), UnmountFlags::DETACH));
    }
}

fn owner(path: &Path) -> (u32, u32, u32) {
    fs::metadata(path).map(|attr| (attr.uid(), attr.gid(), attr.mode() & 0o7_777)).expect("stat")
}

#[test]
fn an_export_confines_its_mount_until_it_is_revoked() {
    Mounted::start("an_export_confines_its_mount_until_it_is_revoked")
        .into_iter()
        .for_each(confine_and_revoke);
}

#[test]
fn an_export_confines_its_mount_in_all_groups() {
    Mounted::start_with("an_export_confines_its_mount_in_all_groups", 3, &super::groups::OPTIONS)
        .into_iter()
        .for_each(confine_and_revoke);
}

fn capabilities_are_squashed(mounted: &Mounted, laptop: &Laptop) {
    let printed = mounted.shell(&format!(
        "install -m 777 /dev/null home/anna/program; setcap cap_net_raw=ep home/anna/program; cd {}
         all=+dac_override,+chown,+fowner,+setfcap
         for call in 'cat secret' 'chown 7 secret' 'chmod 666 secret' 'setcap cap_chown=ep program'; do
             if setpriv --reuid 7 --inh-caps $all --ambient-caps $all $call; then echo $call; fi
         done
         getcap program; echo 1<>program; getcap program; rm program",
        laptop.points[0].as_str()
    ));
    assert_eq!(printed, "program cap_net_raw=ep\n");
}

fn confine_and_revoke(mounted: Mounted) {
    mounted.shell(
        "mkdir -p home/anna/photos home/bob
         dd if=/dev/urandom of=home/bob/diary bs=200000 count=1 status=none; cd home/anna
         echo cat > photos/cat; chown -R 1000:1000 .; chmod 777 .; echo key > secret; chmod 600 secret
         mkdir -p closed/below; chmod 700 closed",
    );
    let laptop = Laptop::start(&mounted, "laptop /home/anna rw squash=root");
    root_is_squashed(&mounted, &laptop);
    capabilities_are_squashed(&mounted, &laptop);
    later_mounts_stay_inside(&laptop);
    a_directory_that_has_left_is_not_empty(&mounted, &laptop);
    a_hostile_client_reaches_nothing_outside(&mounted, &laptop);
    a_partial_copy_shows_only_its_range(&mounted, &laptop);
    all_users_are_squashed(&mounted);
    denied_operations_fail(&mounted);
    let listed = &mounted.cluster.json(&["export", "ls"])["exports"][0];
    assert_eq!((&listed["name"], &listed["path"]), (&"laptop".into(), &"/home/anna".into()));
    let principal = listed["principal"].as_str().expect("a principal");
    assert!(mounted.cluster.run_ok(&["cluster", "session", "ls"]).contains(principal));

    mounted.cluster.run_ok(&["export", "rm", "laptop"]);
    assert!(!mounted.cluster.run_ok(&["cluster", "session", "ls"]).contains(principal));
    let again = Laptop::start(&mounted, "laptop /home/anna");
    wait_until("reads fail with EACCES", || errno(fs::read(laptop.path("photos/cat"))) == Some(13));
    assert_eq!(errno(fs::write(laptop.path("late"), "")), Some(13), "EACCES");
    assert_eq!(fs::read_to_string(again.path("photos/cat")).expect("read"), "cat\n");
    assert_eq!(errno(fs::write(again.path("late"), "")), Some(30), "EROFS");
    drop((laptop, again));
    a_revoked_operator_is_refused(&mounted);
    mounted.stop();
}

/// The mount is soft, so that the test ends if it takes the refusals for an outage.
fn a_revoked_operator_is_refused(mounted: &Mounted) {
    let (laptop, printed) = (Laptop::new(), mounted.cluster.run_ok(&["token", "create", "operator/anna"]));
    let token = printed.split_whitespace().find(|word| word.starts_with("mooseng1.")).expect("a token");
    let file = format!("{}/anna.pem", laptop.files.as_str());
    stdout(mooseng(&["token", "redeem", token, "--out", &file]).output().expect("the binary starts"));
    let source = format!("{}:/box", mounted.cluster.addresses());
    stdout(laptop.mount(&[&source, "--background", "--credential", &file, "--soft"], 0));
    let path = laptop.path("late");
    let change = || fs::create_dir(&path).and_then(|()| fs::remove_dir(&path));
    change().expect("the operator is admitted");
    mounted.cluster.run_ok(&["security", "credential", "revoke", "operator/anna", "--yes"]);
    wait_until("changes fail with EACCES", || errno(change()) == Some(13));
}

fn root_is_squashed(mounted: &Mounted, laptop: &Laptop) {
    assert_eq!(errno(fs::read(laptop.path("secret"))), Some(13), "EACCES");
    let top = laptop.points[0].as_str();
    mounted.shell(&format!(
        "cp home/bob/diary {top}/copy; truncate -s 100000 {top}/copy; chmod 4755 {top}/copy
         cmp -n 100000 home/bob/diary home/anna/copy; cmp {top}/copy home/anna/copy
         if mknod {top}/disk b 8 0; then exit 1; fi
         setpriv --reuid=1000 --regid=1000 --clear-groups sh -ec 'cd {top}; mkdir -m 700 own; cp -a photos own; ls -laR own'"
    ));
    assert_eq!(owner(&mounted.path("home/anna/copy")), (65_534, 65_534, 0o755));
    assert_eq!(owner(&mounted.path("home/anna/own")), (1_000, 1_000, 0o700));
    mounted.shell("cd home/anna; touch tool; chown 65534:65534 tool; chmod 6600 tool");
    let entry = |tag| [tag, 0, 7, 0, 255, 255, 255, 255];
    let acl = [&[2, 0, 0, 0], [1, 4, 32].map(entry).as_flattened()].concat();
    setxattr(laptop.path("tool"), "system.posix_acl_access", &acl, XattrFlags::empty()).expect("setxattr");
    assert_eq!(owner(&mounted.path("home/anna/tool")), (65_534, 65_534, 0o777));
}

/// A backup would take an empty listing for the removal of all files.
fn a_directory_that_has_left_is_not_empty(mounted: &Mounted, laptop: &Laptop) {
    mounted.shell("mkdir -p home/anna/leaving/full home/anna/removed");
    let mut listing = fs::read_dir(laptop.path("leaving")).expect("opendir");
    let printed = mounted.shell(&format!(
        "top=$PWD; cd {0}/leaving; mv $top/home/anna/leaving $top/left; ls 2>/dev/null || echo fails
         cd {0}/removed; rmdir ../removed; ls",
        laptop.points[0].as_str()
    ));
    assert_eq!(printed, "fails\n");
    assert_eq!(listing.next().and_then(errno), Some(116), "ESTALE");
}

fn later_mounts_stay_inside(laptop: &Laptop) {
    // Without the flag, a mount on this computer would get the credential of `up`.
    let file = laptop.files.path().join("mount.pem");
    let mount =
        |source| laptop.mount(&[source, "--background", "--credential", file.to_str().expect("UTF-8")], 1);
    let (_, line) = failure(mount("mooseng:/home/bob"));
    assert!(line.contains("/home/bob: is outside this credential's export; specify /home/anna"), "{line}");
    stdout(mount("mooseng:/home/anna/photos"));
    assert_eq!(fs::read_to_string(laptop.points[1].path().join("cat")).expect("read"), "cat\n");
}

fn all_users_are_squashed(mounted: &Mounted) {
    let phone = Laptop::start(mounted, "phone /home/anna/own rw squash=all uid=1000 gid=1000");
    let script = format!("cd {}; umask 077; echo a > new; echo b >> new; cat new", phone.points[0].as_str());
    assert_eq!(
        mounted.shell(&format!("setpriv --reuid=7 --regid=8 --clear-groups sh -ec '{script}'")),
        "a\nb\n"
    );
    assert_eq!(owner(&mounted.path("home/anna/own/new")), (1_000, 1_000, 0o600));
}

fn denied_operations_fail(mounted: &Mounted) {
    mounted.shell("mkdir -p box/empty; echo old > box/old");
    let options = "rw squash=none deny=unlink:rmdir:move:read:truncate";
    let scanner = Laptop::start(mounted, &format!("scanner /box {options}"));
    assert!(mounted.cluster.run_ok(&["export", "ls"]).contains(options));
    let path = |name| scanner.path(name);
    fs::write(path("new"), "new").expect("write");
    fs::rename(path("new"), path("scan")).expect("rename");
    fs::create_dir(path("other")).expect("mkdir");
    let results = [
        fs::read(path("old")).map(drop),
        fs::write(path("old"), ""),
        fs::remove_file(path("old")),
        fs::rename(path("scan"), path("old")),
        fs::rename(path("scan"), path("empty/scan")),
        fs::remove_dir(path("empty")),
        fs::rename(path("other"), path("empty")),
    ];
    assert_eq!(results.map(errno), [Some(1); 7], "EPERM");
    assert_eq!(mounted.shell("cat box/old box/scan"), "old\nnew");
}

/// A session of the operator, and one with the laptop's credential.
async fn sessions(mounted: &Mounted, laptop: &Laptop) -> (Session, RealEnv, Session) {
    let config =
        SessionConfig { operation_timeout: WAIT_MAX, ..SessionConfig::new(mounted.cluster.servers()) };
    let operator =
        Session::open(&mounted.cluster.env("operator.pem"), config.clone()).await.expect("a session");
    let env = RealEnv::without_disk().expect("an Env");
    let credential =
        mooseng::credentials::load(&laptop.files.path().join("mount.pem")).expect("a credential");
    env.net().adopt(&credential).expect("adopt");
    let session = Session::open(&env, config).await.expect("a session");
    (operator, env, session)
}

fn inode_of(mounted: &Mounted, path: &str) -> InodeId {
    InodeId::from_raw(fs::metadata(mounted.path(path)).expect("stat").ino()).expect("an inode")
}

/// A whole copy keeps sharing its slice.
fn a_partial_copy_shows_only_its_range(mounted: &Mounted, laptop: &Laptop) {
    // A copy by reference needs both files in one group.
    mounted.shell("cd home/bob; touch part whole; mv part whole ../anna");
    let (source, parent) = (inode_of(mounted, "home/bob/diary"), inode_of(mounted, "home/anna"));
    let diary = fs::read(mounted.path("home/bob/diary")).expect("read");
    let runtime = support::runtime();
    let (operator, _env, session) = runtime.block_on(sessions(mounted, laptop));
    let ask = |session: &Session, query| runtime.block_on(session.query(&query)).expect("a reply").outcome;
    let slices = |session, inode| match ask(session, Query::Map { inode, offset: 0, length: 1 << 20 }) {
        Ok(Answer::Map { slices, .. }) => slices,
        other => panic!("{other:?}"),
    };
    for (name, length, is_shared) in [("whole", 200_000, true), ("part", 150_000, false)] {
        let inode = inode_of(mounted, &format!("home/anna/{name}"));
        let copy =
            Op::CopyRange { source, source_view: View::Live, source_offset: 0, inode, offset: 0, length };
        runtime.block_on(operator.mutate(&copy)).expect("a reply").outcome.expect("a copy by reference");
        assert!(fs::read(laptop.path(name)).expect("read") == diary[..length as usize]);
        ask(&session, Query::Lookup { parent, name: Name::new(name).expect("a name") }).expect("its tag");
        let shown = slices(&session, inode);
        assert_eq!(shown.iter().map(|info| u64::from(info.length)).sum::<u64>(), length);
        assert_eq!(shown == slices(&operator, source), is_shared);
    }
}

/// It has the laptop's credential, and knows the numbers of all inodes and slices.
fn a_hostile_client_reaches_nothing_outside(mounted: &Mounted, laptop: &Laptop) {
    let inode = |path| inode_of(mounted, path);
    let (home, bob, diary, anna) =
        (inode("home"), inode("home/bob"), inode("home/bob/diary"), inode("home/anna"));
    let map = Query::Map { inode: diary, offset: 0, length: 1 };
    support::runtime().block_on(async {
        let (operator, env, session) = sessions(mounted, laptop).await;
        let stale = |result: Result<_, ClientError>| result == Ok(Err(Refusal::Stale));
        let listings =
            [InodeId::ROOT, home, bob].map(|directory| Query::ReadDir { directory, cookie: 0, limit: 9 });
        for query in listings.into_iter().chain([Query::GetAttr { inode: diary }, map.clone()]) {
            assert!(stale(session.query(&query).await.map(|reply| reply.outcome)), "{query:?}");
        }
        let name = Name::new("diary").expect("a name");
        for op in [
            Op::Link { inode: diary, parent: anna, name: name.clone() },
            Op::Unlink { parent: bob, name, expected: None },
        ] {
            assert!(stale(session.mutate(&op).await.map(|reply| reply.outcome)), "{op:?}");
        }
        let below = Query::ReadDir { directory: inode("home/anna/closed/below"), cookie: 0, limit: 9 };
        assert_eq!(session.query(&below).await.expect("a reply").outcome, Err(Refusal::AccessDenied));
        let parent = session.query(&Query::Parent { directory: anna }).await.expect("a reply");
        assert_eq!(parent.outcome, Ok(Answer::Parent(anna)));
        let Ok(Answer::Map { slices, .. }) = operator.query(&map).await.expect("a reply").outcome else {
            panic!()
        };
        let read = ReadPartRequest { slice: slices[0].slice.raw(), length: 1, ..Default::default() };
        let servers = session.chunk_servers().await.expect("a reply").servers;
        assert!(!servers.is_empty());
        for server in servers {
            let client =
                ChunkClient::new(Channel::new(&env, Address::new(server.address), ChannelConfig::default()));
            let reply = client.read(&read, env.clock().now() + WAIT_MAX).await;
            assert!(
                matches!(&reply, Err(CallError::Status(status)) if status.code == Code::Denied),
                "{reply:?}"
            );
        }
    });
}

/// Commits one slice with a false length, and one without parts. Returns the refusals.
async fn commit_false_parts(env: &RealEnv, session: &Session, parent: InodeId) -> Vec<Refusal> {
    let run = async |op| session.mutate(&op).await.expect("a reply").outcome;
    let store = SliceStore::new(env, SliceStoreConfig::default(), session.clone());
    let lookup = |name| Query::Lookup { parent, name: Name::new(name).expect("a name") };
    let mut refusals = Vec::new();
    for name in ["absent", "short"] {
        let found = session.query(&lookup(name)).await.expect("a reply").outcome;
        let Ok(Answer::Attr(Attr { inode, class, .. })) = found else { panic!("{found:?}") };
        let Ok(Answer::Slices { first, .. }) = run(Op::GrantSlices { inode, count: 2 }).await else {
            panic!()
        };
        let stored = store.write_slice(first, class, vec![7; 100].into()).await.expect("stored");
        let slice = if name == "short" { first } else { first.plus(1).expect("granted") };
        let slices = vec![SliceInfo { slice, length: 200, plain_length: 200, ..stored }];
        let extents = vec![FileExtent { offset: 0, length: 200, slice, slice_offset: 0 }];
        let commit = Op::Commit { inode, slices, extents, mtime: WallTime(1), terms: CommitTerms::default() };
        refusals.extend(run(commit).await.err());
    }
    refusals
}

#[test]
fn status_names_a_file_with_false_parts() {
    let Some(mounted) = Mounted::start("status_names_a_file_with_false_parts") else { return };
    mounted.shell("mkdir box; touch box/absent box/short");
    let laptop = Laptop::start(&mounted, "laptop /box rw squash=none");
    let parent = inode_of(&mounted, "box");
    support::runtime().block_on(async {
        let (operator, env, tenant) = sessions(&mounted, &laptop).await;
        assert_eq!(commit_false_parts(&env, &tenant, parent).await, [Refusal::NotStored; 2]);
        assert_eq!(commit_false_parts(&mounted.cluster.env("operator.pem"), &operator, parent).await, []);
    });
    let listed = || mounted.cluster.run_ok(&["file", "find", "--incomplete"]);
    wait_until("the leader finds both files", || listed().lines().count() == 2);
    let status = || String::from_utf8(mounted.cluster.run(&["status"]).stdout).expect("UTF-8");
    wait_until("`status` names one", || status().contains("/box/"));
    mounted.cluster.run_ok(&["export", "rm", "laptop"]);
    mounted.shell("rm box/absent box/short; sync box");
    mounted.cluster.run_ok(&["trash", "purge", "/box", "--yes"]);
    wait_until("no slice lacks parts", || status().contains(" 0 unreadable") && listed().is_empty());
    drop(laptop);
    mounted.stop();
}

#[test]
fn an_operator_lists_the_valid_tokens_and_credentials() {
    let Some(mounted) = Mounted::start("an_operator_lists_the_valid_tokens_and_credentials") else { return };
    let cluster = &mounted.cluster;
    let laptop = Laptop::start(&mounted, "laptop /");
    cluster.run_ok(&["token", "create", "reader/grafana"]);
    let listed = cluster.json(&["token", "ls"]);
    // `up` also creates a sign-in for the console, at a time of its own.
    let tokens = listed["tokens"].as_array().expect("a list");
    let tokens: Vec<_> = tokens.iter().filter(|one| one["admits"] != "a sign-in of operator/admin").collect();
    let [token] = tokens[..] else { panic!("{listed}") };
    assert!(token["admits"] == "reader/grafana" && token["uses_left"] == 1, "{token}");
    let listed = cluster.json(&["security", "credential", "ls"]);
    let credentials = listed["credentials"].as_array().expect("a list");
    let clients: Vec<_> = credentials.iter().filter(|one| one["host"].is_null()).collect();
    assert!(
        clients.len() == 1 && clients[0]["export"] == "/" && clients[0]["expires"].is_string(),
        "{listed}"
    );
    drop(laptop);
    cluster.run_ok(&["token", "rm", token["id"].as_str().expect("an ID")]);
    cluster.run_ok(&["export", "rm", "laptop"]);
    let text = cluster.run_ok(&["security", "credential", "ls"]) + &cluster.run_ok(&["token", "ls"]);
    assert!(text.contains("meta/1") && !text.contains("grafana") && !text.contains("laptop"), "{text}");
    mounted.stop();
}

#[test]
fn commands_take_the_credential_of_an_export() {
    let Some(mounted) = Mounted::start("commands_take_the_credential_of_an_export") else { return };
    mounted.shell("mkdir -p home/anna; dd if=/dev/urandom of=home/anna/file bs=200000 count=1 conv=fsync");
    let laptop = Laptop::start(&mounted, "laptop /home/anna rw squash=none");
    let credential = format!("{}/mount.pem", laptop.files.as_str());
    let run = |line: &str| {
        mounted.cluster.run(&Vec::from_iter(line.split(' ').chain(["--credential", &credential])))
    };
    wait_until("`du` counts the file", || stdout(run("file du /home/anna --json")).contains("200000"));
    assert!(stdout(run("file show -v /home/anna/file")).contains("2 parts alive"));
    stdout(run("debug ns mkdir -p /home/anna/a/b"));
    assert!(mounted.path("home/anna/a/b").is_dir());
    for outside in ["file du /home", "debug ns mkdir /other"] {
        assert!(failure(run(outside)).1.contains("is outside this credential's export"), "{outside}");
    }
    let (code, line) = failure(run("status"));
    assert!(code == Some(3) && line.contains("may not do this"), "{line}");
    drop(laptop);
    mounted.stop();
}

#[test]
fn a_mount_from_a_token_stays_in_the_foreground() {
    let Some(mounted) = Mounted::start("a_mount_from_a_token_stays_in_the_foreground") else { return };
    mounted.shell("touch file");
    let printed = mounted.cluster.run_ok(&["export", "create", "laptop", "/"]);
    let token = printed.split(' ').find(|word| word.starts_with("mooseng1.")).expect("a token");
    let laptop = Laptop::new();
    let mut process = KillOnDrop(laptop.command(&[token], 0).spawn().expect("the binary starts"));
    wait_until("it has mounted", || laptop.path("file").exists());
    kill_process(Pid::from_child(&process.0), Signal::INT).expect("a child");
    assert!(process.0.wait().expect("wait").success());
    assert!(!laptop.path("file").exists(), "Ctrl-C unmounts");
    assert!(!laptop.mount(&[token, "--background"], 1).status.success(), "a token works once");
    mounted.stop();
}
