"""
Hand-written runs of the example in a simulated cluster. test_protocol.py runs each as a test.

"Defect N" is a bug of the original implementation that this project derives from: see
tests/defects. Defects 7 to 9, 11, 12, 21 and 22 concern the network layer, and are in
tests/live/manual/test_example.py. Defect 23 lists the example's limits.
"""

from collections.abc import Callable
from typing import Any

from composable_paxos import Accept, Accepted, Nack, Prepare, ProposalID
from multipaxos.instruments.example.cluster import ExampleCluster

SCENARIOS: dict[str, Callable[[Any], None]] = {}


def scenario(function: Callable[[Any], None]) -> Callable[[Any], None]:
    """Add *function* to SCENARIOS."""
    SCENARIOS[function.__name__] = function
    return function


def start_without_master(example: Any, uids: str = "ABC") -> ExampleCluster:
    """Start *uids* of three servers without a master."""
    return ExampleCluster(example, example.Server, "ABC", seed=0, trusted_seconds=None).start(uids)


def start_with_master(example: Any) -> ExampleCluster:
    """Start three servers of which A has just become master."""
    master_lease_seconds = example.TRUSTED_SECONDS
    cluster = ExampleCluster(
        example, example.MasterServer, "ABC", seed=0, trusted_seconds=master_lease_seconds
    )
    cluster.should_drop = lambda sent: isinstance(sent.message, Prepare) and sent.sender != "A"
    cluster.start().run(1)
    cluster.should_drop = lambda _: False
    assert cluster.masters() == ["A"]
    return cluster


def drop_only(cluster: ExampleCluster, *kinds: type) -> None:
    """From now on, drop all messages of these *kinds*, and no others."""
    cluster.should_drop = lambda sent: isinstance(sent.message, kinds)


def isolate(cluster: ExampleCluster, uid: str) -> None:
    """From now on, drop only the messages between *uid* and the other servers."""
    cluster.should_drop = lambda sent: (sent.sender == uid) != (sent.receiver == uid)


def values(cluster: ExampleCluster) -> dict[str, str]:
    """Return the value of each running server."""
    return {uid: host.disk.last_link.value for uid, host in cluster.hosts.items() if host.server}


def console(cluster: ExampleCluster, uid: str) -> list[str]:
    """Return the lines that *uid* has printed."""
    lines = [row.text for row in cluster.history if row.uid == uid]
    return [line.removeprefix("prints: ") for line in lines if line.startswith("prints: ")]


def sent_messages(cluster: ExampleCluster, kind: type, sender: str = "") -> list[Any]:
    """Return the messages of this *kind* so far, from *sender* or from anyone."""
    messages = [packet.message for packet in cluster.sent if sender in ("", packet.sender)]
    return [message for message in messages if isinstance(message, kind)]


def chosen_values(cluster: ExampleCluster) -> list[str]:
    """Return the values of the chosen links, except for lease renewals."""
    return [v.content.value for v in cluster.checker.chain[1:] if not v.content.is_renewal]


@scenario
def an_acceptance_is_a_promise_after_a_restart(example: Any) -> None:
    """Defect 1."""
    cluster = start_without_master(example)
    cluster.should_drop = lambda packet: (
        packet.receiver == "B" or isinstance(packet.message, Accept)
    )
    for uid in "AC":
        cluster.propose(uid, uid.lower())
        cluster.run(0.01)
    (lower,), (higher,) = (cluster.sent_by_route_and_type[uid, "B", Accept] for uid in "AC")
    cluster.deliver(higher)
    cluster.crash("B")
    cluster.start()

    cluster.deliver(lower)

    assert [nack.promised_id for nack in sent_messages(cluster, Nack, "B")] == [ProposalID(3, "C")]


@scenario
def proposal_numbers_keep_rising_after_a_restart(example: Any) -> None:
    """Defect 2. The proposer's own acceptor never receives the Prepare."""
    cluster = start_without_master(example, "A")
    drop_only(cluster, Prepare)
    cluster.propose("A", "x")
    cluster.crash()

    cluster.start("A").propose("A", "y")

    assert {prepare.proposal_id.number for prepare in sent_messages(cluster, Prepare)} == {2, 3}


@scenario
def a_lost_accept_is_repeated_soon_and_not_forever(example: Any) -> None:
    """Defects 3 and 4."""
    cluster = start_without_master(example)
    drop_only(cluster, Accept)
    cluster.propose("A", "x")
    cluster.run(0.1)
    drop_only(cluster)

    cluster.run(0.3)
    assert chosen_values(cluster) == ["x"]
    cluster.sent.clear()
    cluster.run(10)

    assert {type(packet.message) for packet in cluster.sent} == {example.Sync}


@scenario
def asking_for_a_renewal_does_not_extend_the_lease(example: Any) -> None:
    """Defect 5."""
    cluster = start_with_master(example)

    isolate(cluster, "A")
    cluster.run(8)

    assert cluster.masters() in (["B"], ["C"])


@scenario
def a_restarted_master_does_not_use_number_one_again(example: Any) -> None:
    """Defect 6."""
    cluster = start_with_master(example)
    drop_only(cluster, Accept)
    cluster.propose("A", "x")
    cluster.crash()
    cluster.sent.clear()
    drop_only(cluster)

    cluster.start().run(1)

    assert sent_messages(cluster, Accept)[0].proposal_id == ProposalID(2, "A")


@scenario
def a_renewal_from_before_a_crash_starts_no_lease(example: Any) -> None:
    """A's renewal is chosen without its knowledge. A restarts, bids, and learns the old bid."""
    cluster = start_with_master(example)
    cluster.should_drop = lambda packet: packet.receiver == "A"
    cluster.run(4)
    cluster.crash("A")
    cluster.should_drop = lambda packet: packet.sender == "A" and isinstance(packet.message, Accept)

    cluster.start().run(0.1)

    assert cluster.masters() == []


@scenario
def a_renewal_that_is_learned_late_ends_in_time(example: Any) -> None:
    """Defect 5: A learns of its own renewal seconds after the others, and is then cut off."""
    cluster = start_with_master(example)
    cluster.should_drop = lambda packet: packet.receiver == "A"
    cluster.run(4)
    cluster.should_drop = lambda packet: packet.sender == "A" and packet.instance > 2

    cluster.run(5)

    assert cluster.hosts["A"].disk.instance >= 3
    assert cluster.masters() in (["B"], ["C"])


@scenario
def a_catch_up_carries_the_value_and_the_lease(example: Any) -> None:
    """Defects 10 and 22: a restarted follower leaves a live master alone."""
    cluster = start_with_master(example)
    cluster.crash("C")
    cluster.propose("A", "x")
    cluster.run(10)
    cluster.sent.clear()

    cluster.start().run(10)
    cluster.propose("C", "y")

    assert values(cluster)["C"] == "x"
    assert console(cluster, "C")[-1] == "refused 'y': C holds no lease; the newest link names A"
    assert not sent_messages(cluster, Prepare)


@scenario
def simultaneous_values_are_all_chosen(example: Any) -> None:
    """Defect 13."""
    cluster = start_without_master(example)
    proposed = [f"{uid}{count}" for count in range(5) for uid in "ABC"]

    for value in proposed:
        cluster.propose(value[0], value)
    cluster.run(5)

    assert sorted(chosen_values(cluster)) == sorted(proposed)


@scenario
def a_proposer_that_is_behind_catches_up_and_keeps_its_value(example: Any) -> None:
    """Defects 13 and 20."""
    cluster = start_without_master(example, "AB")
    for value in "xyz":
        cluster.propose("A", value)
    cluster.run(1)
    drop_only(cluster, example.Sync)

    cluster.start().propose("C", "late")
    cluster.run(0.1)

    assert chosen_values(cluster) == ["x", "y", "z", "late"]


@scenario
def an_acceptor_that_is_behind_asks_the_proposer(example: Any) -> None:
    """B is needed for a majority, and has missed a link."""
    cluster = start_without_master(example)
    isolate(cluster, "B")
    cluster.propose("A", "x")
    cluster.run(0.1)
    isolate(cluster, "C")

    cluster.propose("A", "y")
    cluster.run(0.4)

    assert chosen_values(cluster) == ["x", "y"]


@scenario
def a_flood_is_served_up_to_the_limit_of_the_queue(example: Any) -> None:
    """Defect 14."""
    cluster = start_without_master(example)

    for count in range(example.WAITING_MAX + 1):
        cluster.propose("A", str(count))
    assert console(cluster, "A") == ["refused '1000': 1000 values are waiting already"]
    cluster.run(0.1)

    assert chosen_values(cluster)[:20] == [str(count) for count in range(20)]


@scenario
def a_master_stays_master_whether_busy_or_idle(example: Any) -> None:
    """Defect 15. Lease renewals are not printed."""
    cluster = start_with_master(example)
    cluster.sent.clear()

    for tick in range(300):
        if tick < 100:
            cluster.propose("A", str(tick))
        cluster.run(0.1)
        assert cluster.masters() == ["A"]

    assert not sent_messages(cluster, Prepare)
    assert console(cluster, "B")[-1].endswith("= '99' (master A)")


@scenario
def the_mode_can_be_switched_with_a_value_in_flight(example: Any) -> None:
    """Defects 16 and 17: what was accepted is decided after a restart, without a request."""
    cluster = start_with_master(example)
    for value, server_class in (("x", example.Server), ("y", example.MasterServer)):
        drop_only(cluster, Accepted)
        cluster.propose("A", value)
        cluster.run(0.1)
        cluster.crash()
        drop_only(cluster)

        cluster.server_class = server_class
        cluster.start().run(3)

        assert set(values(cluster).values()) == {value}


@scenario
def a_stray_nack_starts_nothing(example: Any) -> None:
    """Defect 18."""
    cluster = start_without_master(example)

    for uid in "BC":
        nack = Nack(acceptor=uid, proposal_id=ProposalID(2, "A"), promised_id=ProposalID(7, "C"))
        # The arguments are the sender, the link number and the message.
        cluster.hosts["A"].server.receive(uid, 1, nack)
    cluster.run(5)

    assert not sent_messages(cluster, Prepare)


@scenario
def one_nack_of_three_does_not_end_a_round(example: Any) -> None:
    """Defect 19."""
    cluster = start_without_master(example)
    cluster.hosts["B"].server.receive("C", 1, Prepare(proposal_id=ProposalID(9, "C")))

    cluster.propose("A", "x")
    cluster.run(0.1)

    assert chosen_values(cluster) == ["x"]
    assert {prepare.proposal_id.number for prepare in sent_messages(cluster, Prepare)} == {2}


@scenario
def one_nack_ends_a_round_if_the_third_server_is_down(example: Any) -> None:
    """C got a high promise from B, and died."""
    cluster = start_without_master(example, "AB")
    cluster.hosts["B"].server.receive("C", 1, Prepare(proposal_id=ProposalID(9, "C")))

    cluster.propose("A", "x")
    cluster.run(1)

    assert chosen_values(cluster) == ["x"]


@scenario
def a_server_never_syncs_with_itself(example: Any) -> None:
    """Defect 20. A cluster of one works too."""
    three = start_without_master(example)
    one = ExampleCluster(example, example.Server, "A", seed=0, trusted_seconds=None).start()

    one.propose("A", "x")
    for cluster in (three, one):
        cluster.run(20)

    assert all(packet.sender != packet.receiver for packet in three.sent)
    assert chosen_values(one) == ["x"]


@scenario
def backoff_ends_a_duel(example: Any) -> None:
    """Every Accept is slow, so a proposer that retries at once always preempts the other."""
    cluster = start_without_master(example)
    cluster.delay = lambda packet: 0.05 if isinstance(packet.message, Accept) else 0.001

    cluster.propose("A", "x")
    cluster.run(0.025)
    cluster.propose("B", "y")
    cluster.run(10)

    assert sorted(chosen_values(cluster)) == ["x", "y"]
