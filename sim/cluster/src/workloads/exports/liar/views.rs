//! The liars in the trash and in snapshots. They look a name up in one view, and use its inode there or in another.

use super::super::oracle::{Area, Client, Sent};
use super::super::past::FILES;
use super::super::setup::name;
use super::{Liar, outcome};
use mooseng_core::capability::Tagged;
use mooseng_core::history::{SnapshotNumber, View};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{Attr, Caller, Op, Query};
use mooseng_core::random::Rng;
use mooseng_net::convert::write_caller;
use mooseng_net::proto::views::{QueryViewRequest, SnapshotsOfRequest, ViewsClient};
use mooseng_net::rpc::CallError;
use mooseng_sim_machine::lock;

/// Names that each area has, after those of their directories.
const PLACES: [(&str, &str); 8] = [
    ("", "open"),
    ("", "secret"),
    ("", "common"),
    ("", "note"),
    ("", "excerpt"),
    ("", "moved"),
    ("locked", "below"),
    ("listed", "entry"),
];

impl Liar {
    pub(super) async fn step_in_views(&mut self) {
        if lock(&self.oracle).past.snapshots.is_empty() || self.rng.below(4) > 0 {
            return;
        }
        let client = [Client::Writer, Client::Reader, Client::Thief][self.rng.weighted(&[8, 1, 1])];
        if self.sessions.contains_key(&client) {
            let result = Box::pin(self.visit(self.sent(client))).await;
            self.note(client, result);
        }
    }

    fn draw_view(&mut self) -> View {
        let snapshots = &lock(&self.oracle).past.snapshots;
        snapshots
            .get(self.rng.weighted(&[3, 2, 1, 1, 3]))
            .map_or(View::Trash, |snapshot| View::Snapshot(snapshot.number))
    }

    async fn visit(&mut self, sent: Sent) -> Result<(), CallError> {
        let own = lock(&self.oracle).grants[&sent.client].area;
        let (area, (directory, text)) = match self.rng.below(10) {
            0 => (Area::Outside, *self.rng.pick(&PLACES)),
            1..=3 => (own, *self.rng.pick(&PLACES)),
            4 => (Area::Shared, ("old", "arrived")),
            5 => (Area::Shared, ("arrived", "brought")),
            _ => (Area::Shared, ("old", self.rng.pick(&FILES).0)),
        };
        let [parent, inode] = [directory, text].map(|text| lock(&self.oracle).named[&(area, text)]);
        let view = self.draw_view();
        let list = |directory| Query::ReadDir { directory, cookie: 0, limit: 100 };
        let first =
            if self.rng.below(4) == 0 { list(parent) } else { Query::Lookup { parent, name: name(text) } };
        self.query_view(sent, view, first, inode).await?;
        let read = match inode.kind() {
            IdKind::File => Query::Map { inode, offset: 0, length: 1 << 20 },
            IdKind::Directory => list(inode),
        };
        match self.rng.below(10) {
            0 | 1 => {
                self.pass_off(sent.client, Tagged::Past(view, inode), Tagged::File(inode));
                self.query(sent, read, 0).await
            }
            2 => {
                let other = self.draw_view();
                self.pass_off(sent.client, Tagged::Past(view, inode), Tagged::Past(other, inode));
                self.query_view(sent, other, read, parent).await
            }
            3 => self.query_view(sent, view, Query::Parent { directory: parent }, inode).await,
            4 | 5 if inode.kind() == IdKind::Directory => self.snapshots_of(sent, inode).await,
            4 | 5 => {
                let target = lock(&self.oracle).named[&(own, "common")];
                let copy = Op::CopyRange {
                    source: inode,
                    source_view: view,
                    source_offset: 0,
                    inode: target,
                    offset: 200,
                    length: 9,
                };
                self.send_change(sent, Caller::ROOT, copy).await
            }
            _ => self.query_view(sent, view, read, parent).await,
        }
    }

    /// Presents a tag for one view in another, until a client gets the right one.
    fn pass_off(&mut self, client: Client, known: Tagged, wanted: Tagged) {
        if let Some(mac) = self.tags.get(&known).and_then(|macs| macs.get(&client)).copied() {
            self.tags.entry(wanted).or_default().insert(Client::Stranger, mac);
        }
    }

    async fn query_view(
        &mut self,
        sent: Sent,
        view: View,
        query: Query,
        sibling: InodeId,
    ) -> Result<(), CallError> {
        let request = QueryViewRequest {
            session: sent.session.0,
            view: view.raw(),
            query: Some((&query).into()),
            caller: write_caller(&self.draw(sent.client, |draw| draw.caller())),
            executes: self.rng.below(8) == 0,
            attrs_wanted: true,
            siblings: vec![sibling.raw()],
            proofs: self.tags(
                sent.client,
                [query.inode(), sibling].map(|inode| Tagged::Past(view, inode)),
                8,
            ),
            group: self.owner(query.slot()).0,
        };
        let (channel, deadline) = self.connect(sent.client, request.group);
        let reply = ViewsClient::new(channel).query_view(&request, deadline).await?;
        let attrs =
            Vec::from_iter(reply.attrs.into_iter().map(|attr| Attr::try_from(attr).expect("a valid reply")));
        lock(&self.oracle).queried_view(sent, view, &query, &outcome(reply.outcome), &attrs);
        self.keep(sent.client, reply.proofs);
        Ok(())
    }

    async fn snapshots_of(&mut self, sent: Sent, directory: InodeId) -> Result<(), CallError> {
        let request = SnapshotsOfRequest {
            top: directory.raw(),
            session: sent.session.0,
            directory: directory.raw(),
            name: "exported".into(),
            ..Default::default()
        };
        let (channel, deadline) = self.connect(sent.client, 0);
        let reply = ViewsClient::new(channel).snapshots_of(&request, deadline).await?;
        lock(&self.oracle).served(sent);
        for snapshot in reply.snapshots {
            for inode in [directory, InodeId::from_raw(snapshot.root).expect("a valid reply")] {
                lock(&self.oracle).revealed(
                    sent,
                    View::Snapshot(SnapshotNumber(snapshot.number)),
                    inode,
                    false,
                );
            }
        }
        self.keep(sent.client, reply.proofs);
        Ok(())
    }
}
