//! Copies the files that a resync has kept to `/lost+found/VOLUME/TIME/`. A gateway may not write there.

use super::{ConflictError, full_path};
use mooseng_client::mount::{
    AccessMode, FsError, HandleId, Mount, MountConfig, NewFile, NewOwner, Seek, WriteMode,
};
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::Env;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Answer, Attr, AttrChange, Caller, FileKind, Name, NewTime, Op, Query, Refusal, XattrMode, XattrName,
};
use mooseng_machine::calendar::utc;
use mooseng_volume::ListedConflict;

const BLOCK_BYTES: usize = 1 << 20;

pub struct LostAndFound {
    session: Session,
    mount: Mount,
    pub path: String,
}

impl LostAndFound {
    /// `volume` is the volume's path.
    pub async fn open(
        env: &Env,
        session: Session,
        config: SessionConfig,
        volume: &str,
    ) -> Result<Self, ConflictError> {
        let path = format!("/lost+found{volume}/{}", utc(env.clock().wall()));
        Ok(Self { session, mount: Mount::open(env, MountConfig::new(config)).await?, path })
    }

    /// If closing fails, the session expires.
    pub async fn close(self) {
        let _ = self.mount.close().await;
    }

    /// Returns when the copy is durable.
    pub async fn save(&self, listed: &ListedConflict) -> Result<(), ConflictError> {
        let attr = self.mount.getattr(&Caller::ROOT, listed.conflict.inode).await?;
        let mut names = names_of(&full_path(&self.path, &listed.path))?;
        let name = names.pop().ok_or(ConflictError::Unexpected)?;
        let mut parent = InodeId::ROOT;
        for name in names {
            parent = self.directory(parent, name).await?;
        }
        let reading = AccessMode { read: true, keeps_atime: true, ..AccessMode::default() };
        let source = self.mount.open_file(&Caller::ROOT, attr.inode, reading).await?.handle;
        let (created, target) = match self.create(parent, name, &attr).await {
            // Two resyncs have kept a file with this path.
            Err(FsError::Refused(Refusal::Exists)) => {
                self.create(parent, Name::new(attr.inode.raw().to_string())?, &attr).await?
            }
            result => result?,
        };
        self.copy(source, target).await?;
        let mtime = Some(NewTime::At(attr.mtime));
        let change = AttrChange { size: Some(attr.size), mtime, ..AttrChange::default() };
        self.mount.setattr(&Caller::ROOT, created.inode, Some(target), change).await?;
        self.mount.fsync(target).await?;
        self.mount.release(target).await?;
        self.mount.release(source).await?;
        self.copy_xattrs(attr.inode, created.inode).await
    }

    /// Includes the ACL. Like the set-ID bits, file capabilities stay behind.
    async fn copy_xattrs(&self, source: InodeId, target: InodeId) -> Result<(), ConflictError> {
        let listed = self.session.query(&Query::ListXattr { inode: source }).await?.outcome?;
        let Answer::XattrNames(names) = listed else { return Err(ConflictError::Unexpected) };
        for name in names.into_iter().filter(|name| *name != XattrName::file_capabilities()) {
            let value = self.mount.getxattr(&Caller::ROOT, source, name.clone()).await?;
            let op = Op::SetXattr { inode: target, name, value, mode: XattrMode::Set };
            self.session.mutate(&op).await?.outcome?;
        }
        Ok(())
    }

    /// The copies have lost the protection of their directories, so only root may reach them.
    async fn directory(&self, parent: InodeId, name: Name) -> Result<InodeId, ConflictError> {
        let op = Op::Mkdir { parent, name: name.clone(), mode: 0o700, umasked: 0, uid: 0, gid: 0 };
        match self.session.mutate(&op).await?.outcome {
            Ok(_) | Err(Refusal::Exists) => {}
            Err(refusal) => return Err(FsError::Refused(refusal).into()),
        }
        let attr = self.mount.lookup(&Caller::ROOT, parent, name).await?;
        if attr.kind != FileKind::Directory || attr.uid != 0 || attr.inode.volume().is_some() {
            let what = "a part of the path is no local directory of root; move it away".to_owned();
            return Err(FsError::Io { what }.into());
        }
        Ok(attr.inode)
    }

    async fn create(&self, parent: InodeId, name: Name, like: &Attr) -> Result<(Attr, HandleId), FsError> {
        let owner = Some(NewOwner { uid: like.uid, gid: like.gid });
        let file =
            NewFile { parent, name, permissions: like.mode & 0o777, umasked: 0, exclusive: true, owner };
        self.mount.create(&Caller::ROOT, file, AccessMode { write: true, ..AccessMode::default() }).await
    }

    /// Skips large holes.
    async fn copy(&self, source: HandleId, target: HandleId) -> Result<(), FsError> {
        let mut end = 0;
        while let Some(offset) = self.mount.seek(source, end, Seek::Data).await? {
            let bytes = self.mount.read(source, offset, BLOCK_BYTES).await?;
            if bytes.is_empty() {
                return Err(FsError::Io { what: "the file has shrunk".to_owned() });
            }
            self.mount.write(target, offset, &bytes, WriteMode::default()).await?;
            end = offset + bytes.len() as u64;
        }
        Ok(())
    }
}

fn names_of(path: &[u8]) -> Result<Vec<Name>, Refusal> {
    let parts = path.split(|byte| *byte == b'/').filter(|part| !part.is_empty());
    parts.map(|part| Name::new(part.to_vec())).collect()
}
