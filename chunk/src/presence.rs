//! Decides what to send to the metadata leader next: a registration, or a heartbeat that lists damaged parts.
//! When a group gets a new leader or new slots, all damaged parts are reported again. No I/O.

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Presence {
    registered: bool,
    /// Term of the last leader that replied.
    term: u64,
    /// Sequence number of the last damaged part reported to that leader.
    reported: u64,
    /// The leader's round when the reports last began again.
    damage_round: u64,
}

impl Presence {
    /// `None` if the server must register. Otherwise the next heartbeat lists the damaged parts whose sequence
    /// number is above the result.
    pub(crate) fn reported(&self) -> Option<u64> {
        self.registered.then_some(self.reported)
    }

    /// Records that the leader accepted the registration.
    pub(crate) fn registered(&mut self, term: u64) {
        self.registered = true;
        self.observe_term(term);
    }

    /// Handles the reply to a heartbeat that listed damaged parts up to `reported`. If this server is not
    /// `known`, the leader ignored the list.
    pub(crate) fn on_heartbeat_reply(&mut self, term: u64, known: bool, reported: u64) {
        self.registered = known;
        if known && term == self.term {
            self.reported = reported;
        }
        self.observe_term(term);
    }

    /// Handles the round in the reply to a heartbeat that had nothing left to report. An earlier restart could keep
    /// the last parts from ever being reported.
    pub(crate) fn on_all_reported(&mut self, damage_round: u64) {
        if std::mem::replace(&mut self.damage_round, damage_round) != damage_round {
            self.reported = 0;
        }
    }

    fn observe_term(&mut self, term: u64) {
        if term != self.term {
            self.term = term;
            self.reported = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_round_repeats_the_reports_once() {
        let mut presence = Presence::default();
        presence.registered(4);
        for (round, reported) in [(0, 9), (1, 0), (1, 9)] {
            presence.on_heartbeat_reply(4, true, 9);
            presence.on_all_reported(round);
            assert_eq!(presence.reported(), Some(reported));
        }
    }

    #[test]
    fn every_damaged_part_is_reported_to_every_leader() {
        let mut presence = Presence::default();
        assert_eq!(presence.reported(), None);
        presence.registered(4);
        assert_eq!(presence.reported(), Some(0));
        presence.on_heartbeat_reply(4, true, 9);
        assert_eq!(presence.reported(), Some(9));
        presence.on_heartbeat_reply(5, true, 12);
        assert_eq!(presence.reported(), Some(0), "the new leader missed parts 1 to 9");
        presence.on_heartbeat_reply(5, true, 12);
        assert_eq!(presence.reported(), Some(12));
    }

    #[test]
    fn an_unknown_server_registers_again_and_repeats_its_report() {
        let mut presence = Presence::default();
        presence.registered(4);
        presence.on_heartbeat_reply(4, false, 7);
        assert_eq!(presence.reported(), None);
        presence.registered(4);
        assert_eq!(presence.reported(), Some(0));
    }
}
