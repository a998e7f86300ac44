//! A program on a mount, which uses the objects as files. It replaces them by rename.

use super::{BUCKET, Client, Ending, SHARED_KEYS, contents};
use futures::FutureExt;
use mooseng_client::mount::{AccessMode, FsError, Mount, NewFile, WriteMode};
use mooseng_client::write_behind::WriteBehind;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Name, Op, Refusal, RenameMode};
use mooseng_core::random::Rng;
use mooseng_sim_model::testing::name;
use mooseng_sim_oracle::objects::{Access, Value};

const ROOT: &Caller = &Caller::ROOT;

struct Program {
    client: Client,
    mount: Mount,
}

pub(super) async fn work(client: Client) {
    let mount = client.open_mount().await;
    // Each change is then committed when it returns.
    mount.set_write_behind(WriteBehind::Off);
    let program = Program { client, mount };
    let client = &program.client;
    let mut rng = client.env.rng("objects: mount", 0);
    while client.pause(&mut rng).await {
        let key = client.draw_key(SHARED_KEYS, &mut rng);
        let result = match rng.below(6) {
            0 => program.unlink(key).boxed().await,
            1 | 2 => program.replace(key, client.draw_size(&mut rng)).boxed().await,
            _ => program.read(key).boxed().await,
        };
        if let Err(error) = result {
            program.accept(&error);
        }
    }
    if let Err(error) = program.mount.close().await {
        program.accept(&error.into());
    }
    client.on_ended();
}

/// Has a name or a directory been removed?
fn is_gone(error: &FsError) -> bool {
    matches!(error, FsError::Refused(Refusal::NotFound | Refusal::Stale))
}

impl Program {
    fn accept(&self, error: &FsError) -> Ending {
        self.client.trace(|| format!("gets {error:?}"));
        let is_expected = is_gone(error) || !self.client.scene.is_calm;
        self.client.require(is_expected, || format!("a call fails without a cause: {error:?}"));
        if is_gone(error) { Ending::NoEffect } else { Ending::Unknown }
    }

    /// The directory of a key, and its name there.
    async fn entry(&self, key: &str) -> Result<(InodeId, Name), FsError> {
        let mut parent = InodeId::ROOT;
        let mut last = name(BUCKET);
        for component in key.split('/') {
            parent = self.mount.lookup(ROOT, parent, last).await?.inode;
            last = name(component);
        }
        Ok((parent, last))
    }

    async fn change(&self, key: &'static str, value: Value, op: Op) {
        let write = async {
            match self.mount.change(ROOT, &op).boxed().await {
                Ok(_) => Ending::Done,
                Err(error) => self.accept(&error),
            }
        };
        self.client.record_write(key, value, None, write).await;
    }

    async fn unlink(&self, key: &'static str) -> Result<(), FsError> {
        let (parent, name) = self.entry(key).await?;
        self.change(key, None, Op::Unlink { parent, name, expected: None }).await;
        Ok(())
    }

    async fn replace(&self, key: &'static str, size: u64) -> Result<(), FsError> {
        let (target_parent, target_name) = self.entry(key).await?;
        let source_parent = self.client.scene.staging;
        let source_name = name(&size.to_string());
        let mode = AccessMode { write: true, ..AccessMode::default() };
        let (_, handle) =
            self.mount.create(ROOT, NewFile::plain(source_parent, source_name.clone()), mode).await?;
        let written = self.mount.write(handle, 0, &contents(size), WriteMode::default()).await;
        let synced = self.mount.fsync(handle).await;
        self.mount.release(handle).await.and(written).and(synced)?;
        let mode = RenameMode::Replace;
        let op = Op::Rename { source_parent, source_name, target_parent, target_name, mode, expected: None };
        self.change(key, Some(size), op).await;
        Ok(())
    }

    async fn read(&self, key: &'static str) -> Result<(), FsError> {
        let began = self.client.now();
        let found = match self.entry(key).await {
            Ok((parent, name)) => self.mount.lookup(ROOT, parent, name).await,
            Err(error) => Err(error),
        };
        if found == Err(Refusal::NotFound.into()) {
            self.client.record(key, Access::Read(None), began);
        }
        let attr = found?;
        self.client.record(key, Access::Read(Some(attr.size)), began);
        let mode = AccessMode { read: true, ..AccessMode::default() };
        let handle = self.mount.open_file(ROOT, attr.inode, mode).await?.handle;
        let bytes = self.mount.read(handle, 0, 1 << 20).await;
        let bytes = self.mount.release(handle).await.and(bytes)?;
        self.client.check_contents(key, attr.size, &bytes);
        Ok(())
    }
}
