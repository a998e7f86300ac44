//! A stub network, since this crate does not use one.

use mooseng_core::env::{Address, Conn, Listener, Net, NetError, async_trait};
use mooseng_core::identity::{Claims, Credential, Fingerprint, IdentityError};

pub(crate) struct NoNet;

#[async_trait]
impl Net for NoNet {
    fn adopt(&self, _: &Credential) -> Result<(), IdentityError> {
        Err(IdentityError::new("there is no network"))
    }

    fn identity(&self) -> Option<Claims> {
        None
    }

    async fn connect_anonymously(
        &self,
        address: &Address,
        _: Fingerprint,
    ) -> Result<Box<dyn Conn>, NetError> {
        self.connect(address).await
    }

    async fn connect(&self, address: &Address) -> Result<Box<dyn Conn>, NetError> {
        Err(NetError::Unreachable { address: address.clone(), what: "there is no network".to_owned() })
    }

    async fn listen(&self, address: &Address) -> Result<Box<dyn Listener>, NetError> {
        Err(NetError::Listen { address: address.clone(), what: "there is no network".to_owned() })
    }
}
