//! The `Admin` service: the health of the cluster, the files that it affects, sessions, settings and rebalancing.

use super::health::{RECORDS_MAX, members};
use crate::chunk_servers::{Follow, leads};
use crate::groups::{Leader, Question, Share, question};
use crate::{MetaServer, Result, Service};
use mooseng_core::class::FileClass;
use mooseng_core::id::{GroupId, InodeId, ServerId, SessionId};
use mooseng_core::label::Label;
use mooseng_core::namespace::Refusal;
use mooseng_core::setting::Setting;
use mooseng_meta_maintenance::disk_lists::statuses;
use mooseng_meta_state::command::{ClassCommand, CommandKind, RebalanceChange, Reply};
use mooseng_meta_state::{BUCKET_SERVERS_MAX, check_definition};
use mooseng_net::classes::put_classes;
use mooseng_net::convert;
use mooseng_net::proto::admin::{
    Admin, ClusterSetting, DefineClassReply, DefineClassRequest, EvictSessionReply, EvictSessionRequest,
    FindFilesReply, FindFilesRequest, FindReferencesReply, FindReferencesRequest, HealthReply, HealthRequest,
    ListClassesReply, ListClassesRequest, ListHoldingsReply, ListHoldingsRequest, ListOwnersReply,
    ListOwnersRequest, ListQuotasReply, ListQuotasRequest, ListSessionsReply, ListSessionsRequest,
    ListSettingsReply, ListSettingsRequest, ScrubReply, ScrubRequest, SetBucketReply, SetBucketRequest,
    SetOwnerQuotaReply, SetOwnerQuotaRequest, SetRebalanceReply, SetRebalanceRequest, SetSettingReply,
    SetSettingRequest,
};
use mooseng_net::rpc::{Call, Code, Status};

/// Commits a command that is valid in every state.
async fn commit(server: &MetaServer, command: CommandKind) -> Result<()> {
    match server.group()?.propose(command).await?.0 {
        Reply::Done => Ok(()),
        other => Err(Status::new(Code::Internal, format!("unexpected result {other:?}"))),
    }
}

impl Admin for Service {
    async fn health(&self, _: Call, request: HealthRequest) -> Result<HealthReply> {
        let group = self.server.group()?.view_despite_load().await?;
        if leads(&group) && !group.is_disputed {
            match self.server.leader_health(request).await {
                Err(status) if status.code == Code::NotLeader => {}
                result => return result,
            }
        }
        Ok(self.server.own_health(members(&group, None)))
    }

    async fn scrub(&self, _: Call, _: ScrubRequest) -> Result<ScrubReply> {
        Ok(self.server.scrubber.scrub().await)
    }

    async fn find_files(&self, _: Call, request: FindFilesRequest) -> Result<FindFilesReply> {
        self.server.health.find_files(request).await
    }

    async fn list_sessions(&self, _: Call, request: ListSessionsRequest) -> Result<ListSessionsReply> {
        self.server.group()?.confirm_leadership().await?;
        let sessions = self.server.group()?.list_sessions(SessionId(request.after)).await?;
        Ok(self.server.sessions.complete_sessions(sessions).await)
    }

    async fn list_holdings(&self, _: Call, request: ListHoldingsRequest) -> Result<ListHoldingsReply> {
        self.server.list_holdings(convert::required("subject", request.subject)?).await
    }

    async fn find_references(&self, _: Call, request: FindReferencesRequest) -> Result<FindReferencesReply> {
        self.server.find_references(request).await
    }

    async fn evict_session(&self, _: Call, request: EvictSessionRequest) -> Result<EvictSessionReply> {
        let session = convert::session("session", request.session)?;
        self.server.group()?.confirm_leadership().await?;
        let exists =
            self.server.group()?.evict(session).await? || self.server.sessions.lingers(session).await?;
        Ok(EvictSessionReply { exists })
    }

    async fn set_setting(&self, _: Call, request: SetSettingRequest) -> Result<SetSettingReply> {
        let ClusterSetting { name, value } = convert::required("setting", request.setting)?;
        let setting = Setting::named(&name).map_err(Status::invalid)?;
        value.map_or(Ok(()), |value| setting.check(value)).map_err(Status::invalid)?;
        if setting == Setting::WorkersLabel
            && let Some(label) = value.and_then(Label::from_raw)
        {
            let (_, _, state) = self.server.leading().await?;
            if !state.disks.all().any(|(_, disk)| disk.is_in(Some(label))) {
                let remedy = format!("run `mooseng host label HOST {label}` first");
                return Err(Status::invalid(format!("{name}: no disk has the label `{label}`; {remedy}")));
            }
        }
        commit(&self.server, CommandKind::set(setting, value)).await?;
        if setting == Setting::WorkersLabel {
            self.server.ask_all(Follow).await?;
        }
        Ok(SetSettingReply {})
    }

    async fn define_class(&self, _: Call, request: DefineClassRequest) -> Result<DefineClassReply> {
        let definition =
            convert::required("definition", request.definition)?.parse().map_err(Status::invalid)?;
        self.server.group()?.confirm_leadership().await?;
        let (handle, _, state) = self.server.leading().await?;
        let now = self.server.now();
        let disks = self.server.with_registry(|registry| statuses(&state, registry, now));
        check_definition(&state, &definition, &disks, request.force).map_err(Status::invalid)?;
        state.admit_class(&definition).map_err(Status::invalid)?;
        let (reply, _) =
            handle.propose(CommandKind::Classes(ClassCommand::Define(definition.clone()))).await?;
        let id = handle.copy().await?.1.admit_class(&definition).map_err(Status::invalid)?;
        if reply != Reply::Done {
            return Err(Status::overloaded("the classes or the keys have just changed"));
        }
        // Every leader must know the key before a file gets the class.
        self.server.keys.spread_key_changes().await?;
        Ok(DefineClassReply { class: FileClass::Named(id).to_raw() })
    }

    async fn list_classes(&self, _: Call, _: ListClassesRequest) -> Result<ListClassesReply> {
        Ok(ListClassesReply { classes: put_classes(&self.server.confirmed_state().await?.1.classes.all()) })
    }

    async fn set_bucket(&self, _: Call, request: SetBucketRequest) -> Result<SetBucketReply> {
        let label =
            request.label.parse::<Label>().map_err(|error| Status::invalid(format!("label: {error}")))?;
        if request.servers.len() > BUCKET_SERVERS_MAX {
            return Err(Status::invalid(format!("servers: at most {BUCKET_SERVERS_MAX}")));
        }
        let servers = request.servers.into_iter().map(ServerId).collect();
        let command = match request.bucket.map(ServerId) {
            Some(bucket) => ClassCommand::AddBucket { label, bucket, servers },
            None => ClassCommand::RemoveBucket { label, servers },
        };
        Err(Status::invalid(match self.server.group()?.propose(CommandKind::Classes(command)).await?.0 {
            Reply::Done => return Ok(SetBucketReply {}),
            Reply::Refused(Refusal::Conflict) => format!(
                "label: {label} is another bucket; run `mooseng disk bucket rm {label}` on its hosts, or choose \
                 another label"
            ),
            Reply::Refused(Refusal::NoSpace) => {
                "too many buckets, or servers of this one; remove some".to_owned()
            }
            _ => "bucket, servers: name a bucket, and at least one chunk server".to_owned(),
        }))
    }

    async fn set_rebalance(&self, _: Call, request: SetRebalanceRequest) -> Result<SetRebalanceReply> {
        commit(&self.server, CommandKind::Rebalance(RebalanceChange::try_from(request)?)).await?;
        // Each group balances its own parts. If all of them are within the threshold, so is their sum.
        self.server.ask_all(Follow).await?;
        Ok(SetRebalanceReply {})
    }

    async fn list_quotas(&self, _: Call, request: ListQuotasRequest) -> Result<ListQuotasReply> {
        let root = Leader::confirmed(&self.server.leaders, GroupId::ROOT).await?;
        let after = if request.after == 0 { None } else { Some(convert::inode("after", request.after)?) };
        let mut directories = root.ask(root.group, ListQuotas { after }).await?.value;
        directories.extend(self.server.ask_shares(&root.state, ListQuotas { after }).await?.concat());
        // The order of the tables, in which the next page continues.
        directories.sort_unstable_by_key(|id| (id.slot(), *id));
        directories.dedup();
        directories.truncate(RECORDS_MAX);
        Ok(ListQuotasReply { directories: directories.into_iter().map(InodeId::raw).collect() })
    }

    async fn set_owner_quota(&self, _: Call, request: SetOwnerQuotaRequest) -> Result<SetOwnerQuotaReply> {
        let owner = convert::required("owner", request.owner)?.into();
        let limits = convert::required("limits", request.limits)?.try_into()?;
        self.server.quotas.set_owner_quota(owner, limits).await?;
        Ok(SetOwnerQuotaReply {})
    }

    async fn list_owners(&self, _: Call, request: ListOwnersRequest) -> Result<ListOwnersReply> {
        self.server.quotas.list_owners(request.first.unwrap_or_default().into()).await
    }

    async fn list_settings(&self, _: Call, _: ListSettingsRequest) -> Result<ListSettingsReply> {
        let (_, state) = self.server.confirmed_state().await?;
        let entry = |setting: Setting| ClusterSetting {
            name: setting.name().to_owned(),
            value: state.settings.get(setting),
        };
        Ok(ListSettingsReply { settings: Setting::ALL.map(entry).into() })
    }
}

question!(1 => ListQuotas { after: Option<InodeId> } -> Share<Vec<InodeId>>);

/// A page of the directories with quotas.
impl Question for ListQuotas {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let directories = leader.state.quotas.directories(self.after.unwrap_or_default());
        Ok(leader.share(directories.take(RECORDS_MAX).collect()))
    }
}
