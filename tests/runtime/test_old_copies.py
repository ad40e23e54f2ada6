"""The alarm for an old copy of a disk: never false, and raised whenever a live peer knows."""

from dataclasses import replace
from random import Random
from typing import Any

import pytest
from tests.runtime.sockets import Server, from_a, to_a
from tests.runtime.test_questions import answer_to
from tests.strategies.support import MASTER, PLAIN
from typing_extensions import override

from composable_paxos import Accept, Accepted, Prepare, ProposalID
from multipaxos.chain.links import Chosen, DurableState, Nothing, Snapshot
from multipaxos.chain.messages import RELEASE, Envelope, IAmAt, WhereAreYou
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.settings import Settings
from multipaxos.chain.strategy import Strategy
from multipaxos.composition import SHORTCUTS, STRATEGIES, compose, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.disks.disk import Copy, Cut
from multipaxos.instruments.simulation.network import NONE
from multipaxos.instruments.simulation.servers.server import Equipment
from multipaxos.instruments.simulation.stage import Stage
from multipaxos.runtime.codec import envelopes
from multipaxos.runtime.driver import Driver
from multipaxos.runtime.old_copies import RUNS_KEPT, SaveCount

STACKS = pytest.mark.parametrize(
    "strategies",
    [PLAIN, MASTER, strategy_names(master=True, without=[SHORTCUTS])],
    ids=["no master", "master", "plain"],
)
COUNT = "4f1c", "a3e0", 812


def running(strategies: tuple[str, ...], seed: int = 0, **options: Any) -> SimulatedCluster:
    """Return a cluster that has had the time to elect a master."""
    cluster = SimulatedCluster(founded=True, seed=seed, strategies=strategies, **options)
    cluster.start()
    cluster.run_for(1.0)
    return cluster


def write(cluster: SimulatedCluster, uid: str = "A") -> None:
    """Write through *uid*, and wait for the answer."""
    call = cluster.submit(uid, ("SET", f"v{len(cluster.calls)}"))
    assert cluster.run_until(lambda: isinstance(call.outcome, Chosen), limit_seconds=20)
    cluster.run_for(0.2)


def rolled_back(cluster: SimulatedCluster, uid: str = "B") -> Copy:
    """Let *uid* vote, kill it, and give it its disk from before that."""
    copy = cluster.servers[uid].disk.recent[-1]
    write(cluster, uid)
    cluster.crash(uid)
    cluster.put_back(uid, *copy)
    return copy


def birth(cluster: SimulatedCluster, uid: str = "B") -> str:
    """Return the life on the disk of *uid*."""
    return cluster.servers[uid].disk.recent[-1].state.birth


class Witness:
    """Knows, without any count, the newest save of B before a message that has arrived."""

    cluster: SimulatedCluster

    def __init__(self) -> None:
        self.heard = 0
        self._sent: dict[int, tuple[Envelope, int]] = {}

    def sent(self, envelope: Envelope) -> None:
        """Note the saves before a message of B."""
        if envelope.sender == "B":
            self._sent[id(envelope)] = envelope, self.cluster.servers["B"].disk.file_saves

    def delivered(self, envelope: Envelope) -> None:
        """Note that they are known now."""
        self.heard = max(self.heard, self._sent.get(id(envelope), (None, 0))[1])


@pytest.mark.slow
@pytest.mark.uncounted
@STACKS
def test_a_copy_is_caught_exactly_if_a_live_peer_has_heard_of_a_later_save(
    strategies: tuple[str, ...],
) -> None:
    """B dies at any point of a few writes, and gets back any of its last states."""
    verdicts = set()
    for seed in range(25):
        rng, witness = Random(seed), Witness()
        cluster = witness.cluster = SimulatedCluster(
            founded=True, seed=seed, strategies=strategies, observers=[witness], traced=False
        )
        cluster.start()
        cluster.run_for(0.5)
        for number in range(3):
            cluster.submit(rng.choice("ABC"), ("SET", f"v{number}"))
            cluster.run_for(rng.uniform(0, 0.004))
        cluster.crash("B")
        cluster.run_for(0.1)
        copy = rng.choice(list(cluster.servers["B"].disk.recent)[-2:])
        is_known = witness.heard > copy.saves
        cluster.put_back("B", *copy)

        cluster.start("B")
        driver = cluster.servers["B"].driver
        assert driver is not None
        cluster.invariants.votes.on_violation = lambda _: None  # It may vote, if nobody knows.
        assert cluster.run_until(lambda: not driver.is_starting, limit_seconds=1)  # noqa: B023

        assert (birth(cluster) != copy.state.birth) is is_known
        verdicts.add(is_known)
    assert verdicts == {False, True}


@pytest.mark.slow
@pytest.mark.uncounted
@STACKS
@pytest.mark.parametrize("cut", Cut)
def test_no_crash_raises_the_alarm(strategies: tuple[str, ...], cut: Cut) -> None:
    """Neither a torn save does, nor what the peers have heard from the new run."""
    cluster = running(strategies)
    for uid in "ABC":
        cluster.cut_at_save(uid, cut, power=True)
        cluster.submit(uid, ("SET", "x"))
        cluster.run_for(1.5)
        cluster.start(uid)
        write(cluster, uid)
        cluster.servers[uid].ask_where("B" if uid == "A" else "A")
        cluster.run_for(0.1)

    assert [birth(cluster, uid) for uid in "ABC"] == [f"birth-of-{uid}" for uid in "ABC"]


@STACKS
def test_a_caught_copy_says_nothing_in_its_old_life(strategies: tuple[str, ...]) -> None:
    """Requests wait for the peers' answers. Then it is admitted anew, and its vote counts."""
    cluster = running(strategies)
    rolled_back(cluster)

    cluster.start("B")
    write(cluster, "B")

    rollback = cluster.servers["B"].disk.rollback
    assert rollback is not None
    assert (rollback.is_caught, rollback.has_run) == (True, False)
    assert cluster.run_until(lambda: cluster.servers["B"].replica.is_member, limit_seconds=5)
    cluster.crash("A")
    write(cluster, "C")


def test_a_forgotten_acceptance_is_noticed_beside_a_remembered_promise() -> None:
    """The copy has the link and the number of the vote that A has heard, but not the vote."""
    stage = Stage()
    for command in (
        *("propose A x", "deliver A->B Prepare", "backup B"),
        "deliver B->A Promise, A->B Accept, B->A Accepted",
        *("crash B", "restore B", "restart B", "deliver B->A WhereAreYou, A->B IAmAt"),
    ):
        stage.perform(command)

    assert not stage.cluster.servers["B"].replica.is_member


@pytest.mark.parametrize("is_late", [False, True])
def test_a_copy_from_before_the_first_vote_is_caught(is_late: bool) -> None:
    """It is blank, but has the name of a life that has voted since."""
    cluster = running(PLAIN)
    write(cluster)
    cluster.crash("B")
    cluster.put_back("B", DurableState(birth="birth-of-B", snapshot=Snapshot()))
    if is_late:
        cluster.partition("B", "AC")
    cluster.start("B")
    cluster.run_for(1.0)
    cluster.heal()

    assert cluster.run_until(lambda: cluster.servers["B"].replica.instance > 0, limit_seconds=5)

    assert any(event.kind == "forgot" for event in cluster.trace.events)
    cluster.run_for(2.0)
    cluster.crash("A")
    write(cluster, "C")


def test_the_protocol_waits_only_for_a_silent_peer_and_only_a_moment() -> None:
    """A restart succeeds while another server is down."""
    cluster = running(PLAIN, weather=NONE)
    waits = []
    for down in ("B", "BC"):
        for uid in down:
            cluster.crash(uid)
        began = cluster.time.now
        cluster.start("B")
        driver = cluster.servers["B"].driver
        cluster.run_until(lambda: not (driver and driver.is_starting), limit_seconds=5)  # noqa: B023
        waits.append(cluster.time.now - began)

    assert waits == pytest.approx([0.002, cluster.settings.rejoin_seconds], abs=0.001)
    write(cluster, "B")


def test_the_members_are_known_before_the_peers_are_asked() -> None:
    """Only the chain may have their present addresses."""
    told: list[object] = []

    class Telling(Driver):
        def __init__(self, *arguments: Any, **ports: Any) -> None:
            super().__init__(*arguments, **ports)
            self.host = replace(self.host, on_charter=told.append)

    cluster = running(PLAIN, driver_class=Telling)
    cluster.crash("A")
    told.clear()

    cluster.start("A")

    assert told == [cluster.charter]


def test_a_lost_question_is_repeated_in_time() -> None:
    """The protocol still waits when the wires are back."""
    cluster = running(PLAIN)
    rolled_back(cluster)
    cluster.partition("B", "AC")
    cluster.start("B")
    cluster.heal()

    cluster.run_for(cluster.settings.rejoin_seconds / 2)

    assert birth(cluster) != "birth-of-B"


def test_a_late_answer_ends_the_life_of_a_master_and_its_lease() -> None:
    """The only witness was cut off at the start. It is asked again once it is heard."""
    cluster = running(PLAIN, equipment={"B": Equipment(compose(MASTER), Settings())})
    copy = rolled_back(cluster)
    cluster.crash("C")
    cluster.start("C")
    cluster.run_for(1.0)
    cluster.partition("A", "BC")
    cluster.start("B")
    server = cluster.servers["B"]
    assert cluster.run_until(lambda: server.trusts_lease, limit_seconds=10)

    cluster.heal()

    assert cluster.run_until(lambda: birth(cluster) != copy.state.birth, limit_seconds=5)
    assert not server.trusts_lease
    write(cluster, "B")
    assert cluster.run_until(lambda: server.trusts_lease, limit_seconds=10)


def test_a_peer_remembers_only_the_last_runs() -> None:
    """So its answer stays short."""
    cluster = running(PLAIN)
    for _ in range(RUNS_KEPT + 3):
        cluster.crash("B")
        cluster.start("B")
        cluster.run_for(0.1)

    sent = (e.fields["message"] for e in cluster.trace.events if e.kind == "sent")
    assert max(len(m["stamps"]) for m in sent if m["type"] == "IAmAt") == RUNS_KEPT


@pytest.mark.parametrize("count", [None, COUNT, (*COUNT[:2], 2**53 - 1)])
@pytest.mark.parametrize("decided_by", [None, ProposalID(1, "B_1")])
@pytest.mark.parametrize(
    "message",
    [
        Accept(proposal_id=ProposalID(1, "B"), value=Nothing()),
        Accepted(acceptor="B", proposal_id=ProposalID(1, "A"), value=None),
        replace(answer_to("07be"), stamps=(COUNT,)),
    ],
    ids=type,
)
def test_save_counts_survive_the_codec(
    message: Accept | Accepted | IAmAt, decided_by: ProposalID | None, count: SaveCount | None
) -> None:
    """Envelopes are equal whatever their counts, so these are compared apart."""
    envelope = replace(to_a(message), save_count=count, decided_by=decided_by)

    decoded = envelopes.decode_envelope(envelopes.Encoder().encode(envelope))

    assert (decoded, decoded.save_count) == (envelope, count)


def test_save_counts_go_only_to_a_peer_that_has_announced_them() -> None:
    """An older one would refuse the message. A question has none: the peer may be downgraded."""
    server = Server()
    messages = (
        Prepare(proposal_id=ProposalID(2, "A")),
        replace(answer_to("07be"), stamps=(COUNT,)),
        WhereAreYou(birth="4f1c", release=RELEASE),
    )

    def counted() -> list[bool]:
        for message in messages:
            server.messenger.send(replace(from_a(message), save_count=COUNT))
        return [b"stamp" in text for text, _ in server.reactor.written[-3:]]

    seen = [counted()]
    for release in (RELEASE, 3):
        server.arrive(to_a(WhereAreYou(birth="07be", release=release)))
        seen.append(counted())

    assert seen == [[False] * 3, [True, True, False], [False] * 3]


class Older(BaseReplicatedValue):
    """Was written for a release that had the strategy ``vouching``."""

    strategy = Strategy(needs=("vouching",), inside="vouching")

    @override
    def newest_vote_of(self, uid: str) -> tuple[int, ProposalID] | None:
        return super().newest_vote_of(uid)


def test_the_name_vouching_is_still_accepted() -> None:
    """In options, in a strategy's declaration, and in scripts. It has no effect."""
    assert "vouching" not in STRATEGIES
    assert strategy_names(master=True, without=["vouching"]) == MASTER
    assert strategy_names(master=True, extra=["vouching"]) == MASTER
    compose([*strategy_names(master=True, extra=[f"{__name__}:Older"]), "vouching"])
    stage = Stage()
    for command in ("with vouching", "crash B", "restart B", "fire B vouch"):
        stage.perform(command)
