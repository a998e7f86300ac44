//! The questions that one leader asks another. Each is declared beside its subject, with its own type of answer.
//!
//! A question with an unknown field is refused. The reader of an answer skips such a field.

use super::Leaders;
use crate::snapshots::Failure;
use crate::{
    Result, admin, barrier, chunk_servers, exports, health, keys, locks, maintenance, namespace, quota,
};
use crate::{layout, sessions, slots, snapshots, support, upgrade, views, volumes};
use futures::future::BoxFuture;
use mooseng_core::codec::{Field, Reader, Sink};
use mooseng_core::id::{GroupId, Slot};
use mooseng_meta_raft::handle::GroupView;
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_state::State;
use mooseng_net::proto::groups::{LeaderAnswer, LeaderQuestion};
use mooseng_net::rpc::{Code, Status};
use std::sync::Arc;
use std::time::Duration;

/// The timeout of a question that visits all slices.
pub(crate) const SCAN_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) trait Question: Numbered {
    const TIMEOUT: Duration = Duration::from_secs(1);
    const LEADERSHIP: Leadership = Leadership::Confirmed;

    fn answer(self, leader: Leader<'_>) -> impl Future<Output = Result<Self::Answer>> + Send;

    /// The codes of the leader's failures that it reports as its answer.
    fn reported(&self) -> fn(Code) -> bool {
        |_| false
    }
}

pub(crate) trait Numbered: Field + Send + Sync {
    const NUMBER: u32;
    type Answer: Field + Send;
}

/// Declares a question's number, fields and answer. Also add it to the list in [`answer`].
macro_rules! question {
    ($number:literal => $name:ident $({ $($field:ident: $kind:ty),* })? -> $answer:ty) => {
        question!(@type $name $({ $($field: $kind),* })?);
        mooseng_core::fields!(struct $name { $($($field),*)? });
        impl $crate::groups::Numbered for $name {
            const NUMBER: u32 = $number;
            type Answer = $answer;
        }
    };
    (@type $name:ident) => { pub(crate) struct $name; };
    (@type $name:ident { $($field:ident: $kind:ty),* }) => { pub(crate) struct $name { $(pub(crate) $field: $kind),* } };
}
pub(crate) use question;

/// What a server makes sure of before it answers.
#[derive(PartialEq, Eq)]
pub(crate) enum Leadership {
    /// Its replica considers itself the leader. That asks no quorum, so a quiescent group stays quiescent.
    Assumed,
    /// It has a quorum, and every change that was acknowledged before the question.
    Confirmed,
    /// Its group has also logged what the root group knows of the chunk servers by now.
    Informed,
}

/// A group that this server leads, with a copy of its state.
#[derive(Clone)]
pub(crate) struct Leader<'a> {
    pub(crate) leaders: &'a Arc<Leaders>,
    pub(crate) group: GroupId,
    pub(crate) handle: FileServiceHandle,
    pub(crate) view: GroupView,
    pub(crate) state: State,
}

impl<'a> Leader<'a> {
    pub(crate) async fn confirmed(leaders: &'a Arc<Leaders>, group: GroupId) -> Result<Self> {
        let (handle, view, state) = leaders.confirmed(group).await?;
        Ok(Self { leaders, group, handle, view, state })
    }

    async fn new(leaders: &'a Arc<Leaders>, group: GroupId, needed: Leadership) -> Result<Self> {
        if needed == Leadership::Assumed {
            let (handle, view, state) = leaders.leading_group(group, leaders.replica(group)?).await?;
            return Ok(Self { leaders, group, handle, view, state });
        }
        if needed == Leadership::Confirmed || group == GroupId::ROOT {
            return Self::confirmed(leaders, group).await;
        }
        let term = Self::confirmed(leaders, group).await?.view.answer.term;
        Box::pin(leaders.follow_root(group)).await?;
        let leader = Self::confirmed(leaders, group).await?;
        if leader.view.answer.term == term { Ok(leader) } else { Err(Status::not_leader(None)) }
    }

    /// A newer state, which a quorum has confirmed.
    pub(crate) async fn confirm(&self) -> Result<State> {
        Ok(self.leaders.confirmed(self.group).await?.2)
    }

    /// Answers from this state if the question is for this group.
    pub(crate) async fn ask<Q: Question>(&self, group: GroupId, question: Q) -> Result<Q::Answer> {
        if group == self.group {
            return question.answer(self.clone()).await;
        }
        self.leaders.ask(group, question).await
    }

    /// Guards the orders that the root group gives to the others.
    pub(crate) fn refuse_root(&self) -> Result<()> {
        if self.group == GroupId::ROOT {
            return Err(Status::invalid("group: name a group other than the root"));
        }
        Ok(())
    }

    pub(crate) fn share<T>(&self, value: T) -> Share<T> {
        Share { slots: self.state.owned_slots().collect(), value }
    }
}

/// One group's part of a result, and the slots that the group owned in the state that it has read.
pub(crate) struct Share<T> {
    pub(crate) slots: Vec<Slot>,
    pub(crate) value: T,
}

impl<T: Field> Field for Share<T> {
    fn write<S: Sink>(&self, sink: &mut S) {
        self.slots.write(sink);
        self.value.write(sink);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        Ok(Self { slots: Field::read(reader)?, value: Field::read(reader)? })
    }
}

/// A message of a public call, within a question or an answer.
pub(crate) struct Proto<M>(pub(crate) M);

impl<M: prost::Message + Default> Field for Proto<M> {
    fn write<S: Sink>(&self, sink: &mut S) {
        sink.long(&self.0.encode_to_vec());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        M::decode(reader.long("message")?).map(Self).map_err(|_| "message")
    }
}

pub(crate) fn put_question<Q: Question>(question: &Q, group: GroupId, generation: u64) -> LeaderQuestion {
    LeaderQuestion { group: group.0, number: Q::NUMBER, body: question.to_bytes(), generation }
}

/// Each answer ends as a struct does. So a plain value can become the first field of a struct with later ones.
fn put_answer(answer: &impl Field) -> LeaderAnswer {
    let mut body = Vec::<u8>::new();
    answer.write(&mut body);
    Sink::end(&mut body);
    LeaderAnswer { body: body.into(), has_failed: false }
}

pub(crate) fn read_answer<T: Field>(answer: &LeaderAnswer) -> Result<T> {
    let value = T::read(&mut Reader::of_report(&answer.body));
    value.map_err(|field| Status::new(Code::Internal, format!("answer: malformed {field}")))
}

async fn answer_as<Q: Question>(leaders: &Arc<Leaders>, asked: &LeaderQuestion) -> Result<LeaderAnswer> {
    let malformed = |field| Status::invalid(format!("body: malformed {field}"));
    let question = Q::from_bytes(&asked.body).map_err(malformed)?;
    let leader = Leader::new(leaders, GroupId(asked.group), Q::LEADERSHIP).await?;
    let is_reported = question.reported();
    match question.answer(leader).await {
        Err(status) if is_reported(status.code) => {
            Ok(LeaderAnswer { has_failed: true, ..put_answer(&Failure::from(status)) })
        }
        result => Ok(put_answer(&result?)),
    }
}

/// Fails unless this server leads the group. The compiler reports a number that two questions have.
pub(crate) fn answer<'a>(
    leaders: &'a Arc<Leaders>,
    asked: &'a LeaderQuestion,
) -> BoxFuture<'a, Result<LeaderAnswer>> {
    macro_rules! one_of {
        ($($subject:ident: $($name:ident)*;)*) => {
            match asked.number {
                $($(<$subject::$name>::NUMBER => Box::pin(answer_as::<$subject::$name>(leaders, asked)),)*)*
                _ => Box::pin(async { Err(Status::invalid("number: no such question")) }),
            }
        };
    }
    one_of! {
        admin: ListQuotas;
        barrier: Check Drain Pause Confirm Abort;
        chunk_servers: Follow CheckRetirement FindDamage;
        exports: ClimbToRoot FindResidence LookUp RevokeExport;
        health: ReportHealth CheckStop FindFiles;
        keys: CountKeyUse;
        layout: HandOver Close;
        locks: ListLockWaits;
        maintenance: FindEmptyTrash;
        namespace: Locate;
        quota: Deliver Announce Vacate ExchangeCaps ListOwners;
        sessions: ListSessions EndSession;
        slots: Give;
        snapshots: HasRootIn ListLevels CountBytes ReadPast;
        support: ListHoldings FindReferences;
        upgrade: Survey CountSlices;
        views: Ascend;
        volumes: RaiseVolume;
    }
}

#[cfg(test)]
mod tests;
