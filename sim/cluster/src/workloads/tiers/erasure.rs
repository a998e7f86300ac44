//! The operator erases the files of one key version. Reads of those fail, and the files of the next version stay.

use super::operator::{Operator, Step};
use crate::files::DataConfig;
use bytes::Bytes;
use futures::FutureExt;
use mooseng_client::mount::{AccessMode, FsError, Mount, MountConfig, NewFile, WriteMode};
use mooseng_core::class::{ClassDefinition, Since};
use mooseng_core::env::Env;
use mooseng_core::id::InodeId;
use mooseng_core::key::KeyName;
use mooseng_core::namespace::{Caller, Op};
use mooseng_core::probe;
use mooseng_net::classes;
use mooseng_sim_machine::lock;
use mooseng_sim_model::contents::marked;
use mooseng_sim_model::testing::{mkdir_in, name};
use mooseng_sim_oracle::tiers::KEYS;
use std::sync::Arc;

const ROOT: &Caller = &Caller::ROOT;
/// The key, its class and their directory.
const NAME: &str = "erased";
/// The file is too long to be inline, so no worker gives it the next version.
const WORDS: usize = 9_000;

impl Operator {
    pub(super) async fn check_erasure(self: Arc<Self>, env: Env) -> Step {
        if let Err(error) = self.erase(&env).boxed().await {
            self.fail(KEYS, format!("around an erasure: {error}"));
        }
        Ok(())
    }

    async fn erase(&self, env: &Env) -> Step {
        let key: KeyName = NAME.parse()?;
        let mut keys = self.keys(env);
        let version = keys.create(&key).await?;
        let definition = ClassDefinition::parse(NAME, &["copies=2 lz4"], Since::Write, Some(NAME))?;
        let class = classes::define(&mut self.route(env), &definition, true).await?;
        let writer = self.mount(env).await?;
        let directory = writer.change_inode(ROOT, &mkdir_in(InodeId::ROOT, NAME)).boxed().await?.inode;
        writer.change(ROOT, &Op::SetClass { inode: directory, class }).boxed().await?;
        let old = write(&writer, directory, "old").boxed().await?;
        keys.rotate(&key, false).await?;
        let new = write(&writer, directory, "new").boxed().await?;
        if keys.destroy(&[version], false).await.is_ok() {
            return Err("a version with a file is destroyed without the order to erase it".into());
        }
        *lock(&self.record.erased_key) = Some(version);
        keys.destroy(&[version], true).await?;
        let reader = self.mount(env).await?;
        match read(&reader, old).boxed().await.map(|bytes| bytes.len()) {
            Err(FsError::Io { .. }) => {}
            other => return Err(format!("a read of an erased file gets {other:?}").into()),
        }
        if read(&reader, new).boxed().await? != marked(new.raw(), WORDS) {
            return Err("a file of the next version has changed".into());
        }
        probe!("an erased file cannot be read");
        Ok(())
    }

    async fn mount(&self, env: &Env) -> Step<Mount> {
        let session = self.session(env);
        let DataConfig { store, file, .. } = DataConfig::new(&self.plan, String::new(), &session.channel);
        Ok(Mount::open(env, MountConfig { store, file, ..MountConfig::new(session) }).boxed().await?)
    }
}

async fn write(mount: &Mount, parent: InodeId, text: &str) -> Result<InodeId, FsError> {
    let mode = AccessMode { write: true, ..AccessMode::default() };
    let (attr, handle) = mount.create(ROOT, NewFile::plain(parent, name(text)), mode).await?;
    mount.write(handle, 0, &marked(attr.inode.raw(), WORDS), WriteMode::default()).await?;
    mount.fsync(handle).await?;
    mount.release(handle).await.map(|()| attr.inode)
}

async fn read(mount: &Mount, file: InodeId) -> Result<Bytes, FsError> {
    let mode = AccessMode { read: true, ..AccessMode::default() };
    let handle = mount.open_file(ROOT, file, mode).await?.handle;
    mount.read(handle, 0, 8 * WORDS).await
}
