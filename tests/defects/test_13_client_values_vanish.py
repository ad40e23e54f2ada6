"""Defect 13 of the original: writes vanished, as it had no queue, replies or request ids."""

import pytest
from tests.defects.support import (
    MASTERLESS,
    SNAPSHOT_CATCH_UP,
    WITH_MASTER,
    RecordingCluster,
    chosen_link,
)

from composable_paxos import Accept, Prepare, Promise
from multipaxos.chain.links import Chosen, Unknown, Updates
from multipaxos.chain.messages import CatchUp, Forward, Sync
from multipaxos.chain.settings import Settings
from multipaxos.composition import compose
from multipaxos.instruments.simulation.network import ROUGH

WITH_AND_WITHOUT_MASTER = pytest.mark.parametrize(
    "strategies", [MASTERLESS, WITH_MASTER], ids=["plain", "master"]
)


@WITH_AND_WITHOUT_MASTER
def test_a_write_is_queued_while_another_is_pending(
    strategies: tuple[str, ...],
) -> None:
    """Without a master, each write gets its own link, in order. A master may batch writes."""
    cluster = RecordingCluster(replica_class=compose(strategies))
    cluster.start()
    values = [f"value {number}" for number in range(10)]

    calls = [cluster.submit_write("A", value) for value in values]
    cluster.wait_for(*cluster.unanswered)
    assert cluster.run_until(
        lambda: len(cluster.written_values("A")) == len(values), limit_seconds=30
    )

    assert sorted(cluster.written_values("A")) == sorted(values)
    for call, value in zip(calls, values, strict=True):
        assert value in cluster.values_in_link("A", chosen_link(call))
    if strategies is MASTERLESS:
        assert [chosen_link(call) for call in calls] == list(range(1, 11))
        assert cluster.written_values("A") == values


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
@WITH_AND_WITHOUT_MASTER
def test_no_concurrent_write_is_lost(strategies: tuple[str, ...], seed: int) -> None:
    """The original silently lost 198 of 300 concurrent writes."""
    cluster = RecordingCluster(seed=seed, replica_class=compose(strategies), weather=ROUGH)
    cluster.start()

    calls = [cluster.submit_write(uid, f"{uid}{number}") for number in range(3) for uid in "ABC"]
    cluster.wait_for(*cluster.unanswered)

    last = max(map(chosen_link, calls))
    assert cluster.run_until(
        lambda: min(map(cluster.link_in_progress, cluster.uids)) > last, limit_seconds=30
    )
    assert len({cluster.value_on_disk(uid) for uid in cluster.uids}) == 1
    for call in calls:
        link = chosen_link(call)
        value = call.command[1]
        counts = [cluster.values_in_link(uid, link).count(value) for uid in cluster.uids]
        assert counts == [1, 1, 1]
    if strategies is MASTERLESS:
        assert len({chosen_link(call) for call in calls}) == len(calls)


def test_a_value_that_lost_its_link_goes_into_the_next() -> None:
    cluster = RecordingCluster(manual=True)  # The test delivers each message.
    cluster.start()
    first = cluster.submit_write("A", "x")
    cluster.deliver("A->B", Prepare)
    cluster.deliver("B->A", Promise)
    cluster.deliver("A->B", Accept)
    second = cluster.submit_write("C", "z")
    cluster.deliver("C->B", Prepare)
    cluster.deliver("B->C", Promise)
    adopted = cluster.sent(Accept, by="C")[0].value

    cluster.end_manual_delivery()
    cluster.wait_for(*cluster.unanswered)

    assert isinstance(adopted, Updates)  # A batch of client requests.
    assert adopted.updates[0].request_id == first.request_id
    assert (chosen_link(first), chosen_link(second)) == (1, 2)
    assert cluster.written_values("A") == ["x", "z"]


def test_a_value_survives_a_catch_up() -> None:
    cluster = RecordingCluster(
        replica_class=compose(SNAPSHOT_CATCH_UP),
    )
    cluster.start()
    cluster.run_for(1)
    cluster.partition("AB", "C")
    waiting = [cluster.submit_write("C", "z1"), cluster.submit_write("C", "z2")]
    for value in ("1", "2", "3"):
        cluster.write("A", value)
    assert not waiting[0].answered

    cluster.heal()
    cluster.wait_for(*cluster.unanswered)

    assert [chosen_link(call) for call in waiting] == [4, 5]
    assert cluster.written_values("A") == ["1", "2", "3", "z1", "z2"]
    assert [e.fields["text"] for e in cluster.events("caught up", "C")] == [
        "caught up with links 1 to 3"
    ]


def test_a_client_is_answered_by_a_catch_up_too() -> None:
    cluster = RecordingCluster(manual=True, replica_class=compose(SNAPSHOT_CATCH_UP))
    cluster.start()
    call = cluster.submit_write("C", "z")
    cluster.deliver("C->A", Prepare)
    cluster.deliver("A->C", Promise)
    cluster.deliver("C->A", Accept)
    cluster.drop_all()
    cluster.deliver_for(4.5, "A", "B")
    assert cluster.written_values("A") == ["z"]
    assert not call.answered

    # C reports that it is still at link 1, and has been a voter since link 0.
    cluster.deliver_forged("C->A", Sync(votes_from=0), instance=1)
    cluster.deliver("A->C", CatchUp)

    assert call.outcome == Chosen(link=1, result=True)
    cluster.end_manual_delivery()
    cluster.run_for(20)
    assert cluster.written_values("A") == ["z"]


def test_a_write_sent_to_a_follower_is_forwarded_to_the_master() -> None:
    cluster = RecordingCluster(replica_class=compose(WITH_MASTER))
    cluster.start()
    master = cluster.wait_for_master()
    cluster.run_for(0.1)
    other = next(uid for uid in cluster.uids if uid != master.uid)
    cluster.block(other, master.uid)
    asked_at = cluster.time.now
    call = cluster.submit_write(other, "x")
    cluster.run_for(0.5)
    before = call.answered

    cluster.heal()
    cluster.wait_for(call)

    assert not before
    assert chosen_link(call) > 1
    assert len(cluster.sent(Forward, by=other, since=asked_at)) > 1
    assert cluster.sent(Prepare, by=other, since=asked_at) == []
    assert cluster.trusting() == [master.uid]


def test_a_retry_through_another_server_is_applied_once() -> None:
    cluster = RecordingCluster()
    cluster.start()
    call = cluster.submit_write("A", "x")
    cluster.retry(call, "B")
    cluster.wait_for(call)
    other = cluster.submit_write("C", "y")
    cluster.wait_for(other)

    cluster.retry(call, "C")
    cluster.run_for(10)

    assert cluster.value_on_disk("A") == "y"
    answers = [
        e.fields["outcome"]
        for e in cluster.events("answered")
        if e.fields["request"] == str(call.request_id)
    ]
    assert len(answers) == 3
    assert all(answer == answers[0] for answer in answers)


def test_a_request_that_waited_through_session_evictions_is_applied_once() -> None:
    """The server has seen every link since the request came, so it knows that none contains it."""
    # Servers deduplicate retries by client sessions, and evict the oldest.
    settings = Settings(sessions_max=4, queue_max=3)
    cluster = RecordingCluster(replica_class=compose(WITH_MASTER), settings=settings)
    cluster.start()
    master = cluster.wait_for_master()
    cluster.run_for(0.1)
    other = next(uid for uid in cluster.uids if uid != master.uid)
    cluster.block(other, master.uid)
    call = cluster.submit_write(other, "x")
    for number in range(6):
        cluster.write(master.uid, f"{number}")
    cluster.heal()

    cluster.wait_for(call)
    cluster.run_for(1)

    assert call.result is True
    assert cluster.written_values(master.uid).count("x") == 1


def test_a_superseded_request_is_no_longer_forwarded() -> None:
    cluster = RecordingCluster(replica_class=compose(WITH_MASTER))
    cluster.start()
    master = cluster.wait_for_master()
    cluster.run_for(0.1)
    other = next(uid for uid in cluster.uids if uid != master.uid)
    cluster.block(other, master.uid)
    first = cluster.submit(other, ("SET", "first"), client="c", sequence=1)
    second = cluster.submit(master.uid, ("SET", "second"), client="c", sequence=2)
    cluster.wait_for(second)
    cluster.heal()
    cluster.wait_for(first)
    answered_at = cluster.time.now

    cluster.run_for(10)

    assert isinstance(first.outcome, Unknown)
    assert cluster.sent(Forward, since=answered_at + 0.1) == []
    assert cluster.value_on_disk(other) == "second"
