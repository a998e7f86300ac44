//! Drives a route and its retry budget through failures, leader hints and member lists. The model predicts the next
//! server and the delay.

use super::packet::draw_status;
use super::{Action, mix, same};
use crate::{Checked, Trial, ensure};
use mooseng_core::env::Address;
use mooseng_core::random::Rng;
use mooseng_net::rpc::backoff::{RetryBudget, RetryConfig};
use mooseng_net::rpc::route::{MemberList, Miss, Route};
use mooseng_net::rpc::{CallError, Code};
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

const SERVERS_MAX: usize = 64;
const REPORTED_MAX: usize = 32;
/// The longest delay after each number of failed rounds.
const WAITS_MS: [u64; 5] = [10, 20, 40, 80, 100];
const WAIT_BEYOND_BUDGET_MS: u64 = 400;

struct Model {
    configured: Vec<Address>,
    members: Vec<Address>,
    fallback: Vec<Address>,
    current: Address,
    /// Since the last success: failed calls, and servers that were given up.
    misses: usize,
    given_up: usize,
    has_succeeded: bool,
}

impl Model {
    fn knows(&self, server: &Address) -> bool {
        self.members.contains(server) || self.fallback.contains(server)
    }

    fn learn(&mut self, members: &[Address]) {
        (self.members, self.fallback) = (members.iter().take(REPORTED_MAX).cloned().collect(), Vec::new());
        let current_works = self.has_succeeded && self.given_up == 0;
        if current_works && !self.knows(&self.current) {
            self.members.push(self.current.clone());
        }
        for server in self.configured.iter().chain([&self.current]) {
            if !self.knows(server) {
                self.fallback.push(server.clone());
            }
        }
    }

    /// Moves to the next member, and after ten rounds also to the other servers.
    fn give_up(&mut self) {
        let fallback = self.fallback.iter().filter(|_| self.given_up / self.members.len() >= 10);
        let next = self.members.iter().chain(fallback).skip_while(|server| **server != self.current).nth(1);
        self.current = next.unwrap_or(&self.members[0]).clone();
        self.given_up += 1;
    }

    fn follow(&mut self, leader: &Address) {
        if !self.knows(leader) {
            if self.members.len() + self.fallback.len() >= SERVERS_MAX {
                return self.give_up();
            }
            self.members.push(leader.clone());
        }
        self.current = leader.clone();
    }

    /// Returns the longest delay in milliseconds.
    fn miss(&mut self, asked: &Address, miss: &Miss) -> u64 {
        let (is_current, is_searching) = (*asked == self.current, self.misses > 0);
        self.misses += 1;
        let free_misses = match miss {
            Miss::Overloaded => 0,
            Miss::StaleConnection if is_current && is_searching => usize::MAX,
            Miss::NotLeader(Some(leader)) if leader != asked => {
                if is_current || is_searching {
                    self.follow(leader);
                }
                2
            }
            _ => {
                if is_current {
                    self.give_up();
                }
                self.members.len() - 1
            }
        };
        let rounds = self.misses / self.members.len();
        if self.misses <= free_misses { 0 } else { WAITS_MS[rounds.min(WAITS_MS.len() - 1)] }
    }
}

struct Driver<'a> {
    trial: &'a mut Trial,
    servers: Vec<Address>,
    route: Route,
    list: MemberList,
    /// What `list` must hold.
    reported: Vec<Address>,
    budget: RetryBudget,
    retries: RetryConfig,
    /// How many first attempts would refill the budget.
    debt: u32,
    model: Model,
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let rng = &mut trial.rng;
    let servers: Vec<_> =
        (0..*rng.pick(&[2, 4, 4, 7, 7, 90])).map(|at| Address::new(format!("meta:{at}"))).collect();
    let (configured, start) = (draw_servers(rng, &servers, 1), rng.below(100));
    let retries =
        RetryConfig { tokens_max: *rng.pick(&[0, 1, 4, 64]), tries_per_token: *rng.pick(&[1, 2, 4]) };
    let actions: [Action<Driver<'_>>; 6] = [
        (Driver::fail, 16),
        (Driver::redirect, 3),
        (Driver::succeed, 2),
        (Driver::first_attempt, 12),
        (Driver::learn, 1),
        (Driver::fall_back, 1),
    ];
    let actions = mix(rng, &actions);
    let mut driver = Driver {
        trial,
        servers,
        route: Route::new(configured.clone(), start),
        list: MemberList::default(),
        reported: Vec::new(),
        budget: RetryBudget::new(retries),
        retries,
        debt: 0,
        model: Model {
            current: configured[start as usize % configured.len()].clone(),
            members: configured.clone(),
            configured,
            fallback: Vec::new(),
            misses: 0,
            given_up: 0,
            has_succeeded: false,
        },
    };
    for _ in 0..1_000 {
        driver.trial.rng.pick(&actions)(&mut driver);
        driver.trial.log.checked()?;
        same("the next server", driver.route.current(), &driver.model.current)?;
        same("the members", driver.route.members(), &driver.model.members[..])?;
        same("the budget is low", driver.budget.is_low(), 4 * driver.debt >= 3 * driver.debt_max())?;
    }
    Ok(())
}

fn draw_servers(rng: &mut ChaCha8Rng, all: &[Address], count_min: u64) -> Vec<Address> {
    let mut servers = all.to_vec();
    rng.shuffle(&mut servers);
    servers.truncate(rng.between(count_min, all.len() as u64 / 2 + 2) as usize);
    servers
}

fn check_wait(wait: Duration, longest: Duration) -> Checked {
    ensure!(
        (longest / 2..=longest).contains(&wait),
        "the delay is {wait:?}, expected 50 to 100% of {longest:?}"
    );
    Ok(())
}

impl Driver<'_> {
    fn debt_max(&self) -> u32 {
        self.retries.tokens_max * self.retries.tries_per_token
    }

    fn first_attempt(&mut self) {
        self.trial.log.step(|| "a first attempt".into());
        self.budget.tried();
        self.debt = self.debt.saturating_sub(1);
    }

    fn succeed(&mut self) {
        self.trial.log.step(|| "a call succeeds".into());
        self.route.hit();
        (self.model.misses, self.model.given_up, self.model.has_succeeded) = (0, 0, true);
    }

    fn fail(&mut self) {
        let (error, miss) = match self.trial.rng.below(8) {
            0 => return self.miss(Miss::StaleConnection),
            1 => (CallError::Overloaded, Some(Miss::Overloaded)),
            2 => (CallError::Deadline, Some(Miss::Silent)),
            3 => (CallError::Lost(String::new()), Some(Miss::Silent)),
            4 => (CallError::Unreachable(String::new()), Some(Miss::Silent)),
            _ => {
                let (status, _) = draw_status(&mut self.trial.rng);
                let miss = match status.code {
                    Code::NotLeader => Some(Miss::NotLeader(status.leader.clone())),
                    Code::NoSpace | Code::Overloaded => Some(Miss::Overloaded),
                    code => [Code::Deadline, Code::Unavailable, Code::Uncertain]
                        .contains(&code)
                        .then_some(Miss::Silent),
                };
                (CallError::Status(status), miss)
            }
        };
        self.trial.log.report(same("the kind of a failure", (&error, &Miss::of(&error)), (&error, &miss)));
        if let Some(miss) = miss {
            self.miss(miss);
        }
    }

    fn redirect(&mut self) {
        let leader = self.trial.rng.pick(&self.servers).clone();
        self.miss(Miss::NotLeader(Some(leader)));
    }

    fn miss(&mut self, miss: Miss) {
        let has_token = self.debt + self.retries.tries_per_token <= self.debt_max();
        let Trial { rng, log, .. } = &mut *self.trial;
        // A concurrent call may have asked an earlier server.
        let asked = if rng.chance(250_000) { rng.pick(&self.servers) } else { &self.model.current }.clone();
        log.step(|| format!("{asked}: {miss:?}"));
        let mut longest_ms = self.model.miss(&asked, &miss);
        let wait = if rng.chance(500_000) {
            self.route.miss(&asked, miss, rng)
        } else {
            match miss {
                Miss::NotLeader(Some(_)) if longest_ms == 0 => {}
                _ if has_token => self.debt += self.retries.tries_per_token,
                _ => longest_ms = WAIT_BEYOND_BUDGET_MS,
            }
            self.route.pause(&asked, miss, &mut self.budget, rng)
        };
        log.report(check_wait(wait, Duration::from_millis(longest_ms)));
    }

    fn learn(&mut self) {
        let members = draw_servers(&mut self.trial.rng, &self.servers, 0);
        self.trial.log.step(|| format!("the leader reports {members:?}"));
        let blank = self.trial.rng.chance(300_000).then_some("");
        self.list.set(&Vec::from_iter(blank.into_iter().chain(members.iter().map(Address::as_str))));
        self.route.learn(&self.list);
        if !members.is_empty() {
            self.reported = members;
        }
        if !self.reported.is_empty() {
            self.model.learn(&self.reported);
        }
    }

    fn fall_back(&mut self) {
        let mut others = draw_servers(&mut self.trial.rng, &self.servers, 0);
        self.trial.log.step(|| format!("fall back on {others:?}"));
        self.route.fall_back_on(&others);
        if self.model.given_up / self.model.members.len() >= 2 {
            others.retain(|other| !self.model.members.contains(other));
            others.extend_from_slice(&self.model.members);
            self.model.learn(&others);
        }
    }
}
