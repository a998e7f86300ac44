//! Creates the tokens that operators and brokers ask for.

use super::{HostsService, member_addresses};
use crate::Result;
use mooseng_core::env::Address;
use mooseng_core::identity::{Principal, Role};
use mooseng_meta_state::hosts::{self, Grant, HostCommand, HostRefusal};
use mooseng_net::hosts::{Token, TokenSecret, random_bytes};
use mooseng_net::proto::hosts::token_grant::Kind;
use mooseng_net::proto::hosts::{CreateTokenRequest, TokenGrant};
use mooseng_net::rpc::Status;
use std::time::Duration;

impl HostsService {
    /// Commits an operator's token, and returns it with its secret.
    pub(super) async fn create_token(&self, request: CreateTokenRequest) -> Result<Token> {
        let CreateTokenRequest { grant, uses, lifetime_ms, may } = request;
        let (secret, command) = self.draw_token(grant.unwrap_or_default().try_into()?, uses, lifetime_ms)?;
        let invalid = |line: &str| Err(Status::invalid(line));
        match &command {
            HostCommand::CreateToken { grant: Grant::SignIn(_) | Grant::Brokered { .. }, .. } => {
                return invalid("grant: users create their own sign-ins; run `mooseng token create console`");
            }
            HostCommand::CreateToken { grant: Grant::Client(broker), .. }
                if broker.role() == Role::Broker =>
            {
                let may = hosts::parse_roles(may.iter().map(String::as_str))?;
                self.commit_hosts(HostCommand::SetBroker { broker: broker.clone(), may }).await?;
            }
            _ if !may.is_empty() => return invalid("may: only a broker gives roles; leave it out"),
            _ => {}
        }
        self.commit_token(secret, command).await
    }

    pub(super) async fn create_brokered_token(
        &self,
        broker: &Principal,
        request: CreateTokenRequest,
    ) -> Result<Token> {
        let Some(TokenGrant { kind: Some(Kind::Client(user)) }) = request.grant else {
            return Err(HostRefusal::NotBrokered.into());
        };
        let grant = Grant::Brokered { broker: broker.clone(), user: hosts::parse_principal(&user)? };
        let (secret, command) = self.draw_token(grant, request.uses, request.lifetime_ms)?;
        self.commit_token(secret, command).await
    }

    fn draw_token(&self, grant: Grant, uses: u32, lifetime_ms: u64) -> Result<(TokenSecret, HostCommand)> {
        let secret = TokenSecret(self.with_rng(random_bytes));
        let lifetime = Duration::from_millis(lifetime_ms);
        let command = HostCommand::CreateToken { hash: secret.hash(), grant, uses, lifetime };
        command.check()?;
        Ok((secret, command))
    }

    async fn commit_token(&self, secret: TokenSecret, command: HostCommand) -> Result<Token> {
        let (view, state) = self.confirmed_state().await?;
        let signer = self.signer(&view, &state).await?;
        // A request that is refused must cause no log entry.
        hosts::execute(&mut state.clone(), self.wall(), &command)?;
        self.commit_hosts(command).await?;
        let servers = member_addresses(&view).into_iter().map(Address::new).collect();
        let authority = self.env.authority().fingerprint(&signer.authority.certificate);
        Ok(Token { authority, secret, servers })
    }
}
