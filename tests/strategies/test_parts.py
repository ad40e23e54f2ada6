"""The "parts" strategy transfers a large snapshot in chunks."""

from dataclasses import replace

import pytest
from tests.chain.support import (
    CLUSTER_CONFIG,
    LINK_0_WITHOUT_SETTINGS,
    ManualReplica,
    link_with_updates,
    refusals,
    sent_messages,
    stored_state,
    timer_changes,
)
from tests.strategies.support import (
    STRATEGIES_WITH_MASTER,
    STRATEGIES_WITHOUT_MASTER,
    current_link_numbers,
    message_counts,
    message_type,
    trace_events,
)

from multipaxos.chain.effects import Outbox, Timer
from multipaxos.chain.links import Founding, NewMaster, RequestID, Session, Snapshot, Update
from multipaxos.chain.messages import CatchUp, Decided, Sync
from multipaxos.chain.settings import Settings
from multipaxos.composition import compose
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import CALM, ROUGH, NetworkModel
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.maps import Map
from multipaxos.runtime.driver import BACKGROUND_SAVE_SECONDS_MAX
from multipaxos.speed import parts, replay, transfer
from multipaxos.speed.parts import FetchPart, SnapshotPart

CHUNK_CHARACTERS = 2_000
REPLICA_CLASS = compose(["replay", "parts", "sync"])
STATE = Map({f"key-{n:03}": "x" * 100 for n in range(100)})
SESSIONS = {"client": Session(sequence=7, link=8, result=True)}
MASTER_A = NewMaster(uid="A", lease_seconds=2.0, bid="bid")
# Client sessions from before link `forgotten_before` may have been evicted.
SNAPSHOT = Snapshot(value=STATE, sessions=SESSIONS, forgotten_before=3, master=MASTER_A)
# `since` is the earliest link that could hold the request.
LINK = link_with_updates(
    Update(request_id=RequestID("other", 1), command=("SET", "new", "y"), since=9)
)


@pytest.fixture(autouse=True)
def _small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lower the chunk size, so that a small state needs several chunks."""
    monkeypatch.setattr(parts.ChunkedSnapshots, "part_characters", CHUNK_CHARACTERS)


def up_to_date_server(snapshot: Snapshot = SNAPSHOT, *, instance: int = 9) -> ManualReplica:
    """Return server A at link *instance*."""
    return ManualReplica(
        REPLICA_CLASS,
        state=stored_state(instance=instance, snapshot=snapshot),
        machine=Dictionary(),
    )


def lagging_server() -> ManualReplica:
    """Make a server C that is at link 1."""
    return ManualReplica(REPLICA_CLASS, uid="C", state=stored_state("C"), machine=Dictionary())


def sent_chunk(outbox: Outbox) -> SnapshotPart:
    """Return the only message in *outbox*, which must be a chunk."""
    ((_, chunk),) = sent_messages(outbox)
    assert isinstance(chunk, SnapshotPart)
    return chunk


def sent_fetch(outbox: Outbox) -> FetchPart:
    """Return the only message in *outbox*, which must request a chunk."""
    ((_, fetch),) = sent_messages(outbox)
    assert isinstance(fetch, FetchPart)
    return fetch


def first_chunk(sender: ManualReplica) -> SnapshotPart:
    """Return the reply of *sender* to a Sync from C, which is at link 1."""
    # `votes_from` is the first link on which C may vote.
    return sent_chunk(sender.receive(Sync(votes_from=0), sender="C", instance=1))


def complete_transfer(
    sender: ManualReplica, receiver: ManualReplica, chunk: SnapshotPart
) -> Outbox:
    """Relay chunks and requests until the transfer ends. Return the receiver's last outbox."""
    outbox = Outbox()
    for _ in range(1_000):
        outbox = receiver.receive(chunk, sender="A", instance=sender.replica.instance)
        if chunk.is_last:
            return outbox
        request = sent_fetch(outbox)
        chunk = sent_chunk(sender.receive(request, sender="C", instance=receiver.replica.instance))
    raise AssertionError("the parts have no end")


# --------------------------------------------------------------------------------------- the sender


def test_a_small_state_is_sent_whole() -> None:
    small = Snapshot(value=Map({"key": "x"}))

    outbox = up_to_date_server(small).receive(Sync(votes_from=0), instance=1)

    assert sent_messages(outbox) == [
        ("B", CatchUp(founding=LINK_0_WITHOUT_SETTINGS, snapshot=small))
    ]


@pytest.mark.parametrize("value", ["x" * 10_000, Map({"key": "x" * 10_000}), ("x" * 10_000,)])
def test_a_state_without_several_entries_is_sent_whole(value: object) -> None:
    outbox = up_to_date_server(Snapshot(value=value)).receive(Sync(votes_from=0), instance=1)

    assert [type(message) for _, message in sent_messages(outbox)] == [CatchUp]


def test_chunk_0_holds_everything_but_the_entries() -> None:
    sender = up_to_date_server()

    outbox = sender.receive(Sync(votes_from=0), sender="C", instance=1)

    header = Snapshot(value=Map(), sessions=SESSIONS, forgotten_before=3, master=MASTER_A)
    # `at` is the link at which the snapshot was taken. Sending chunk 0 is called an offer.
    assert sent_chunk(outbox) == SnapshotPart(
        founding=LINK_0_WITHOUT_SETTINGS, at=9, number=0, is_last=False, snapshot=header
    )
    assert timer_changes(outbox) == {
        Timer.PINNED: parts.PIN_RETRANSMIT_INTERVALS * 1.0,
        parts.OFFER_TIMER: 1.0,
    }


def test_the_chunks_add_up_to_the_state_and_are_short() -> None:
    sender = up_to_date_server()
    first_chunk(sender)

    entries: list[str] = []
    chunk = None
    for number in range(1, 100):
        chunk = sent_chunk(sender.receive(FetchPart(at=9, number=number), sender="C", instance=1))
        entries += chunk.snapshot.value
        length = transfer.characters_of_state(chunk.snapshot.value)
        assert length <= CHUNK_CHARACTERS + 200
        if chunk.is_last:
            break

    assert chunk is not None
    assert chunk.is_last
    assert chunk.number >= len(STATE) * 100 // CHUNK_CHARACTERS
    assert sorted(entries) == sorted(STATE)


def test_any_chunk_can_be_asked_for_again() -> None:
    sender = up_to_date_server()
    first_chunk(sender)
    requests = [FetchPart(at=9, number=number) for number in (1, 2, 3, 1, 3)]

    chunks = [sent_chunk(sender.receive(request, sender="C", instance=1)) for request in requests]

    assert chunks[0] == chunks[3]
    assert chunks[2] == chunks[4]
    assert chunks[0] != chunks[1]


def test_a_chunk_beyond_the_last_is_not_sent() -> None:
    sender = up_to_date_server()
    first_chunk(sender)

    assert (
        sent_messages(sender.receive(FetchPart(at=9, number=1_000), sender="C", instance=1)) == []
    )


def test_the_outgoing_snapshot_does_not_change() -> None:
    sender = up_to_date_server()
    receiver = lagging_server()
    first = first_chunk(sender)
    sender.decide(LINK)

    complete_transfer(sender, receiver, first)

    assert receiver.state.snapshot == SNAPSHOT


def test_links_after_the_snapshot_are_kept_for_its_receiver(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(replay.Replaying, "kept_links_max", 2)
    sender = up_to_date_server()
    receiver = lagging_server()
    first = first_chunk(sender)
    for n in range(5):
        sender.decide(
            link_with_updates(
                Update(request_id=RequestID("c", n), command=("SET", "n", str(n)), since=9)
            )
        )
    complete_transfer(sender, receiver, first)

    outbox = sender.receive(Sync(votes_from=0), sender="C", instance=9)

    ((_, reply),) = sent_messages(outbox)
    assert isinstance(reply, Decided)
    assert [link.number for link in reply.links] == [9, 10, 11, 12, 13]


def test_an_unrequested_snapshot_is_released() -> None:
    sender = up_to_date_server()
    first_chunk(sender)
    sender.decide(LINK)
    sender.timeout(Timer.PINNED)

    outbox = sender.receive(FetchPart(at=9, number=1), sender="C", instance=1)

    assert (sent_chunk(outbox).at, sent_chunk(outbox).number) == (10, 0)


def test_a_snapshot_is_released_without_progress() -> None:
    """A chunk may be too large to send, so repeated requests must lead to a newer snapshot."""
    sender = up_to_date_server()
    first_chunk(sender)
    fetch = FetchPart(at=9, number=1)

    assert Timer.PINNED in timer_changes(sender.receive(fetch, sender="C", instance=1))
    for _ in range(3):
        for retry in (fetch, Sync(votes_from=0)):
            assert Timer.PINNED not in timer_changes(sender.receive(retry, sender="C", instance=1))
    assert Timer.PINNED in timer_changes(sender.receive(fetch, sender="B", instance=1))
    sender.decide(LINK)
    sender.timeout(Timer.PINNED)

    assert first_chunk(sender).at == 10


def test_a_server_that_ignores_the_first_chunk_gets_the_whole_state() -> None:
    """The receiver may not support chunks, and may retry only after the snapshot's release."""
    sender = up_to_date_server()
    for _ in range(parts.OFFERS_MAX):
        first_chunk(sender)
        sender.timeout(Timer.PINNED)

    ((_, reply),) = sent_messages(sender.receive(Sync(votes_from=0), sender="C", instance=1))

    assert isinstance(reply, CatchUp)
    assert first_chunk(sender).number == 0


def test_a_state_too_large_for_a_message_is_never_sent_whole(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A busy receiver may just be slow, and sending the whole state would stall the sender."""
    monkeypatch.setattr("multipaxos.speed.transfer.SINGLE_MESSAGE_CHARACTERS_MAX", 10)
    sender = up_to_date_server()

    for _ in range(parts.OFFERS_MAX + 2):
        assert first_chunk(sender).number == 0
        sender.timeout(Timer.PINNED)


def test_a_receiver_that_advanced_is_offered_chunks_again() -> None:
    sender = up_to_date_server()
    for _ in range(parts.OFFERS_MAX):
        first_chunk(sender)

    outbox = sender.receive(Sync(votes_from=0), sender="C", instance=2)

    assert sent_chunk(outbox).number == 0


def test_two_receivers_share_one_snapshot() -> None:
    sender = up_to_date_server()
    first = first_chunk(sender)
    sender.decide(LINK)

    assert sent_chunk(sender.receive(Sync(votes_from=0), sender="B", instance=1)) == first


def test_a_receiver_beyond_the_snapshot_gets_a_newer_one() -> None:
    sender = up_to_date_server()
    first_chunk(sender)
    sender.replica.install(20, LINK_0_WITHOUT_SETTINGS, SNAPSHOT)
    sender.replica.take_outbox()

    assert sent_chunk(sender.receive(Sync(votes_from=0), sender="B", instance=15)).at == 20


# ------------------------------------------------------------------------------------- the receiver


def test_chunks_are_requested_one_by_one() -> None:
    sender = up_to_date_server()
    receiver = lagging_server()

    outbox = receiver.receive(first_chunk(sender), sender="A", instance=9)

    assert sent_messages(outbox) == [("A", FetchPart(at=9, number=1))]
    assert timer_changes(outbox) == {Timer.PART: 1.0}


def test_all_chunks_make_a_snapshot() -> None:
    sender = up_to_date_server()
    receiver = lagging_server()

    outbox = complete_transfer(sender, receiver, first_chunk(sender))

    assert receiver.state == stored_state("C", instance=9, snapshot=SNAPSHOT)
    assert outbox.save is not None
    assert timer_changes(outbox)[Timer.PART] is None


def test_a_partial_snapshot_is_not_installed() -> None:
    sender = up_to_date_server()
    receiver = lagging_server()
    request = sent_fetch(receiver.receive(first_chunk(sender), sender="A", instance=9))

    outbox = receiver.receive(
        sent_chunk(sender.receive(request, instance=1)), sender="A", instance=9
    )

    assert outbox.save is None
    assert receiver.state == stored_state("C")


def test_the_later_links_are_requested_after_the_last_part() -> None:
    sender = up_to_date_server()
    receiver = lagging_server()
    first = first_chunk(sender)
    sender.decide(LINK)

    outbox = complete_transfer(sender, receiver, first)

    assert sent_messages(outbox) == [("A", Sync(votes_from=0))]
    assert outbox.send[0].instance == 9


def test_a_missing_chunk_is_requested_again() -> None:
    sender = up_to_date_server()
    receiver = lagging_server()
    request = sent_fetch(receiver.receive(first_chunk(sender), sender="A", instance=9))
    second = sent_fetch(
        receiver.receive(sent_chunk(sender.receive(request, instance=1)), sender="A", instance=9)
    )

    outbox = receiver.timeout(Timer.PART)

    assert sent_messages(outbox) == [("A", second)]
    assert timer_changes(outbox) == {Timer.PART: 1.0}


def test_a_duplicate_chunk_counts_once() -> None:
    sender = up_to_date_server()
    receiver = lagging_server()
    first = first_chunk(sender)
    request = sent_fetch(receiver.receive(first, sender="A", instance=9))
    chunk = sent_chunk(sender.receive(request, instance=1))
    receiver.receive(chunk, sender="A", instance=9)

    assert receiver.receive(chunk, sender="A", instance=9) == Outbox()
    assert receiver.receive(first, sender="A", instance=9) == Outbox()


def test_the_receiver_gives_up_on_a_silent_sender() -> None:
    sender = up_to_date_server()
    receiver = lagging_server()
    receiver.receive(first_chunk(sender), sender="A", instance=9)

    for _ in range(parts.TRIES_MAX - 1):
        assert sent_fetch(receiver.timeout(Timer.PART)).number == 1
    outbox = receiver.timeout(Timer.PART)

    assert [message for _, message in sent_messages(outbox)] == [Sync(votes_from=0)]


def test_a_restarted_sender_restarts_the_transfer() -> None:
    sender = up_to_date_server()
    receiver = lagging_server()
    request = sent_fetch(receiver.receive(first_chunk(sender), sender="A", instance=9))
    receiver.receive(sent_chunk(sender.receive(request, instance=1)), sender="A", instance=9)
    other_state = STATE.set("new", "y")
    restarted_sender = up_to_date_server(Snapshot(value=other_state), instance=12)

    retry = sent_fetch(receiver.timeout(Timer.PART))
    complete_transfer(
        restarted_sender,
        receiver,
        sent_chunk(restarted_sender.receive(retry, sender="C", instance=1)),
    )

    assert receiver.state.snapshot == Snapshot(value=other_state)
    assert receiver.state.instance == 12


def test_other_senders_are_ignored_during_a_transfer() -> None:
    sender = up_to_date_server()
    receiver = lagging_server()
    first = first_chunk(sender)
    receiver.receive(first, sender="A", instance=9)

    after_sync = receiver.receive(Sync(votes_from=0), sender="B", instance=9)
    after_chunk = receiver.receive(first, sender="B", instance=9)

    assert (after_sync, after_chunk) == (Outbox(), Outbox())


def test_a_transfer_ends_when_the_receiver_passes_its_link() -> None:
    sender = up_to_date_server()
    receiver = lagging_server()
    request = sent_fetch(receiver.receive(first_chunk(sender), sender="A", instance=9))
    receiver.catch_up(10, SNAPSHOT)

    outbox = receiver.receive(
        sent_chunk(sender.receive(request, instance=1)), sender="A", instance=9
    )

    assert sent_messages(outbox) == []
    assert sent_messages(receiver.timeout(Timer.PART)) == []
    assert receiver.state.instance == 10


@pytest.mark.parametrize(
    "entries",
    [
        pytest.param(Map(), id="none"),
        pytest.param(Map({"key-000": "x"}), id="one that was there before"),
        pytest.param("x", id="no entries"),
    ],
)
def test_an_implausible_chunk_is_refused(entries: object) -> None:
    """Each chunk must add new entries, so that a transfer cannot continue forever."""
    receiver = lagging_server()
    header = Snapshot(value=Map())

    def receive(number: int, value: object) -> Outbox:
        chunk = SnapshotPart(
            founding=LINK_0_WITHOUT_SETTINGS,
            at=9,
            number=number,
            is_last=False,
            snapshot=header if number == 0 else Snapshot(value=value),
        )
        return receiver.receive(chunk, sender="A", instance=9)

    receive(0, None)
    receive(1, Map({"key-000": "x"}))

    assert receive(2, entries) == Outbox()


def test_chunks_pass_the_same_checks_as_a_catch_up() -> None:
    sender = up_to_date_server()
    other = Founding(chain_id="chain-2", machine_kind="dictionary", founders=())
    first = first_chunk(sender)

    receiver = lagging_server()
    outbox = Outbox()
    chunk = first
    while True:
        forged = SnapshotPart(
            founding=other,
            at=9,
            number=chunk.number,
            is_last=chunk.is_last,
            snapshot=chunk.snapshot,
        )
        outbox = receiver.receive(forged, sender="A", instance=9)
        if chunk.is_last:
            break
        chunk = sent_chunk(sender.receive(sent_fetch(outbox), sender="C", instance=1))

    assert refusals(outbox) == ["it reports a different link 0"]
    assert sent_messages(outbox) == [], "all of it would come again, and be refused again"
    assert receiver.state == stored_state("C")


# ------------------------------------------------------------------------------------- in a cluster


def cluster_with_lagging_c(
    *, seed: int, network_model: NetworkModel = CALM, master: bool = False, keys: int = 60
) -> SimulatedCluster:
    """Return a cluster in which C is down, and has missed the writes of *keys* keys."""
    cluster = SimulatedCluster(
        seed=seed,
        founded=True,
        machine=Dictionary(),
        strategies=STRATEGIES_WITH_MASTER if master else STRATEGIES_WITHOUT_MASTER,
        weather=network_model,
    )
    cluster.start()
    cluster.run_for(1.0)
    cluster.crash("C")
    for n in range(0, keys, 10):
        pairs = [text for k in range(n, n + 10) for text in (f"key-{k}", "x" * 200)]
        cluster.submit("A", ("MSET", *pairs))
        cluster.run_for(3.0)
    assert not cluster.unanswered
    return cluster


def has_all_keys(cluster: SimulatedCluster, uid: str = "C", keys: int = 60) -> bool:
    return len(cluster.servers[uid].replica.snapshot.value) >= keys


@pytest.mark.no_coverage
@pytest.mark.parametrize("master", [False, True], ids=["plain", "master"])
def test_a_server_that_was_away_for_long_fetches_a_large_state(
    master: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replay.Replaying, "kept_links_max", 2)
    cluster = cluster_with_lagging_c(seed=1, master=master)
    since = cluster.time.now

    cluster.restart("C")
    for n in range(20):
        cluster.submit("A", ("SET", f"new-{n}", "y"))
        cluster.run_for(0.005)
    cluster.run_for(2.0)

    assert has_all_keys(cluster, keys=80)
    assert len(set(current_link_numbers(cluster))) == 1
    counts = message_counts(cluster, since=since)
    assert counts["SnapshotPart"] >= 60 * 200 // CHUNK_CHARACTERS
    assert counts["CatchUp"] == 0
    assert counts["Decided"] > 0
    assert len(trace_events(cluster, "caught up", server="C", since=since)) == 1


@pytest.mark.no_coverage
@pytest.mark.parametrize("master", [False, True], ids=["plain", "master"])
@pytest.mark.parametrize("loses_power", [False, True])
def test_a_fetched_state_is_saved_in_the_background(
    master: bool, loses_power: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replay.Replaying, "kept_links_max", 2)
    cluster = cluster_with_lagging_c(seed=1, master=master)
    server = cluster.servers["C"]
    cluster.restart("C")
    assert cluster.run_until(lambda: bool(vars(server.replica)["incoming"]), limit_seconds=9.0)
    server.disk.save_seconds = 3 * BACKGROUND_SAVE_SECONDS_MAX
    assert cluster.run_until(lambda: has_all_keys(cluster), limit_seconds=9.0)
    server.disk.save_seconds = 0.0
    since = cluster.time.now

    cluster.submit("A", ("SET", "new", "y"))
    cluster.run_for(2 * BACKGROUND_SAVE_SECONDS_MAX)

    assert server.driver is not None
    assert server.driver.is_saving
    assert not trace_events(cluster, "sent", server="C", since=since + 1e-6)
    if loses_power:
        cluster.fail_power("C")
        cluster.restart("C")
        assert not has_all_keys(cluster)
    cluster.run_for(5.0)
    assert has_all_keys(cluster, keys=61)
    assert len(set(current_link_numbers(cluster))) == 1


@pytest.mark.no_coverage
@pytest.mark.parametrize("seed", range(6))
def test_a_transfer_survives_loss_duplicates_and_the_senders_crash(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replay.Replaying, "kept_links_max", 2)
    cluster = cluster_with_lagging_c(seed=seed)
    cluster.network.weather = ROUGH  # Unlike CALM, it loses and duplicates messages.
    cluster.restart("C")
    assert cluster.run_until(
        lambda: any(
            message_type(e) == "SnapshotPart" and e.fields["message"]["number"] > 1
            for e in trace_events(cluster, "delivered", server="C")
        ),
        limit_seconds=60.0,
    )
    sender = next(
        e.fields["sender"]
        for e in trace_events(cluster, "delivered", server="C")
        if message_type(e) == "SnapshotPart"
    )
    assert isinstance(sender, str)
    cluster.crash(sender)
    cluster.run_for(5.0)
    cluster.restart(sender)

    assert cluster.run_until(lambda: has_all_keys(cluster), limit_seconds=120.0)


def test_a_receiver_that_crashes_mid_transfer_starts_over() -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(replay.Replaying, "kept_links_max", 2)
        cluster = cluster_with_lagging_c(seed=3)
        cluster.restart("C")

        def delivered_chunks() -> int:
            deliveries = trace_events(cluster, "delivered", server="C")
            return sum(message_type(event) == "SnapshotPart" for event in deliveries)

        assert cluster.run_until(lambda: delivered_chunks() > 2, limit_seconds=10.0)
        cluster.crash("C")
        cluster.run_for(1.0)

        cluster.restart("C")

        assert cluster.run_until(lambda: has_all_keys(cluster), limit_seconds=30.0)


def test_the_settings_bound_how_long_a_snapshot_is_held() -> None:
    """The sender must outwait the receiver's retries, or a pause would restart a transfer."""
    assert parts.PIN_RETRANSMIT_INTERVALS > parts.TRIES_MAX
    assert Settings().retransmit_seconds * parts.PIN_RETRANSMIT_INTERVALS < 60


# ------------------------------------------------------------------------------------ late messages


def test_a_request_from_a_server_that_is_not_behind_is_ignored() -> None:
    sender = up_to_date_server()

    outbox = sender.receive(FetchPart(at=9, number=1), sender="C", instance=9)

    assert sent_messages(outbox) == []


def test_a_late_chunk_begins_no_transfer() -> None:
    sender = up_to_date_server()
    receiver = lagging_server()
    first = first_chunk(sender)
    request = sent_fetch(receiver.receive(first, sender="A", instance=9))
    later = sent_chunk(sender.receive(request, sender="C", instance=1))
    new_receiver = lagging_server()

    outbox = new_receiver.receive(later, sender="A", instance=9)

    assert sent_messages(outbox) == []
    assert new_receiver.replica.instance == 1


def test_chunks_carry_any_kind_of_state() -> None:
    item = ("x" * 500, Map({"k": 5}), None)
    state = Map({f"{n}-same-end": item for n in range(20)})

    sender = up_to_date_server(Snapshot(value=state))
    receiver = lagging_server()
    complete_transfer(sender, receiver, first_chunk(sender))

    assert receiver.replica.instance == 9
    assert receiver.replica.snapshot.value == state


# ----------------------------------------------------------------------------------- slow machines


def test_a_slow_receiver_gets_the_snapshot_in_the_end() -> None:
    """On an overloaded host, each request arrives 40 s after the previous chunk was sent."""
    sender = up_to_date_server()
    receiver = lagging_server()
    outbox = sender.receive(Sync(votes_from=0), sender="C", instance=1)

    for _ in range(20):
        request = receiver.receive(sent_chunk(outbox), sender="A", instance=sender.replica.instance)
        if sent_chunk(outbox).is_last:
            break
        if (timer_changes(outbox)[Timer.PINNED] or 0) < 40:
            sender.timeout(Timer.PINNED)
        fetch = sent_fetch(request if request.send else receiver.timeout(Timer.PART))
        outbox = sender.receive(fetch, sender="C", instance=1)

    assert receiver.state.snapshot == SNAPSHOT


def test_a_slow_sender_completes_the_transfer_in_the_end() -> None:
    """On an overloaded host, each chunk arrives 12 s after its request."""
    sender = up_to_date_server()
    receiver = lagging_server()
    chunk = first_chunk(sender)

    for _ in range(20):
        request = receiver.receive(chunk, sender="A", instance=9)
        if chunk.is_last:
            break
        if request.send:
            for _ in range(12):
                receiver.timeout(Timer.PART)
            chunk = sent_chunk(sender.receive(sent_fetch(request), sender="C", instance=1))
        else:
            chunk = first_chunk(sender)

    assert receiver.state.snapshot == SNAPSHOT


def test_longer_timeouts_are_bounded_and_reset_after_a_transfer() -> None:
    sender = up_to_date_server()
    first = first_chunk(sender)

    pin_seconds = []
    for _ in range(5):
        sender.timeout(Timer.PINNED)
        late = sender.receive(FetchPart(at=9, number=1), sender="C", instance=1)
        pin_seconds.append(timer_changes(late)[Timer.PINNED])
    complete_transfer(sender, lagging_server(), first)

    assert pin_seconds == [30, 60, 120, 240, 240]
    assert timer_changes(sender.receive(Sync(votes_from=0), instance=1))[Timer.PINNED] == 15


def test_a_server_without_chunks_catches_up_in_an_idle_cluster() -> None:
    sender = up_to_date_server()
    textbook = ManualReplica(
        compose(["sync"]), uid="C", state=stored_state("C"), machine=Dictionary()
    )
    outbox = sender.receive(Sync(votes_from=0), sender="C", instance=1)

    for _ in range(parts.OFFERS_MAX):
        assert timer_changes(outbox)[parts.OFFER_TIMER] == 1.0
        sync = Sync(votes_from=0)
        assert sent_messages(sender.timeout(parts.OFFER_TIMER)) == [("C", sync)]
        assert sent_messages(textbook.receive(sync, sender="A", instance=9)) == [("A", sync)]
        outbox = sender.receive(sync, sender="C", instance=1)
        textbook.timeout(Timer.CATCH_UP)
    textbook.receive(outbox.send[0].message, sender="A", instance=9)

    assert textbook.state.snapshot == SNAPSHOT
    assert sent_messages(sender.timeout(parts.OFFER_TIMER)) == []


def test_a_non_member_is_also_reminded_to_catch_up() -> None:
    """Without reminders, a server that does not support chunks would take minutes to catch up."""
    sender = up_to_date_server()
    sender.receive(Sync(votes_from=0), sender="D", instance=1)

    assert sent_messages(sender.timeout(parts.OFFER_TIMER)) == [("D", Sync(votes_from=0))]


# ------------------------------------------------------------------------------- very large states


@pytest.mark.parametrize("name", ["key-{}", "{}:name", "{:b}"])
def test_a_very_large_state_is_split_in_steps_and_in_the_same_order(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The sender must stay responsive, and be able to continue an older release's transfer."""
    monkeypatch.setattr(transfer, "ENTRIES_PER_STEP", 8)
    state = Map({name.format(n): "x" * 500 for n in range(42)})
    sender = up_to_date_server(Snapshot(value=state))
    chunk = first_chunk(sender)

    chunks = []
    steps = []
    while not chunk.is_last:
        outbox = sender.receive(FetchPart(at=9, number=chunk.number + 1), sender="C", instance=1)
        steps.append(1)
        while not outbox.send:
            assert timer_changes(outbox).keys() == {parts.CHUNKING_TIMER, Timer.PINNED}
            outbox = sender.timeout(parts.CHUNKING_TIMER)
            steps[-1] += 1
        chunk = sent_chunk(outbox)
        chunks.append(dict(chunk.snapshot.value))
        assert sent_messages(sender.timeout(parts.CHUNKING_TIMER)) == []

    keys = sorted(state, key=lambda key: (key[-2:], key))
    assert chunks == [{key: state[key] for key in keys[n : n + 4]} for n in range(0, 42, 4)]
    assert steps == [6] + [1] * 10


def test_a_released_snapshot_is_split_no_further(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transfer, "ENTRIES_PER_STEP", 8)
    sender = up_to_date_server()
    first_chunk(sender)
    sender.receive(FetchPart(at=9, number=1), sender="C", instance=1)

    sender.timeout(Timer.PINNED)

    assert sender.timeout(parts.CHUNKING_TIMER) == Outbox()


def test_a_receiver_reuses_exactly_the_entries_that_did_not_change() -> None:
    """Sharing entries saves memory, but 1 must not be mistaken for True."""
    unchanged = {key: text.encode().decode() for key, text in STATE.items()}
    old = Map[str, object](unchanged).update(gone="x", changed="old", equal=(1,), none=None)
    new = Map[str, object](STATE).update(added=None, changed="new", equal=(True,), none=None)
    sender = up_to_date_server(Snapshot(value=new))
    state = stored_state("C", snapshot=Snapshot(value=old))
    receiver = ManualReplica(REPLICA_CLASS, uid="C", state=state, machine=Dictionary())

    complete_transfer(sender, receiver, first_chunk(sender))

    value = receiver.state.snapshot.value
    assert value == new
    assert value["equal"][0] is True
    assert all(value[key] is old[key] is not new[key] for key in STATE)
    assert old["gone"] == "x"


def test_an_unchanged_entry_that_comes_twice_is_refused() -> None:
    incoming = transfer.IncomingSnapshot(
        9, "A", LINK_0_WITHOUT_SETTINGS, Snapshot(value=Map()), STATE
    )

    assert [incoming.add(STATE), incoming.add(STATE)] == [True, False]


@pytest.mark.parametrize("entries, reply_type", [(100, Decided), (5, CatchUp)])
def test_a_larger_state_keeps_more_links(
    entries: int, reply_type: type, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The larger a snapshot is, the more links can be replayed for less than its cost."""
    monkeypatch.setattr(replay, "KEPT_CHARACTERS_MAX", 10)
    sender = up_to_date_server(Snapshot(value=Map({str(n): "x" for n in range(entries)})))
    sender.decide(LINK)

    outbox = sender.receive(Sync(votes_from=0), sender="C", instance=9)

    assert [type(message) for _, message in sent_messages(outbox)] == [reply_type]


@pytest.mark.parametrize("keys, is_kept", [(["x" * 500], True), (["x"] * 500, False)])
def test_many_short_arguments_count_for_the_memory_that_they_take(
    keys: list[str], is_kept: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If only characters counted, the retained links of a bulk load would take 100 MB."""
    monkeypatch.setattr(replay, "KEPT_CHARACTERS_MAX", 1000)
    sender = up_to_date_server()
    sender.decide(
        link_with_updates(Update(request_id=RequestID("c", 1), command=("DEL", *keys), since=9))
    )

    outbox = sender.receive(Sync(votes_from=0), sender="C", instance=9)

    assert ([type(message) for _, message in sent_messages(outbox)] == [Decided]) is is_kept


def test_a_link_too_large_to_keep_does_not_stop_a_sender(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replay, "KEPT_CHARACTERS_MAX", 10)
    sender = up_to_date_server()
    first_chunk(sender)
    command = ("SET", "long", "x" * 10_000)

    sender.decide(link_with_updates(Update(request_id=RequestID("c", 1), command=command, since=9)))

    assert sender.replica.instance == 10


@pytest.mark.parametrize("part_characters, keys", [(10, ["a"]), (11, ["a", "b"])])
def test_a_chunk_ends_with_the_entry_that_fills_it(part_characters: int, keys: list[str]) -> None:
    """Each entry counts as ten characters. All releases must split at the same entries."""
    snapshot = Snapshot(value=Map(dict.fromkeys("abc", "x")))
    outgoing = transfer.OutgoingSnapshot(9, snapshot, part_characters)

    assert outgoing.prepare(1)
    chunk = outgoing.chunk(1)

    assert chunk is not None
    assert sorted(chunk[0].value) == keys


def test_an_unchanged_entry_with_an_expiry_is_kept_only_once() -> None:
    old, sent_again = (Map(key=("x", expiry_time)) for expiry_time in (5, 5))
    incoming = transfer.IncomingSnapshot(
        9, "A", LINK_0_WITHOUT_SETTINGS, Snapshot(value=Map()), old
    )

    incoming.add(sent_again)

    assert incoming.finish().value["key"] is old["key"] is not sent_again["key"]


@pytest.mark.parametrize("limit, counted", [(None, 58), (19, 28), (20, 38)])
def test_measuring_a_state_stops_above_the_limit(limit: int | None, counted: int) -> None:
    """A server must not scan a million entries to learn that they need several chunks."""
    assert transfer.characters_of_state(("ab",) * 5, limit=limit) == counted


def test_a_server_that_is_no_member_cannot_fetch_the_snapshot_of_another() -> None:
    sender = up_to_date_server(replace(SNAPSHOT, charter=CLUSTER_CONFIG))
    chunk = first_chunk(sender)

    outbox = sender.receive(FetchPart(at=chunk.at, number=1), sender="D", instance=1)

    assert sent_messages(outbox) == []
