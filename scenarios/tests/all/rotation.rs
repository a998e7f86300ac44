//! A rotation of the CA in a state that a restore can leave, and servers with a wrong master key.

use crate::testbed::{Testbed, name, node};
use mooseng_core::env::{Address, async_trait};
use mooseng_core::identity::{MasterKey, Principal};
use mooseng_core::key::KeyName;
use mooseng_core::sync::Mutex;
use mooseng_meta_server::{CertificateConfig, Founding, MasterKeyFile};
use mooseng_meta_state::StateConfig;
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::hosts::{AuthorityRecord, HostCommand, NewHost, RotationStage};
use mooseng_meta_state::keys::{KeyCommand, SealedKey};
use mooseng_storage::JournalConfig;
use std::sync::Arc;
use std::time::Duration;

const NEW_KEY: [u8; 32] = [7; 32];

#[derive(Debug)]
struct KeyFile(Mutex<[u8; 32]>);

#[async_trait]
impl MasterKeyFile for KeyFile {
    async fn contains(&self, key: MasterKey) -> bool {
        *self.0.lock() == key.0
    }

    async fn save(&self, key: MasterKey, _forget: bool) -> Result<(), String> {
        *self.0.lock() = key.0;
        Ok(())
    }
}

/// Makes server 1 the only voter of a cluster with a CA. Returns the master key, and a command that replaces it.
fn found(testbed: &mut Testbed) -> (MasterKey, HostCommand) {
    let founded = testbed.sim.run_process(node(1), Duration::from_secs(30), |env| async move {
        let mut founding =
            Founding::new(&env, StateConfig::default(), CertificateConfig::default(), 1).expect("a cluster");
        let host = NewHost { name: "one".into(), rack: "a".into(), address: "one".into(), number: None };
        let address = Address::new(format!("{}:9421", name(1)));
        let (number, _) = founding.add_host(&host, Some(address)).expect("a host");
        let journal = JournalConfig { segment_bytes: 1 << 20, ..JournalConfig::default() };
        founding.write(env.clone(), number, journal).await.expect("an empty disk");
        let credential = founding.issue(Principal::meta(number)).expect("a credential");
        let (old, authority) = (founding.master_key.clone(), founding.authority.clone());
        let sealed_key = env.authority().seal(&MasterKey(NEW_KEY), &authority.key.0).expect("seal");
        let sealed_master_key = env.authority().seal(&old, &NEW_KEY).expect("seal");
        let next = AuthorityRecord { certificate: authority.certificate, sealed_key };
        (credential, old, HostCommand::BeginRotation { steps: 0, next, sealed_master_key })
    });
    let (credential, old, begin) = founded.expect("founding ends");
    testbed.sim.install_credential(node(1), Some(&credential));
    (old, begin)
}

#[test]
fn a_leader_with_the_old_master_key_stores_the_new_one_before_the_last_step() {
    let mut testbed = Testbed::formatted(1, 0, None);
    let (old, begin) = found(&mut testbed);
    // Without a master key, the server takes no step of its own.
    testbed.start(1);
    testbed.wait(3);
    let advance = |steps| HostCommand::AdvanceRotation { steps };
    for command in [begin, advance(1), advance(2)] {
        let kind = CommandKind::Hosts(command);
        assert_eq!(testbed.call(1, |handle| async move { handle.propose(kind).await.is_ok() }), Some(true));
    }
    let copy = testbed.call(1, |handle| async move { handle.copy().await }).and_then(Result::ok);
    assert_eq!(copy.map(|(_, state)| state.hosts.rotation_stage()), Some(RotationStage::Dropping));
    testbed.crash(1);

    let file = Arc::new(KeyFile(Mutex::new(old.0)));
    let stored = file.clone();
    testbed.start_with(1, |config| {
        config.master_keys = vec![old];
        config.master_key_file = Some(file);
    });
    testbed.wait(10);
    assert_eq!(*stored.0.lock(), NEW_KEY);
}

#[test]
fn the_only_server_with_the_right_master_key_leads_all_groups() {
    let master_key = |server: u64| MasterKey([server as u8; 32]);
    let mut testbed = Testbed::with_groups(1, 3, None, 3);
    for server in 1..=3 {
        testbed.start_with(server, |config| config.master_keys = vec![master_key(server)]);
    }
    testbed.wait(5);
    let leader = testbed.seen().leaders[&1];
    let holder = leader % 3 + 1;
    let env = testbed.sim.env(node(leader));
    let secret =
        SealedKey { master: 0, bytes: env.authority().seal(&master_key(holder), &NEW_KEY).expect("seal") };
    let kind = CommandKind::Keys(KeyCommand::Add { name: KeyName::default(), previous: None, secret });
    assert_eq!(testbed.call(leader, |handle| async move { handle.propose(kind).await.is_ok() }), Some(true));
    testbed.wait(10);
    // The balancer must not move them back.
    for _ in 0..120 {
        assert_eq!(Vec::from_iter(testbed.seen().leaders.values().copied()), [holder; 3]);
        testbed.wait(1);
    }
}
