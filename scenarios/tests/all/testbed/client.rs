//! Sessions with the first three servers of a testbed, and their most common changes.

use super::{Testbed, address};
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::Address;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, Name, Op, Outcome};
use mooseng_sim_machine::{NodeConfig, NodeId};
use std::time::Duration;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) type Client = (NodeId, Session);

pub(crate) fn connect(testbed: &mut Testbed, name: &str, caches: bool) -> Client {
    let node = testbed.sim.add_node(name, NodeConfig::default());
    testbed.sim.boot_idle(node);
    let (env, config) = (
        testbed.sim.env(node),
        SessionConfig { cache: caches.then(Default::default), ..SessionConfig::new(servers()) },
    );
    let session = testbed.sim.run(node, TIMEOUT, async move { Session::open(&env, config).await });
    (node, session.expect("in time").expect("a session"))
}

pub(crate) fn servers() -> Vec<Address> {
    (1..=3).map(address).collect()
}

pub(crate) fn file_name(text: &str) -> Name {
    Name::new(text.as_bytes().to_vec()).expect("a name")
}

pub(crate) fn create(parent: InodeId, name: &str) -> Op {
    Op::Create { parent, name: file_name(name), mode: 0o644, umasked: 0, uid: 0, gid: 0 }
}

pub(crate) fn mkdir(parent: InodeId) -> Op {
    Op::Mkdir { parent, name: file_name("directory"), mode: 0o755, umasked: 0, uid: 0, gid: 0 }
}

pub(crate) fn attr(outcome: Outcome) -> Attr {
    let Ok(Answer::Attr(attr)) = outcome else { panic!("{outcome:?}") };
    attr
}
