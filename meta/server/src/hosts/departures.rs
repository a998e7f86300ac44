//! The leader's task that removes leaving hosts: it drains and retires their chunk servers, and then revokes them.
//! The groups move their votes by themselves.

use crate::chunk_servers::drain::GivesUp;
use crate::{MetaServer, Result};
use mooseng_core::env::sleep;
use mooseng_core::event::Event;
use mooseng_core::setting::Drain;
use mooseng_core::{plant, probe};
use mooseng_meta_state::command::ModeChange;
use mooseng_meta_state::hosts::{HostCommand, Stage};
use std::sync::Arc;
use std::time::Duration;

const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// A round may visit all slices of a lost server, so the pause is this many times as long.
const PAUSE_FACTOR: u32 = 4;

pub(crate) async fn finish_departures(server: Arc<MetaServer>) {
    loop {
        let began = server.now();
        // The next round, or the next leader, repeats what has failed.
        let took = round(&server).await.map_or(Duration::ZERO, |()| server.now().since(began));
        sleep(&server.env, (took * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

/// Revokes a host only once the group needs nothing from it: refusing a voter could cost the quorum.
async fn round(server: &MetaServer) -> Result<()> {
    let (_, view, state) = server.leading().await?;
    for (number, host) in state.hosts.all().filter(|(_, host)| host.stage == Stage::Leaving) {
        let mut is_empty = true;
        for chunk in host.chunk_servers().filter(|chunk| state.disks.get(*chunk).is_some()) {
            if !state.disks.mode(chunk).is_draining() {
                server.drains.change_mode(chunk, ModeChange::Drain(Drain::KeepSpread)).await?;
            }
            // The operator takes the removal as the sign that the next host may go.
            let gives_up = plant!("host-leaves-before-its-repair", GivesUp::Nothing, GivesUp::Redundancy);
            is_empty &= server.drains.retire_chunk_server(chunk, gives_up).await.is_ok();
        }
        let has_replica = view.answer.members.iter().any(|(_, member)| member.server == number)
            || (host.metadata && Box::pin(server.layout.may_be_member(number)).await);
        if is_empty && plant!("host-revoked-while-it-votes", !has_replica, true) {
            server.hosts.commit_hosts(HostCommand::Remove { host: number }).await?;
            probe!("a host is removed");
            server.env.note(Event::Note(format!("host {} is removed, and no longer admitted", host.name)));
        }
    }
    Ok(())
}
