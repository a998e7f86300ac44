//! The whole cluster is off for months, and its hosts return hours or days apart. One never returns.
//!
//! Certificates have their real lifetimes here. Time passes by steps of all wall clocks.

use super::host::Host;
use super::{Checked, HostsRun};
use mooseng_core::identity::{Claims, Credential, Validity};
use mooseng_core::random::Rng;
use mooseng_core::time::WallTime;
use mooseng_meta_server::CertificateConfig;
use mooseng_sim_machine::{Fault, NodeId, lock};
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(86_400);
/// No leader issues this serial number.
const OLD_SERIAL: u64 = 0;

impl HostsRun<'_, '_> {
    pub(super) fn survive_outage(&mut self) -> Checked {
        let mut hosts = self.members();
        // A power cut could leave the end of a log uncertain, which the host that stays off might have to confirm.
        for node in hosts.iter().flat_map(|host| [host.meta, host.chunk]) {
            self.cluster
                .inject(&Fault::Kill { node: self.cluster.sim.name(node).to_string(), restart_ms: None });
        }
        let usual = CertificateConfig::default();
        lock(&self.own.model).certificates = usual;
        hosts.iter().for_each(|host| self.certify_for_months(host));
        let expired = self.reissued(&hosts[0].credentials()[1], usual.server_lifetime + 31 * DAY);
        let days = *self.own.rng.pick(&[50, 70, 85, 100, 400]);
        self.pass(days * DAY);
        let forgotten = self.take_any(&mut hosts);
        // With three voters, the cluster needs the last host to elect a leader.
        let late = self.take_any(&mut hosts);
        let has_quorum = !(late.is_metadata_member() && forgotten.is_metadata_member());
        for host in &hosts {
            self.boot_later(host, 12)?;
        }
        if has_quorum {
            self.wait_for_renewals(&hosts)?;
        }
        self.boot_later(&late, 7 * 24)?;
        hosts.push(late);
        self.wait_for_renewals(&hosts)?;
        self.refuse(&expired, "that had expired before the outage")?;
        for _ in 0..5 {
            self.pass(10 * DAY);
            self.wait_for_renewals(&hosts)?;
        }
        self.refuse(&forgotten.credentials()[1], "of a host that has stayed off")
    }

    fn take_any(&mut self, hosts: &mut Vec<Host>) -> Host {
        hosts.swap_remove(self.own.rng.below(hosts.len() as u64) as usize)
    }

    fn wall(&self) -> WallTime {
        lock(&self.own.model).true_wall(self.cluster.sim.now())
    }

    fn pass(&mut self, span: Duration) {
        for node in (0..self.own.client.0 + self.cluster.machines.len() as u32).map(NodeId) {
            let by_ms = span.as_millis() as i64;
            self.cluster.inject(&Fault::WallStep { node: self.cluster.sim.name(node).to_string(), by_ms });
        }
        lock(&self.own.model).wall_ns += span.as_nanos() as i64;
    }

    fn boot_later(&mut self, host: &Host, hours_max: u64) -> Checked {
        let (hours, delay) =
            (self.own.rng.below(hours_max) as u32, Duration::from_millis(self.own.rng.below(500)));
        self.pass(hours * HOUR);
        self.cluster.sim.start(host.meta);
        self.cluster.sim.start(host.chunk);
        self.pause(delay)
    }

    /// A credential for the same principal, with a real lifetime and this age.
    fn reissued(&mut self, credential: &Credential, age: Duration) -> Credential {
        let env = self.cluster.sim.env(self.own.client);
        let principal = env.authority().read(&credential.certificate).expect("a valid certificate").principal;
        let issued = WallTime(self.wall().0 - age.as_nanos() as i64);
        let claims = CertificateConfig::default().claims(principal, issued, &mut self.own.rng);
        let authority = &self.cluster.sim.certificate_authority();
        env.authority().issue(authority, &Claims { serial: OLD_SERIAL, ..claims }).expect("the CA is valid")
    }

    /// Gives a host the credentials that it would have in a running cluster.
    fn certify_for_months(&mut self, host: &Host) {
        let files = &mut *host.files();
        let (Some(enrolment), Some((_, chunk))) = (&mut files.enrolment, &mut files.chunk) else { return };
        let meta = enrolment.metadata.as_mut().map(|(credential, _)| credential);
        for credential in [&mut enrolment.credential, chunk].into_iter().chain(meta) {
            let age = self.own.rng.below(30 * 24) as u32 * HOUR;
            *credential = self.reissued(credential, age);
        }
    }

    /// Waits until all credentials of these hosts are from after the outage, and valid for more than 30 days.
    fn wait_for_renewals(&mut self, hosts: &[Host]) -> Checked {
        let env = self.cluster.sim.env(self.own.client);
        self.wait_as("outage", |run| {
            let not_before = run.wall();
            let credentials = hosts.iter().flat_map(Host::credentials);
            let mut all = credentials.filter_map(|one| env.authority().read(&one.certificate).ok());
            let left = |claims: &Claims| Validity { not_before, ..claims.validity }.lifetime();
            match all.find(|claims| claims.serial == OLD_SERIAL || left(claims) <= 30 * DAY) {
                Some(claims) => Err(format!("not renewed after an outage: {claims:?}")),
                None => Ok(()),
            }
        })
    }

    fn refuse(&mut self, credential: &Credential, which: &str) -> Checked {
        let servers = self.accepting(credential)?;
        self.ensure(servers.is_empty(), "outage", || format!("{servers:?} accept a certificate {which}"))
    }
}
