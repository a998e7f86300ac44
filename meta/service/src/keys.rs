//! The keys that a server knows, and the sealing of each command on its way into the log.

use crate::FileStateMachine;
use mooseng_core::env::Authority;
use mooseng_core::identity::MasterKey;
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_state::State;
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::keys::{ClassKeys, KeyCommand, KeyError, Keyring};
use mooseng_net::rpc::Code;
use std::sync::Arc;

/// The newest keys that a replica of the root group has had on this server, and the master keys for them.
#[derive(Default)]
pub struct KnownKeys {
    generation: u64,
    keys: ClassKeys,
    /// As they are stored.
    master_keys: Vec<MasterKey>,
    opened: Option<Arc<Keyring>>,
}

impl KnownKeys {
    pub(crate) fn observe(&mut self, root: &State) {
        // A replica that has replaced a lost one may lag behind it.
        if (root.backups.generation(), root.keys.key_changes()) > (self.generation, self.keys.changes()) {
            self.generation = root.backups.generation();
            self.keys = root.class_keys();
            self.opened = None;
        }
    }

    pub fn master_keys(&self) -> Vec<MasterKey> {
        self.master_keys.clone()
    }

    pub fn set_master_keys(&mut self, master_keys: Vec<MasterKey>) {
        self.master_keys = master_keys;
        self.opened = None;
    }

    pub fn keyring(&mut self, tool: &dyn Authority) -> Arc<Keyring> {
        let open = || Arc::new(Keyring::new(self.keys.clone(), tool, &self.master_keys));
        self.opened.get_or_insert_with(open).clone()
    }
}

/// The reply to a client. Unless the request is at fault, the client waits and tries again.
pub fn denial(error: KeyError) -> Denied {
    match error {
        KeyError::Lagging => Denied::Overloaded,
        KeyError::Locked => {
            Denied::Unavailable("the leader's master key does not open a key; see `mooseng status`".into())
        }
        KeyError::Forged => Denied::Refused(Code::Invalid, "key: send a clear one, and none for inline data"),
    }
}

impl FileStateMachine {
    /// Seals a command. It must enter the log before any that is sealed later, so that key versions never go back.
    pub(crate) fn seal(&self, kind: &mut CommandKind) -> Result<(), Denied> {
        if let CommandKind::Keys(KeyCommand::Require { changes }) = kind
            && self.known_groups.keys.lock().keys.changes() < *changes
        {
            return Err(denial(KeyError::Lagging));
        }
        if !kind.has_data() {
            return Ok(());
        }
        let tool = self.group.env.authority();
        let keyring = self.known_groups.keys.lock().keyring(tool);
        // An entry that is not applied yet may require newer keys.
        if keyring.keys.changes() > 0 && !self.group.is_ready_leader() {
            return Err(denial(KeyError::Lagging));
        }
        keyring.seal(tool, &self.group.state, kind).map_err(denial)
    }

    /// Could [`Self::seal`] have changed this logged command? Then only its client can send it again.
    pub(crate) fn may_be_sealed(&self, kind: &mut CommandKind) -> bool {
        kind.has_data() && self.known_groups.keys.lock().keys.changes() > 0
    }
}
