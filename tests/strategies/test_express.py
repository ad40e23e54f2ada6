"""
The fast path (``Express``) has the same effects as the general code that it bypasses.

``DifferentialDriver`` compares the two at each event.
"""

import inspect
import re
from collections import Counter, deque
from collections.abc import Callable
from copy import copy, deepcopy
from dataclasses import replace
from functools import cache, partial
from itertools import cycle
from random import Random
from typing import Any, ClassVar, TypeVarTuple, cast

import pytest
from tests.strategies.support import cluster_with_master, other_uids
from typing_extensions import override

from composable_paxos import Accept, Accepted, PaxosInstance, ProposalID
from multipaxos.chain.effects import Answer, AppliedCommands, Outbox, Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.expiry_index import ExpiryIndex
from multipaxos.chain.links import Chosen, Refused, RequestID, Update
from multipaxos.chain.messages import Envelope, Forward
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.composition import STRATEGIES, compose, layers_of, strategy_names, strategy_names_in
from multipaxos.instruments.exploration.chain.events import split_at_save
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import NetworkModel
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.runtime.driver import Driver
from multipaxos.speed.express import Express
from multipaxos.speed.hooks import SpeedHooks
from multipaxos.speed.transfer import IncomingSnapshot, OutgoingSnapshot

Ts = TypeVarTuple("Ts")

FAST_PATH_ATTRIBUTES = {
    "_knows_all_strategies",
    "_fast_path_id",
    "_finish_outbox",
    "_in_flight_keys_cache",
    "_precomputed",
    "save_decides",
}
FAST_PATH_ATTRIBUTES |= {
    "_is_own_vote_uncounted",
    "_cached_vote",
    "_may_stay_on_fast_path",
    "take_outbox",
    "take_outbox_at_once",
    "roles",
}
"""What the reference lacks: the fast path's state, and what this test and the checkers patch."""
UNCOMPARED_ATTRIBUTES = {"_durable", "_keys_by_link", "rng", "outbox"}
"""Attributes that may differ between events. Only their effects are compared."""
NESTED_STATE_TYPES = (PaxosInstance, IncomingSnapshot, OutgoingSnapshot)
MUTABLE_TYPES = (dict, set, list, deque, Random, Outbox)


def copy_without_fast_path(replica: BaseReplicatedValue) -> BaseReplicatedValue:
    """Return a server in the same state, without the fast path."""
    server: type = type(replica)
    reference = object.__new__(class_without_express(server))
    # Clear the cached result, so that the reference applies links itself.
    vars(reference).update(copy_attributes(replica), _precomputed=None)
    # Remove the checker's instrumentation, which tracks only the original's current link.
    plain_paxos_class = reference.roles
    reference.paxos.__class__ = plain_paxos_class
    if vars(replica).get("_fast_path_id") and vars(replica)["_is_own_vote_uncounted"]:
        # The fast path counts a follower's own vote only when it falls back to the general code.
        number = reference.paxos.state.accepted_id
        link = reference.paxos.state.accepted_value
        reference.paxos.receive_accepted(
            Accepted(acceptor=reference.uid, proposal_id=number, value=link)
        )
    return reference


def copy_attributes(source: object) -> dict[str, Any]:
    """Return the attributes of *source*, with copies of the mutable values."""
    copies: dict[str, Any] = {}
    for name, value in vars(source).items():
        if isinstance(value, NESTED_STATE_TYPES):
            copies[name] = copy(value)
            vars(copies[name]).update(copy_attributes(value))
        elif name == "_early_voters":
            copies[name] = {link: dict(voters) for link, voters in value.items()}
        elif name == "read_rounds":
            copies[name] = {
                key: replace(each, vouches=dict(each.vouches)) for key, each in value.items()
            }
        elif isinstance(value, ExpiryIndex):
            copies[name] = deepcopy(value)
        elif isinstance(value, MUTABLE_TYPES):
            copies[name] = copy(value)
        elif name not in FAST_PATH_ATTRIBUTES:
            copies[name] = value
    return copies


@cache
def class_without_express(server: type[BaseReplicatedValue]) -> type[BaseReplicatedValue]:
    """Return the class *server* without the fast path, but with the run's overrides."""
    names = [name for name in strategy_names_in(server) if name != "express"]
    changed = {
        name: item
        for layer in reversed(server.__mro__)
        if layer.__doc__ is None  # Only generated classes have no docstring.
        for name, item in vars(layer).items()
        if not name.startswith("_")
    }
    return type("Twin", (compose(names),), changed)


def comparable(value: object) -> object:
    """Return *value* in a form whose equality also covers the order of a dict."""
    if isinstance(value, NESTED_STATE_TYPES):
        return {name: comparable(item) for name, item in vars(value).items()}
    return list(value.items()) if isinstance(value, dict) else value


def without_machines(outbox: Outbox) -> Outbox:
    """Return *outbox* in a canonical order, without timers and the incomparable state machines."""
    changes: Any = [
        change._replace(machine=None)  # type: ignore[arg-type]
        if isinstance(change, AppliedCommands)
        else change
        for change in outbox.changes
    ]
    # The fast path votes first and the strategies vote last, so a lease may begin in between.
    events = sorted(outbox.events, key=lambda event: event.kind is EventKind.LEASE_BEGAN)
    # So the vote that it sends to a learner may also come before the event's other messages.
    send = sorted(outbox.send, key=lambda envelope: _is_own_vote(envelope.message))
    return replace(outbox, changes=changes, timers={}, events=tuple(events), send=tuple(send))


def _is_own_vote(message: object) -> bool:
    return isinstance(message, Accepted) and message.acceptor == message.proposal_id.uid


class DifferentialDriver(Driver):
    """Also gives each event to a reference replica, and compares the outboxes and states."""

    event_counts: ClassVar[Counter[str]] = Counter()

    def __init__(self, replica: BaseReplicatedValue, **ports: Any) -> None:
        super().__init__(replica, **ports)
        self.reference = copy_without_fast_path(replica)
        self.event: tuple[Callable[..., None], tuple[Any, ...]]
        replica.take_outbox = self.take_outbox  # type: ignore[method-assign]
        replica.take_outbox_at_once = self.take_outbox_at_once  # type: ignore[method-assign]
        self.buffered: list[Envelope] = []
        self.batch_sizes = cycle((1, 1, 1, 2, 1, 1, 3))

    @override
    def receive(self, *envelopes: Envelope) -> None:
        """Buffer some messages, so that several arrive in one event."""
        self.buffered += envelopes
        if len(self.buffered) >= next(self.batch_sizes):
            batch = self.buffered
            self.buffered = []
            super().receive(*batch)

    @override
    def run(self, event: Callable[[*Ts], None], *arguments: *Ts) -> None:
        self.event = (event, arguments)
        super().run(event, *arguments)

    def bind_to_reference(self, item: Any) -> Any:
        """Map a method of the replica to the reference's method. Return other values unchanged."""
        is_replica_method = getattr(item, "__self__", None) is self.replica
        return getattr(self.reference, item.__name__) if is_replica_method else item

    def timers_changed(self, outbox: Outbox) -> list[tuple[Timer, float | None]]:
        """Return the timer changes in order, except cancellations of inactive timers."""
        changes = outbox.timers.items()
        return [
            (timer, seconds)
            for timer, seconds in changes
            if seconds is not None or timer in self._deadlines
        ]

    def take_outbox_at_once(self) -> Outbox:
        """Check that a step between events needs no save, and keeps the fast path's conditions."""
        express: Any = self.replica
        outbox = type(express).take_outbox_at_once(express)
        assert express.durable == self.reference.durable
        assert express._fast_path_id == express._fast_path_id_if_steady()  # noqa: SLF001
        self.reference = copy_without_fast_path(express)
        return outbox

    def take_outbox(self) -> Outbox:
        """Return the replica's outbox, after asserting that the reference behaves identically."""
        event, arguments = self.event
        took_fast_path = vars(self.replica).get("_finish_outbox") is not None
        outbox = type(self.replica).take_outbox(self.replica)
        self.reference.now = self.replica.now
        self.bind_to_reference(event)(*map(self.bind_to_reference, arguments))
        expected = self.reference.take_outbox()
        name = event.__name__
        if name == "_for_each":
            name = getattr(arguments[0], "__name__", "")
        DifferentialDriver.event_counts[f"{name}{', short' if took_fast_path else ''}"] += 1

        assert self.timers_changed(outbox) == self.timers_changed(expected)
        assert without_machines(outbox) == without_machines(expected)
        # The fast path does not recheck its preconditions, so each step must preserve them.
        express: Any = self.replica
        assert express._fast_path_id == express._fast_path_id_if_steady()  # noqa: SLF001
        # Start the next event with shared objects, because the code may compare by identity.
        reference = self.reference
        self.reference = copy_without_fast_path(self.replica)
        actual_state = vars(self.reference)
        expected_state = vars(reference)
        assert (
            actual_state.keys() - FAST_PATH_ATTRIBUTES
            == expected_state.keys() - FAST_PATH_ATTRIBUTES
        )
        for name in expected_state.keys() - FAST_PATH_ATTRIBUTES - UNCOMPARED_ATTRIBUTES:
            if actual_state[name] is not expected_state[name]:
                assert comparable(actual_state[name]) == comparable(expected_state[name]), name
        assert self.replica.durable == reference.durable
        return outbox


@pytest.mark.slow
@pytest.mark.parametrize(
    "plan",
    [
        RunPlan(seed=1, faults="none", master=True, state="dictionary", seconds=5, rate=20),
        RunPlan(seed=2, faults="calm", master=True, servers=5, seconds=5, rate=20),
        RunPlan(seed=3, faults="rough", master=True, state="dictionary", seconds=5, rate=20),
        RunPlan(seed=5, faults="cruel", master=True, state="dictionary", seconds=10, spares=1),
        RunPlan(seed=25, faults="calm", master=True, seconds=3, rate=100, reads=0.1),
    ],
    ids=lambda plan: f"{plan.seed}-{plan.faults}",
)
@pytest.mark.no_coverage
def test_the_fast_path_behaves_like_the_strategies(plan: RunPlan) -> None:
    DifferentialDriver.event_counts.clear()

    RandomRun(plan, driver_class=DifferentialDriver).play()

    # The comparison is vacuous unless events took the fast ("short") path.
    assert DifferentialDriver.event_counts["receive, short"] > (0 if plan.faults == "cruel" else 20)


def test_a_steady_master_counts_votes_on_the_fast_path() -> None:
    """The strategies give the same results, so a disabled fast path would only show as slowness."""
    cluster, master = cluster_with_master()
    cluster.run_for(0.1)
    cluster.submit(master, ("SET", "x"))
    replica: Any = cluster.servers[master].replica
    counted_votes: list[Accepted] = []
    replica._count_follower_vote = counted_votes.append  # noqa: SLF001

    cluster.run_for(0.01)

    assert len(counted_votes) == 2


def test_a_late_vote_costs_a_steady_master_no_work() -> None:
    """With three servers, every link has a late vote."""
    cluster, master = cluster_with_master()
    cluster.run_for(0.1)
    replica = cluster.servers[master].replica
    peer = other_uids(cluster, master)[0]
    late = Envelope(
        cluster=replica.membership.cluster,
        chain_id=replica.chain_id,
        instance=replica.instance - 1,
        sender=peer,
        receiver=master,
        message=Accepted(acceptor=peer, proposal_id=ProposalID(1, master), value=None),
    )

    replica.receive(late)

    assert vars(replica)["_finish_outbox"] is not None
    assert replica.take_outbox() == Outbox()


def test_a_write_at_a_follower_stays_on_the_fast_path() -> None:
    cluster, master = cluster_with_master()
    cluster.run_for(0.2)  # By then the election is saved everywhere.
    cluster.network.weather = NetworkModel(delay_seconds_min=0.001, delay_seconds_max=0.001)
    left_fast_path: list[str] = []
    for uid, server in cluster.servers.items():
        vars(server.replica).update(
            has_open_window=False, _leave_fast_path=partial(left_fast_path.append, uid)
        )

    call = cluster.submit(other_uids(cluster, master)[0], ("SET", "x"))
    cluster.run_until(lambda: call.outcome is not None, limit_seconds=1)

    assert isinstance(call.outcome, Chosen)
    assert left_fast_path == []


@pytest.mark.parametrize("number, has_proposed", [(2, True), (1, False)])
def test_the_fast_path_counts_only_votes_for_the_link_in_flight(
    number: int, *, has_proposed: bool
) -> None:
    cluster, master = cluster_with_master()
    cluster.run_for(0.1)
    replica = cluster.servers[master].replica
    peer = other_uids(cluster, master)[0]
    if has_proposed:
        replica.propose_update(RequestID("client", 1), ("SET", "x"))
        replica.take_outbox()
    vote = Accepted(acceptor=peer, proposal_id=ProposalID(number, master), value=None)

    replica.receive(replace(replica.envelope_to(master, vote), sender=peer))

    assert replica.take_outbox().learned == ()


def test_an_event_leaves_the_fast_path_once_it_has_cast_a_vote() -> None:
    """The unsaved vote helps to decide the link, so not even the Accept may precede the save."""
    cluster, master = cluster_with_master()
    cluster.run_for(0.1)
    replica = cluster.servers[master].replica
    peer = other_uids(cluster, master)[0]
    update = Update(request_id=RequestID("client", 1), command=("SET", "x"), since=replica.instance)
    vote = Accepted(acceptor=peer, proposal_id=ProposalID(1, master), value=None)

    for message in (Forward(updates=(update,)), vote):
        replica.receive(replace(replica.envelope_to(master, message), sender=peer))
    outbox = replica.take_outbox()

    assert (len(outbox.learned), outbox.before_save) == (1, None)
    assert outbox.save is not None
    assert [type(envelope.message) for envelope in outbox.send[:2]] == [Accept, Accept]


def test_the_fast_path_refuses_a_write_when_the_queue_is_full() -> None:
    cluster, master = cluster_with_master()
    cluster.run_for(0.1)
    replica = cluster.servers[master].replica
    replica.queue_max = 1

    replica.propose_updates([(RequestID(name, 1), ("SET", name), None) for name in "xy"])

    outcomes = [answer for part in split_at_save(replica.take_outbox()) for answer in part.answers]
    assert [(answer.request_id.client, type(answer.outcome)) for answer in outcomes] == [
        ("y", Refused)
    ]


def test_a_follower_on_the_fast_path_answers_a_retry_without_forwarding_it() -> None:
    cluster, master = cluster_with_master()
    cluster.run_for(0.2)
    follower = other_uids(cluster, master)[0]
    call = cluster.submit(follower, ("SET", "x"))
    cluster.run_for(0.01)
    replica: Any = cluster.servers[follower].replica

    replica.propose_update(call.request_id, call.command)

    assert replica._finish_outbox is not None  # noqa: SLF001
    assert replica.take_outbox() == Outbox(
        answers=(Answer(request_id=call.request_id, outcome=cast("Chosen", call.outcome)),)
    )


def test_an_idle_master_proposes_a_settings_change_at_once() -> None:
    cluster, master = cluster_with_master()
    cluster.run_for(0.1)
    replica = cluster.servers[master].replica
    vars(replica).update(has_open_window=False)  # As when its peers are near.
    change = ("MULTIPAXOS", "RULES", "SET", "0", "sessions_max", "7")

    replica.propose_updates([(RequestID("client", 1), change, None)])

    assert replica.links_in_flight()


@pytest.mark.parametrize("is_counted", [False, True])
def test_an_untraced_master_records_only_what_metrics_count(*, is_counted: bool) -> None:
    cluster, master = cluster_with_master()
    cluster.run_for(0.1)
    replica = cluster.servers[master].replica
    assert isinstance(replica, Express)
    vars(replica).update(is_watched=is_counted, events_are_only_counted=is_counted)
    request_id = RequestID("client", 1)

    replica.propose_updates([(request_id, ("SET", "x"), None)])
    proposed = replica.take_outbox()
    assert proposed.before_save is not None
    request = proposed.before_save.send[0]
    assert isinstance(request.message, Accept)
    vote = Accepted(acceptor=request.receiver, proposal_id=request.message.proposal_id, value=None)
    replica.receive(
        replace(request, sender=request.receiver, receiver=request.sender, message=vote)
    )
    decided = replica.take_outbox()

    answered_ids = [answer.request_id for part in split_at_save(decided) for answer in part.answers]
    assert answered_ids == [request_id]
    assert proposed.events == ()
    assert [event.kind for event in decided.events] == ["resolved"] * is_counted


@pytest.mark.parametrize("competitor_wins", [False, True])
def test_a_follower_learns_its_value_only_if_its_number_won(*, competitor_wins: bool) -> None:
    """A competing value may win the link while the follower still honours the master's lease."""
    cluster, master = cluster_with_master()
    cluster.run_for(0.1)
    master_replica = cluster.servers[master].replica
    master_replica.propose_updates([(RequestID("client", 1), ("SET", "x"), None)])
    sent = master_replica.take_outbox().before_save
    assert sent is not None
    request = sent.send[0]
    follower = cluster.servers[request.receiver].replica
    follower.receive(request)
    follower.take_outbox()
    (competitor,) = other_uids(cluster, master, request.receiver)
    winner = ProposalID(2, competitor) if competitor_wins else ProposalID(1, master)

    follower.receive(replace(request, instance=request.instance + 1, decided_by=winner))

    assert follower.snapshot.value == (None if competitor_wins else "x")


def test_the_fast_path_covers_all_default_strategies() -> None:
    extended = [name for name in strategy_names_in(Express) if name != "express"]

    assert tuple(extended) == Express.strategy.needs
    assert strategy_names(master=True) == ("pipelining", "heartbeats", "express", *extended)


@pytest.mark.parametrize("name", Express.strategy.needs)
def test_the_fast_path_is_dropped_with_any_strategy_it_covers(name: str) -> None:
    """The fast path would otherwise bring back the omitted strategy's behaviour."""
    if STRATEGIES[name].strategy.is_removable:
        assert "express" not in strategy_names(master=True, without=(name,))


@cache
def private_names(*layers: type) -> set[str]:
    """Return the private names in the source of *layers*."""
    sources = "".join(map(inspect.getsource, layers))
    return set(re.findall(r"(?:self\.|def )(_[a-z]\w*)", sources))


@pytest.mark.no_coverage
@pytest.mark.parametrize("strategy", Express.__bases__, ids=lambda mixin: mixin.strategy.name)
def test_the_fast_path_uses_nothing_private_of_another_strategy(strategy: type) -> None:
    shared = private_names(*SpeedHooks.__mro__[:-1])

    assert private_names(Express) & private_names(*layers_of(strategy)) <= shared


class OverridesReceive(BaseReplicatedValue):
    """A user's strategy, which could do anything before it passes a message on."""

    @override
    def receive(self, envelope: Envelope) -> None:
        super().receive(envelope)


def test_the_fast_path_is_disabled_if_a_custom_strategy_overrides_an_event() -> None:
    """The fast path relies on conditions that it checked after the previous event."""
    server = type("Server", (OverridesReceive, compose(strategy_names(master=True))), {})
    cluster = SimulatedCluster(founded=True, replica_class=server)
    cluster.start()

    cluster.run_for(1)

    replicas: list[Any] = [live_server.replica for live_server in cluster.live()]
    assert any(replica.lease for replica in replicas)
    assert not any(replica._fast_path_id for replica in replicas)  # noqa: SLF001
