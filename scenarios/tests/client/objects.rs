//! The rules of S3, with two servers and a mount on a cluster of two groups. The scenario `objects` adds faults.

use crate::cluster::{add_chunk_servers, add_idle_node, add_metadata_groups, metadata_addresses};
use futures::future::{join, join_all};
use mooseng_client::SessionConfig;
use mooseng_client::mount::{AccessMode, Mount, MountConfig, NewFile, WriteMode};
use mooseng_core::class::{FileClass, StorageClass};
use mooseng_core::env::{Env, sleep};
use mooseng_core::history::Retention;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Attr, AttrChange, Caller, Limit, Name, Op, QuotaLimits, Target, XattrMode, XattrName,
};
use mooseng_core::random::Rng;
use mooseng_objects::{
    ByteRange, Completion, Condition, Config, Error, Etag, ListRequest, Location, Metadata, ObjectInfo,
    Objects, Reader, Writer,
};
use mooseng_sim_machine::{MachineConfig, Sim};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const BUCKET: &str = "bucket";
const PART_BYTES: usize = 100_000;
const AGE: Duration = Duration::from_secs(60);

struct World {
    env: Env,
    first: Objects,
    /// Its cache holds only a few names.
    second: Objects,
    mount: Mount,
}

async fn open_mount(env: &Env) -> Mount {
    Mount::open(env, MountConfig::new(SessionConfig::new(metadata_addresses()))).await.unwrap()
}

fn run<F: Future<Output = ()> + Send + 'static>(story: impl FnOnce(World) -> F) {
    let mut sim = Sim::new(1, MachineConfig::calm());
    add_metadata_groups(&mut sim, 2, |_| {});
    add_chunk_servers(&mut sim, &metadata_addresses());
    let node = add_idle_node(&mut sim, "client");
    let env = sim.env(node);
    let start = async move {
        let config = Config {
            part_bytes_min: PART_BYTES as u64,
            read_bytes: 50_000,
            leftover_age: AGE,
            upload_age: AGE,
            ..Config::default()
        };
        let first = Objects::new(&env, Arc::new(open_mount(&env).await), config.clone());
        let second =
            Objects::new(&env, Arc::new(open_mount(&env).await), Config { names_bytes_max: 300, ..config });
        let mount = open_mount(&env).await;
        sleep(&env, Duration::from_secs(3)).await;
        first.create_bucket(BUCKET).await.unwrap();
        World { env, first, second, mount }
    };
    let world = sim.run(node, Duration::from_secs(60), start).expect("the mounts open");
    sim.run(node, Duration::from_secs(600), story(world)).expect("the story ends");
}

impl World {
    /// A path in the bucket, as the mount sees it.
    async fn find(&self, path: &str) -> Attr {
        let mut found = self.mount.lookup(&Caller::ROOT, InodeId::ROOT, name(BUCKET)).await.unwrap();
        for part in path.split_terminator('/') {
            found = self.mount.lookup(&Caller::ROOT, found.inode, name(part)).await.unwrap();
        }
        found
    }

    async fn names(&self, path: &str) -> Vec<String> {
        let directory = self.mount.opendir(&Caller::ROOT, self.find(path).await.inode, true).await.unwrap();
        let entries = self.mount.readdir(directory, 2, 1_000).await.unwrap();
        let mut names =
            Vec::from_iter(entries.iter().map(|entry| String::from_utf8_lossy(&entry.name).into_owned()));
        names.sort();
        names
    }

    /// Overwrites the beginning of a file at the top of the bucket.
    async fn write(&self, file: &str, bytes: &[u8]) {
        let new = NewFile::plain(self.find("").await.inode, name(file));
        let mode = AccessMode { write: true, ..AccessMode::default() };
        let (_, handle) = self.mount.create(&Caller::ROOT, new, mode).await.unwrap();
        self.mount.write(handle, 0, bytes, WriteMode::default()).await.unwrap();
        self.mount.release(handle).await.unwrap();
    }
}

fn name(text: &str) -> Name {
    Name::new(text.to_owned()).unwrap()
}

fn at(key: &str) -> Location {
    Location::new(BUCKET, key).unwrap()
}

/// Stands for the MD5. The contents of these tests differ in their first bytes.
fn etag(bytes: &[u8]) -> Etag {
    Etag::md5(std::array::from_fn(|index| bytes.get(index).copied().unwrap_or(0)))
}

fn pattern(seed: u8, length: usize) -> Vec<u8> {
    (0..length).map(|index| seed.wrapping_add((index % 251) as u8)).collect()
}

async fn fill(mut writer: Writer, bytes: &[u8], condition: &Condition) -> Result<ObjectInfo, Error> {
    writer.write(bytes).await?;
    writer.finish(Some(etag(bytes)), Metadata::default(), condition).await
}

async fn put_if(
    server: &Objects,
    key: &str,
    bytes: &[u8],
    condition: &Condition,
) -> Result<ObjectInfo, Error> {
    fill(server.put(&at(key)).await?, bytes, condition).await
}

async fn put(server: &Objects, key: &str, bytes: &[u8]) -> Result<ObjectInfo, Error> {
    put_if(server, key, bytes, &Condition::None).await
}

async fn delete(server: &Objects, key: &str) {
    server.delete(&at(key), &Condition::None).await.unwrap();
}

async fn read(mut reader: Reader) -> Result<Vec<u8>, Error> {
    let mut all = Vec::new();
    while let Some(piece) = reader.next().await? {
        all.extend_from_slice(&piece);
    }
    Ok(all)
}

async fn get(server: &Objects, key: &str) -> Result<Vec<u8>, Error> {
    read(server.get(&at(key)).await?).await
}

/// All keys and common prefixes. The servers take turns.
async fn list(world: &World, mut request: ListRequest) -> Vec<String> {
    let mut all = Vec::new();
    for turn in 0.. {
        let server = if turn % 2 == 0 { &world.second } else { &world.first };
        let page = server.list(BUCKET, &request).await.unwrap();
        let mut keys = page.prefixes;
        keys.extend(page.objects.into_iter().map(|(key, _)| key));
        keys.sort();
        assert!(keys.len() == request.keys_max || page.next.is_none());
        all.extend(keys);
        let Some(next) = page.next else { break };
        assert_eq!(Some(&next.marker), all.last());
        request.token = Some(next.token);
    }
    all
}

fn everything() -> ListRequest {
    ListRequest { keys_max: 1_000, ..ListRequest::default() }
}

#[test]
fn an_object_and_a_file_are_the_same() {
    run(|world| async move {
        for length in [0, 10, 300_000] {
            let bytes = pattern(1, length);
            let info = put(&world.first, "file", &bytes).await.unwrap();
            assert_eq!(world.first.mount().write_behind_stats().queued, 0);
            assert_eq!(world.second.head(&at("file")).await, Ok(info));
            assert!(get(&world.second, "file").await.unwrap() == bytes);
            assert_eq!(world.find("file").await.size, length as u64);
        }
        let mut reader = world.first.get(&at("file")).await.unwrap();
        reader.next().await.unwrap();
        world.write("file", b"other").await;
        assert_eq!(read(reader).await.err(), Some(Error::Changed));
        assert!(get(&world.first, "file").await.unwrap().starts_with(b"other"));

        let before = world.first.head(&at("file")).await.unwrap();
        assert_eq!(before.etag.parts, 1);
        let tags = BTreeMap::from([("colour".to_owned(), "red".to_owned())]);
        world.first.set_tags(&at("file"), tags.clone()).await.unwrap();
        let metadata = Metadata { tags, ..Metadata::default() };
        assert_eq!(world.second.head(&at("file")).await, Ok(ObjectInfo { metadata, ..before }));
    });
}

#[test]
fn a_reader_keeps_an_object_that_is_replaced() {
    run(|world| async move {
        let old = pattern(1, 300_000);
        put(&world.first, "a/key", &old).await.unwrap();
        let reader = world.second.get(&at("a/key")).await.unwrap();
        put(&world.first, "a/key", b"new").await.unwrap();
        delete(&world.first, "a/key").await;
        sleep(&world.env, Duration::from_secs(20)).await;
        assert!(read(reader).await.unwrap() == old);
    });
}

#[test]
fn directories_come_and_go_with_their_keys() {
    run(|world| async move {
        let World { first, second, .. } = &world;
        put(first, "a/b/c", b"1").await.unwrap();
        assert_eq!(put(second, "a/b", b"2").await, Err(Error::PathConflict));
        assert_eq!(put(second, "a/b/c/d", b"2").await, Err(Error::PathConflict));
        assert_eq!(second.head(&at("a/")).await, Err(Error::NoSuchKey));
        assert_eq!(second.head(&at("a")).await, Err(Error::NoSuchKey));
        put(second, "a/", b"").await.unwrap();
        delete(second, "a/b/c").await;
        assert_eq!(list(&world, everything()).await, ["a/"]);
        assert_eq!(first.delete_bucket(BUCKET).await, Err(Error::BucketNotEmpty));
        delete(first, "a/").await;
        assert_eq!(world.names("").await, [""; 0]);

        let parent = world.find("").await.inode;
        let mkdir = Op::Mkdir { parent, name: name("kept"), mode: 0o755, umasked: 0, uid: 0, gid: 0 };
        world.mount.change(&Caller::ROOT, &mkdir).await.unwrap();
        put(first, "kept/made/key", b"1").await.unwrap();
        delete(first, "kept/made/key").await;
        assert_eq!(world.names("kept").await, [""; 0]);

        drop(first.put(&at("kept/made/dropped")).await.unwrap());
        sleep(&world.env, Duration::from_secs(1)).await;
        assert_eq!(world.names("kept").await, [""; 0]);
    });
}

fn three_copies() -> FileClass {
    FileClass::Plain(StorageClass::copies(3).unwrap())
}

#[test]
fn a_directory_with_settings_outlasts_its_keys() {
    let settings: [fn(InodeId) -> Op; 6] = [
        |inode| Op::SetClass { inode, class: three_copies() },
        |inode| Op::SetAttr { inode, change: AttrChange { mode: Some(0o700), ..AttrChange::default() } },
        |inode| Op::SetAttr { inode, change: AttrChange { gid: Some(7), ..AttrChange::default() } },
        |inode| Op::SetXattr {
            inode,
            name: XattrName::new("user.a").unwrap(),
            value: "b".into(),
            mode: XattrMode::Set,
        },
        |directory| Op::SetRetention { directory, retention: Retention(77) },
        |directory| {
            let inodes = Limit { soft: None, hard: Some(9) };
            Op::SetQuota { directory, limits: QuotaLimits { inodes, ..QuotaLimits::default() } }
        },
    ];
    run(|world| async move {
        for (number, setting) in settings.into_iter().enumerate() {
            let path = format!("{number}/");
            put(&world.first, &format!("{path}a/key"), b"1").await.unwrap();
            let inode = world.find(&path).await.inode;
            world.mount.change(&Caller::ROOT, &setting(inode)).await.unwrap();
            // A subdirectory would now get another class or retention.
            delete(&world.first, &format!("{path}a/key")).await;
            if let Some(parent) = world.names(&path).await.pop().map(|_| inode) {
                world.mount.change(&Caller::ROOT, &Op::Rmdir { parent, name: name("a") }).await.unwrap();
            }
            delete(&world.second, &path).await;
            assert_eq!(put(&world.first, &number.to_string(), b"1").await, Err(Error::PathConflict));
            assert_eq!(world.first.delete_bucket(BUCKET).await, Err(Error::BucketNotEmpty));
            assert_eq!(world.find(&path).await.inode, inode);
        }
    });
}

#[test]
fn an_object_has_the_class_of_its_directory() {
    run(|world| async move {
        put(&world.first, "a/", b"").await.unwrap();
        let writer = world.first.put(&at("a/key")).await.unwrap();
        let inode = world.find("a").await.inode;
        world.mount.change(&Caller::ROOT, &Op::SetClass { inode, class: three_copies() }).await.unwrap();
        assert_eq!(fill(writer, b"1", &Condition::None).await, Err(Error::Contended));
        let id = world.first.create_upload(&at("a/b/key"), Metadata::default()).await.unwrap();
        fill(world.first.put_part(&at("a/b/key"), &id, 1).await.unwrap(), b"1", &Condition::None)
            .await
            .unwrap();
        assert_eq!(world.find(&format!("a/b/.s3-{id}/00001")).await.class, three_copies());
        world.second.abort_upload(&at("a/b/key"), &id).await.unwrap();
        assert_eq!(world.names("a").await, [".s3-object"]);
    });
}

#[test]
fn a_reader_distinguishes_an_append_from_a_rewrite() {
    run(|world| async move {
        world.write("log", &pattern(1, 200_000)).await;
        for (seed, size, expected) in [(1, 210_000, Ok(200_000)), (2, 220_000, Err(Error::Changed))] {
            let mut reader = world.first.get(&at("log")).await.unwrap();
            let first = reader.next().await.unwrap().unwrap();
            world.write("log", &pattern(seed, size)).await;
            assert_eq!(read(reader).await.map(|rest| first.len() + rest.len()), expected);
        }
    });
}

#[test]
fn uploads_are_listed_by_key_across_directories() {
    run(|world| async move {
        let mut keys = Vec::from_iter((0..40).map(|number| format!("d{number}/e/key")));
        keys.extend(["d1".to_owned() + "-key", "d1/key".to_owned(), "top".to_owned()]);
        for key in &keys {
            world.first.create_upload(&at(key), Metadata::default()).await.unwrap();
        }
        keys.sort();
        for prefix in ["", "d1", "d1/", "d1/e/key", "x/", "../"] {
            let page = world.second.list_uploads(BUCKET, prefix, "", None, 100).await.unwrap();
            let expected = keys.iter().filter(|key| key.starts_with(prefix));
            assert!(page.uploads.iter().map(|upload| &upload.key).eq(expected), "{prefix}: {page:?}");
        }
        world.second.delete_bucket(BUCKET).await.unwrap();
    });
}

#[test]
fn a_put_survives_the_removal_of_its_directory() {
    async fn churn(server: &Objects, key: &str) {
        for round in 0..40 {
            put(server, key, &[round]).await.unwrap();
            assert_eq!(get(server, key).await, Ok(vec![round]));
            delete(server, key).await;
        }
    }
    run(|world| async move {
        join(churn(&world.first, "a/b/one"), churn(&world.second, "a/b/")).await;
        assert_eq!(world.names("").await, [""; 0]);
    });
}

#[test]
fn symbolic_links_are_neither_shown_nor_followed() {
    run(|world| async move {
        put(&world.first, "real/key", b"1").await.unwrap();
        let parent = world.find("").await.inode;
        let link =
            Op::Symlink { parent, name: name("link"), target: Target::new("real").unwrap(), uid: 0, gid: 0 };
        world.mount.change(&Caller::ROOT, &link).await.unwrap();
        for key in ["link", "link/key"] {
            assert_eq!(get(&world.first, key).await, Err(Error::NoSuchKey));
            assert_eq!(put(&world.first, key, b"2").await, Err(Error::PathConflict));
            delete(&world.first, key).await;
        }
        assert_eq!(list(&world, everything()).await, ["real/key"]);
        assert_eq!(world.names("").await, ["link", "real"]);
    });
}

#[test]
fn one_conditional_writer_wins() {
    async fn race(world: &World, round: u8, condition: &Condition) -> Condition {
        let contents = Vec::from_iter((0..16).map(|writer| [round, writer]));
        let mut puts = Vec::new();
        for (index, bytes) in contents.iter().enumerate() {
            puts.push(put_if([&world.first, &world.second][index % 2], "a/key", bytes, condition));
        }
        let mut results = join_all(puts).await;
        results.retain(|result| *result != Err(Error::PreconditionFailed));
        let [Ok(winner)] = &results[..] else { panic!("{results:?}") };
        assert_eq!(etag(&get(&world.second, "a/key").await.unwrap()), winner.etag);
        Condition::Matches(format!("\"{}\"", winner.etag))
    }
    run(|world| async move {
        let older = race(&world, 1, &Condition::Absent).await;
        let newer = race(&world, 2, &older).await;
        assert_eq!(world.names("a").await, ["key"]);
        assert_eq!(world.first.delete(&at("a/key"), &older).await, Err(Error::PreconditionFailed));
        assert_eq!(world.first.delete(&at("a/key"), &newer).await, Ok(()));
        assert_eq!(put_if(&world.first, "a/key", b"late", &newer).await, Err(Error::NoSuchKey));
        assert_eq!(world.names("").await, [""; 0]);
    });
}

fn random_key(rng: &mut impl Rng) -> String {
    let directories: String = (0..rng.below(3)).map(|_| *rng.pick(&["a/", "a.d/", "b/", "é/"])).collect();
    directories + *rng.pick(&["a.txt", "a-", "a0", "b!", "c", "z", "empty/"])
}

/// The listing that S3 defines.
fn expected_listing(keys: &BTreeSet<String>, request: &ListRequest) -> Vec<String> {
    let shown = |key: &String| {
        let slash = key.strip_prefix(&request.prefix)?.find('/');
        Some(match slash {
            Some(slash) if request.delimiter.is_some() => key[..=request.prefix.len() + slash].to_owned(),
            _ => key.clone(),
        })
    };
    let shown: BTreeSet<String> = keys.iter().filter_map(shown).collect();
    shown.into_iter().filter(|key| *key > request.start_after).collect()
}

#[test]
fn listings_agree_with_a_sorted_set() {
    run(|world| async move {
        let mut rng = world.env.rng("listings", 0);
        let mut keys = BTreeSet::new();
        for round in 0..120 {
            let key = random_key(&mut rng);
            if rng.below(4) == 0 {
                delete(&world.first, &key).await;
                keys.remove(&key);
            } else {
                put(&world.first, &key, b"x").await.unwrap();
                keys.insert(key);
            }
            let prefix_characters = rng.below(5) as usize;
            let start_characters = rng.below(2) as usize * rng.below(10) as usize;
            let request = ListRequest {
                prefix: random_key(&mut rng).chars().take(prefix_characters).collect(),
                delimiter: (round % 2 == 0).then(|| "/".to_owned()),
                start_after: random_key(&mut rng).chars().take(start_characters).collect(),
                token: None,
                keys_max: *rng.pick(&[1, 3, 1_000]),
            };
            assert_eq!(list(&world, request.clone()).await, expected_listing(&keys, &request), "{request:?}");
        }
    });
}

#[test]
fn parts_are_joined_and_removed() {
    run(|world| async move {
        let World { first, second, .. } = &world;
        let target = at("a/joined");
        let source = pattern(7, 3 * PART_BYTES);
        put(first, "source", &source).await.unwrap();
        let headers = BTreeMap::from([("content-type".to_owned(), "text/plain".to_owned())]);
        let metadata = Metadata { headers, ..Metadata::default() };
        let id = first.create_upload(&target, metadata.clone()).await.unwrap();
        assert_eq!(second.put_part(&at("other"), &id, 1).await.err(), Some(Error::NoSuchUpload));

        let mut reader = second.get(&at("source")).await.unwrap();
        reader.select(ByteRange::From { first: 5, last: None }).unwrap();
        let mut copy = second.put_part(&target, &id, 2).await.unwrap();
        copy.append(reader).await.unwrap();
        let mut parts =
            vec![(2, copy.finish(None, Metadata::default(), &Condition::None).await.unwrap().etag)];
        let mut whole = source[5..].to_vec();
        for (number, bytes) in [(10, pattern(1, PART_BYTES)), (11, pattern(2, 9)), (12, pattern(3, 9))] {
            let writer = first.put_part(&target, &id, number).await.unwrap();
            parts.push((number, fill(writer, &bytes, &Condition::None).await.unwrap().etag));
            whole.extend(bytes);
        }
        let page = second.list_parts(&target, &id, 2, 2).await.unwrap();
        assert!(page.is_truncated && page.parts.iter().map(|(number, _)| *number).eq([10, 11]));
        assert_eq!(second.list_uploads(BUCKET, "a/", "", None, 10).await.unwrap().uploads[0].id, id);
        assert_eq!(list(&world, everything()).await, ["source"]);

        let completion = |parts: &[(u16, Etag)]| Completion {
            parts: parts.to_vec(),
            digest: [9; 16],
            headers: BTreeMap::new(),
            condition: Condition::Absent,
        };
        for (wrong, error) in [
            (completion(&parts), Error::PartTooSmall),
            (completion(&[parts[1], parts[0]]), Error::InvalidPartOrder),
            (completion(&[(2, parts[1].1)]), Error::InvalidPart),
        ] {
            assert_eq!(first.complete_upload(&target, &id, wrong).await, Err(error));
        }
        let info = second.complete_upload(&target, &id, completion(&parts[..3])).await.unwrap();
        assert_eq!(info.etag, Etag { digest: [9; 16], parts: 3 });
        assert_eq!(info.metadata.headers, metadata.headers);
        assert_eq!(info.part_ranges().unwrap()[2], info.size - 9..info.size);
        assert_eq!(first.complete_upload(&target, &id, completion(&parts[..3])).await, Ok(info));
        assert_eq!(
            first.complete_upload(&target, &id, completion(&parts[..2])).await,
            Err(Error::NoSuchUpload)
        );
        assert_eq!(first.abort_upload(&target, &id).await, Err(Error::NoSuchUpload));
        assert_eq!(world.names("a").await, ["joined"]);
        sleep(&world.env, Duration::from_secs(20)).await;
        assert!(get(first, "a/joined").await.unwrap() == whole[..whole.len() - 9]);
    });
}

#[test]
fn a_page_is_read_ahead_and_is_never_stale() {
    run(|world| async move {
        let World { env, first, second, .. } = &world;
        for key in 0..8 {
            put(second, &key.to_string(), b"old").await.unwrap();
        }
        // The writer returns its directory.
        sleep(env, Duration::from_secs(15)).await;
        let mut request = ListRequest { keys_max: 2, ..ListRequest::default() };
        for number in 0..3 {
            let began = env.clock().now();
            request.token = first.list(BUCKET, &request).await.unwrap().next.map(|next| next.token);
            assert_eq!(env.clock().now() == began, number == 2, "only the third page needs no call");
            sleep(env, Duration::from_millis(100)).await;
        }
        let replaced = put(second, "6", b"newer").await.unwrap();
        world.write("7", b"in place").await;
        let objects = first.list(BUCKET, &request).await.unwrap().objects;
        assert_eq!((objects[0].1.etag, objects[1].1.size), (replaced.etag, 8));
    });
}

#[test]
fn leftovers_and_uploads_expire() {
    run(|world| async move {
        let World { first, second, .. } = &world;
        let id = first.create_upload(&at("key"), Metadata::default()).await.unwrap();
        let writer = first.put(&at("a/b/key")).await.unwrap();
        assert_eq!(list(&world, everything()).await, [""; 0]);
        assert_eq!(world.names("a/b").await.len(), 1);
        sleep(&world.env, AGE + Duration::from_secs(1)).await;
        assert_eq!(list(&world, everything()).await, [""; 0]);
        assert_eq!(world.names("").await, [""; 0]);
        assert!(fill(writer, b"late", &Condition::None).await.is_err());

        assert_eq!(second.put_part(&at("key"), &id, 1).await.err(), Some(Error::NoSuchUpload));
        let next = second.create_upload(&at("key"), Metadata::default()).await.unwrap();
        assert_eq!(world.names("").await, [format!(".s3-{next}")]);

        let _unfinished = first.put(&at("c/key")).await.unwrap();
        second.delete_bucket(BUCKET).await.unwrap();
        assert_eq!(first.list_buckets().await, Ok(Vec::new()));
    });
}
