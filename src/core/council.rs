//! RPC between agents about the server cluster's membership.
//!
//! The leader's agent collects status reports from the other agents, tells waiting agents why they wait, and receives
//! the membership change requests that operators submit at other agents. No consensus is involved: the responses are
//! used for one membership change and then discarded.
//!
//! Drive it with [`Council::survey`], [`Council::tell`], [`Council::wish`] and [`Council::answer_wish`], and pass
//! incoming messages to [`Council::handle`]. After each call, send the messages from [`Council::poll_talk`] and process
//! the events from [`Council::poll_event`]. Call [`Council::handle_timeout`] at the time given by
//! [`Council::poll_timeout`].

mod talk;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use rand::{RngExt as _, rngs::StdRng};

use self::talk::{About, Answer, Question, Talk};
pub use self::talk::{Account, Granted, Outcome, State, Verb, Verdict, Way, Wish};
use crate::{bootstrap::Admittance, node::NodeId};

/// Delay before a status request is sent again to an agent that has not responded. TCP retransmits a lost segment after
/// 200 ms.
const AGAIN_AFTER: Duration = Duration::from_millis(400);
/// Timeout for a status survey, after which agents that have not responded are omitted. It exceeds three
/// intercontinental round trips of 300 ms.
const ANSWERED_WITHIN: Duration = Duration::from_millis(1_200);
/// Lifetime of the ticket that authorises a plan. It gives the operator time to read the plan before confirming it.
const TICKET_FOR: Duration = Duration::from_secs(120);
/// Limit on stored tickets, on pending forwarded requests, and on the agents that one survey queries or asks about.
pub const MOST: usize = 64;
/// Maximum length in bytes of the node id or name in a membership change request.
const MOST_NAME: usize = 128;

/// An event from the membership RPC that the caller must handle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The survey with this id has finished. Carries the status reports of the agents that responded.
    Surveyed(u64, BTreeMap<NodeId, Account>),
    /// Another agent forwarded an operator's membership change request. Respond with [`Council::answer_wish`].
    Wished(NodeId, Wish),
    /// A response has arrived to the membership change request that this agent forwarded under this id.
    Outcome(u64, Outcome),
}

/// Result of passing an incoming message to the membership RPC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Taken {
    /// The bytes are not a membership RPC message.
    Foreign,
    /// The message was handled.
    Here,
    /// The message carries the local server's membership status, which the caller must process.
    Word(Box<Admittance>),
}

/// The local state that is needed to answer membership RPC requests.
pub struct View<'a> {
    /// State of the local server.
    pub server: State,
    /// Highest assigned member ordinal that this agent has persisted.
    pub number: Option<u16>,
    /// Returns true if a node is active in the local gossip view.
    pub is_active: &'a dyn Fn(NodeId) -> bool,
    /// Returns the result of the last probe of an active node.
    pub way: &'a dyn Fn(NodeId) -> Option<Way>,
    /// Returns true if a node may submit membership change requests: either gossip is encrypted, or the node is a
    /// voter's agent.
    pub may_wish: &'a dyn Fn(NodeId) -> bool,
}

/// A status survey in progress: one request sent to several agents, and the responses so far.
#[derive(Debug)]
struct Survey {
    question: Question,
    missing: BTreeSet<NodeId>,
    accounts: BTreeMap<NodeId, Account>,
    again_at: Option<Instant>,
    ends_at: Instant,
}

/// A single-use, expiring authorisation for one agent to have a plan applied.
#[derive(Debug)]
struct Ticket {
    of: NodeId,
    ends_at: Instant,
}

/// One agent's sans-IO state machine for the membership RPC.
#[derive(Debug)]
pub struct Council {
    rng: StdRng,
    survey: Option<Survey>,
    /// Forwarded membership change requests that await a response: the destination of each, keyed by request id.
    wishes: BTreeMap<u64, NodeId>,
    tickets: BTreeMap<u64, Ticket>,
    /// Last log index applied by the local server.
    applied: Option<u64>,
    talk: VecDeque<(NodeId, Talk)>,
    events: VecDeque<Event>,
}

impl Council {
    /// Creates an idle instance. Request ids are random, so a response from before a restart cannot match a new
    /// request.
    pub fn new(rng: StdRng) -> Self {
        Self {
            rng,
            survey: None,
            wishes: BTreeMap::new(),
            tickets: BTreeMap::new(),
            applied: None,
            talk: VecDeque::new(),
            events: VecDeque::new(),
        }
    }

    /// Records the applied log index from the local server's last response, or `None` if it gave none.
    pub fn note_applied(&mut self, applied: Option<u64>) {
        self.applied = applied;
    }

    /// Requests a status report from each agent in `asked`, including its view of the nodes in `about`, and returns the
    /// survey's id. A survey still in progress finishes with the responses that it has.
    pub fn survey(&mut self, asked: BTreeSet<NodeId>, about: &BTreeSet<NodeId>, now: Instant) -> u64 {
        self.end_survey();
        let number = self.rng.random();
        let about = about.iter().take(MOST).copied().map(About).collect();
        let missing: BTreeSet<NodeId> = asked.into_iter().take(MOST).collect();
        let survey = Survey {
            question: Question { number, about },
            missing,
            accounts: BTreeMap::new(),
            again_at: Some(now + AGAIN_AFTER),
            ends_at: now + ANSWERED_WITHIN,
        };
        self.ask(&survey);
        let is_over = survey.missing.is_empty();
        self.survey = Some(survey);
        if is_over {
            self.end_survey();
        }
        number
    }

    /// Sends an agent the membership status of its server.
    pub fn tell(&mut self, to: NodeId, word: Admittance) {
        self.talk.push_back((to, Talk::Word(Box::new(word))));
    }

    /// Forwards an operator's membership change request to the leader's agent. Returns the request id that the response
    /// will carry.
    pub fn wish(&mut self, to: NodeId, verb: Verb, node: String, ticket: Option<u64>) -> u64 {
        let number = self.rng.random();
        if self.wishes.len() >= MOST {
            self.wishes.pop_first();
        }
        self.wishes.insert(number, to);
        self.talk.push_back((to, Talk::Wish(Wish { number, verb, node, ticket })));
        number
    }

    /// Responds to a membership change request that another agent forwarded. If the response is a plan, issues a ticket
    /// for applying it.
    pub fn answer_wish(&mut self, to: NodeId, wish: &Wish, granted: Granted, now: Instant) {
        let Granted { verdict, text, newcomer } = granted;
        let ticket = (verdict == Verdict::Plan).then(|| self.rng.random());
        if let Some(ticket) = ticket {
            self.tickets.retain(|_, ticket| ticket.ends_at > now);
            if self.tickets.len() >= MOST {
                self.tickets.pop_first();
            }
            self.tickets.insert(ticket, Ticket { of: to, ends_at: now + TICKET_FOR });
        }
        let outcome = Outcome { number: wish.number, verdict, text, ticket, newcomer };
        self.talk.push_back((to, Talk::Outcome(outcome)));
    }

    /// Decodes and handles an incoming message.
    pub fn handle(&mut self, from: NodeId, bytes: &[u8], view: &View<'_>, now: Instant) -> Taken {
        let Some(talk) = Talk::read(bytes) else { return Taken::Foreign };
        match talk {
            Talk::Question(question) => {
                let account = self.account(&question, view);
                let answer = Answer { number: question.number, account };
                self.talk.push_back((from, Talk::Answer(answer)));
            }
            Talk::Answer(Answer { number, account }) => self.take_account(from, number, account),
            Talk::Word(word) => return Taken::Word(word),
            Talk::Wish(wish) => self.take_wish(from, wish, view, now),
            Talk::Outcome(outcome) => {
                if self.wishes.get(&outcome.number) == Some(&from) {
                    self.wishes.remove(&outcome.number);
                    self.events.push_back(Event::Outcome(outcome.number, outcome));
                }
            }
        }
        Taken::Here
    }

    /// Resends the current survey's unanswered requests, or finishes the survey, if the corresponding deadline has
    /// passed.
    pub fn handle_timeout(&mut self, now: Instant) {
        let Some(survey) = &mut self.survey else { return };
        if survey.ends_at <= now {
            return self.end_survey();
        }
        if survey.again_at.take_if(|at| *at <= now).is_some() {
            let survey = self.survey.take();
            survey.iter().for_each(|survey| self.ask(survey));
            self.survey = survey;
        }
    }

    /// Returns the time at which `handle_timeout` must be called next.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.survey.as_ref().map(|survey| survey.again_at.unwrap_or(survey.ends_at))
    }

    /// Returns the next encoded message to send, with its destination.
    pub fn poll_talk(&mut self) -> Option<(NodeId, Vec<u8>)> {
        self.talk.pop_front().map(|(to, talk)| (to, talk.write()))
    }

    /// Returns the next pending event.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    fn ask(&mut self, survey: &Survey) {
        let question = |to: &NodeId| (*to, Talk::Question(survey.question.clone()));
        self.talk.extend(survey.missing.iter().map(question));
    }

    fn account(&self, question: &Question, view: &View<'_>) -> Account {
        let is_away = |about: &&About| !(view.is_active)(about.0);
        Account {
            server: view.server,
            applied: self.applied,
            number: view.number,
            away: question.about.iter().take(MOST).filter(is_away).copied().collect(),
            ways: question.about.iter().take(MOST).filter_map(|about| (view.way)(about.0)).collect(),
        }
    }

    fn take_account(&mut self, from: NodeId, number: u64, account: Account) {
        let Some(survey) = self.survey.as_mut().filter(|survey| survey.question.number == number) else {
            return;
        };
        if survey.missing.remove(&from) {
            survey.accounts.insert(from, account);
        }
        if survey.missing.is_empty() {
            self.end_survey();
        }
    }

    fn end_survey(&mut self) {
        if let Some(Survey { question, accounts, .. }) = self.survey.take() {
            self.events.push_back(Event::Surveyed(question.number, accounts));
        }
    }

    /// Validates a forwarded membership change request, and emits an event or a refusal. Any authorised agent may ask
    /// for a plan. Applying the plan needs its single-use ticket, so a replayed request has no effect.
    fn take_wish(&mut self, from: NodeId, wish: Wish, view: &View<'_>, now: Instant) {
        let refuse = |text: &str| Outcome {
            number: wish.number,
            verdict: Verdict::Refused,
            text: text.to_owned(),
            ticket: None,
            newcomer: None,
        };
        let refused = if !(view.may_wish)(from) {
            Some(refuse(
                "without --encrypt-key-file membership change requests are only accepted from the agents of voters: \
                 run the command on one of them",
            ))
        } else if wish.node.len() > MOST_NAME {
            Some(refuse(
                "the name is too long for a node name: use the name that `chronik-agent members` shows",
            ))
        } else {
            let ticket = wish.ticket.map(|id| self.tickets.remove(&id));
            let is_valid = |ticket: &Ticket| ticket.of == from && ticket.ends_at > now;
            let is_void = ticket.is_some_and(|ticket| !ticket.as_ref().is_some_and(is_valid));
            is_void.then(|| refuse("the plan has expired: ask for a new one"))
        };
        match refused {
            Some(outcome) => self.talk.push_back((from, Talk::Outcome(outcome))),
            None => self.events.push_back(Event::Wished(from, wish)),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;
    use crate::membership::Reach;

    fn id(number: u8) -> NodeId {
        let mut bytes = [7; 16];
        bytes[15] = number;
        bytes.try_into().unwrap()
    }

    fn now() -> Instant {
        #[expect(clippy::disallowed_methods, reason = "any instant will do to count from")]
        Instant::now()
    }

    fn view() -> View<'static> {
        View {
            server: State::Waiting,
            number: Some(3),
            is_active: &|node| node != id(9),
            way: &|to| (to == id(5)).then_some(Way { to, by: Some(Reach::Stream), rtt_us: None }),
            may_wish: &|node| node != id(8),
        }
    }

    fn council(seed: u64) -> Council {
        Council::new(StdRng::seed_from_u64(seed))
    }

    #[test]
    fn a_survey_asks_twice_and_ends_with_those_that_have_answered() {
        let (mut asks, mut answers, now) = (council(1), council(2), now());
        answers.note_applied(Some(7));
        let number = asks.survey([id(2), id(3)].into(), &[id(2), id(9)].into(), now);
        let (to, question) = asks.poll_talk().unwrap();
        assert_eq!(to, id(2));
        assert_eq!(answers.handle(id(1), &question, &view(), now), Taken::Here);
        let (to, answer) = answers.poll_talk().unwrap();
        assert_eq!(to, id(1));
        asks.handle(id(4), &answer, &view(), now);
        asks.handle(id(2), &answer, &view(), now);
        assert_eq!(asks.poll_talk().map(|(to, _)| to), Some(id(3)));
        assert_eq!((asks.poll_event(), asks.poll_talk()), (None, None));
        asks.handle_timeout(now + AGAIN_AFTER);
        assert_eq!(asks.poll_talk().map(|(to, _)| to), Some(id(3)), "who has answered is not asked again");
        asks.handle_timeout(now + ANSWERED_WITHIN);
        let Some(Event::Surveyed(of, accounts)) = asks.poll_event() else { panic!("no end") };
        assert_eq!((of, accounts.keys().copied().collect::<Vec<_>>()), (number, vec![id(2)]));
    }

    #[test]
    fn a_silent_agent_is_left_out() {
        let (mut asks, now) = (council(1), now());
        let number = asks.survey([id(3)].into(), &BTreeSet::new(), now);
        assert!(asks.poll_talk().is_some());
        asks.handle_timeout(now + AGAIN_AFTER);
        assert_eq!(asks.poll_talk().map(|(to, _)| to), Some(id(3)), "once more");
        asks.handle_timeout(now + ANSWERED_WITHIN);
        assert_eq!(asks.poll_event(), Some(Event::Surveyed(number, BTreeMap::new())));
        assert_eq!(asks.poll_timeout(), None);
        assert_eq!(asks.handle(id(3), &[0xa0], &view(), now), Taken::Foreign, "a map is of the founding");
    }

    #[test]
    fn an_account_says_who_is_away_and_how_the_server_is() {
        let (mut asks, mut answers, now) = (council(1), council(2), now());
        answers.note_applied(Some(7));
        let number = asks.survey([id(2)].into(), &[id(5), id(9)].into(), now);
        let (_, question) = asks.poll_talk().unwrap();
        answers.handle(id(1), &question, &view(), now);
        let (_, answer) = answers.poll_talk().unwrap();
        asks.handle(id(2), &answer, &view(), now);
        let Some(Event::Surveyed(of, accounts)) = asks.poll_event() else { panic!("no end") };
        let account = &accounts[&id(2)];
        assert_eq!((of, account.server, account.applied), (number, State::Waiting, Some(7)));
        assert_eq!(account.number, Some(3));
        assert!(account.has_away(id(9)) && !account.has_away(id(5)));
        assert_eq!(account.ways, [Way { to: id(5), by: Some(Reach::Stream), rtt_us: None }]);
    }

    #[test]
    fn a_step_needs_the_ticket_of_its_plan_and_each_serves_once() {
        let (mut wishes, mut grants, now) = (council(1), council(2), now());
        let mut say = |ticket, at| {
            wishes.wish(id(2), Verb::Remove, "c".to_owned(), ticket);
            let (_, wish) = wishes.poll_talk().unwrap();
            grants.handle(id(1), &wish, &view(), at);
            let verdict = if ticket.is_some() { Verdict::Made } else { Verdict::Plan };
            if let Some(Event::Wished(from, wish)) = grants.poll_event() {
                assert_eq!((from, wish.verb, wish.node.as_str()), (id(1), Verb::Remove, "c"));
                let granted = Granted { verdict, text: "first".to_owned(), newcomer: None };
                grants.answer_wish(from, &wish, granted, at);
            }
            let (_, outcome) = grants.poll_talk().unwrap();
            wishes.handle(id(3), &outcome, &view(), at);
            assert_eq!(wishes.poll_event(), None, "it was asked of another");
            wishes.handle(id(2), &outcome, &view(), at);
            let Some(Event::Outcome(_, outcome)) = wishes.poll_event() else { panic!("no outcome") };
            outcome
        };
        let plan = say(None, now);
        assert_eq!((plan.verdict, plan.text.as_str()), (Verdict::Plan, "first"));
        assert_eq!(say(plan.ticket, now).verdict, Verdict::Made);
        assert_eq!(say(plan.ticket, now).verdict, Verdict::Refused, "it was used");
        let late = say(None, now);
        assert_eq!(say(late.ticket, now + TICKET_FOR).verdict, Verdict::Refused, "it is too old");
        wishes.wish(id(2), Verb::Add, "d".to_owned(), None);
        let (_, wish) = wishes.poll_talk().unwrap();
        grants.handle(id(8), &wish, &view(), now);
        assert_eq!(grants.poll_event(), None, "a stranger");
    }
}
