//! The `generation` file of a chunk server: the newest generation of the metadata group that it has followed.
//!
//! The file is an envelope (see `envelope`) with the magic `MOOSEGEN` and a body of one u64. It exists only after the
//! cluster was restored or recovered.

use crate::disk::{open_if_exists, remove_if_exists};
use crate::envelope::Envelope;
use crate::error::StorageError;
use mooseng_core::env::{Env, OpenMode};

const GENERATION: Envelope = Envelope { magic: b"MOOSEGEN", version: 1, name: "generation", bytes_max: 512 };
const NAME: &str = "generation";
const NEW_NAME: &str = "generation.new";

/// Reads the generation. Without a file, it is 0.
pub async fn read(env: &Env) -> Result<u64, StorageError> {
    let Some(file) = open_if_exists(env, NAME).await? else { return Ok(0) };
    let bytes = file.read_at(0, GENERATION.bytes_max).await?;
    let body = GENERATION.open(&bytes).ok().and_then(|(body, _)| body.try_into().ok());
    let damaged = || StorageError::Damaged { file: NAME.to_owned(), why: "it fails its checksum".to_owned() };
    body.map(u64::from_le_bytes).ok_or_else(damaged)
}

/// Replaces the generation atomically.
pub async fn write(env: &Env, generation: u64) -> Result<(), StorageError> {
    remove_if_exists(env, NEW_NAME).await?;
    let file = env.disk().open(NEW_NAME, OpenMode::New).await?;
    file.write_durably(0, GENERATION.seal(&generation.to_le_bytes()).into()).await?;
    env.disk().rename(NEW_NAME, NAME).await?;
    Ok(env.disk().sync_dir("").await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Faults, TestMachine};
    use mooseng_core::env::Machine;

    #[test]
    fn a_crash_leaves_the_old_or_the_new_generation() {
        let seen = (0..12).map(|crash_at| {
            let machine = TestMachine::new(crash_at);
            assert_eq!(machine.finish(read(&machine.env())), Ok(0));
            assert_eq!(machine.finish(write(&machine.env(), 5)), Ok(()));
            let _ = machine
                .run(Faults { crash_at: Some(crash_at), ..Faults::default() }, write(&machine.env(), 9));
            machine.lose_power();
            machine.finish(read(&machine.env())).unwrap()
        });
        assert_eq!(seen.collect::<std::collections::BTreeSet<u64>>(), [5, 9].into());
    }
}
