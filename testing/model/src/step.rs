//! One step: what an action does to the state. Clients act at once on what they receive. What a
//! client does later is an action of its own, and so is a message that takes long.

use std::mem::take;

use redsync_proto::leases::RequestNumber;
use redsync_proto::{Fence, Proposal, Round, Ticket};

use crate::configuration::Action;
use crate::driver::Driver;
use crate::node::{Acquired, Claim, ClientId, Place, Placed, Succession, Told, fence_of};
use crate::rules::Rule;
use crate::time::RETENTION;
use crate::wire::{Answer, Push, ReplyBody, Request, RequestBody};
use crate::world::{State, World};
use redsync_proto::course::Phase;

impl World {
    /// Returns the state after `action`.
    pub(crate) fn after(&self, state: &State, action: Action) -> State {
        let mut state = state.clone();
        self.act(&mut state, action);
        state
    }

    pub(crate) fn act(&self, state: &mut State, action: Action) {
        Step { world: self, state }.act(action);
    }

    /// Has `node` apply `request`, and returns the answer. `is_heard` is true if the request came
    /// on the connection on which the client receives pushes.
    pub(crate) fn apply(
        &self,
        state: &mut State,
        client: u8,
        node: u8,
        request: Request,
        is_heard: bool,
    ) -> ReplyBody {
        let (now, id) = (state.micros(), ClientId(client));
        let ticket = state.client(client).attempts[usize::from(request.attempt)]
            .call
            .ticket;
        let fence = request
            .fence
            .map(|fence| Proposal::new(fence_of(fence), RETENTION));
        let claim = Claim {
            token: request.token,
            expiry: self.granted,
            fence,
        };
        let place = Place {
            claim,
            ticket: Ticket::from_micros(ticket),
            round: request.number.round(),
        };
        let passes = request.token.is_shared()
            && state.nodes[usize::from(node)].has_writer_ahead(now, request.token, ticket);
        let target = state.node_mut(node);
        let queues = matches!(
            request.what,
            RequestBody::Enter | RequestBody::EnterAsHolder | RequestBody::Yield
        );
        if is_heard && queues {
            // A client listens on a connection before it asks for its first place there.
            target.listen(id);
        }
        let (said, told) = match request.what {
            RequestBody::Acquire => (
                ReplyBody::Acquired(target.acquire(now, claim).reply),
                Vec::new(),
            ),
            RequestBody::Enter => {
                let step = target.enter(now, id, &[place]);
                (ReplyBody::Placed(step.reply[0]), step.told)
            }
            RequestBody::EnterAsHolder => {
                let claim = Claim {
                    fence: None,
                    ..claim
                };
                if !self.keeps(Rule::HoldersEntriesShortenNothing) {
                    let expiry = Round::HOLDER.term(claim.expiry);
                    target.extend(now, Claim { expiry, ..claim }, false);
                }
                let place = Place {
                    claim,
                    ticket: match self.keeps(Rule::HoldersQueueFirst) {
                        true => Ticket::HOLDER,
                        false => Ticket::MAX,
                    },
                    round: Round::HOLDER,
                };
                let step = target.enter(now, id, &[place]);
                (ReplyBody::Placed(step.reply[0]), step.told)
            }
            RequestBody::Yield => {
                let step = target.yield_lease(now, id, place);
                (ReplyBody::Placed(step.reply), step.told)
            }
            RequestBody::Extend => (
                ReplyBody::Extended(target.extend(now, claim, false).reply),
                Vec::new(),
            ),
            RequestBody::Retake => (
                ReplyBody::Extended(target.extend(now, claim, true).reply),
                Vec::new(),
            ),
            RequestBody::Release
                if self.configuration.releases_in_two_steps
                    && target.end_for(now, request.token).is_some() =>
            {
                // As a release that frees the name, but the node tells no waiter.
                let released = target
                    .release(now, request.token, Succession::Barging)
                    .reply;
                if is_heard
                    && !target.inspect(now).queue.is_empty()
                    && self.keeps(Rule::DeletesLookForWaiters)
                {
                    state.link_mut(client, node).requests.push(Request {
                        what: RequestBody::PassOn,
                        ..request
                    });
                }
                (ReplyBody::Released(released), Vec::new())
            }
            RequestBody::Release | RequestBody::PassOn => {
                let step = target.release(now, request.token, Succession::HandOver);
                (ReplyBody::Released(step.reply), step.told)
            }
        };
        let is_granted = matches!(
            said,
            ReplyBody::Acquired(Acquired::Granted(_)) | ReplyBody::Placed(Placed::Granted(_))
        );
        state.reader_overtook_writer |= passes && is_granted;
        told.into_iter().for_each(|told| state.push(node, told));
        said
    }
}

struct Step<'a> {
    world: &'a World,
    state: &'a mut State,
}

impl Step<'_> {
    fn act(&mut self, action: Action) {
        if let Action::Apply(_, node)
        | Action::ApplyUnheard(_, node)
        | Action::ApplyStray(_, node, _)
        | Action::Break(_, node)
        | Action::Forge(_, node)
        | Action::Restart(node, _) = action
        {
            self.state.first_unused_node = self.state.first_unused_node.max(node + 1);
        }
        match action {
            Action::Tick => self.tick(),
            Action::Begin(client) => self.driver(client).begin(),
            Action::Apply(client, node) => {
                if let Some(answer) = self.apply_next(client, node) {
                    self.driver(client).receive_answer(node, answer);
                }
            }
            Action::ApplyUnheard(client, node) => {
                self.state.faults.delays -= 1;
                if let Some(answer) = self.apply_next(client, node) {
                    self.state.link_mut(client, node).answers.push(answer);
                }
            }
            Action::ApplyStray(client, node, stray) => {
                let request = self
                    .state
                    .link_mut(client, node)
                    .strays
                    .remove(stray.into());
                let now = self.state.instant();
                let attempt = self.state.attempt_mut(client, request.attempt);
                attempt.may_have_orphaned_lease |= attempt.leases.horizon() <= now;
                self.world.apply(self.state, client, node, request, false);
            }
            Action::Hear(client, node, answer) => {
                let answer = self
                    .state
                    .link_mut(client, node)
                    .answers
                    .remove(answer.into());
                self.driver(client).receive_answer(node, answer);
            }
            Action::HearPush(push) => {
                let Push { node, told, .. } = self.state.pushes.remove(push.into());
                if let Told::Granted {
                    client: ClientId(client),
                    token,
                    round,
                    fence,
                    ..
                } = told
                {
                    let number = RequestNumber::from(Round::new(round));
                    self.driver(client).receive_push(node, token, number, fence);
                }
            }
            Action::Renew(client) => self.driver(client).renew(),
            Action::Yield(client) => self.driver(client).yield_leases(),
            Action::Extend(client) => self.driver(client).extend(),
            Action::Release(client) => self.driver(client).release(),
            Action::Break(client, node) => self.break_link(client, node),
            Action::Forge(client, node) => self.forge(client, node),
            Action::Crash(client) => self.crash(client),
            Action::Restart(node, keeps_data) => self.restart(node, keeps_data),
        }
        self.normalize();
    }

    fn driver(&mut self, client: u8) -> Driver<'_> {
        Driver::new(self.world, self.state, client)
    }

    /// Has `node` apply the next request, and returns the answer if the client waits for one.
    fn apply_next(&mut self, client: u8, node: u8) -> Option<Answer> {
        let request = self.state.link_mut(client, node).requests.remove(0);
        let said = self.world.apply(self.state, client, node, request, true);
        let is_awaited =
            request.what != RequestBody::PassOn && !self.state.client(client).is_crashed;
        is_awaited.then_some(Answer { request, said })
    }

    fn tick(&mut self) {
        let before = self.state.instant();
        self.state.faults.delays -= self.state.delays_if_tick_passes() as u8;
        self.state.slow_down();
        self.state.now += 1;
        let (now, micros) = (self.state.instant(), self.state.micros());
        self.state
            .nodes()
            .for_each(|node| self.state.node_mut(node).drop_expired(micros));
        for client in self.state.clients() {
            if self.state.client(client).is_crashed {
                continue;
            }
            let is_waiting = self.state.client(client).is_waiting();
            self.state.client_mut(client).due = if is_waiting {
                (1 << self.state.nodes.len()) - 1
            } else {
                0
            };
            for number in 0..self.state.client(client).attempts.len() as u8 {
                let attempt = &self.state.client(client).attempts[usize::from(number)];
                let (is_open, horizon) = (
                    attempt.leases.is_worth_releasing(before),
                    attempt.leases.horizon(),
                );
                if attempt.course.phase() == Phase::Held && !self.world.is_held(attempt, now) {
                    self.state.attempt_mut(client, number).was_lost = true;
                }
                if is_open {
                    // The last time is when the last lease ends. A request that is still on its way
                    // may come later.
                    if horizon <= now && self.state.is_under_way(client, number) {
                        self.state
                            .attempt_mut(client, number)
                            .may_have_orphaned_lease = true;
                    }
                    Driver::at(self.world, self.state, client, number).ask_to_release();
                }
            }
        }
    }

    /// Another program, which sees the queue, pushes a grant for `client`'s newest request, with
    /// the next fence.
    fn forge(&mut self, client: u8, node: u8) {
        self.state.faults.forgeries -= 1;
        let Some(attempt) = self.state.client(client).current() else {
            return;
        };
        let (token, round) = (attempt.token, attempt.leases.newest().round().as_u32());
        let fence = Fence::new(self.state.micros()).ok();
        self.state.push(
            node,
            Told::Granted {
                client: ClientId(client),
                token,
                round,
                fence,
                was_alive: true,
            },
        );
    }

    /// The connection breaks. The node knows that the client does not listen there any more.
    fn break_link(&mut self, client: u8, node: u8) {
        self.state.faults.breaks -= 1;
        self.state.node_mut(node).stop_listening(ClientId(client));
        let link = self.state.link_mut(client, node);
        let unanswered_requests: Vec<Request> = link.unanswered_requests().copied().collect();
        link.answers.clear();
        let requests = take(&mut link.requests);
        link.strays.extend(requests);
        // A client passes a grant on once.
        self.state
            .unwanted
            .retain(|(pushed, at, _)| (*pushed, *at) != (client, node));
        self.lose(client, node, unanswered_requests);
    }

    /// `client` receives no answers to `requests`, and renews its queue entry.
    fn lose(&mut self, client: u8, node: u8, requests: Vec<Request>) {
        self.state.client_mut(client).due |= 1 << node;
        let now = self.state.instant();
        for request in requests {
            self.driver(client).lose(node, request);
            // If that was the last release before the last lease ends, the client sends no other.
            let attempt = self.state.attempt_mut(client, request.attempt);
            attempt.may_have_orphaned_lease |=
                attempt.course.phase() == Phase::Ended && attempt.leases.horizon() <= now;
        }
    }

    fn crash(&mut self, client: u8) {
        self.state.faults.crashes -= 1;
        self.state.client_mut(client).is_crashed = true;
        self.state.client_mut(client).due = 0;
        self.state.unwanted.retain(|(pushed, ..)| *pushed != client);
        let id = ClientId(client);
        self.state
            .pushes
            .retain(|push| !matches!(push.told, Told::Granted { client, .. } if client == id));
        for node in self.state.nodes() {
            self.state.node_mut(node).stop_listening(id);
            let link = self.state.link_mut(client, node);
            link.answers.clear();
            let requests = take(&mut link.requests);
            link.strays.extend(requests);
        }
    }

    fn restart(&mut self, node: u8, keeps_data: bool) {
        match keeps_data {
            true => self.state.faults.restarts -= 1,
            false => {
                self.state.faults.wipes -= 1;
                self.state.wiped |= 1 << node;
            }
        }
        self.state.node_mut(node).restart(keeps_data);
        self.state.started[usize::from(node)] = Some(self.state.now);
        self.state.unwanted.retain(|(_, at, _)| *at != node);
        for client in self.state.clients() {
            // The node never applies what it had not applied. Answers may have been sent before.
            let link = self.state.link_mut(client, node);
            link.strays.clear();
            let unanswered_requests = take(&mut link.requests);
            if !self.state.client(client).is_crashed {
                self.lose(client, node, unanswered_requests);
            }
        }
    }

    /// Forgets what makes no difference any more, so that the checker sees equal states as equal.
    fn normalize(&mut self) {
        let micros = self.state.micros();
        let State {
            unwanted, nodes, ..
        } = &mut *self.state;
        unwanted
            .retain(|(_, node, token)| nodes[usize::from(*node)].end_for(micros, *token).is_some());
        unwanted.sort_unstable();
        unwanted.dedup();
        let now = self.state.instant();
        for client in self.state.clients() {
            if self.state.client(client).due != 0 && !self.state.client(client).is_waiting() {
                self.state.client_mut(client).due = 0;
            }
            for number in 0..self.state.client(client).attempts.len() as u8 {
                let attempt = &self.state.client(client).attempts[usize::from(number)];
                let has_ended = attempt.course.phase() == Phase::Ended
                    && !attempt.leases.is_worth_releasing(now);
                if (has_ended || self.state.client(client).is_crashed)
                    && !self.state.is_under_way(client, number)
                {
                    let attempt = self.state.attempt_mut(client, number);
                    attempt.leases = self.world.leases();
                    attempt.leases.give_back(now);
                    attempt.count = None;
                }
            }
        }
    }
}

impl State {
    fn push(&mut self, node: u8, told: Told) {
        let Told::Granted {
            client: ClientId(client),
            was_alive,
            ..
        } = told
        else {
            return;
        };
        self.granted_to_dead_waiter |= !was_alive;
        if !self.client(client).is_crashed {
            let push = Push {
                node,
                told,
                is_slow: false,
            };
            let at = self.pushes.partition_point(|other| *other < push);
            self.pushes.insert(at, push);
        }
    }
}
