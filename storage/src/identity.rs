//! The `identity` file: the cluster, server ID and role that a data directory belongs to. A server started on
//! the wrong directory detects that here, before it reads or changes anything else.
//!
//! The identity is an envelope (see `envelope`) with the magic `MOOSEIDN` and this body:
//!
//! ```text
//!  0         8        16
//! +---------+--------+
//! | cluster | server |
//! +---------+--------+
//! ```
//!
//! It is stored at offsets 0 and 4,096, so one bad sector destroys only one copy. The role starts 512 bytes
//! after the start of each copy. It has its own envelope, with the magic `MOOSEROL`:
//!
//! ```text
//!  0                                      8
//! +--------------------------------------+
//! | 1: metadata server, 2: chunk server  |
//! +--------------------------------------+
//! ```
//!
//! All other bytes are zero. If the role is damaged, it is inferred from the directory's contents.

use crate::disk::create_dir_durably;
use crate::envelope::{Envelope, EnvelopeError};
use crate::error::{Result, StorageError};
use crate::field::{Fields, join};
use bytes::Bytes;
use mooseng_core::env::{DiskError, Env, OpenMode, open_if_exists, remove_if_exists};
use mooseng_core::id::{ClusterId, ServerId};

const IDENTITY: Envelope =
    Envelope { magic: b"MOOSEIDN", version: 10, name: "identity file", bytes_max: 512 };
const ROLE: Envelope = Envelope { magic: b"MOOSEROL", version: 1, name: "server role", bytes_max: 512 };
/// Offset of the role within each copy.
const ROLE_AT: usize = IDENTITY.bytes_max;
const COPY_AT: usize = 4096;
const NAME: &str = "identity";
const NEW_NAME: &str = "identity.new";

/// The owner of a data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    pub cluster: ClusterId,
    pub server: ServerId,
}

/// The type of a server. Each role has its own server ID space.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    Metadata = 1,
    Chunks = 2,
}

impl Role {
    fn name(self) -> &'static str {
        match self {
            Role::Metadata => "a metadata server",
            Role::Chunks => "a chunk server",
        }
    }

    /// The subdirectory that only servers of this role have.
    fn folder(self) -> &'static str {
        match self {
            Role::Metadata => "journal",
            Role::Chunks => "store",
        }
    }

    fn other(self) -> Self {
        match self {
            Role::Metadata => Role::Chunks,
            Role::Chunks => Role::Metadata,
        }
    }

    fn seal(self) -> Vec<u8> {
        ROLE.seal(&(self as u64).to_le_bytes())
    }

    /// Decodes a role number, which may be unknown to this version.
    fn decode(bytes: &[u8]) -> Result<u64, EnvelopeError> {
        let (body, _) = ROLE.open(bytes)?;
        body.try_into().map(u64::from_le_bytes).map_err(|_| EnvelopeError::Broken)
    }
}

impl Identity {
    /// The first bytes of the file.
    pub const MAGIC: &[u8; 8] = IDENTITY.magic;

    /// Writes the identity file into `directory`. Refused if it already has one.
    pub async fn format(&self, env: &Env, directory: &str, role: Role) -> Result<()> {
        let disk = env.disk();
        if !directory.is_empty() {
            create_dir_durably(env, directory).await?;
        }
        let (path, new_path) = (join(directory, NAME), join(directory, NEW_NAME));
        if disk.list(directory).await?.iter().any(|name| name == NAME) {
            return Err(StorageError::Refused {
                file: path,
                why: "the data directory is formatted already".to_owned(),
                remedy: "start the server on it, or empty it if that server is decommissioned",
            });
        }
        remove_if_exists(env, &new_path).await?;
        let file = disk.open(&new_path, OpenMode::New).await?;
        file.write_at(0, Bytes::from(self.image(role))).await?;
        file.sync().await?;
        disk.rename(&new_path, &path).await?;
        disk.sync_dir(directory).await?;
        Ok(())
    }

    /// Reads the identity of `directory`. Refused if it belongs to a server of another role.
    pub async fn read(env: &Env, directory: &str, role: Role) -> Result<Self> {
        let path = join(directory, NAME);
        let Some(file) = open_if_exists(env, &path).await? else {
            return Err(StorageError::Absent { file: path });
        };
        let (mut identity, mut stored_role) = (Err(EnvelopeError::Broken), Err(EnvelopeError::Broken));
        let mut has_magic = false;
        for (copy, at) in [0, COPY_AT].into_iter().enumerate() {
            let (id_copy, role_copy) = match file.read_at(at as u64, ROLE_AT + ROLE.bytes_max).await {
                Ok(bytes) => {
                    let (front, back) = bytes.split_at(bytes.len().min(ROLE_AT));
                    has_magic |= front.starts_with(IDENTITY.magic) || back.starts_with(ROLE.magic);
                    (Self::decode(front), Role::decode(back))
                }
                Err(DiskError::Io { .. }) => (Err(EnvelopeError::Broken), Err(EnvelopeError::Broken)),
                Err(error) => return Err(error.into()),
            };
            if copy == 0 || identity.is_err() && matches!(id_copy, Ok(_) | Err(EnvelopeError::Version(_))) {
                identity = id_copy;
            }
            if copy == 0 || stored_role.is_err() && role_copy.is_ok() {
                stored_role = role_copy;
            }
            if identity.is_ok() && stored_role.is_ok() {
                break;
            }
        }
        // Any intact magic shows that the first one is only damaged.
        if has_magic && identity == Err(EnvelopeError::Foreign) {
            identity = Err(EnvelopeError::Broken);
        }
        let identity = identity.map_err(|fault| IDENTITY.explain(fault, &path))?;
        let role_matches = match stored_role {
            Ok(number) => number == role as u64,
            Err(EnvelopeError::Version(_)) => false,
            // Both copies are damaged.
            Err(EnvelopeError::Broken | EnvelopeError::Foreign) => {
                let names = env.disk().list(directory).await?;
                let has = |role: Role| names.iter().any(|name| name == role.folder());
                has(role) || !has(role.other())
            }
        };
        if role_matches {
            return Ok(identity);
        }
        Err(StorageError::Refused {
            file: path,
            why: format!("the data directory does not belong to {}", role.name()),
            remedy: "point each server at its own",
        })
    }

    /// Returns the identity if it names `server`, and also `cluster` if the caller knows its cluster.
    pub fn check(self, server: ServerId, cluster: Option<ClusterId>) -> Result<Self, String> {
        let start = "identity: the data directory belongs to";
        if self.server != server {
            return Err(format!("{start} {}, not to {server}; point each server at its own", self.server));
        }
        if cluster.is_some_and(|cluster| cluster != self.cluster) {
            return Err(format!("{start} {}, another cluster; point the server at its own", self.cluster));
        }
        Ok(self)
    }

    /// Decodes the first copy in the contents of the file, for a caller that cannot lock the directory.
    pub fn peek(contents: &[u8]) -> Option<Self> {
        Self::decode(contents.get(..ROLE_AT)?).ok()
    }

    /// The contents of the file.
    fn image(&self, role: Role) -> Vec<u8> {
        let mut copy = self.encode();
        copy.resize(ROLE_AT, 0);
        copy.extend(role.seal());
        let mut image = copy.clone();
        image.resize(COPY_AT, 0);
        image.extend(copy);
        image
    }

    fn encode(&self) -> Vec<u8> {
        IDENTITY.seal([self.cluster.0, self.server.0].map(u64::to_le_bytes).as_flattened())
    }

    fn decode(bytes: &[u8]) -> Result<Self, EnvelopeError> {
        let (body, _) = IDENTITY.open(bytes)?;
        let mut fields = Fields::new(body);
        let (Some(cluster), Some(server), []) = (fields.u64(), fields.u64(), fields.rest()) else {
            return Err(EnvelopeError::Broken);
        };
        Ok(Self { cluster: ClusterId(cluster), server: ServerId(server) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Faults, MachineEnd, TestMachine, hex};
    use mooseng_core::env::Machine;

    const IDENTITY_ONE: Identity = Identity { cluster: ClusterId(0xc1), server: ServerId(3) };

    fn format(machine: &TestMachine, faults: Faults) -> MachineEnd<Result<()>> {
        machine.run(faults, IDENTITY_ONE.format(&machine.env(), "", Role::Metadata))
    }

    fn read_as(machine: &TestMachine, role: Role) -> Result<Identity> {
        machine.finish(Identity::read(&machine.env(), "", role))
    }

    fn read(machine: &TestMachine) -> Result<Identity> {
        read_as(machine, Role::Metadata)
    }

    #[test]
    fn the_bytes_are_pinned() {
        insta::assert_snapshot!(hex(&IDENTITY_ONE.image(Role::Metadata)));
        assert_eq!(Identity::decode(&IDENTITY_ONE.encode()), Ok(IDENTITY_ONE));
    }

    #[test]
    fn format_is_atomic_at_every_crash_point() {
        let mut seen = [0, 0];
        for crash_at in 0..12 {
            let machine = TestMachine::new(crash_at);
            let end = format(&machine, Faults { crash_at: Some(crash_at), ..Faults::default() });
            machine.lose_power();
            match read(&machine) {
                Ok(identity) => {
                    assert_eq!(identity, IDENTITY_ONE);
                    seen[0] += 1;
                }
                Err(error) => {
                    assert_eq!(error, StorageError::Absent { file: "identity".to_owned() });
                    assert_eq!(end, MachineEnd::Crashed, "a completed format was lost");
                    seen[1] += 1;
                    assert_eq!(
                        format(&machine, Faults::default()),
                        MachineEnd::Done(Ok(())),
                        "it can be formatted again"
                    );
                }
            }
        }
        assert!(seen[0] > 2 && seen[1] > 2, "{seen:?}");
    }

    #[test]
    fn invalid_identity_files_are_refused() {
        let machine = TestMachine::new(1);
        let line = |bytes: &[u8]| {
            let machine = machine.copy(1);
            machine.with_images(|images| images.put("identity", bytes));
            read(&machine).unwrap_err().to_string()
        };
        assert_eq!(
            line(b"hello"),
            "identity: not a MooseNG identity file; move it away, or point the server at its own data directory"
        );
        let whole = IDENTITY_ONE.encode();
        assert_eq!(
            line(&whole[..30]),
            "identity: the header of this identity file is truncated or fails its checksum; empty the data directory \
             and let the server join again as a new one"
        );
        let newer = Envelope { version: 11, ..IDENTITY }.seal(b"something else");
        assert!(line(&newer).contains("has format version 11, and this program knows 10"));
        let mut rotten = IDENTITY_ONE.image(Role::Metadata);
        rotten[2] ^= 3;
        rotten[COPY_AT + 2] ^= 3;
        assert_eq!(line(&rotten), line(&whole[..30]), "it is damaged, not foreign");
        rotten[COPY_AT..][..newer.len()].copy_from_slice(&newer);
        assert_eq!(line(&rotten), line(&newer), "the intact copy counts");
        for bit in 0..whole.len() * 8 {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Identity::decode(&flipped).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn either_copy_is_enough() {
        let machine = TestMachine::new(1);
        assert_eq!(format(&machine, Faults::default()), MachineEnd::Done(Ok(())));
        let whole = machine.dump()["identity"].clone();
        for at in 0..whole.len() {
            machine.alter("identity", |bytes| {
                bytes.clone_from(&whole);
                bytes[at] ^= 1;
            });
            assert_eq!(read(&machine), Ok(IDENTITY_ONE), "byte {at}");
        }
        machine.with_images(|images| _ = images.unreadable.insert(("identity".to_owned(), 0)));
        machine.alter("identity", |bytes| bytes.clone_from(&whole));
        assert_eq!(read(&machine), Ok(IDENTITY_ONE));
    }

    /// Same server ID, different role. Covers files with an intact and a destroyed role.
    #[test]
    fn a_server_of_another_role_is_refused() {
        let machine = TestMachine::new(1);
        assert_eq!(format(&machine, Faults::default()), MachineEnd::Done(Ok(())));
        let wanted =
            "identity: the data directory does not belong to a chunk server; point each server at its own";
        assert_eq!(read(&machine), Ok(IDENTITY_ONE));
        assert_eq!(read_as(&machine, Role::Chunks).unwrap_err().to_string(), wanted);
        let mut damaged = IDENTITY_ONE.encode();
        damaged.resize(COPY_AT, 0);
        damaged.extend(IDENTITY_ONE.encode());
        machine.with_images(|images| images.put("identity", &damaged));
        assert_eq!(read_as(&machine, Role::Chunks), Ok(IDENTITY_ONE), "no role can be inferred");
        machine.with_images(|images| images.put("journal", b"a folder, in this world"));
        assert_eq!(read(&machine), Ok(IDENTITY_ONE));
        assert_eq!(read_as(&machine, Role::Chunks).unwrap_err().to_string(), wanted);
    }

    #[test]
    fn formatting_twice_is_refused() {
        let machine = TestMachine::new(1);
        assert_eq!(format(&machine, Faults::default()), MachineEnd::Done(Ok(())));
        let MachineEnd::Done(Err(error)) = format(&machine, Faults::default()) else {
            panic!("formatted twice")
        };
        assert_eq!(
            error.to_string(),
            "identity: the data directory is formatted already; start the server on it, or empty it if that server \
             is decommissioned"
        );
    }
}
