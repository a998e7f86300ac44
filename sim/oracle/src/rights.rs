//! G12: a server admits a call only from a valid certificate of its own cluster, whose role may make that call, and no
//! server acts in the name of another. The table of rights here is independent of the .proto files.

use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_core::event::Event;
use mooseng_core::identity::Role;
use mooseng_net::rpc::Method;

/// The term of forged Raft messages. No honest group gets that far.
pub const FORGED_TERM: u64 = 1 << 30;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Attacker {
    /// Has no certificate.
    Stranger,
    /// Has a certificate of another cluster.
    Foreign(Role),
    Expired(Role),
    /// Has a valid certificate.
    Member(Role),
}

#[derive(Clone, Copy, Debug)]
pub enum Attack {
    Call {
        attacker: Attacker,
        method: &'static Method,
    },
    /// A server tried to do this under the number of another.
    Lie(&'static str),
}

/// How a server replied. Attacks without a reply are not reported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    Denied,
    /// The request got past the check of rights.
    Admitted,
}

/// May the role call the method? `None` if the table does not have the method.
fn may_call(role: Role, method: &str) -> Option<bool> {
    use Role::{Auditor, Broker, Chunk, Console, Gateway, Meta, Metalogger, Mount, Operator, Reader};
    let roles: &[Role] = match method.split_once('.')? {
        ("Raft" | "Groups", _)
        | ("Cluster", "JoinReplica")
        | ("Chunk", "Delete" | "Rebuild" | "Summarize") => &[Meta],
        ("Cluster", "RegisterChunkServer" | "ChunkHeartbeat" | "NextJob") => &[Chunk],
        ("Cluster", "RemoveReplica" | "TransferLeader") | ("Admin", "FindFiles" | "EvictSession") => {
            &[Operator]
        }
        ("Backup", "OpenImage" | "ReadImage" | "LocateSlices" | "RunBarrier") => &[Operator, Metalogger],
        ("Backup", "MarkPoint" | "ChangePoint") => &[Metalogger],
        ("Metaloggers", "ListMetaloggers") => &[Meta, Operator, Reader, Console, Metalogger, Auditor],
        ("Metaloggers", "ReadLog" | "AnnounceMetalogger") => &[Metalogger],
        ("Drain" | "Backup", _) | ("Hosts", "RevokeIdentity" | "RemoveHost") => &[Operator],
        ("Hosts", "CreateToken") | ("Exports", "ListSecrets") => &[Operator, Broker],
        ("Exports", "CheckRoot") => &[Broker],
        ("Hosts", "Join") | ("Consoles", "ListConsoles") => &Role::ALL,
        ("Consoles", "AnnounceConsole" | "RedeemSignIn") => &[Console],
        ("Consoles", "CertifyConsole") => &[Operator],
        ("Hosts", "AddDisk") => &[Operator, Reader],
        ("Consoles", "CreateSignIn") => &[Operator, Reader, Auditor],
        ("Hosts", "WallClock" | "AnnounceAddress" | "SaveMasterKey") => &[Meta],
        ("Hosts", "Renew" | "CheckAuthorities") => {
            &[Meta, Chunk, Mount, Operator, Reader, Gateway, Metalogger, Auditor, Broker]
        }
        ("Hosts", "RotateAuthority" | "ListIdentities") => &[Operator],
        ("Hosts", "ListHosts" | "RotationStatus") => &[Operator, Reader, Console],
        ("Cluster", "Status") => &Role::ALL,
        ("Cluster", "ChunkServers") => &[Meta, Chunk, Mount, Operator, Reader, Console, Gateway],
        ("Feed", _) => &[Operator, Auditor],
        ("Audit", _) => &[Operator, Auditor],
        ("AuditChains", "ListChain") => &[Operator, Metalogger, Auditor],
        ("AuditChains", "ReportChain") => &[Metalogger],
        ("Keys", _) => &[Operator],
        ("Views", _) => &[Mount, Operator],
        ("Exports", "GetCapability") => &[Chunk, Mount, Gateway],
        ("Exports" | "History", _) => &[Operator],
        ("Admin", "Health") => &[Meta, Operator, Reader, Console],
        ("Admin", "ListSessions" | "ListSettings" | "ListClasses") => &[Operator, Reader, Console],
        ("SlotMoves", "Transfer") => &[Meta],
        ("Layout" | "SlotMoves", _) => &[Operator],
        ("Admin", "SetOwnerQuota" | "ListOwners" | "SetBucket") => &[Operator],
        ("Admin", "SetSetting" | "DefineClass" | "SetRebalance" | "ListQuotas") => &[Operator],
        ("Admin", "ListHoldings" | "FindReferences" | "Scrub") | ("Support", _) => &[Operator],
        ("Metadata", "Recalls" | "WaitForLock") => &[Mount, Operator],
        ("Metadata", _) => &[Chunk, Mount, Operator, Gateway],
        ("Chunk", "Put" | "Read" | "ReadMany" | "ReportBad") => &[Meta, Chunk, Mount, Operator, Gateway],
        ("Chunk", "Inventory") => &[Meta, Operator],
        ("Chunk", "Status") => &[Meta, Chunk, Operator, Reader, Console],
        ("Volumes", "DescribeRegion") => &[Meta, Operator, Reader, Console],
        ("Volumes", _) => &[Gateway, Operator],
        ("Gateway", _) => &[Operator],
        ("Region", "JoinRegion" | "ListAuthorities") => return Some(true),
        ("Region", _) => &[Role::Region],
        _ => return None,
    };
    Some(roles.contains(&role))
}

pub struct Rights;

impl Oracle for Rights {
    fn identity(&self) -> (&'static str, Promise) {
        ("rights", Promise(12))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        let what = match seen.fact {
            Fact::Event { node, event: Event::Elected { term: FORGED_TERM.., .. } } => {
                format!("{node} leads a term that a forged message began")
            }
            Fact::Attacked { attack: Attack::Lie(what), outcome: Outcome::Admitted } => {
                format!("a server could {what} under the number of another")
            }
            Fact::Attacked { attack: Attack::Call { attacker, method }, outcome } => {
                let is_allowed = match attacker {
                    Attacker::Member(role) => {
                        Some(may_call(role, method.name).unwrap_or(method.callers.contains(role)))
                    }
                    Attacker::Stranger => Some(matches!(
                        method.name,
                        "Hosts.Join" | "Region.JoinRegion" | "Region.ListAuthorities"
                    )),
                    // They must not even get a connection.
                    Attacker::Foreign(_) | Attacker::Expired(_) => None,
                };
                if is_allowed == Some(outcome == Outcome::Admitted) {
                    return Ok(());
                }
                format!("{} of the attacker {attacker:?} was {outcome:?}", method.name)
            }
            _ => return Ok(()),
        };
        Err(self.violation(seen.at, what))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, feed};
    use super::*;
    use mooseng_net::proto::chunk::chunk_methods::DELETE;

    #[test]
    fn only_a_valid_certificate_of_the_right_role_is_admitted() {
        for (attacker, outcome, passes) in [
            (Attacker::Member(Role::Meta), Outcome::Admitted, true),
            (Attacker::Member(Role::Meta), Outcome::Denied, false),
            (Attacker::Member(Role::Mount), Outcome::Admitted, false),
            (Attacker::Stranger, Outcome::Denied, true),
            (Attacker::Stranger, Outcome::Admitted, false),
            (Attacker::Expired(Role::Mount), Outcome::Denied, false),
            (Attacker::Foreign(Role::Meta), Outcome::Admitted, false),
        ] {
            let fact = Fact::Attacked { attack: Attack::Call { attacker, method: &DELETE }, outcome };
            assert_eq!(feed(&mut Rights, &Script::new(), fact).is_ok(), passes, "{attacker:?}, {outcome:?}");
        }
    }
}
