//! Random schedules of candidates that lead, hang, panic, end and come back, of leaders that are to step down,
//! jumps of the clock and closing. After every step the election is compared with a plain model. A failure names its
//! seed.
//!
//! Leaders write to one value. Between the renewal and the write a leader may be paused for any time.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use fastrand::Rng;
use leasehold::leadership::{Candidate, Change, Changes, Leadership};
use leasehold::{AcquireError, Cause, Fenced, Token};

use super::Vote;
use crate::support::Task;
use crate::support::model::{Answer, Model, TERM};
use crate::support::schedules::{for_each_seed, forget, ticks};

const STEPS: usize = 50;
const NAMES: [&str; 3] = ["ann", "bob", "carl"];

/// What observers see: the name of the leader with its token and value, or the reason why there is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Seen {
    Leader(&'static str, Token, u64),
    Ended(Cause),
}

type Outcome = Result<Leadership<u64>, AcquireError>;
type Campaign = Task<'static, Outcome>;

struct Simulation {
    vote: Vote,
    model: Model,
    random: Rng,
    /// The candidate that has each name at present, and its number in the model.
    candidates: Vec<(Candidate<u64>, usize)>,
    /// With the name and the value.
    campaigns: Vec<Option<(Campaign, &'static str, u64)>>,
    /// By the lease's number in the model.
    leads: Vec<Option<Leadership<u64>>>,
    /// The present leader: its lease in the model, and its name.
    leader: Option<(usize, &'static str)>,
    expected: Vec<Seen>,
    changes: Changes<Change<u64>>,
    /// What the leaders write to, and the tokens of leaders that are paused just before they write.
    value: Fenced<Vec<Token>>,
    paused: Vec<Token>,
    values: u64,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let vote = Vote::new();
        let mut changes = vote.election.observe();
        assert!(changes.recv().unwrap().leader.is_none());
        let mut simulation = Self {
            vote,
            model: Model::default(),
            random: Rng::with_seed(seed),
            candidates: Vec::new(),
            campaigns: Vec::new(),
            leads: Vec::new(),
            leader: None,
            expected: Vec::new(),
            changes,
            value: Fenced::new(Vec::new()),
            paused: Vec::new(),
            values: 0,
        };
        simulation.candidates = NAMES.map(|name| simulation.new_candidate(name)).into();
        simulation
    }

    fn new_candidate(&mut self, name: &str) -> (Candidate<u64>, usize) {
        (self.vote.election.candidate(name, ticks(TERM)), self.model.add_holder())
    }

    fn campaign(&mut self) {
        let (name, waits) = (self.random.usize(..NAMES.len()), self.random.usize(..4) > 0);
        self.values += 1;
        let (candidate, number) = &self.candidates[name];
        let campaign = candidate.campaign(self.values);
        let task = Task::new(if waits { campaign } else { campaign.if_free() });
        self.model.ask(self.campaigns.len(), 0, *number, waits, |_| false);
        self.campaigns.push(Some((task, NAMES[name], self.values)));
        self.poll_campaign(self.campaigns.len() - 1, Task::poll);
    }

    fn poll_campaign(&mut self, campaign: usize, poll: fn(&mut Campaign) -> Option<Outcome>) {
        let Some((task, name, value)) = &mut self.campaigns[campaign] else { return };
        let (Some(answer), name, value) = (poll(task), *name, *value) else { return };
        self.campaigns[campaign] = None;
        let at = self.model.answers.iter().position(|(other, _)| *other == campaign);
        let (_, expected) = self.model.answers.swap_remove(at.expect("the model has it wait"));
        match (answer, expected) {
            (Ok(lead), Answer::Granted(lease)) => {
                self.leader = Some((lease, name));
                self.expected.push(Seen::Leader(name, lead.token(), value));
                if self.leads.len() <= lease {
                    self.leads.resize_with(lease + 1, || None);
                }
                self.leads[lease] = Some(lead);
            }
            (Err(AcquireError::Held { .. }), Answer::HeldBy(_)) => {}
            (Err(AcquireError::HolderEnded), Answer::HolderEnded) => {}
            (Err(AcquireError::Closed), Answer::Closed) => {}
            (answer, expected) => panic!("{answer:?}, and not {expected:?}"),
        }
    }

    fn work(&mut self) {
        let leads: Vec<_> = (0..self.leads.len()).filter(|&it| self.leads[it].is_some()).collect();
        let Some(&lease) = leads.get(self.random.usize(..leads.len().max(1))) else { return };
        let held = &self.model.leases[lease];
        let (is_over, is_revoked) = (held.ended.is_some(), held.revoked);
        let lead = self.leads[lease].as_mut().unwrap();
        match self.random.usize(..10) {
            0..5 => {
                self.model.renew(lease);
                let renewed = lead.renew();
                assert_eq!(renewed.is_err(), is_over || is_revoked);
                self.paused.extend(renewed);
            }
            5..7 => {
                self.values += 1;
                assert_eq!(lead.proclaim(self.values).is_err(), is_over);
                if !is_over {
                    let (leader, name) = self.leader.unwrap();
                    assert_eq!(leader, lease);
                    self.expected.push(Seen::Leader(name, lead.token(), self.values));
                }
            }
            7 => forget(self.leads[lease].take()),
            8 => {
                let resigned = self.leads[lease].take().unwrap().resign();
                assert_eq!(resigned.is_err(), is_over);
                self.model.release(lease);
            }
            _ => {
                let lead = self.leads[lease].take().unwrap();
                let panics = move || {
                    let _held = lead;
                    resume_unwind(Box::new("the work fails"))
                };
                assert!(catch_unwind(AssertUnwindSafe(panics)).is_err());
                self.model.release(lease);
            }
        }
    }

    /// A leader that was paused before its write goes on.
    fn write(&mut self) {
        if self.paused.is_empty() {
            return;
        }
        let token = self.paused.swap_remove(self.random.usize(..self.paused.len()));
        let highest = self.value.highest();
        let written = self.value.write(token, |value| value.push(token));
        assert_eq!(written.is_err(), highest.is_some_and(|highest| highest > token));
    }

    fn interfere(&mut self) {
        let name = self.random.usize(..NAMES.len());
        match self.random.usize(..12) {
            0..5 => {
                let grace = self.random.usize(..2 * TERM as usize) as u64;
                drop(self.vote.election.revoke(ticks(grace)));
                self.model.revoke(0, grace);
            }
            5..8 => {
                self.candidates[name].0.end();
                self.model.end_holder(self.candidates[name].1);
            }
            8..11 => self.candidates[name] = self.new_candidate(NAMES[name]),
            _ => {
                drop(self.vote.election.close());
                self.model.close();
            }
        }
    }

    fn cancel(&mut self) {
        let campaign = self.random.usize(..self.campaigns.len().max(1));
        if self.campaigns.get_mut(campaign).is_some_and(|campaign| campaign.take().is_some()) {
            self.model.cancel(campaign);
        }
    }

    fn pass(&mut self, time: u64) {
        self.vote.jump(ticks(time));
        self.model.pass(time);
    }

    fn step(&mut self) {
        match self.random.usize(..18) {
            0..4 => self.campaign(),
            4..9 => self.work(),
            9 => self.interfere(),
            10 => self.cancel(),
            11..13 => self.write(),
            13 => {
                let jump = self.random.usize(..4 * TERM as usize) as u64;
                self.pass(jump);
            }
            _ => {
                let time = self.random.usize(..TERM as usize / 3) as u64;
                self.pass(time);
            }
        }
        self.compare();
    }

    fn compare(&mut self) {
        self.end_leader();
        for campaign in 0..self.campaigns.len() {
            self.poll_campaign(campaign, Task::run);
        }
        assert_eq!(self.model.answers, [], "campaigns that wait, and should not");
        let changes = std::iter::from_fn(|| self.changes.try_recv());
        let seen: Vec<_> = changes.map(|change| see(&change)).collect();
        assert_eq!(seen, self.expected);
        self.expected.clear();
        let leads = self.leads.iter().flatten().filter(|lead| lead.check().is_ok());
        let tokens: Vec<_> = leads.map(|lead| lead.token()).collect();
        let leader = self.vote.election.leader().map(|leader| leader.token());
        assert!(tokens.len() <= 1, "two leaders can act");
        assert!(tokens.iter().all(|token| Some(*token) == leader));
        assert_eq!(leader.is_some(), self.leader.is_some());
    }

    fn end_leader(&mut self) {
        let ended = self.leader.and_then(|(lease, _)| self.model.leases[lease].ended);
        if let Some(cause) = ended {
            self.leader = None;
            self.expected.push(Seen::Ended(cause));
        }
    }

    fn run(mut self) {
        for _ in 0..STEPS {
            self.step();
        }
        for name in 0..NAMES.len() {
            self.candidates[name].0.end();
            self.model.end_holder(self.candidates[name].1);
            self.compare();
        }
        drop(self.vote.election.close());
        self.model.close();
        self.compare();
        self.pass(TERM * 12);
        self.compare();
        assert!(self.changes.recv().is_none());
        assert!(self.value.into_inner().is_sorted(), "a leader wrote after a later one");
    }
}

fn see(change: &Change<u64>) -> Seen {
    match (&change.leader, change.ended) {
        (Some(leader), None) => {
            let name = NAMES.into_iter().find(|name| *name == leader.name()).unwrap();
            Seen::Leader(name, leader.token(), *leader.value())
        }
        (None, Some(cause)) => Seen::Ended(cause),
        other => panic!("{other:?}"),
    }
}

#[test]
fn random_schedules_go_as_in_a_plain_model() {
    for_each_seed(|seed| Simulation::new(seed).run());
}
