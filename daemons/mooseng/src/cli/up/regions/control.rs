//! Executes `mooseng debug wan`. A command and its reply are JSON on an abstract Unix socket, which is named after a metadata
//! server's address. Only root and the user of `up` get a reply.

use super::relay::{self, Direction};
use super::{Region, process_prefix};
use crate::cli::failure::{CliError, Result};
use crate::cli::up::credentials::{connect_to_own, socket_address};
use crate::cli::up::supervisor::Switch;
use crate::cli::wan::{LinkState, LocalRegion, WanCommand, WanState};
use futures::channel::mpsc::UnboundedSender;
use futures::channel::oneshot;
use futures::future::select_all;
use mooseng_core::env::Address;
use rustix::process::geteuid;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::Shutdown;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

const COMMAND_BYTES_MAX: u64 = 4_096;
const COMMAND_MAX: Duration = Duration::from_secs(5);
const ROUND_TRIP_MAX: Duration = Duration::from_secs(60);
const FAILURE_PAUSE: Duration = Duration::from_millis(1);

/// Sends a command to the `mooseng up` that serves one of these addresses.
pub(in crate::cli) fn ask_wan(servers: &[Address], command: &WanCommand) -> Result<WanState> {
    let Some(mut stream) =
        servers.iter().find_map(|server| connect_to_own(&socket_address("wan", server).ok()?))
    else {
        let line = "no `mooseng up --regions` serves these addresses; start it, or pass --metadata";
        return Err(CliError::Other(line.to_owned()));
    };
    let mut exchange = || -> io::Result<Result<WanState, String>> {
        stream.write_all(&serde_json::to_vec(command)?)?;
        stream.shutdown(Shutdown::Write)?;
        Ok(serde_json::from_reader(io::BufReader::new(&stream))?)
    };
    let reply = exchange()
        .unwrap_or_else(|error| Err(format!("`mooseng up` has not replied: {error}; run as its user")));
    reply.map_err(CliError::Other)
}

/// The metadata servers of a region of that `mooseng up`.
pub(in crate::cli) fn find_region(servers: &[Address], name: &str) -> Result<Vec<Address>> {
    let regions = ask_wan(servers, &WanCommand::Ls)?.regions;
    let index = position(&regions, name).map_err(CliError::Usage)?;
    Ok(regions[index].servers.iter().map(|server| Address::new(server.as_str())).collect())
}

fn position(regions: &[LocalRegion], name: &str) -> Result<usize, String> {
    let found = regions.iter().position(|region| region.name == name);
    found.ok_or_else(|| format!("region: {name:?} is unknown; use r1 to r{}", regions.len()))
}

fn listen(server: &Address) -> io::Result<UnixListener> {
    let listener = std::os::unix::net::UnixListener::bind_addr(&socket_address("wan", server)?)?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

pub(super) struct Wan {
    regions: Vec<LocalRegion>,
    /// By source and target.
    directions: BTreeMap<(String, String), Arc<Direction>>,
    listeners: Vec<UnixListener>,
    switches: UnboundedSender<Switch>,
}

impl Wan {
    pub(super) fn new(regions: &[Region], switches: UnboundedSender<Switch>) -> Result<Self> {
        let mut wan =
            Self { regions: Vec::new(), directions: BTreeMap::new(), listeners: Vec::new(), switches };
        for region in regions {
            let name = &region.name;
            for other in regions.iter().filter(|other| other.name != *name) {
                let direction = Arc::new(Direction::new(name, &other.name));
                wan.directions.insert((name.clone(), other.name.clone()), direction);
            }
            for server in region.cluster.servers() {
                let failed =
                    |error: io::Error| CliError::Other(format!("{server}: {error}; choose another --port"));
                wan.listeners.push(listen(&server).map_err(failed)?);
            }
            let servers = region.cluster.servers().iter().map(Address::to_string).collect();
            wan.regions.push(LocalRegion { name: name.clone(), servers, running: true });
        }
        Ok(wan)
    }

    /// Starts a relay to each foreign gateway. Returns the value of `--via`.
    pub(super) async fn start_relays(&self, source: &Region, all: &[Region]) -> io::Result<String> {
        let direction =
            |from: &Region, to: &Region| self.directions[&(from.name.clone(), to.name.clone())].clone();
        let mut routes = Vec::new();
        for target in all.iter().filter(|target| target.name != source.name) {
            for gateway in &target.gateways {
                let address = gateway.address.clone();
                let relay = relay::start(address, direction(source, target), direction(target, source));
                routes.push(format!("{}={}", gateway.address, relay.await?));
            }
        }
        Ok(routes.join(","))
    }

    /// Never returns.
    pub(super) async fn serve(mut self) {
        loop {
            let accepted =
                select_all(self.listeners.iter().map(|listener| Box::pin(listener.accept()))).await.0;
            match accepted {
                // The caller reports a failure.
                Ok((stream, _)) => drop(timeout(COMMAND_MAX, self.answer(stream)).await),
                Err(_) => sleep(FAILURE_PAUSE).await,
            }
        }
    }

    async fn answer(&mut self, mut stream: UnixStream) -> io::Result<()> {
        if ![0, geteuid().as_raw()].contains(&stream.peer_cred()?.uid()) {
            return Ok(());
        }
        let mut request = Vec::new();
        (&mut stream).take(COMMAND_BYTES_MAX).read_to_end(&mut request).await?;
        let result = self.execute(serde_json::from_slice(&request)?).await;
        let links = self.directions.values().map(|direction| direction.state.borrow().clone()).collect();
        let reply = result.map(|()| WanState { regions: self.regions.clone(), links });
        stream.write_all(&serde_json::to_vec(&reply)?).await
    }

    async fn execute(&mut self, command: WanCommand) -> Result<(), String> {
        match command {
            WanCommand::Ls => Ok(()),
            WanCommand::Cut { source, target, one_way } => self
                .change([Some(source.clone()), target], |link| link.cut |= !one_way || link.source == source),
            WanCommand::Heal { source, target } => self.change([source, target], |link| link.cut = false),
            WanCommand::Set { rtt: Some(rtt), .. } if rtt > ROUND_TRIP_MAX => {
                Err("rtt: is too long; use at most 60s".to_owned())
            }
            WanCommand::Set { source, target, rtt, rate } => self.change([source, target], |link| {
                link.round_trip_ms = rtt.map_or(link.round_trip_ms, |rtt| rtt.as_millis() as u64);
                link.bytes_per_second_max = rate.map_or(link.bytes_per_second_max, |rate| rate.bytes);
            }),
            WanCommand::Kill { name } => self.switch(&name, false).await,
            WanCommand::Start { name } => self.switch(&name, true).await,
        }
    }

    /// Changes both directions of the links that have all of these ends.
    fn change(&self, ends: [Option<String>; 2], change: impl Fn(&mut LinkState)) -> Result<(), String> {
        if ends[0].is_some() && ends[0] == ends[1] {
            return Err("target: is the source; name two different regions".to_owned());
        }
        ends.iter().flatten().try_for_each(|end| position(&self.regions, end).map(drop))?;
        for ((source, target), direction) in &self.directions {
            if ends.iter().flatten().all(|end| end == source || end == target) {
                direction.state.send_modify(&change);
            }
        }
        Ok(())
    }

    async fn switch(&mut self, name: &str, is_on: bool) -> Result<(), String> {
        let index = position(&self.regions, name)?;
        let (done, is_done) = oneshot::channel();
        // A failure drops `done`.
        let _ = self.switches.unbounded_send(Switch { prefix: process_prefix(name), is_on, done });
        is_done.await.map_err(|_| "`mooseng up` is stopping".to_owned())?;
        self.regions[index].running = is_on;
        Ok(())
    }
}
