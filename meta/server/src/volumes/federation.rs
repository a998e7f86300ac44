//! The root group's leader serves the record of the federation, and keeps the reports of its gateways in memory.

use super::silences::Silences;
use crate::{MetaServer, Result};
use mooseng_core::id::GroupId;
use mooseng_core::identity::{Certificate, Principal, Role};
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_net::rpc::{Code, REMOVED, Status};
use mooseng_volume::{
    Contact, FederationCommand, FederationReply, FederationRequest, GatewayReport, Phase, RegionReport,
    VolumeError,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A gateway reports four times within this time.
const REPORT_LIFETIME: Duration = Duration::from_secs(1);
pub(super) const HAS_SNAPSHOTS: &str = "this region has snapshots or schedules in the volume; find them with \
                             `mooseng snapshot ls` and `mooseng snapshot schedule`, and remove them first";

#[derive(Default)]
pub(crate) struct GatewayReports {
    /// The last report of each gateway, by its name.
    last: Mutex<BTreeMap<String, ReceivedReport>>,
    silences: Mutex<Silences>,
}

struct ReceivedReport {
    report: GatewayReport,
    at: Instant,
}

impl GatewayReports {
    fn live(&self, now: Instant) -> MutexGuard<'_, BTreeMap<String, ReceivedReport>> {
        let mut reports = self.last.lock();
        reports.retain(|_, received| now < received.at + REPORT_LIFETIME);
        reports
    }
}

/// A gateway reports only itself, and makes no operator's decision. It relays tables and CAs, which only it can verify.
fn may_request(caller: &Principal, request: &FederationRequest) -> bool {
    use FederationCommand::{
        Accept, AddGateway, CreateToken, Distrust, ForgetGateway, Init, SetRate, TakeOver,
    };
    match request {
        _ if caller.role() == Role::Operator => true,
        FederationRequest::Report(GatewayReport { gateway, .. })
        | FederationRequest::Command(AddGateway(gateway)) => gateway.name == caller.name(),
        FederationRequest::Command(command) => !matches!(
            command,
            Init { .. }
                | CreateToken { .. }
                | Accept { .. }
                | Distrust(_)
                | ForgetGateway(_)
                | SetRate { .. }
                | TakeOver
        ),
        FederationRequest::Get | FederationRequest::CheckOperator { .. } => true,
        FederationRequest::CheckNoSnapshot(_) => false,
    }
}

/// The signing CA comes first. A cluster whose operator keeps the CA has none in its state.
fn own_contact(state: &State) -> Contact {
    let revoked = state.hosts.revoked().filter(|principal| principal.role() == Role::Gateway);
    let revoked_gateways = BTreeSet::from_iter(revoked.map(|principal| principal.name().to_owned()));
    let entries = state.volumes.federation().into_iter().flat_map(|federation| federation.gateways.values());
    let admitted = entries.filter(|entry| !revoked_gateways.contains(&entry.name));
    let gateways = admitted.map(|entry| entry.public.clone()).collect();
    let trusted = state.authorities().into_iter().flat_map(|current| [current.signing, current.other]);
    let authorities = trusted.filter(|bytes| !bytes.is_empty()).map(Certificate).collect();
    Contact { gateways, authorities, revoked_gateways }
}

/// Only operators may see the names of files.
fn without_names(mut report: RegionReport) -> RegionReport {
    for volume in report.table.iter_mut().flat_map(|table| table.volumes.values_mut()) {
        volume.path.clear();
    }
    for status in report.gateways.iter_mut().flat_map(|gateway| &mut gateway.volumes) {
        if let Phase::Stopped { reason } = &mut status.progress.phase {
            reason.clear();
        }
    }
    for gateway in &mut report.gateways {
        gateway.obstacles.values_mut().chain(gateway.merge_failures.values_mut()).for_each(String::clear);
    }
    report
}

impl MetaServer {
    pub(super) async fn federate(
        &self,
        caller: &Principal,
        request: FederationRequest,
    ) -> Result<FederationReply> {
        if !may_request(caller, &request) {
            return Err(Status::new(Code::Denied, format!("{caller} may not request this; an operator may")));
        }
        let (handle, _, mut state) = self.confirmed(GroupId::ROOT).await?;
        let command = match request {
            FederationRequest::CheckNoSnapshot(volume) if state.snapshots.catalog().has_root_in(volume) => {
                return Ok(FederationReply::Failed(VolumeError::Refused(HAS_SNAPSHOTS.to_owned())));
            }
            FederationRequest::Get | FederationRequest::CheckNoSnapshot(_) => None,
            FederationRequest::CheckOperator { name, .. } => {
                if state.hosts.revoked().any(|one| one.role() == Role::Operator && one.name() == name) {
                    return Ok(FederationReply::Failed(VolumeError::Refused(REMOVED.to_owned())));
                }
                None
            }
            FederationRequest::Command(command) => Some(command),
            FederationRequest::Report(report) => self.take_gateway_report(&state, report),
        };
        if let Some(command) = command {
            match handle.propose(CommandKind::Federation(Box::new(command))).await?.0 {
                Reply::Volume(Ok(())) => state = handle.copy().await?.1,
                Reply::Volume(Err(error)) => return Ok(FederationReply::Failed(error)),
                other => return Err(crate::namespace::refused(&other)),
            }
        }
        let reports = self.gateway_reports.live(self.now());
        Ok(FederationReply::Current {
            federation: Box::new(state.volumes.federation().cloned().unwrap_or_default()),
            contact: own_contact(&state),
            live_gateways: reports.values().map(|received| received.report.gateway.clone()).collect(),
        })
    }

    /// Returns the command that records a new gateway, or its new addresses, or that forgets a former one.
    fn take_gateway_report(&self, state: &State, report: GatewayReport) -> Option<FederationCommand> {
        let at = self.now();
        let entry = report.gateway.clone();
        self.gateway_reports.live(at).insert(entry.name.clone(), ReceivedReport { report, at });
        let recorded = state.volumes.federation().and_then(|federation| federation.gateways.get(&entry.name));
        if recorded != Some(&entry) {
            return Some(FederationCommand::AddGateway(entry));
        }
        let mut silences = self.gateway_reports.silences.lock();
        silences
            .on_report(at, &entry.name, state.volumes.federation()?.gateways.keys())
            .map(FederationCommand::ForgetGateway)
    }

    pub(super) async fn describe_region(&self, caller: Role) -> Result<RegionReport> {
        let (_, _, state) = self.leading().await?;
        let federation = state.volumes.federation().cloned().unwrap_or_default();

        let reports = self.gateway_reports.live(self.now());
        let gateways = reports.values().map(|received| received.report.clone()).collect();
        let report = RegionReport { region: federation.region, table: federation.table, gateways };
        Ok(if caller == Role::Operator { report } else { without_names(report) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::env::Address;
    use mooseng_volume::GatewayEntry;

    #[test]
    fn a_gateway_speaks_only_for_itself() {
        let may = |caller: &str, command: &FederationCommand| {
            may_request(&caller.parse().unwrap(), &FederationRequest::Command(command.clone()))
        };
        let address = Address::new("host:1");
        let add = FederationCommand::AddGateway(GatewayEntry {
            name: "a".to_owned(),
            local: address.clone(),
            public: address,
        });
        assert!(may("gateway/a", &add) && !may("gateway/b", &add));
        let init = FederationCommand::Init { name: "r1".to_owned(), contact: Contact::default() };
        assert!(may("operator/a", &init) && !may("gateway/a", &init));
    }
}
