//! What a client does. It drives the library's own [`Leases`]: it registers requests and sends
//! them, passes in answers and pushes (nodes' notifications to waiters), and does what follows. A
//! mutant, which breaks one rule on purpose, passes in something wrong, or skips a call.

use std::time::Duration;

use redsync_proto::course::{Course, Phase, Setback, Step};
use redsync_proto::leases::{Leases, Push, RequestNumber, Standing};
use redsync_proto::{Fence, Fenced, IfFree, Instant, Round, Tally, Uptime, Verdict};

use crate::client::{Attempt, Call};
use crate::configuration::Role;
use crate::node::{Acquired, Extended, Placed, Token};
use crate::rules::Rule;
use crate::time::{TICK, wall_micros};
use crate::wire::{Answer, ReplyBody, Request, RequestBody};
use crate::world::{AgreedFence, State, World};

/// How many tokens one client may draw.
const ATTEMPTS: u16 = 16;

/// One client, at one of its attempts.
pub(crate) struct Driver<'a> {
    world: &'a World,
    state: &'a mut State,
    client: u8,
    attempt: u8,
}

impl<'a> Driver<'a> {
    /// `client` at its last attempt.
    pub(crate) fn new(world: &'a World, state: &'a mut State, client: u8) -> Self {
        let attempt = (state.client(client).attempts.len() as u8).saturating_sub(1);
        Self {
            world,
            state,
            client,
            attempt,
        }
    }

    pub(crate) fn at(world: &'a World, state: &'a mut State, client: u8, attempt: u8) -> Self {
        Self {
            world,
            state,
            client,
            attempt,
        }
    }

    /// Begins a call, or continues it with a new token.
    pub(crate) fn begin(&mut self) {
        let (world, role, now) = (self.world, self.role(), self.now());
        let agreed = self
            .state
            .agreed
            .iter()
            .filter(|former| !(role.shares && former.shares));
        let highest_before_call = agreed.map(|former| former.fence).max();
        let ticket = wall_micros(self.state.now, role.offset);
        let client = self.state.client_mut(self.client);
        let call = *client.call.get_or_insert(Call {
            ticket,
            highest_before_call,
        });
        self.attempt = client.attempts.len() as u8;
        let last: u16 = if world.keeps(Rule::TokensAreFresh) {
            self.attempt.into()
        } else {
            0
        };
        let number = u16::from(self.client) * ATTEMPTS + last;
        let attempt = Attempt {
            token: if role.shares {
                Token::shared(number)
            } else {
                Token(number)
            },
            call,
            leases: world.leases(),
            course: Course::new(world.quorum, role.waits, world.configuration.is_fenced),
            count: None,
            fence: None,
            was_lost: false,
            may_have_orphaned_lease: false,
        };
        client.attempts.push(attempt.into());
        if !role.asks_first {
            return self.take_next_step();
        }
        let number = self.leases().acquire(world.term, now);
        self.this().count = Some((number, Tally::new(world.quorum)));
        self.send(
            0..world.quorum.nodes(),
            number,
            RequestBody::Acquire,
            call.ticket,
        );
    }

    /// Enters the queue on each node that has not granted the lease.
    fn enter_queue(&mut self) {
        self.this().count = None;
        let nodes = self.leases().missing();
        self.enter(&nodes);
        self.take_next_step();
    }

    /// Renews the queue entries that are due.
    pub(crate) fn renew(&mut self) {
        let due = self.state.renewable(self.client);
        self.state.client_mut(self.client).due &= !due;
        self.state
            .nodes()
            .filter(|node| due & (1 << node) != 0)
            .for_each(|node| self.enter(&[node.into()]));
    }

    fn enter(&mut self, nodes: &[usize]) {
        let (term, now, ticket) = (self.world.term, self.now(), self.this().call.ticket);
        let number = self.leases().enter(nodes, term, now);
        self.send(nodes.iter().copied(), number, RequestBody::Enter, ticket);
    }

    /// Gives back leases that are too few for a majority, and queues again on their nodes.
    pub(crate) fn yield_leases(&mut self) {
        let (term, now, ticket) = (self.world.term, self.now(), self.this().call.ticket);
        let yielded = match self.world.keeps(Rule::YieldedLeasesCountForNothing) {
            true => self.leases().yield_minority(term, now),
            false => {
                let minority = self.leases().minority(now);
                Some((self.leases().enter(&minority, term, now), minority))
            }
        };
        let Some((number, minority)) = yielded else {
            return;
        };
        self.state.client_mut(self.client).yields -= 1;
        self.send(minority, number, RequestBody::Yield, ticket);
    }

    /// Extends the leases of a holder.
    pub(crate) fn extend(&mut self) {
        let (term, now) = (self.world.term, self.now());
        self.state.client_mut(self.client).extensions -= 1;
        if !self.is_held() {
            if self.world.keeps(Rule::LossIsFinal) {
                return self.release();
            }
            *self.leases() = self.world.leases();
            self.leases().presume(None, term, now);
        }
        let fence = self.this().fence.map_or_default(Fence::as_u64);
        self.extend_to(fence, IfFree::Leave);
    }

    fn extend_to(&mut self, fence: u64, if_free: IfFree) {
        let (term, now) = (self.world.term, self.now());
        let (number, nodes) = self.leases().extend(if_free, term, now);
        let what = match if_free {
            IfFree::Leave => RequestBody::Extend,
            IfFree::Retake => RequestBody::Retake,
        };
        if if_free == IfFree::Leave {
            let mut tally = Tally::new(self.world.quorum);
            (nodes.len()..self.world.quorum.nodes()).for_each(|_| tally.decline());
            self.this().count = Some((number, tally));
        }
        self.send(nodes, number, what, fence);
        self.take_next_step();
    }

    /// Releases the token, wherever it may be.
    pub(crate) fn release(&mut self) {
        if self.this().course.phase() == Phase::Held {
            self.state.client_mut(self.client).call = None;
        }
        self.end();
        self.ask_to_release();
    }

    /// Asks each node to release that may have the token, unless it is being asked.
    pub(crate) fn ask_to_release(&mut self) {
        let now = self.now();
        let nodes = self.leases().release(false, now);
        self.send(nodes, RequestNumber::default(), RequestBody::Release, 0);
    }

    /// Receives an answer.
    pub(crate) fn receive_answer(&mut self, node: u8, Answer { request, said }: Answer) {
        self.attempt = request.attempt;
        let (now, index, quarantine) = (
            self.now(),
            usize::from(node),
            self.world.quarantine(self.uptime(node)),
        );
        let is_grant = matches!(
            said,
            ReplyBody::Acquired(Acquired::Granted(_))
                | ReplyBody::Placed(Placed::Granted(_))
                | ReplyBody::Extended(_)
        );
        let number = match is_grant && !self.world.keeps(Rule::BoundsStartBeforeSending) {
            true => self.number(index),
            false => request.number,
        };
        let remembers_entry = self.world.keeps(Rule::HoldersLeaveTheQueue);
        let leases = self.leases();
        let agrees = match said {
            _ if request.what == RequestBody::EnterAsHolder => {
                match remembers_entry {
                    true => leases.entered_as_holder(index, number, now),
                    false => leases.refused(index, number, now),
                }
                false
            }
            ReplyBody::Acquired(Acquired::Granted(fence))
            | ReplyBody::Placed(Placed::Granted(fence)) => leases
                .granted(index, number, fence, quarantine, now)
                .is_ok(),
            ReplyBody::Acquired(Acquired::Taken(_) | Acquired::Uncountable) => {
                leases.refused(index, number, now);
                false
            }
            ReplyBody::Placed(Placed::Queued(_)) => {
                leases.queued(index, number, now);
                false
            }
            ReplyBody::Extended(extended) => {
                leases.extended(index, number, &extended, now);
                matches!(extended, Extended::Extended(_))
            }
            ReplyBody::Released(released) => {
                leases.released(index, &released);
                false
            }
        };
        self.after(node, request, agrees);

        let is_taken = matches!(said, ReplyBody::Extended(Extended::HeldByAnother(_)));
        if is_taken && request.what == RequestBody::Retake && self.role().regains {
            self.enter_as_holder(index);
        }
    }

    /// Queues ahead of the waiters on `node`, so that the next yield there brings the lease.
    fn enter_as_holder(&mut self, node: usize) {
        let (term, now) = (self.world.term, self.now());
        if let Some(number) = self.leases().enter_as_holder(node, term, now) {
            self.send([node], number, RequestBody::EnterAsHolder, 0);
        }
    }

    /// Learns that no answer to `request` will arrive. The node may apply the request at any time.
    pub(crate) fn lose(&mut self, node: u8, request: Request) {
        self.attempt = request.attempt;
        let index = usize::from(node);
        match request.what {
            RequestBody::PassOn => {}
            RequestBody::Release => self.leases().release_lost(index),
            RequestBody::Yield if !self.world.keeps(Rule::LostYieldsSpoil) => {
                self.leases().not_applied(index, request.number);
            }
            _ => self.leases().lost(index, request.number),
        }
        self.after(node, request, false);
    }

    /// Receives a push: `node` granted `token` the lease, for the queue entry that request `number`
    /// set.
    pub(crate) fn receive_push(
        &mut self,
        node: u8,
        token: Token,
        number: RequestNumber,
        fence: Option<Fence>,
    ) {
        let mut attempts = self.state.client(self.client).attempts.iter();
        self.attempt = attempts
            .rposition(|attempt| attempt.token == token)
            .unwrap_or_default() as u8;
        let (now, index) = (self.now(), usize::from(node));
        if number.round() == Round::HOLDER {
            if !self.world.keeps(Rule::HoldersIgnorePushes) {
                self.send([index], RequestNumber::default(), RequestBody::PassOn, 0);
            }
            return;
        }
        let is_believed =
            !self.world.configuration.confirms || !self.world.keeps(Rule::ToldGrantsAreConfirmed);
        let quarantine = is_believed.then(|| self.world.quarantine(self.uptime(node)));
        let number = match self.world.keeps(Rule::GrantsCountFromTheirRound) {
            true => number,
            false => self.number(index),
        };
        let mut push = self.leases().pushed(index, number, fence, quarantine, now);
        if push == Push::Stale && !self.world.keeps(Rule::StaleRoundsAreOver) {
            let newest = self.number(index);
            push = self.leases().pushed(index, newest, fence, quarantine, now);
        }
        match push {
            Push::Counts | Push::EndsWithRelease => {}
            Push::Unconfirmed | Push::Stale => {
                if self.this().course.phase() == Phase::Waiting {
                    self.state.client_mut(self.client).due |= 1 << node;
                }
            }
            Push::Unwanted => {
                self.state.unwanted.push((self.client, node, token));
                if self.world.keeps(Rule::UnwantedGrantsArePassedOn) {
                    self.send([index], RequestNumber::default(), RequestBody::PassOn, 0);
                }
            }
        }
        self.take_next_step();
    }

    /// Does what follows from an answer, or from its loss.
    fn after(&mut self, node: u8, request: Request, agrees: bool) {
        if let Some((_, tally)) = self
            .this()
            .count
            .as_mut()
            .filter(|(number, _)| *number == request.number)
        {
            match agrees {
                true => tally.agree(),
                false => tally.decline(),
            }
        }
        self.take_next_step();
        let leases = self.leases();
        if leases.is_released() && leases.is_granted_on(node.into()) {
            self.ask_to_release();
        }
    }

    /// Takes the next step of the library's own [`Course`].
    fn take_next_step(&mut self) {
        let (now, phase) = (self.now(), self.this().course.phase());
        let verdict = self
            .this()
            .count
            .map_or(Verdict::OutOfReach, |(_, tally)| tally.verdict());
        if phase == Phase::Held && verdict != Verdict::Open {
            return self.extended(verdict);
        }
        let Attempt { course, leases, .. } = self.this();
        let step = course.step(leases, verdict, now);
        let step = self.mutated(step);
        self.this().course.take(step);
        match step {
            Step::Wait => {}
            Step::Enter => self.enter_queue(),
            Step::Raise(number) => {
                self.this().course.raised(true);
                self.extend_to(number.as_u64(), IfFree::Leave);
            }
            Step::Hold(fence) => {
                (self.this().fence, self.this().count) = (fence, None);
                let (highest_before_call, shares) =
                    (self.this().call.highest_before_call, self.role().shares);
                self.state.agreed.extend(fence.map(|fence| AgreedFence {
                    fence,
                    highest_before_call,
                    shares,
                }));
            }
            Step::GiveUp(_) => self.fail(),
        }
    }

    /// What a mutant does in place of `step`.
    fn mutated(&mut self, step: Step) -> Step {
        match (self.world.broken, step) {
            (Some(Rule::FencesAreConfirmed), Step::Raise(number)) => Step::Hold(Some(number)),
            (Some(Rule::FencesStandWithTheirLeases), Step::Raise(_)) => {
                match Fenced::by(
                    self.world.quorum,
                    &self.leases().fences(Instant::default()),
                    0,
                ) {
                    Fenced::Agreed(fence) => Step::Hold(Some(fence)),
                    _ => step,
                }
            }
            _ => step,
        }
    }

    /// Retakes lost leases once a majority has confirmed an extension.
    fn extended(&mut self, verdict: Verdict) {
        self.this().count = None;
        let repairs = self.role().repairs && self.world.quorum.nodes() > 1;
        if verdict == Verdict::Reached
            && repairs
            && self.is_held()
            && !self.leases().is_granted_everywhere()
        {
            let fence = self.this().fence.map_or_default(Fence::as_u64);
            self.extend_to(fence, IfFree::Retake);
        }
    }

    fn end(&mut self) {
        self.this().course.take(Step::GiveUp(Setback::Refused));
        self.this().count = None;
    }

    /// Gives the attempt up. A waiting client goes on with a new token, if it may draw one.
    fn fail(&mut self) {
        match self.world.keeps(Rule::FailuresAreUndone) {
            true => self.release(),
            false => self.end(),
        }
        let drawn = self.state.client(self.client).attempts.len();
        if self.role().waits && drawn < usize::from(self.role().attempts) {
            Driver::new(self.world, self.state, self.client).begin();
        }
    }

    fn send(
        &mut self,
        nodes: impl IntoIterator<Item = usize>,
        number: RequestNumber,
        what: RequestBody,
        fence: u64,
    ) {
        let fence = self.world.configuration.is_fenced.then_some(fence);
        let (attempt, token) = (self.attempt, self.this().token);
        for node in nodes {
            let request = Request {
                attempt,
                token,
                number,
                what,
                fence,
                is_slow: false,
            };
            self.state
                .link_mut(self.client, node as u8)
                .requests
                .push(request);
        }
    }

    /// How long `node` says that it has been up.
    fn uptime(&mut self, node: u8) -> Uptime {
        let Some(started) = self.state.started[usize::from(node)] else {
            return Uptime::Unbroken;
        };
        let uptime = TICK * u32::from(self.state.now - started);
        let since_call = wall_micros(self.state.now, self.role().offset) - self.this().call.ticket;
        let since_call = Duration::from_micros(since_call);
        match self.world.broken {
            Some(Rule::QuarantinesLast) if since_call < uptime => Uptime::Unbroken,
            Some(Rule::QuarantinesLast) => Uptime::Unknown,
            Some(Rule::QuarantinesCountAttempts) => Uptime::AtLeast(uptime + since_call),
            _ => Uptime::AtLeast(uptime),
        }
    }

    /// The number of a request that the client registers only now, for mutants that count a lease's
    /// validity from the grant's arrival instead of from the request.
    fn number(&mut self, node: usize) -> RequestNumber {
        let (term, now) = (self.world.term, self.now());
        self.leases().enter(&[node], term, now)
    }

    fn is_held(&mut self) -> bool {
        let now = self.now();
        self.world.is_held(self.this(), now)
    }

    fn role(&self) -> Role {
        self.world.configuration.clients[usize::from(self.client)]
    }

    fn now(&self) -> Instant {
        self.state.instant()
    }

    fn this(&mut self) -> &mut Attempt {
        self.state.attempt_mut(self.client, self.attempt)
    }

    fn leases(&mut self) -> &mut Leases {
        &mut self.this().leases
    }
}

impl World {
    /// True if the client believes at `now` that it holds the lock.
    pub(crate) fn is_held(&self, attempt: &Attempt, now: Instant) -> bool {
        let leases = &attempt.leases;
        match self.keeps(Rule::AMajorityOfEndsStands) {
            true => leases.clone().standing(now) == Standing::Held,
            false => {
                let ends = (0..self.quorum.nodes()).filter_map(|node| leases.end_on(node));
                leases.is_kept() && ends.max().is_some_and(|end| now < end)
            }
        }
    }
}
