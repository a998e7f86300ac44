//! Collects the holdings of all groups, and corrects them by what the clients have reported to the root group.

use crate::groups::{Leader, Proto, Question, question};
use crate::{MetaServer, Result};
use mooseng_core::id::{GroupId, InodeId, SessionId};
use mooseng_core::namespace::Name;
use mooseng_meta_service::sessions::clients::ClientRecords;
use mooseng_meta_state::State;
use mooseng_meta_state::volumes::foreign_session;
use mooseng_net::convert;
use mooseng_net::proto::admin::list_holdings_request::Subject;
use mooseng_net::proto::admin::{Holding, HoldingKind, ListHoldingsReply};
use mooseng_net::proto::groups::HoldingsQuestion;
use mooseng_net::proto::metadata::{ClientInfo, OpenFiles};
use mooseng_net::rpc::Status;

impl MetaServer {
    pub(crate) async fn list_holdings(&self, subject: Subject) -> Result<ListHoldingsReply> {
        let root = Leader::confirmed(&self.leaders, GroupId::ROOT).await?;
        let clients = root.handle.list_clients().await?;
        let mut question = HoldingsQuestion::default();
        match subject {
            Subject::Path(path) => question.inode = self.resolve_path(&root.state, &path).await?.raw(),
            Subject::Inode(inode) => question.inode = convert::inode("inode", inode)?.raw(),
            Subject::Session(session) if root.state.sessions.contains(SessionId(session)) => {
                question.session = session;
                question.open_files = report_of(&clients, session).cloned();
            }
            Subject::Session(session) => {
                let line = format!("session {session} does not exist; see `mooseng cluster session ls`");
                return Err(Status::invalid(line));
            }
        }
        let ask = || ListHoldings { subject: Proto(question.clone()) };
        let owner = InodeId::from_raw(question.inode).map(|inode| root.state.layout.owner_of(inode));
        let Proto(mut reply) = root.ask(owner.unwrap_or(root.group), ask()).await?;
        if owner.is_none() {
            for (group, result) in self.ask_each(ask()).await {
                let Ok(Proto(share)) = result else {
                    reply.silent_groups.push(group.0);
                    continue;
                };
                reply.holdings.extend(share.holdings);
                reply.truncated |= share.truncated;
                reply.awaits_attach |= share.awaits_attach;
            }
        }
        apply_reports(&mut reply, &question, &clients);
        reply.inode = question.inode;
        Ok(reply)
    }

    /// A lookup in a session would recall the delegations on the path, and wait for a holder that hangs.
    async fn resolve_path(&self, root: &State, path: &[u8]) -> Result<InodeId> {
        let missing = || Status::invalid("path: does not exist; for a removed file, see `mooseng file find`");
        let components = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty());
        let names: Result<Vec<_>, _> = components.map(|name| Name::new(name.to_vec())).collect();
        let mut inode = InodeId::ROOT;
        for name in names.map_err(|_| missing())? {
            inode = self.look_up(root, inode, &name).await?.ok_or_else(missing)?;
        }
        Ok(inode)
    }
}

fn report_of(clients: &ClientRecords, session: u64) -> Option<&OpenFiles> {
    clients.get(&SessionId(session))?.open_files.as_ref()
}

/// Removes deferred closes, adds the opens of local creates, and names the clients.
fn apply_reports(reply: &mut ListHoldingsReply, question: &HoldingsQuestion, clients: &ClientRecords) {
    reply.holdings.retain(|holding| {
        holding.kind() != HoldingKind::Read
            || !report_of(clients, holding.session).is_some_and(|open| open.has_closed(holding.inode))
    });
    for (session, client) in clients {
        let created = client.open_files.iter().flat_map(|open| &open.created).copied();
        let wanted = created.filter(|inode| *inode == question.inode || session.0 == question.session);
        let files = wanted.filter_map(InodeId::from_raw);
        reply.holdings.extend(files.map(|inode| Holding::new(HoldingKind::Write, *session, inode)));
    }
    reply.sort_and_limit();
    for holding in &mut reply.holdings {
        if let Some((region, session)) = foreign_session(SessionId(holding.session)) {
            holding.region = Some(region.get().into());
            holding.session = session.0;
        } else if let Some(client) = clients.get(&SessionId(holding.session)) {
            holding.client = client_name(&client.info);
        }
    }
}

fn client_name(ClientInfo { program, mount_point, host, .. }: &ClientInfo) -> String {
    let name = format!("{program} {mount_point}").trim_end().to_owned();
    if host.is_empty() { name } else { format!("{name} on {host}") }
}

question!(100 => ListHoldings { subject: Proto<HoldingsQuestion> } -> Proto<ListHoldingsReply>);

/// Who holds an inode, or what a session holds in this group.
impl Question for ListHoldings {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        Ok(Proto(leader.handle.list_holdings(self.subject.0).await?))
    }
}
