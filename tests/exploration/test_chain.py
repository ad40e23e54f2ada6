"""Model checking of whole servers: all invariants hold, and the reductions are sound."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import date
from typing import Any

import pytest
from typing_extensions import override

from composable_paxos import Prepare
from multipaxos.chain import ledger
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Chosen
from multipaxos.chain.messages import CatchUp, Decided, Envelope, Sync
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.composition import NOT_EXPLORED, compose, strategy_names, with_quorums
from multipaxos.instruments.exploration.chain.bounds import ChainBounds
from multipaxos.instruments.exploration.chain.case import DEFAULT_CASES, chain_case
from multipaxos.instruments.exploration.chain.events import (
    Event,
    EventRunner,
    FireTimer,
    Receive,
    Restart,
    split_at_save,
)
from multipaxos.instruments.exploration.chain.model import Action, ChainModel, State
from multipaxos.instruments.exploration.chain.process import IGNORED_TIMERS, ProcessState
from multipaxos.instruments.exploration.engine import explore
from multipaxos.instruments.exploration.result import Exploration
from multipaxos.instruments.exploration.roles.bounds import BoundsError
from multipaxos.instruments.exploration.state_keys import PORTABLE_KEYS, KeyBuilder, clone

Bounds = Mapping[str, int]


def chain_model(*without: str, **bounds: Any) -> ChainModel:
    """Return the model of correct servers that lack the strategies *without*."""
    master = bool(bounds.pop("master", 1))
    names = strategy_names(master=master, without=(*NOT_EXPLORED, *without))
    replica_class = compose(names)
    return ChainModel(ChainBounds(master=master, **bounds), replica_class)


@dataclass(frozen=True)
class ExploredModel:
    """A model after its exploration."""

    model: ChainModel
    result: Exploration[State, Action]


@pytest.fixture(scope="module")
def explored() -> ExploredModel:
    """
    Explore two servers and two links, with two timeouts at any moment.

    PORTABLE_KEYS records the full contents of each process state on discovery, so that tests can
    detect later mutation.
    """
    model = chain_model(links=2, firings=2)
    for server in model.servers:
        server.key_builder = PORTABLE_KEYS
    return ExploredModel(model, explore(model))


def test_two_links_with_a_master_are_safe(explored: ExploredModel) -> None:
    result = explored.result

    assert result.complete
    assert result.violation is None
    assert result.missing == ()
    assert (result.states, result.transitions, result.depth) == (17_233, 67_100, 22)


@pytest.mark.parametrize(
    "bounds, states, transitions, depth",
    [
        pytest.param({"links": 1}, 1_425, 6_252, 15, id="an election"),
        pytest.param({"links": 1, "crashes": 1}, 6_608, 29_930, 16, id="a restart"),
        pytest.param({"master": 0, "writes": 2, "reads": 1}, 662, 1_974, 14, id="no master"),
        pytest.param({"master": 0, "swaps": 2, "retries": 1}, 385, 1_313, 14, id="two swaps"),
        pytest.param(
            {"writes": 1, "reads": 1, "firings": 0, "elected": 1}, 86_616, 339_280, 19, id="a read"
        ),
        pytest.param(
            {"servers": 3, "links": 1, "firings": 1, "proposers": 1}, 3_051, 12_532, 17, id="three"
        ),
    ],
)
def test_the_correct_chain_is_safe(
    bounds: Bounds, states: int, transitions: int, depth: int
) -> None:
    result = explore(chain_model(**bounds))

    assert result.complete
    assert result.violation is None
    assert result.missing == ()
    assert (result.states, result.transitions, result.depth) == (states, transitions, depth)


@pytest.mark.parametrize(
    "without, bounds, states, transitions, depth",
    [
        pytest.param(
            ("brevity",),
            {"writes": 1, "crashes": 1, "firings": 0, "elected": 1},
            29_422,
            129_030,
            18,
            id="a crash before the save of what others know",
        ),
        pytest.param(
            ("group-commit",),
            {"servers": 3, "writes": 0, "firings": 1, "proposers": 1, "elected": 1},
            10_166,
            51_114,
            14,
            id="a master with two others",
        ),
    ],
)
def test_a_subset_of_the_strategies_is_safe(
    without: tuple[str, ...], bounds: Bounds, states: int, transitions: int, depth: int
) -> None:
    """Omitting strategies that multiply the states makes larger bounds feasible."""
    result = explore(chain_model(*without, **bounds))

    assert result.complete
    assert result.violation is None
    assert result.missing == ()
    assert (result.states, result.transitions, result.depth) == (states, transitions, depth)


@pytest.mark.parametrize(
    "extra, bounds, states, transitions, depth",
    [
        pytest.param("fixed-order", {"writes": 2}, 594, 1_912, 16, id="turns"),
        pytest.param(
            "fixed-order",
            {"servers": 3, "links": 1, "writes": 0, "losses": 1, "firings": 0},
            163,
            597,
            10,
            id="whose turn it is loses its memory",
        ),
        pytest.param(
            "thrifty",
            {"servers": 3, "links": 1, "proposers": 1, "firings": 2},
            96,
            391,
            9,
            id="thrift",
        ),
        pytest.param(
            "flexible-quorums",
            {"servers": 4, "links": 1, "proposers": 1, "firings": 0},
            2_255,
            20_269,
            13,
            id="two of four accept",
        ),
        pytest.param(
            "pipelining",
            {"master": 1, "elected": 1, "links": 3, "writes": 0, "swaps": 1, "firings": 0},
            14_528,
            73_112,
            19,
            id="a window of two",
        ),
    ],
)
def test_an_added_strategy_is_safe(
    extra: str, bounds: Bounds, states: int, transitions: int, depth: int
) -> None:
    result = explore(chain_case(bounds, extra=(extra,)).model)

    assert result.complete
    assert result.violation is None
    assert result.missing == ()
    assert (result.states, result.transitions, result.depth) == (states, transitions, depth)


@pytest.mark.parametrize(
    "bounds",
    [
        pytest.param({"links": 2, "writes": 1, "firings": 1}, id="plain"),
        pytest.param({"links": 2, "writes": 1, "firings": 0, "elected": 1, "master": 1}, id="led"),
        pytest.param({"links": 2, "crashes": 1, "writes": 1, "firings": 0}, id="with a restart"),
    ],
)
def test_links_learned_from_a_peer_are_safe(bounds: Bounds) -> None:
    limits = {"master": False, **bounds}
    strategies = strategy_names(master=bool(limits["master"]), without=("comparison",))
    model = ChainModel(ChainBounds(**limits), compose(strategies))  # type: ignore[arg-type]

    result = explore(model, states_max=20_000)

    assert result.violation is None
    assert any(isinstance(e.message, Decided) for server in model.servers for e in server.messages)


@pytest.mark.parametrize("promise_size, accept_size", [(2, 1), (1, 2)])
def test_flexible_quorums_are_checked_with_their_own_sizes(
    promise_size: int, accept_size: int
) -> None:
    names = strategy_names(master=False, without=NOT_EXPLORED)
    flexible = with_quorums(compose(names), promise_size=promise_size, accept_size=accept_size)

    result = explore(ChainModel(ChainBounds(writes=2, crashes=1), flexible))

    assert result.violation is None
    assert result.complete


def default_case_model(
    title: str, mixin: type[BaseReplicatedValue] = BaseReplicatedValue
) -> ChainModel:
    """Return the model of the default case *title*, with *mixin* added to the servers."""
    bounds: dict[str, Any] = dict(DEFAULT_CASES[title])
    master = bool(bounds.pop("master", 0))
    replica_class = compose(strategy_names(master=master, without=NOT_EXPLORED))
    layers = (replica_class,) if mixin is BaseReplicatedValue else (mixin, replica_class)
    return ChainModel(ChainBounds(master=master, **bounds), type("Changed", layers, {}))


def test_a_chain_that_evicts_sessions_is_safe() -> None:
    result = explore(default_case_model("clients that the chain forgets"))

    assert result.complete
    assert result.violation is None
    assert result.missing == ()
    assert (result.states, result.transitions, result.depth) == (1_675, 5_745, 15)


def test_reapplying_a_request_of_an_evicted_session_is_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The default bounds must allow a client to retry after its session was evicted."""
    # Remove the outcome that stops a request which is too old to be checked for duplicates.
    monkeypatch.setattr(ledger, "FORGOTTEN", None)

    result = explore(default_case_model("clients that the chain forgets"))

    assert result.violation is not None
    assert result.violation.name == "I9 AppliedOnce"


class EndsForeignLeaseEarly(BaseReplicatedValue):
    """A follower that waits slightly less than the master's whole lease."""

    @override
    def set_timer(self, timer: Timer, seconds: float) -> None:
        super().set_timer(timer, seconds - 0.05 * (timer is Timer.FOREIGN_LEASE))


class TimesForeignLeaseFromPrepare(BaseReplicatedValue):
    """A follower that times the master's lease from its Prepare, not from its election."""

    is_timer_started = False

    @override
    def receive_prepare(self, message: Prepare) -> None:
        super().receive_prepare(message)
        if message.proposal_id.uid != self.uid and not self.is_timer_started:
            self.set_timer(Timer.FOREIGN_LEASE, self.settings.lease_seconds)
            self.is_timer_started = True

    @override
    def set_timer(self, timer: Timer, seconds: float) -> None:
        if timer is not Timer.FOREIGN_LEASE or not self.is_timer_started:
            super().set_timer(timer, seconds)


@pytest.mark.parametrize("mixin", [EndsForeignLeaseEarly, TimesForeignLeaseFromPrepare])
def test_a_follower_that_ends_the_masters_lease_early_is_found(
    mixin: type[BaseReplicatedValue],
) -> None:
    result = explore(default_case_model("a rival of the master, and a write", mixin))

    assert result.violation is not None
    assert result.violation.name == "I10 OneReader"


def test_only_one_of_two_conditional_writes_succeeds() -> None:
    model = chain_model(master=0, swaps=2, retries=1)
    assert explore(model).violation is None

    outcomes = {
        tuple(call.outcome.result for call in history.calls if isinstance(call.outcome, Chosen))
        for history in model.histories
    }

    assert outcomes == {(), (True,), (True, False), (False, True)}


def test_states_share_nothing_mutable(explored: ExploredModel) -> None:
    for server in explored.model.servers:
        keys = [process.key() for process in server.processes]

        assert len(set(keys)) == len(keys)
        assert keys == list(server.process_numbers)


def test_a_copy_is_equal_but_independent(explored: ExploredModel) -> None:
    process = explored.model.servers[0].processes[0]
    before = PORTABLE_KEYS.key(process.replica)

    copy = clone(process.replica)
    assert PORTABLE_KEYS.key(copy) == before
    copy.timeout(Timer.ELECTION)

    assert PORTABLE_KEYS.key(copy) != before
    assert PORTABLE_KEYS.key(process.replica) == before


@dataclass(frozen=True)
class DateHolder:
    """A value that a message of a user's strategy might contain."""

    day: date


def test_a_message_may_hold_any_comparable_value() -> None:
    key_builder = KeyBuilder()

    key = key_builder.key(DateHolder(date(2026, 1, 2)))

    assert key == key_builder.key(DateHolder(date(2026, 1, 2)))
    assert key != key_builder.key(DateHolder(date(2026, 1, 3)))


def test_an_object_of_unknown_type_cannot_be_cloned_or_compared() -> None:
    """Sharing an object that may be mutable would corrupt the search."""
    with pytest.raises(TypeError, match="cannot copy objects of type object"):
        clone(object())
    with pytest.raises(TypeError, match="cannot compare objects of type object"):
        PORTABLE_KEYS.key(object())


def events_without_effect(model: ChainModel) -> Iterator[tuple[EventRunner, int, Event]]:
    """Yield each event that the model skips, with its runner and its process state's number."""
    for server in model.servers:
        for number, process in enumerate(server.processes):
            if process.pending_reads:
                continue
            all_messages = (1 << len(server.messages)) - 1
            local = server.local_states[server.local_state_number(number, all_messages)]
            deliverable = {
                id(message)
                for index, message in enumerate(server.messages)
                if local.inbox >> index & 1
            }
            # Sample every third process state, which still leaves hundreds for each link.
            for index, envelope in enumerate(server.messages):
                if id(envelope) not in deliverable and (number + index) % 3 == 0:
                    yield server.runner, number, Receive(envelope)
            for timer in sorted(IGNORED_TIMERS):
                yield server.runner, number, FireTimer(timer)
            for peer in model.bounds.uids:
                if peer != server.runner.membership.uid:
                    yield server.runner, number, Receive(sync_envelope(model, server.runner, peer))


def sync_envelope(model: ChainModel, runner: EventRunner, peer: str) -> Envelope:
    """Return a Sync from *peer* about the last link."""
    return Envelope(
        cluster=runner.membership.cluster,
        chain_id=runner.founding.chain_id,
        instance=model.bounds.links,
        sender=peer,
        receiver=runner.membership.uid,
        message=Sync(votes_from=0),
    )


def test_the_reductions_do_not_change_the_result(explored: ExploredModel) -> None:
    """The skipped events (stale votes, Syncs, their timers) at most trigger catch-up messages."""
    tried = 0
    keys = [list(server.process_numbers) for server in explored.model.servers]
    for runner, number, event in events_without_effect(explored.model):
        process = explored.model.servers[runner.server].processes[number]
        is_random = isinstance(event, FireTimer) and event.timer is Timer.SYNC
        if is_random:
            continue
        outcome = runner.run_event(process, event)

        assert outcome.process.key() == keys[runner.server][number]
        sent = [
            e.message
            for _, outbox in outcome.outboxes
            for part in split_at_save(outbox)
            for e in part.send
        ]
        assert all(isinstance(message, CatchUp | Sync) for message in sent)
        tried += 1
    assert tried > 1_000


def crashes_in_mid_event(model: ChainModel) -> Iterator[tuple[ProcessState, Restart]]:
    """Yield the first server's crashes during an event, each with the state before the event."""
    server = model.servers[0]
    for local in server.local_states:
        for outcome in local.outcomes or ():
            if isinstance(outcome.event, Restart) and outcome.event.during is not None:
                yield server.processes[local.process], outcome.event


def test_a_crash_may_come_between_an_early_send_and_its_save() -> None:
    model = chain_model(writes=0, crashes=1, firings=1, elected=1)
    result = explore(model)
    assert result.complete
    assert result.violation is None, "others know a bid that its master had not saved"
    assert result.missing == ()
    assert (result.states, result.transitions, result.depth) == (35_458, 144_830, 19)
    crashes = list(crashes_in_mid_event(model))
    assert crashes

    for process, crash in crashes:
        assert crash.during is not None
        completed = model.servers[0].runner.run_event(process, crash.during)
        crashed = model.servers[0].runner.run_event(process, crash)

        assert crashed.process.restarts == process.restarts + 1
        assert crashed.process.disk == process.disk
        sent_before_crash = crashed.outboxes[0][1]
        saving = next(outbox for _, outbox in completed.outboxes if outbox.save is not None)
        assert sent_before_crash == saving.before_save


def test_impossible_bounds_are_refused() -> None:
    with pytest.raises(BoundsError, match="servers must be from 1 to 5 here, not 6"):
        ChainBounds(servers=6)
    with pytest.raises(BoundsError, match="proposers must be from 0 to 2 here, not 3"):
        ChainBounds(proposers=3)
    with pytest.raises(BoundsError, match="through another server"):
        ChainBounds(servers=1, retries=1)
    with pytest.raises(BoundsError, match="only with --elect-master"):
        ChainBounds(elected=1)
    with pytest.raises(BoundsError, match="links must be 2 or more"):
        ChainBounds(elected=1, links=1, master=True)


def test_a_master_may_crash_while_it_sends_a_late_read_through_the_chain() -> None:
    """The read's link is sent before the save, so a crash in between is a separate step."""
    bounds = {"master": 1, "elected": 1, "writes": 0, "reads": 1, "crashes": 1, "firings": 0}

    result = explore(chain_case(bounds).model)

    assert (result.complete, result.violation) == (True, None)
