//! An S3 server with its requests. Several run at once, and share its mount.

use super::{BUCKET, Client, Ending, KEYS, contents};
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use mooseng_client::write_behind::WriteBehind;
use mooseng_core::random::{self, Rng};
use mooseng_core::time::Instant;
use mooseng_objects::{
    Completion, Condition, Config, Error, Etag, ListRequest, Location, Metadata, ObjectInfo, Objects, Reader,
    Writer,
};
use mooseng_sim_machine::lock;
use mooseng_sim_oracle::objects::{Access, Value};
use mooseng_sim_oracle::queues::Surroundings;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::sync::Arc;

const THREADS: u64 = 2;
/// The size of the first part of an upload.
const PART_BYTES: usize = 8;

type Done = Result<(), Error>;

struct Server {
    client: Client,
    objects: Objects,
}

/// A key, and the value that a write requires it to have.
#[derive(Clone, Copy)]
struct Target {
    key: &'static str,
    only_if: Option<Value>,
}

/// `own` is the position of the server's own keys.
pub(super) async fn serve(client: Client, own: usize) {
    let server = &Server::new(client).await;
    let client = &server.client;
    let thread = |number| async move {
        let mut rng = client.env.rng("objects: requests", number);
        while client.pause(&mut rng).await {
            let request = server.draw_request(own, &mut rng);
            if let Err(error) = request.await {
                server.accept(&error);
            }
        }
    };
    join_all((0..THREADS).map(thread)).await;
    server.close().await;
    client.on_ended();
}

pub(super) async fn read_all(client: Client) -> Done {
    let server = Server::new(client).await;
    for key in KEYS {
        match server.get(key).boxed().await {
            Ok(()) | Err(Error::NoSuchKey) => {}
            Err(error) => return Err(error),
        }
    }
    server.list(ListRequest { keys_max: 4, ..ListRequest::default() }).boxed().await?;
    server.close().await;
    Ok(())
}

fn location(key: &str) -> Location {
    Location::new(BUCKET, key).expect("a valid key")
}

/// Stands for the MD5 of an object.
fn etag_of(size: u64) -> Etag {
    Etag::md5(u128::from(random::mix(size)).to_le_bytes())
}

impl Server {
    async fn new(client: Client) -> Self {
        let mount = Arc::new(client.open_mount().await);
        client.scene.monitor.record.watch_queues(&mount, WriteBehind::On, Surroundings::WITH_RIVALS);
        let config = Config { part_bytes_min: PART_BYTES as u64, read_bytes: 32 << 10, ..Config::default() };
        Self { objects: Objects::new(&client.env, mount, config), client }
    }

    async fn close(&self) {
        let closed = self.objects.close().await;
        let is_expected = closed.is_ok() || !self.client.scene.is_calm;
        self.client.require(is_expected, || format!("the mount ends with {closed:?}"));
    }

    fn draw_request(&self, own: usize, rng: &mut ChaCha8Rng) -> BoxFuture<'_, Done> {
        let key = self.client.draw_key(own, rng);
        let newest = lock(&self.client.scene.newest).get(key).map(|size| Some(*size));
        let target = Target { key, only_if: *rng.pick(&[None, None, Some(None), newest]) };
        match rng.below(20) {
            0..7 => self.put(target, self.client.draw_size(rng)).boxed(),
            7 => self.upload(target, self.client.draw_size(rng)).boxed(),
            8 => self.copy(self.client.draw_key(own, rng), target).boxed(),
            9..11 => self.delete(Target { key, only_if: None }).boxed(),
            11 => self.delete(Target { key, only_if: newest }).boxed(),
            12 => self.tag(key).boxed(),
            13..15 => {
                let request = ListRequest {
                    prefix: key[..key.rfind('/').map_or(0, |slash| slash + 1)].to_owned(),
                    delimiter: (!rng.chance(300_000)).then(|| "/".to_owned()),
                    keys_max: *rng.pick(&[1, 2, 1_000]),
                    ..ListRequest::default()
                };
                self.list(request).boxed()
            }
            15..17 => self.head(key).boxed(),
            _ => self.get(key).boxed(),
        }
    }

    /// Only a fault may leave an outcome unknown.
    fn accept(&self, error: &Error) -> Ending {
        self.client.trace(|| format!("gets {error:?}"));
        let is_expected = match error {
            Error::NoSuchKey | Error::Contended => true,
            _ => error.is_uncertain() && !self.client.scene.is_calm,
        };
        self.client.require(is_expected, || format!("a request fails without a cause: {error:?}"));
        if error.is_uncertain() { Ending::Unknown } else { Ending::NoEffect }
    }

    /// An object keeps its ETag, whichever server shows it.
    fn check_etag(&self, key: &'static str, info: &ObjectInfo) {
        let first = *lock(&self.client.scene.etags).entry(info.size).or_insert(info.etag);
        self.client
            .require(info.etag == first, || format!("`{key}` had the ETag {first}, and is now {info:?}"));
        lock(&self.client.scene.newest).insert(key, info.size);
    }

    fn record_read(&self, key: &'static str, began: Instant, found: Result<&ObjectInfo, &Error>) {
        match found {
            Ok(info) => {
                self.check_etag(key, info);
                self.client.record(key, Access::Read(Some(info.size)), began);
            }
            Err(Error::NoSuchKey) => self.client.record(key, Access::Read(None), began),
            Err(_) => {}
        }
    }

    fn condition(&self, target: Target) -> Condition {
        match target.only_if {
            None => Condition::None,
            Some(None) => Condition::Absent,
            Some(Some(size)) => Condition::Matches(format!("\"{}\"", lock(&self.client.scene.etags)[&size])),
        }
    }

    async fn record_write(&self, target: Target, value: Value, write: BoxFuture<'_, Done>) {
        let ending = async {
            match write.await {
                Ok(()) => Ending::Done,
                Err(Error::PreconditionFailed | Error::NoSuchKey) => Ending::Mismatch,
                Err(error) => self.accept(&error),
            }
        };
        self.client.record_write(target.key, value, target.only_if, ending).await;
    }

    async fn finish(&self, target: Target, writer: Writer, etag: Etag, metadata: Metadata) {
        let size = writer.size();
        lock(&self.client.scene.etags).entry(size).or_insert(etag);
        let write = async {
            let info = writer.finish(Some(etag), metadata, &self.condition(target)).await?;
            self.check_etag(target.key, &info);
            Ok(())
        };
        self.record_write(target, Some(size), write.boxed()).await;
    }

    async fn put(&self, target: Target, size: u64) -> Done {
        let mut writer = self.objects.put(&location(target.key)).boxed().await?;
        writer.write(&contents(size)).boxed().await?;
        self.finish(target, writer, etag_of(size), Metadata::default()).await;
        Ok(())
    }

    async fn copy(&self, source: &'static str, target: Target) -> Done {
        let reader = self.open(source).await?;
        let ObjectInfo { etag, metadata, .. } = reader.info().clone();
        let mut writer = self.objects.put(&location(target.key)).boxed().await?;
        writer.append(reader).boxed().await?;
        self.finish(target, writer, etag, metadata).await;
        Ok(())
    }

    async fn upload(&self, target: Target, size: u64) -> Done {
        let location = location(target.key);
        let id = self.objects.create_upload(&location, Metadata::default()).boxed().await?;
        let bytes = contents(size);
        let mut parts = Vec::new();
        for (number, part) in [(1, &bytes[..PART_BYTES]), (2, &bytes[PART_BYTES..])] {
            let mut writer = self.objects.put_part(&location, &id, number).boxed().await?;
            writer.write(part).boxed().await?;
            let etag = Some(etag_of(number.into()));
            parts.push((
                number,
                writer.finish(etag, Metadata::default(), &Condition::None).boxed().await?.etag,
            ));
        }
        let digest = etag_of(size).digest;
        let completion =
            Completion { parts, digest, headers: BTreeMap::new(), condition: self.condition(target) };
        let mut is_complete = false;
        let write = async {
            let info = self.objects.complete_upload(&location, &id, completion.clone()).await?;
            self.check_etag(target.key, &info);
            is_complete = true;
            Ok(())
        };
        self.record_write(target, Some(size), write.boxed()).await;
        if is_complete {
            // As after a lost reply. It must write nothing, and fail only if the key has another object.
            let began = self.client.now();
            match self.objects.complete_upload(&location, &id, completion).await {
                Err(Error::NoSuchUpload) => {
                    self.client.record(target.key, Access::Mismatch(Some(size)), began)
                }
                repeated => self.record_read(target.key, began, Ok(&repeated?)),
            }
        }
        Ok(())
    }

    async fn delete(&self, target: Target) -> Done {
        let write = async { self.objects.delete(&location(target.key), &self.condition(target)).await };
        self.record_write(target, None, write.boxed()).await;
        Ok(())
    }

    /// Tags share an attribute with the ETag, which they must not change.
    async fn tag(&self, key: &'static str) -> Done {
        let tags = BTreeMap::from([("by".to_owned(), self.client.node.to_string())]);
        self.objects.set_tags(&location(key), tags).await
    }

    async fn head(&self, key: &'static str) -> Done {
        let began = self.client.now();
        let found = self.objects.head(&location(key)).await;
        self.record_read(key, began, found.as_ref());
        found.map(drop)
    }

    async fn open(&self, key: &'static str) -> Result<Reader, Error> {
        let began = self.client.now();
        let found = self.objects.get(&location(key)).boxed().await;
        self.record_read(key, began, found.as_ref().map(Reader::info));
        found
    }

    async fn get(&self, key: &'static str) -> Done {
        let mut reader = self.open(key).await?;
        let mut bytes = Vec::new();
        while let Some(piece) = reader.next().await? {
            bytes.extend_from_slice(&piece);
        }
        self.client.check_contents(key, reader.info().size, &bytes);
        Ok(())
    }

    /// A listing counts as a read of each key that it could show.
    async fn list(&self, mut request: ListRequest) -> Done {
        let began = self.client.now();
        let mut listed = Vec::new();
        loop {
            let page = self.objects.list(BUCKET, &request).await?;
            listed.extend(page.objects);
            let Some(next) = page.next else { break };
            request.token = Some(next.token);
        }
        let mut listed = listed.into_iter().peekable();
        for key in KEYS {
            let Some(rest) = key.strip_prefix(&request.prefix) else { continue };
            if request.delimiter.is_none() || !rest.contains('/') {
                let found = listed.next_if(|(name, _)| name == key);
                self.record_read(key, began, found.as_ref().map(|(_, info)| info).ok_or(&Error::NoSuchKey));
            }
        }
        let stray = listed.next();
        self.client
            .require(stray.is_none(), || format!("a listing has {stray:?} twice, out of order or unasked"));
        Ok(())
    }
}
