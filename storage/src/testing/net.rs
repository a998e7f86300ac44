//! A stub network, since this crate does not use one.

use mooseng_core::env::{Address, Conn, Listener, Net, NetError, async_trait};
use mooseng_core::identity::{Claims, Credential, Fingerprint, IdentityError};
use std::sync::OnceLock;
use std::time::Duration;

pub(crate) struct NoNet;

#[async_trait]
impl Net for NoNet {
    fn adopt(&self, _: &Credential) -> Result<(), IdentityError> {
        Err(IdentityError::new("there is no network"))
    }

    fn identity(&self) -> Option<Claims> {
        None
    }

    async fn connect_timed(
        &self,
        address: &Address,
        _: Option<Fingerprint>,
        _: &OnceLock<Duration>,
    ) -> Result<Box<dyn Conn>, NetError> {
        Err(NetError::Unreachable { address: address.clone(), what: "there is no network".to_owned() })
    }

    async fn listen(&self, address: &Address) -> Result<Box<dyn Listener>, NetError> {
        Err(NetError::Listen { address: address.clone(), what: "there is no network".to_owned() })
    }
}
