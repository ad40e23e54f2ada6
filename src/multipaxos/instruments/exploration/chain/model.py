"""
The model checker's model of whole servers: every order of events, with or without a master.

The servers are instances of the real protocol class, possibly with an injected bug.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import cache, reduce
from operator import or_
from typing import TypeAlias

from typing_extensions import override

from composable_paxos import LOWEST
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import NewMaster
from multipaxos.chain.replicated_value import MASTERS_NUMBER, BaseReplicatedValue
from multipaxos.instruments.exploration.chain.bounds import UNCOUNTED_TIMERS, ChainBounds
from multipaxos.instruments.exploration.chain.checker import CachedChecker
from multipaxos.instruments.exploration.chain.events import (
    ClientRequest,
    Event,
    FireTimer,
    HandOver,
    LoseDisk,
    Receive,
    Restart,
)
from multipaxos.instruments.exploration.chain.history import (
    RunHistory,
    find_linearizability_violation,
    initial_calls,
)
from multipaxos.instruments.exploration.chain.lease_timers import (
    NO_TIMER_RUNS,
    LeaseTimerModel,
    servers_with_timers,
)
from multipaxos.instruments.exploration.chain.process import ProcessState
from multipaxos.instruments.exploration.chain.server import ChainServer
from multipaxos.instruments.exploration.chain.states import EventOutcome, Transition
from multipaxos.instruments.exploration.model import Model
from multipaxos.instruments.exploration.state_keys import KeyBuilder, Numbering
from multipaxos.instruments.invariants.leases import check_single_lease_holder
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.speed.pipelining import Pipelining

State: TypeAlias = tuple[int, ...]
"""
The numbers of each server's local state, then of the lease timers' state and of the history.

A search keeps millions of states, so a state is a flat tuple. Index it with a server's index,
TIMERS or HISTORY.
"""
TIMERS = -2
HISTORY = -1

Action: TypeAlias = tuple[int, Event]
"""A server's index, and the event that happens to it."""


class ChainModel(Model[State, Action]):
    """Servers of *replica_class* within *bounds*."""

    def __init__(self, bounds: ChainBounds, replica_class: type[BaseReplicatedValue]) -> None:
        self.bounds = bounds
        self.lease_timers = LeaseTimerModel(
            bounds.servers, rate_error=bounds.settings.clock_rate_error
        )
        key_builder = KeyBuilder()
        self.servers = [
            ChainServer(server_index, bounds, replica_class, self.lease_timers, key_builder)
            for server_index in range(bounds.servers)
        ]
        for server in self.servers:
            server.all_servers = self.servers
        # If client sessions can be evicted, a request must name the earliest link it may be in.
        since = None if bounds.sessions is None else 1
        self.calls = [
            (first_server, ClientRequest(request_id, command, since))
            for first_server, request_id, command in bounds.requests
        ]
        """The clients' requests, each with the index of the server that gets it first."""
        self.prologue: list[Action] = []
        """The events before the initial state."""
        self._history_numbers = Numbering[RunHistory]()
        self.histories = self._history_numbers.by_number
        """The histories that were discovered so far, by number."""
        self._possible_calls = cache(self._find_calls)
        self._history_violation = cache(self._find_violation)
        self.checker = CachedChecker(bounds, self.servers)
        self.sometimes = dict(self._sometimes_properties())
        """The properties that must hold in at least one state, by their descriptions."""
        if issubclass(replica_class, Pipelining):
            # An early vote accepts a link before the voter has learned the previous link.
            self.sometimes["a server votes early"] = lambda state: any(
                process.disk.early_votes for process in self._processes(state)
            )

    # -- the model ---------------------------------------------------------------------------------

    @override
    def initial(self) -> Iterable[State]:
        """Return the one state in which all servers have started."""
        numbers: list[int] = []
        steps: list[Transition] = []
        for server in self.servers:
            local_state, step = server.initial_state(server.runner.start())
            numbers.append(local_state)
            steps.append(step)
        for step in steps:
            for receiver, messages in step.messages:
                numbers[receiver] = self.servers[receiver].receive(numbers[receiver], messages)
        history = self._history_numbers[RunHistory(calls=initial_calls(self.bounds))]
        state: State = (*numbers, NO_TIMER_RUNS, history)
        if self.bounds.elected:
            state = self._elect_first_server(state)
        return [state]

    def _elect_first_server(self, state: State) -> State:
        """Elect the first server, deliver all messages, and return the resulting state."""
        election: Action = (0, FireTimer(Timer.ELECTION))
        transitions = self._enabled_transitions(state)
        (state,) = [successor for action, successor in transitions if action == election]
        self.prologue = [election]
        while delivery := self._next_delivery(state):
            action, state = delivery
            self.prologue.append(action)
        # This election does not count against the bound on timer firings.
        history = replace(self.histories[state[HISTORY]], timer_firings=0)
        return (*state[:HISTORY], self._history_numbers[history])

    def _next_delivery(self, state: State) -> tuple[Action, State] | None:
        """Return the first delivery of a message that changes *state*, with the resulting state."""
        deliveries = [
            ((server_index, event), successor)
            for (server_index, event), successor in self._enabled_transitions(state)
            if isinstance(event, Receive) and successor != state
        ]
        return deliveries[0] if deliveries else None

    @override
    def successors(self, state: State) -> Iterator[tuple[Action, State]]:
        """Yield each enabled action, with the state that it leads to."""
        history = self.histories[state[HISTORY]]
        firings_max = self.bounds.firings
        may_fire = firings_max is None or history.timer_firings < firings_max
        return self._enabled_transitions(state, may_fire=may_fire)

    def _enabled_transitions(
        self, state: State, *, may_fire: bool = True
    ) -> Iterator[tuple[Action, State]]:
        history = self.histories[state[HISTORY]]
        if history.violation:
            return
        expired_timers = ~self.lease_timers.running(state[TIMERS])
        facts_by_server = self.checker.facts_by_server(state)  # Bit sets of the visible votes.
        all_facts = reduce(or_, facts_by_server)
        used_up = self._used_up_events(history)
        may_crash = Restart not in used_up
        for server_index, server in enumerate(self.servers):
            own_facts = facts_by_server[server_index]
            for outcome, local_state in server.outcomes(state[server_index]):
                event = outcome.event
                # needs_timer is the bit of a lease timer that must still run for this event.
                if outcome.needs_timer & expired_timers or type(event) in used_up:
                    continue
                if (
                    not may_fire
                    and type(event) is FireTimer
                    and event.timer not in UNCOUNTED_TIMERS  # Exempt from the bound on firings.
                ):
                    continue
                successor = self._next_state(
                    state, server_index, outcome, local_state, own_facts, all_facts
                )
                yield (server_index, event), successor
            for call in self._possible_calls(server_index, state[HISTORY]):
                outcomes = server.call_outcomes(state[server_index], call, may_crash=may_crash)
                for outcome, local_state in outcomes:
                    successor = self._next_state(
                        state, server_index, outcome, local_state, own_facts, all_facts
                    )
                    yield (server_index, outcome.event), successor

    def _used_up_events(self, history: RunHistory) -> set[type]:
        """Return the types of events that have reached their bound in *history*."""
        used_up: set[type] = set()
        if history.crashes >= self.bounds.crashes:
            used_up.add(Restart)
        if history.disk_losses >= self.bounds.losses:
            used_up.add(LoseDisk)
        if history.handovers >= self.bounds.handovers:
            used_up.add(HandOver)
        return used_up

    @override
    def violation(self, state: State) -> InvariantViolation | None:
        """Return a violation if two servers hold a lease, or if the history has a violation."""
        trusted = self._trusted_leases(state)
        if trusted.bit_count() > 1:
            lease_holders = [self.bounds.uids[index] for index in servers_with_timers(trusted)]
            try:
                check_single_lease_holder(lease_holders)
            except InvariantViolation as violation:
                return violation
        return self._history_violation(state[HISTORY])

    def _sometimes_properties(self) -> Iterator[tuple[str, Callable[[State], bool]]]:
        """Yield what must happen in some run, or the bounds are too small to show much."""
        if self.bounds.requests:
            yield "a client is answered", self._has_answered_call
        if self.bounds.master:
            yield "a server trusts a lease", lambda state: bool(self._trusted_leases(state))
        if self.bounds.master and self.bounds.links > 1:
            yield "a master uses number 1", self._uses_masters_number
        if self.bounds.master and self.bounds.links > 1 and self._can_change_master():
            yield "mastership passes to another server", self._has_master_changed
        if self.bounds.joins or self.bounds.losses:  # A server is added, or loses its disk.
            yield "a server is named a member", self._has_new_member
        if self.bounds.crashes:
            yield "a server restarts within a link", self._has_restarted_mid_link

    def _can_change_master(self) -> bool:
        has_competitor = self.bounds.proposer_count > 1 and self.bounds.firings != 0
        return bool(self.bounds.handovers) or has_competitor

    def _has_answered_call(self, state: State) -> bool:
        return any(call.outcome is not None for call in self.histories[state[HISTORY]].calls)

    def _uses_masters_number(self, state: State) -> bool:
        """Return whether a server has accepted the proposal number reserved for the master."""
        return any(
            process.disk.acceptor.accepted_id.number == MASTERS_NUMBER
            for process in self._processes(state)
        )

    def _has_master_changed(self, state: State) -> bool:
        chosen = self.histories[state[HISTORY]].chosen
        return len({link.uid for _, link in chosen if isinstance(link, NewMaster)}) > 1

    def _has_new_member(self, state: State) -> bool:
        """Return whether any charter lists a new birth."""
        initial_members = self.servers[0].runner.founding.founders
        incarnation_ids = dict(initial_members)
        return any(
            member.birth and incarnation_ids.get(member.uid) != member.birth
            for process in self._processes(state)
            if process.disk.snapshot.charter is not None
            for member in process.disk.snapshot.charter.members
        )

    def _has_restarted_mid_link(self, state: State) -> bool:
        """Return whether a restarted server has accepted a value for the link in progress."""
        return bool(self.histories[state[HISTORY]].crashes) and any(
            process.disk.acceptor.accepted_id > LOWEST and process.restarts
            for process in self._processes(state)
        )

    def _processes(self, state: State) -> list[ProcessState]:
        return [
            server.processes[server.local_states[state[server.index]].process]
            for server in self.servers
        ]

    def _trusted_leases(self, state: State) -> int:
        """Return the bit set of the running lease timers whose servers rely on their lease."""
        trusted = 0
        for server, local_state in zip(self.servers, state, strict=False):
            trusted |= server.local_states[local_state].trusted_lease
        return trusted & self.lease_timers.running(state[TIMERS])

    # -- after an event ----------------------------------------------------------------------------

    def _next_state(
        self,
        state: State,
        server_index: int,
        outcome: EventOutcome,
        local_state: int,
        own_facts: int,
        all_facts: int,
    ) -> State:
        """
        Return the successor of *state* in which *outcome* takes a server to *local_state*.

        *own_facts* and *all_facts* are bit sets of the votes that this server and all servers show.
        """
        step = outcome.step
        next_state = list(state)
        next_state[server_index] = local_state
        changed = [server_index]
        for receiver, messages in step.messages:
            next_state[receiver] = self.servers[receiver].receive(next_state[receiver], messages)
            changed.append(receiver)
        self._send_stateless_replies(next_state, changed)
        if step.timer_update:
            timers = state[TIMERS]
            next_state[TIMERS] = self.lease_timers.next_state(timers, step.timer_update)
        facts = all_facts if step.needs_all_votes else own_facts
        relevant_facts = facts & self.checker.facts_about_links(outcome.links)
        cache_key = state[HISTORY], relevant_facts
        history = outcome.next_histories.get(cache_key)
        if history is None:
            history = self._check_and_extend_history(state, server_index, outcome, relevant_facts)
            outcome.next_histories[cache_key] = history
        next_state[HISTORY] = history
        return tuple(next_state)

    def _send_stateless_replies(self, next_state: list[int], changed: list[int]) -> None:
        """Add the replies that the *changed* servers can send without changing their own state."""
        servers = self.servers
        while changed:
            server_index = changed.pop()
            sender = servers[server_index].local_states[next_state[server_index]]
            replies = sender.stateless_replies
            if replies is None:
                replies = servers[server_index].stateless_replies(sender)
            for receiver, messages in replies:
                server = servers[receiver]
                before = next_state[receiver]
                if messages & ~server.local_states[before].inbox:  # Some message is new.
                    next_state[receiver] = server.receive(before, messages)
                    if next_state[receiver] != before:
                        changed.append(receiver)

    def _check_and_extend_history(
        self, state: State, server_index: int, outcome: EventOutcome, relevant_facts: int
    ) -> int:
        """Check *outcome* against the invariants, and return the number of the next history."""
        history = self.histories[state[HISTORY]]
        violation, chosen = self.checker.check(server_index, outcome, history, relevant_facts)
        if isinstance(outcome.event, Receive) and not (outcome.step.answers or violation or chosen):
            return state[HISTORY]
        history = self._count_against_bounds(history, server_index, outcome.event)
        for answer in outcome.step.answers:
            call, _ = self.bounds.find_request(answer.request_id)
            history = history.with_answer(call, answer)
        if chosen:
            history = replace(history, chosen=(*history.chosen, *chosen))
        if violation is not None:
            history = replace(history, violation=violation.args)
        return self._history_numbers[history]

    def _count_against_bounds(
        self, history: RunHistory, server_index: int, event: Event
    ) -> RunHistory:
        match event:
            case Restart(during=during):
                history = replace(history, crashes=history.crashes + 1)
                if during is not None:
                    history = self._count_against_bounds(history, server_index, during)
                return history
            case LoseDisk():
                return replace(history, disk_losses=history.disk_losses + 1)
            case HandOver():
                return replace(history, handovers=history.handovers + 1)
            case FireTimer(timer=timer) if (
                self.bounds.firings is not None and timer not in UNCOUNTED_TIMERS
            ):
                return replace(history, timer_firings=history.timer_firings + 1)
            case ClientRequest(request_id=request_id):
                call, _ = self.bounds.find_request(request_id)
                return history.with_call(call, server_index)
            case _:
                return history

    def _find_calls(self, server_index: int, history_number: int) -> list[ClientRequest]:
        """Return the calls that clients may still make at a server, after the given history."""
        history = self.histories[history_number]
        return [
            call
            for call_index, (first_server, call) in enumerate(self.calls)
            if history.may_call(call_index, server_index, self.bounds, first_server)
        ]

    def _find_violation(self, history_number: int) -> InvariantViolation | None:
        history = self.histories[history_number]
        if history.violation:
            return InvariantViolation(*history.violation)
        return find_linearizability_violation(history, self.bounds)
