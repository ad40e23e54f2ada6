"""The fast path leaves what the strategies would: the same state, save, messages and timers."""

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
from tests.strategies.support import others, running_with_master
from typing_extensions import override

from composable_paxos import Accept, Accepted, PaxosInstance, ProposalID
from multipaxos.chain.deadlines import Deadlines
from multipaxos.chain.effects import Answer, Applied, Outbox, Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import Chosen, Refused, RequestID, Update
from multipaxos.chain.messages import Envelope, Forward
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.composition import STRATEGIES, compose, names_in, strategy_names
from multipaxos.instruments.exploration.chain.events import parts_of
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import NetworkModel
from multipaxos.instruments.simulation.random_run import RandomRun, RunPlan
from multipaxos.runtime.driver import Driver
from multipaxos.speed.express import Express
from multipaxos.speed.hooks import SpeedHooks
from multipaxos.speed.transfer import IncomingSnapshot, OutgoingSnapshot

Ts = TypeVarTuple("Ts")

OWN = {"_covers_server", "_number", "_complete", "_in_flight", "_foreseen", "save_decides"}
OWN |= {"_is_uncounted", "_reply", "_takes_more_steps", "take_outbox", "roles"}
"""What the twin lacks: the fast path's state, and what this test and the audit have replaced."""
CACHED = {"_durable", "_keys_by_link", "rng", "outbox"}
"""What may differ between events, and shows in what comes of them."""
PARTS = (PaxosInstance, IncomingSnapshot, OutgoingSnapshot)
MUTABLE = (dict, set, list, deque, Random, Outbox)


def twin_of(replica: BaseReplicatedValue) -> BaseReplicatedValue:
    """Return a server in the same state, without the fast path."""
    server: type = type(replica)
    twin = object.__new__(class_without_express(server))
    vars(twin).update(copied(replica), _foreseen=(None, None, None))  # It applies links itself.
    twin.paxos.__class__ = twin.roles  # The audit knows only which link the original is at.
    if vars(replica).get("_number") and vars(replica)["_is_uncounted"]:
        # The fast path counts a follower's own vote only when it steps aside.
        number, link = twin.paxos.state.accepted_id, twin.paxos.state.accepted_value
        twin.paxos.receive_accepted(Accepted(acceptor=twin.uid, proposal_id=number, value=link))
    return twin


def copied(thing: object) -> dict[str, Any]:
    """Return what *thing* knows, with copies of all that it may change in place."""
    copies: dict[str, Any] = {}
    for name, value in vars(thing).items():
        if isinstance(value, PARTS):
            copies[name] = copy(value)
            vars(copies[name]).update(copied(value))
        elif name == "_early_voters":
            copies[name] = {link: dict(voters) for link, voters in value.items()}
        elif isinstance(value, Deadlines):
            copies[name] = deepcopy(value)
        elif isinstance(value, MUTABLE):
            copies[name] = copy(value)
        elif name not in OWN:
            copies[name] = value
    return copies


@cache
def class_without_express(server: type[BaseReplicatedValue]) -> type[BaseReplicatedValue]:
    """Return *server* with all its strategies but one, and with what a run has changed."""
    names = [name for name in names_in(server) if name != "express"]
    changed = {
        name: item
        for layer in reversed(server.__mro__)
        if layer.__doc__ is None  # It is woven.
        for name, item in vars(layer).items()
        if not name.startswith("_")
    }
    return type("Twin", (compose(names),), changed)


def told(value: object) -> object:
    """Return what is to be compared of *value*: order counts in a dict, too."""
    if isinstance(value, PARTS):
        return {name: told(item) for name, item in vars(value).items()}
    return list(value.items()) if isinstance(value, dict) else value


def without_machines(outbox: Outbox) -> Outbox:
    """Return *outbox* without its machines: they cannot be compared."""
    changes: Any = [
        change._replace(machine=None)  # type: ignore[arg-type]
        if isinstance(change, Applied)
        else change
        for change in outbox.changes
    ]
    # The fast path casts its own vote at once, the strategies last: a grant may come between.
    events = sorted(outbox.events, key=lambda event: event.kind is EventKind.LEASE_BEGAN)
    # So the vote that it sends to a learner may also come before the event's other messages.
    send = sorted(outbox.send, key=lambda envelope: _is_own_vote(envelope.message))
    return replace(outbox, changes=changes, timers={}, events=tuple(events), send=tuple(send))


def _is_own_vote(message: object) -> bool:
    return isinstance(message, Accepted) and message.acceptor == message.proposal_id.uid


class TwinDriver(Driver):
    """Gives each event to a twin as well, and compares what comes of it, and what both know."""

    taken: ClassVar[Counter[str]] = Counter()

    def __init__(self, replica: BaseReplicatedValue, **ports: Any) -> None:
        super().__init__(replica, **ports)
        self.twin = twin_of(replica)
        self.event: tuple[Callable[..., None], tuple[Any, ...]]
        replica.take_outbox = self.take_outbox  # type: ignore[method-assign]
        self.waiting: list[Envelope] = []
        self.together = cycle((1, 1, 1, 2, 1, 1, 3))

    @override
    def receive(self, *envelopes: Envelope) -> None:
        """Let some messages wait for others, with which they are one event."""
        self.waiting += envelopes
        if len(self.waiting) >= next(self.together):
            waiting, self.waiting = self.waiting, []
            super().receive(*waiting)

    @override
    def run(self, event: Callable[[*Ts], None], *arguments: *Ts) -> None:
        self.event = (event, arguments)
        super().run(event, *arguments)

    def of_twin(self, item: Any) -> Any:
        """Return the twin's method for one of the server; anything else as it is."""
        is_ours = getattr(item, "__self__", None) is self.replica
        return getattr(self.twin, item.__name__) if is_ours else item

    def timers_changed(self, outbox: Outbox) -> list[tuple[Timer, float | None]]:
        """Return the changes of timers in order, but no cancellation of one that does not run."""
        changes = outbox.timers.items()
        return [(timer, at) for timer, at in changes if at is not None or timer in self._deadlines]

    def take_outbox(self) -> Outbox:
        """Return the server's outbox, if the twin has the same."""
        event, arguments = self.event
        was_short = vars(self.replica).get("_complete") is not None
        outbox = type(self.replica).take_outbox(self.replica)
        self.twin.now = self.replica.now
        self.of_twin(event)(*map(self.of_twin, arguments))
        expected = self.twin.take_outbox()
        name = (
            getattr(arguments[0], "__name__", "") if event.__name__ == "_each" else event.__name__
        )
        TwinDriver.taken[f"{name}{', short' if was_short else ''}"] += 1

        assert self.timers_changed(outbox) == self.timers_changed(expected)
        assert without_machines(outbox) == without_machines(expected)
        # Nothing checks again whether the fast path is open, so each step must keep it so.
        express: Any = self.replica
        assert express._number == express._open_number()  # noqa: SLF001
        # The next event finds both with the same objects: somebody may ask for identity.
        twin, self.twin = self.twin, twin_of(self.replica)
        knows, should = vars(self.twin), vars(twin)
        assert knows.keys() - OWN == should.keys() - OWN
        for name in should.keys() - OWN - CACHED:
            assert knows[name] is should[name] or told(knows[name]) == told(should[name]), name
        assert self.replica.durable == twin.durable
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
@pytest.mark.uncounted
def test_the_fast_path_behaves_like_the_strategies(plan: RunPlan) -> None:
    """After each event of a random run: what it sends, saves and answers, and all it knows."""
    TwinDriver.taken.clear()

    RandomRun(plan, driver_class=TwinDriver).play()

    # It is no comparison of one with itself.
    assert TwinDriver.taken["receive, short"] > (0 if plan.faults == "cruel" else 20)


def test_a_steady_master_counts_votes_on_the_fast_path() -> None:
    """The strategies would do the same, so only the speed shows if the fast path is closed."""
    cluster, master = running_with_master()
    cluster.run_for(0.1)
    cluster.submit(master, ("SET", "x"))
    replica: Any = cluster.servers[master].replica
    counted: list[Accepted] = []
    replica._count = counted.append  # noqa: SLF001

    cluster.run_for(0.01)

    assert len(counted) == 2


def test_a_late_vote_costs_a_steady_master_no_work() -> None:
    """With three servers, each link has one. That event ends without the strategies."""
    cluster, master = running_with_master()
    cluster.run_for(0.1)
    replica, peer = cluster.servers[master].replica, others(cluster, master)[0]
    late = Envelope(
        cluster=replica.membership.cluster,
        chain_id=replica.chain_id,
        instance=replica.instance - 1,
        sender=peer,
        receiver=master,
        message=Accepted(acceptor=peer, proposal_id=ProposalID(1, master), value=None),
    )

    replica.receive(late)

    assert vars(replica)["_complete"] is not None
    assert replica.take_outbox() == Outbox()


def test_a_write_at_a_follower_stays_on_the_fast_path() -> None:
    """It is forwarded, proposed, voted for, counted and announced without the strategies."""
    cluster, master = running_with_master()
    cluster.run_for(0.2)  # By then the election is saved everywhere.
    cluster.network.weather = NetworkModel(delay_seconds_min=0.001, delay_seconds_max=0.001)
    left: list[str] = []
    for uid, server in cluster.servers.items():
        vars(server.replica).update(has_open_window=False, _step_aside=partial(left.append, uid))

    call = cluster.submit(others(cluster, master)[0], ("SET", "x"))
    cluster.run_until(lambda: call.outcome is not None, limit_seconds=1)

    assert isinstance(call.outcome, Chosen)
    assert left == []


@pytest.mark.parametrize("number, has_proposed", [(2, True), (1, False)])
def test_the_fast_path_counts_only_votes_for_the_link_in_flight(
    number: int, *, has_proposed: bool
) -> None:
    """A vote under another number, or for a link that it has not proposed, decides nothing."""
    cluster, master = running_with_master()
    cluster.run_for(0.1)
    replica, peer = cluster.servers[master].replica, others(cluster, master)[0]
    if has_proposed:
        replica.propose_update(RequestID("client", 1), ("SET", "x"))
        replica.take_outbox()
    vote = Accepted(acceptor=peer, proposal_id=ProposalID(number, master), value=None)

    replica.receive(replace(replica.envelope_to(master, vote), sender=peer))

    assert replica.take_outbox().learned == ()


def test_an_event_leaves_the_fast_path_once_it_has_cast_a_vote() -> None:
    """That vote is not saved yet. Here it helps to decide, so not even the Accept may go first."""
    cluster, master = running_with_master()
    cluster.run_for(0.1)
    replica, peer = cluster.servers[master].replica, others(cluster, master)[0]
    update = Update(request_id=RequestID("client", 1), command=("SET", "x"), since=replica.instance)
    vote = Accepted(acceptor=peer, proposal_id=ProposalID(1, master), value=None)

    for message in (Forward(updates=(update,)), vote):
        replica.receive(replace(replica.envelope_to(master, message), sender=peer))
    outbox = replica.take_outbox()

    assert (len(outbox.learned), outbox.before_save) == (1, None)
    assert outbox.save is not None
    assert [type(envelope.message) for envelope in outbox.send[:2]] == [Accept, Accept]


def test_the_fast_path_refuses_a_write_when_the_queue_is_full() -> None:
    """The strategies take the requests one by one."""
    cluster, master = running_with_master()
    cluster.run_for(0.1)
    replica = cluster.servers[master].replica
    replica.queue_max = 1

    replica.propose_updates([(RequestID(name, 1), ("SET", name), None) for name in "xy"])

    outcomes = [answer for part in parts_of(replica.take_outbox()) for answer in part.answers]
    assert [(one.request_id.client, type(one.outcome)) for one in outcomes] == [("y", Refused)]


def test_a_follower_on_the_fast_path_answers_a_retry_without_forwarding_it() -> None:
    """It knows the outcome."""
    cluster, master = running_with_master()
    cluster.run_for(0.2)
    follower = others(cluster, master)[0]
    call = cluster.submit(follower, ("SET", "x"))
    cluster.run_for(0.01)
    replica: Any = cluster.servers[follower].replica

    replica.propose_update(call.request_id, call.command)

    assert replica._complete is not None  # noqa: SLF001
    assert replica.take_outbox() == Outbox(
        answers=(Answer(request_id=call.request_id, outcome=cast("Chosen", call.outcome)),)
    )


def test_an_idle_master_proposes_a_change_of_rules_at_once() -> None:
    """The fast path leaves it to the strategies, which must not wait for another event."""
    cluster, master = running_with_master()
    cluster.run_for(0.1)
    replica = cluster.servers[master].replica
    vars(replica).update(has_open_window=False)  # As when its peers are near.
    change = ("MULTIPAXOS", "RULES", "SET", "0", "sessions_max", "7")

    replica.propose_updates([(RequestID("client", 1), change, None)])

    assert replica.links_in_flight()


@pytest.mark.parametrize("is_counted", [False, True])
def test_an_untraced_master_records_only_what_metrics_count(*, is_counted: bool) -> None:
    """It proposes, counts and answers all the same."""
    cluster, master = running_with_master()
    cluster.run_for(0.1)
    replica = cluster.servers[master].replica
    assert isinstance(replica, Express)
    vars(replica).update(is_watched=is_counted, is_only_counted=is_counted)
    asked = RequestID("client", 1)

    replica.propose_updates([(asked, ("SET", "x"), None)])
    proposed = replica.take_outbox()
    assert proposed.before_save is not None
    request = proposed.before_save.send[0]
    assert isinstance(request.message, Accept)
    vote = Accepted(acceptor=request.receiver, proposal_id=request.message.proposal_id, value=None)
    replica.receive(
        replace(request, sender=request.receiver, receiver=request.sender, message=vote)
    )
    decided = replica.take_outbox()

    told = [answer.request_id for part in parts_of(decided) for answer in part.answers]
    assert told == [asked]
    assert proposed.events == ()
    assert [event.kind for event in decided.events] == ["resolved"] * is_counted


@pytest.mark.parametrize("is_rivals", [False, True])
def test_a_follower_learns_its_value_only_if_its_number_won(*, is_rivals: bool) -> None:
    """A rival's value may have won the link, while this server still respects the master."""
    cluster, master = running_with_master()
    cluster.run_for(0.1)
    leading = cluster.servers[master].replica
    leading.propose_updates([(RequestID("client", 1), ("SET", "x"), None)])
    sent = leading.take_outbox().before_save
    assert sent is not None
    request = sent.send[0]
    follower = cluster.servers[request.receiver].replica
    follower.receive(request)
    follower.take_outbox()
    (rival,) = others(cluster, master, request.receiver)
    winner = ProposalID(2, rival) if is_rivals else ProposalID(1, master)

    follower.receive(replace(request, instance=request.instance + 1, decided_by=winner))

    assert follower.snapshot.value == (None if is_rivals else "x")


def test_the_fast_path_covers_all_default_strategies() -> None:
    """And for no other: what it extends is what it needs, and what a server of masters has."""
    extended = [name for name in names_in(Express) if name != "express"]

    assert tuple(extended) == Express.strategy.needs
    assert strategy_names(master=True) == ("pipelining", "heartbeats", "express", *extended)


@pytest.mark.parametrize("name", Express.strategy.needs)
def test_the_fast_path_is_dropped_with_any_strategy_it_covers(name: str) -> None:
    """Otherwise it would bring back what was left out."""
    if STRATEGIES[name].strategy.is_removable:
        assert "express" not in strategy_names(master=True, without=(name,))


@cache
def private_names(*layers: type) -> set[str]:
    """Return the private names in the source of *layers*."""
    sources = "".join(map(inspect.getsource, layers))
    return set(re.findall(r"(?:self\.|def )(_[a-z]\w*)", sources))


@pytest.mark.uncounted
@pytest.mark.parametrize("strategy", Express.__bases__, ids=lambda mixin: mixin.strategy.name)
def test_the_fast_path_uses_nothing_private_of_another_strategy(strategy: type) -> None:
    """A strategy says by ``is_steady`` when the fast path is closed, and keeps its own state."""
    shared = private_names(*SpeedHooks.__mro__[:-1])

    assert private_names(Express) & private_names(strategy) <= shared


class Meddling(BaseReplicatedValue):
    """A user's strategy, which could do anything before it passes a message on."""

    @override
    def receive(self, envelope: Envelope) -> None:
        super().receive(envelope)


def test_the_fast_path_stays_closed_beside_a_strategy_that_extends_one_of_its_events() -> None:
    """The fast path relies on what it found after the last event."""
    server = type("Server", (Meddling, compose(strategy_names(master=True))), {})
    cluster = SimulatedCluster(founded=True, replica_class=server)
    cluster.start()

    cluster.run_for(1)

    replicas: list[Any] = [each.replica for each in cluster.live()]
    assert any(replica.lease for replica in replicas)
    assert not any(replica._number for replica in replicas)  # noqa: SLF001
