"""Parts: a large state is fetched part by part."""

import pytest
from immutables import Map
from tests.chain.support import FOUNDING, Hand, link_of, refusals, sent, stored, timers
from tests.strategies.support import MASTER, PLAIN, instances, kind_of, messages, traced

from multipaxos.chain.effects import Outbox, Timer
from multipaxos.chain.links import Founding, NewMaster, RequestID, Session, Snapshot, Update
from multipaxos.chain.messages import CatchUp, Decided, Sync
from multipaxos.chain.settings import Settings
from multipaxos.composition import compose
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import CALM, ROUGH, NetworkModel
from multipaxos.machines.dictionary import Dictionary
from multipaxos.runtime.driver import PATIENCE_SECONDS
from multipaxos.speed import parts, replay, transfer
from multipaxos.speed.parts import FetchPart, SnapshotPart

PART_CHARACTERS = 2_000
FETCHING = compose(["replay", "parts", "sync"])
STATE = Map({f"key-{n:03}": "x" * 100 for n in range(100)})
SESSIONS = {"client": Session(sequence=7, link=8, result=True)}
MASTER_A = NewMaster(uid="A", lease_seconds=2.0, bid="bid")
SNAPSHOT = Snapshot(value=STATE, sessions=SESSIONS, forgotten_before=3, master=MASTER_A)
LINK = link_of(Update(request_id=RequestID("other", 1), command=("SET", "new", "y"), since=9))


@pytest.fixture(autouse=True)
def _small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let parts be short, so that a state of some characters is large."""
    monkeypatch.setattr(parts.ChunkedSnapshots, "part_characters", PART_CHARACTERS)


def helping(snapshot: Snapshot = SNAPSHOT, *, instance: int = 9) -> Hand:
    """Make a server that is at link 9."""
    return Hand(FETCHING, state=stored(instance=instance, snapshot=snapshot), machine=Dictionary())


def behind() -> Hand:
    """Make a server C that is at link 1."""
    return Hand(FETCHING, uid="C", state=stored("C"), machine=Dictionary())


def part_of(outbox: Outbox) -> SnapshotPart:
    """Return the one message of *outbox*, a part."""
    ((_, part),) = sent(outbox)
    assert isinstance(part, SnapshotPart)
    return part


def fetch_of(outbox: Outbox) -> FetchPart:
    """Return the one message of *outbox*, which asks for a part."""
    ((_, fetch),) = sent(outbox)
    assert isinstance(fetch, FetchPart)
    return fetch


def first_part(helper: Hand) -> SnapshotPart:
    """Return what *helper* says to C, which is at link 1."""
    return part_of(helper.receive(Sync(votes_from=0), sender="C", instance=1))


def hand_over(helper: Hand, receiver: Hand, part: SnapshotPart) -> Outbox:
    """Carry parts and questions from one to the other until all parts are there."""
    outbox = Outbox()
    for _ in range(1_000):
        outbox = receiver.receive(part, sender="A", instance=helper.value.instance)
        if part.is_last:
            return outbox
        asked = fetch_of(outbox)
        part = part_of(helper.receive(asked, sender="C", instance=receiver.value.instance))
    raise AssertionError("the parts have no end")


# ------------------------------------------------------------------------------------------ helping


def test_a_small_state_is_sent_whole() -> None:
    """One message is the simplest way, where it is enough."""
    small = Snapshot(value=Map({"key": "x"}))

    outbox = helping(small).receive(Sync(votes_from=0), instance=1)

    assert sent(outbox) == [("B", CatchUp(founding=FOUNDING, snapshot=small))]


@pytest.mark.parametrize("value", ["x" * 10_000, Map({"key": "x" * 10_000}), ("x" * 10_000,)])
def test_a_state_without_several_entries_is_sent_whole(value: object) -> None:
    """One value cannot be cut."""
    outbox = helping(Snapshot(value=value)).receive(Sync(votes_from=0), instance=1)

    assert [type(message) for _, message in sent(outbox)] == [CatchUp]


def test_part_0_holds_everything_but_the_entries() -> None:
    """The receiver asks for the rest, part by part."""
    helper = helping()

    outbox = helper.receive(Sync(votes_from=0), sender="C", instance=1)

    head = Snapshot(value=Map(), sessions=SESSIONS, forgotten_before=3, master=MASTER_A)
    assert part_of(outbox) == SnapshotPart(
        founding=FOUNDING, at=9, number=0, is_last=False, snapshot=head
    )
    assert timers(outbox) == {Timer.PINNED: parts.PINNED_TRIES * 1.0, parts.OFFER: 1.0}


def test_the_parts_add_up_to_the_state_and_are_short() -> None:
    """Each entry is in one of them; a part ends with the entry that makes it long enough."""
    helper = helping()
    first_part(helper)

    entries: list[str] = []
    part = None
    for number in range(1, 100):
        part = part_of(helper.receive(FetchPart(at=9, number=number), sender="C", instance=1))
        entries += part.snapshot.value
        length = transfer.characters_of_state(part.snapshot.value)
        assert length <= PART_CHARACTERS + 200
        if part.is_last:
            break

    assert part is not None
    assert part.is_last
    assert part.number >= len(STATE) * 100 // PART_CHARACTERS
    assert sorted(entries) == sorted(STATE)


def test_any_part_can_be_asked_for_again() -> None:
    """What was lost, on the way there or back, is the same the second time."""
    helper = helping()
    first_part(helper)
    asked = [FetchPart(at=9, number=number) for number in (1, 2, 3, 1, 3)]

    told = [part_of(helper.receive(each, sender="C", instance=1)) for each in asked]

    assert told[0] == told[3]
    assert told[2] == told[4]
    assert told[0] != told[1]


def test_a_part_beyond_the_last_is_not_sent() -> None:
    """Silence, for a question that nobody in his senses asks."""
    helper = helping()
    first_part(helper)

    assert sent(helper.receive(FetchPart(at=9, number=1_000), sender="C", instance=1)) == []


def test_the_outgoing_snapshot_does_not_change() -> None:
    """What is decided meanwhile is not in it."""
    helper = helping()
    receiver = behind()
    first = first_part(helper)
    helper.decide(LINK)

    hand_over(helper, receiver, first)

    assert receiver.state.snapshot == SNAPSHOT


def test_links_after_the_snapshot_are_kept_for_its_receiver(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """However many they are, as long as they are not longer than the snapshot itself."""
    monkeypatch.setattr(replay.Replaying, "kept_links_max", 2)
    helper, receiver = helping(), behind()
    first = first_part(helper)
    for n in range(5):
        helper.decide(
            link_of(Update(request_id=RequestID("c", n), command=("SET", "n", str(n)), since=9))
        )
    hand_over(helper, receiver, first)

    outbox = helper.receive(Sync(votes_from=0), sender="C", instance=9)

    ((_, told),) = sent(outbox)
    assert isinstance(told, Decided)
    assert [link.number for link in told.links] == [9, 10, 11, 12, 13]


def test_an_unrequested_snapshot_is_released() -> None:
    """And with it what has changed since; whoever asks later gets the newest one."""
    helper = helping()
    first_part(helper)
    helper.decide(LINK)
    helper.timeout(Timer.PINNED)

    outbox = helper.receive(FetchPart(at=9, number=1), sender="C", instance=1)

    assert (part_of(outbox).at, part_of(outbox).number) == (10, 0)


def test_a_snapshot_is_released_without_progress() -> None:
    """A part may be too long to be sent; whoever asks for it again and again gets a newer state."""
    helper = helping()
    first_part(helper)
    fetch = FetchPart(at=9, number=1)

    assert Timer.PINNED in timers(helper.receive(fetch, sender="C", instance=1))
    for _ in range(3):
        for again in (fetch, Sync(votes_from=0)):
            assert Timer.PINNED not in timers(helper.receive(again, sender="C", instance=1))
    assert Timer.PINNED in timers(helper.receive(fetch, sender="B", instance=1))
    helper.decide(LINK)
    helper.timeout(Timer.PINNED)

    assert first_part(helper).at == 10


def test_a_server_that_ignores_offers_gets_the_whole_state() -> None:
    """A plain server knows no parts. It may take longer to ask than a snapshot is held."""
    helper = helping()
    for _ in range(parts.OFFERS_MAX):
        first_part(helper)
        helper.timeout(Timer.PINNED)

    ((_, told),) = sent(helper.receive(Sync(votes_from=0), sender="C", instance=1))

    assert isinstance(told, CatchUp)
    assert first_part(helper).number == 0


def test_a_state_too_large_for_a_message_is_never_sent_whole(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A busy server may take long to ask for part 1; to try would keep the helper busy, too."""
    monkeypatch.setattr("multipaxos.speed.transfer.WHOLE_CHARACTERS_MAX", 10)
    helper = helping()

    for _ in range(parts.OFFERS_MAX + 2):
        assert first_part(helper).number == 0
        helper.timeout(Timer.PINNED)


def test_a_receiver_that_advanced_gets_new_offers() -> None:
    """Part 0 may have been lost a few times; it has learned a link since, so it is there."""
    helper = helping()
    for _ in range(parts.OFFERS_MAX):
        first_part(helper)

    outbox = helper.receive(Sync(votes_from=0), sender="C", instance=2)

    assert part_of(outbox).number == 0


def test_two_receivers_share_one_snapshot() -> None:
    """The same parts serve both."""
    helper = helping()
    first = first_part(helper)
    helper.decide(LINK)

    assert part_of(helper.receive(Sync(votes_from=0), sender="B", instance=1)) == first


def test_a_receiver_beyond_the_snapshot_gets_a_newer_one() -> None:
    """It needs what came since."""
    helper = helping()
    first_part(helper)
    helper.value.install(20, FOUNDING, SNAPSHOT)
    helper.value.take_outbox()

    assert part_of(helper.receive(Sync(votes_from=0), sender="B", instance=15)).at == 20


# ------------------------------------------------------------------------------------- being helped


def test_parts_are_requested_one_by_one() -> None:
    """The next one when one has come; the receiver sets the pace."""
    helper, receiver = helping(), behind()

    outbox = receiver.receive(first_part(helper), sender="A", instance=9)

    assert sent(outbox) == [("A", FetchPart(at=9, number=1))]
    assert timers(outbox) == {Timer.PART: 1.0}


def test_all_parts_make_a_snapshot() -> None:
    """Then, and not before, it is taken: as if it had come in one message."""
    helper, receiver = helping(), behind()

    outbox = hand_over(helper, receiver, first_part(helper))

    assert receiver.state == stored("C", instance=9, snapshot=SNAPSHOT)
    assert outbox.save is not None
    assert timers(outbox)[Timer.PART] is None


def test_a_partial_snapshot_is_not_installed() -> None:
    """A crash in the midst leaves the server where it was."""
    helper, receiver = helping(), behind()
    asked = fetch_of(receiver.receive(first_part(helper), sender="A", instance=9))

    outbox = receiver.receive(part_of(helper.receive(asked, instance=1)), sender="A", instance=9)

    assert outbox.save is None
    assert receiver.state == stored("C")


def test_the_later_links_are_requested_after_the_last_part() -> None:
    """The helper has gone on, and is asked at once."""
    helper, receiver = helping(), behind()
    first = first_part(helper)
    helper.decide(LINK)

    outbox = hand_over(helper, receiver, first)

    assert sent(outbox) == [("A", Sync(votes_from=0))]
    assert outbox.send[0].instance == 9


def test_a_missing_part_is_requested_again() -> None:
    """After a while, and not from the beginning."""
    helper, receiver = helping(), behind()
    asked = fetch_of(receiver.receive(first_part(helper), sender="A", instance=9))
    second = fetch_of(
        receiver.receive(part_of(helper.receive(asked, instance=1)), sender="A", instance=9)
    )

    outbox = receiver.timeout(Timer.PART)

    assert sent(outbox) == [("A", second)]
    assert timers(outbox) == {Timer.PART: 1.0}


def test_a_duplicate_part_counts_once() -> None:
    """Neither are its entries taken twice, nor is the next part asked for twice."""
    helper, receiver = helping(), behind()
    first = first_part(helper)
    asked = fetch_of(receiver.receive(first, sender="A", instance=9))
    part = part_of(helper.receive(asked, instance=1))
    receiver.receive(part, sender="A", instance=9)

    assert receiver.receive(part, sender="A", instance=9) == Outbox()
    assert receiver.receive(first, sender="A", instance=9) == Outbox()


def test_the_receiver_gives_up_on_a_silent_helper() -> None:
    """Somebody is asked for help anew."""
    helper, receiver = helping(), behind()
    receiver.receive(first_part(helper), sender="A", instance=9)

    for _ in range(parts.TRIES_MAX - 1):
        assert fetch_of(receiver.timeout(Timer.PART)).number == 1
    outbox = receiver.timeout(Timer.PART)

    assert [message for _, message in sent(outbox)] == [Sync(votes_from=0)]


def test_a_restarted_helper_restarts_the_transfer() -> None:
    """It holds no snapshot any more; the receiver drops what it has of the old one."""
    helper, receiver = helping(), behind()
    asked = fetch_of(receiver.receive(first_part(helper), sender="A", instance=9))
    receiver.receive(part_of(helper.receive(asked, instance=1)), sender="A", instance=9)
    other_state = STATE.set("new", "y")
    another = helping(Snapshot(value=other_state), instance=12)

    again = fetch_of(receiver.timeout(Timer.PART))
    hand_over(another, receiver, part_of(another.receive(again, sender="C", instance=1)))

    assert receiver.state.snapshot == Snapshot(value=other_state)
    assert receiver.state.instance == 12


def test_other_helpers_are_ignored_during_a_transfer() -> None:
    """What would they do but send the same."""
    helper, receiver = helping(), behind()
    first = first_part(helper)
    receiver.receive(first, sender="A", instance=9)

    asked = receiver.receive(Sync(votes_from=0), sender="B", instance=9)
    heard = receiver.receive(first, sender="B", instance=9)

    assert (asked, heard) == (Outbox(), Outbox())


def test_a_transfer_ends_when_the_receiver_passes_its_link() -> None:
    """Another way was faster: late parts change nothing."""
    helper, receiver = helping(), behind()
    asked = fetch_of(receiver.receive(first_part(helper), sender="A", instance=9))
    receiver.catch_up(10, SNAPSHOT)

    outbox = receiver.receive(part_of(helper.receive(asked, instance=1)), sender="A", instance=9)

    assert sent(outbox) == []
    assert sent(receiver.timeout(Timer.PART)) == []
    assert receiver.state.instance == 10


@pytest.mark.parametrize(
    "entries",
    [
        pytest.param(Map(), id="none"),
        pytest.param(Map({"key-000": "x"}), id="one that was there before"),
        pytest.param("x", id="no entries"),
    ],
)
def test_an_implausible_part_is_refused(entries: object) -> None:
    """Each brings entries that were not there: so nobody is kept busy for ever."""
    receiver = behind()
    head = Snapshot(value=Map())

    def receive(number: int, value: object) -> Outbox:
        part = SnapshotPart(
            founding=FOUNDING,
            at=9,
            number=number,
            is_last=False,
            snapshot=head if number == 0 else Snapshot(value=value),
        )
        return receiver.receive(part, sender="A", instance=9)

    receive(0, None)
    receive(1, Map({"key-000": "x"}))

    assert receive(2, entries) == Outbox()


def test_parts_pass_the_same_checks_as_a_catch_up() -> None:
    """Another link 0, or a jump too far, is refused when all is there."""
    helper = helping()
    other = Founding(chain_id="chain-2", machine_kind="dictionary", founders=())
    first = first_part(helper)

    receiver = behind()
    outbox = Outbox()
    part = first
    while True:
        forged = SnapshotPart(
            founding=other,
            at=9,
            number=part.number,
            is_last=part.is_last,
            snapshot=part.snapshot,
        )
        outbox = receiver.receive(forged, sender="A", instance=9)
        if part.is_last:
            break
        part = part_of(helper.receive(fetch_of(outbox), sender="C", instance=1))

    assert refusals(outbox) == ["it tells of another link 0"]
    assert sent(outbox) == [], "all of it would come again, and be refused again"
    assert receiver.state == stored("C")


# ------------------------------------------------------------------------------------- in a cluster


def filled(
    *, seed: int, weather: NetworkModel = CALM, master: bool = False, keys: int = 60
) -> SimulatedCluster:
    """Return a cluster whose C has missed all of a large dictionary, and more than is kept."""
    cluster = SimulatedCluster(
        seed=seed,
        founded=True,
        machine=Dictionary(),
        strategies=MASTER if master else PLAIN,
        weather=weather,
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


def has_all(cluster: SimulatedCluster, uid: str = "C", keys: int = 60) -> bool:
    """Tell whether *uid* has the whole dictionary."""
    return len(cluster.servers[uid].replica.snapshot.value) >= keys


@pytest.mark.uncounted
@pytest.mark.parametrize("master", [False, True], ids=["plain", "master"])
def test_a_server_that_was_away_for_long_fetches_a_large_state(
    master: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """And is in step with the others after it, who have decided more meanwhile."""
    monkeypatch.setattr(replay.Replaying, "kept_links_max", 2)
    cluster = filled(seed=1, master=master)
    since = cluster.time.now

    cluster.restart("C")
    for n in range(20):
        cluster.submit("A", ("SET", f"new-{n}", "y"))
        cluster.run_for(0.005)
    cluster.run_for(2.0)

    assert has_all(cluster, keys=80)
    assert len(set(instances(cluster))) == 1
    counted = messages(cluster, since=since)
    assert counted["SnapshotPart"] >= 60 * 200 // PART_CHARACTERS
    assert counted["CatchUp"] == 0
    assert counted["Decided"] > 0
    assert len(traced(cluster, "caught up", server="C", since=since)) == 1


@pytest.mark.uncounted
@pytest.mark.parametrize("master", [False, True], ids=["plain", "master"])
@pytest.mark.parametrize("loses_power", [False, True])
def test_a_fetched_state_is_saved_in_the_background(
    master: bool, loses_power: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server tells no peer of it until that is done, and fetches it again after a power cut."""
    monkeypatch.setattr(replay.Replaying, "kept_links_max", 2)
    cluster = filled(seed=1, master=master)
    server = cluster.servers["C"]
    cluster.restart("C")
    assert cluster.run_until(lambda: bool(vars(server.replica)["incoming"]), limit_seconds=9.0)
    server.disk.save_seconds = 3 * PATIENCE_SECONDS
    assert cluster.run_until(lambda: has_all(cluster), limit_seconds=9.0)
    server.disk.save_seconds, since = 0.0, cluster.time.now

    cluster.submit("A", ("SET", "new", "y"))
    cluster.run_for(2 * PATIENCE_SECONDS)

    assert server.driver is not None
    assert server.driver.is_saving
    assert not traced(cluster, "sent", server="C", since=since + 1e-6)
    if loses_power:
        cluster.fail_power("C")
        cluster.restart("C")
        assert not has_all(cluster)
    cluster.run_for(5.0)
    assert has_all(cluster, keys=61)
    assert len(set(instances(cluster))) == 1


@pytest.mark.uncounted
@pytest.mark.parametrize("seed", range(6))
def test_a_transfer_survives_loss_duplicates_and_the_helpers_crash(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What is lost is asked for again; who has died is not waited for."""
    monkeypatch.setattr(replay.Replaying, "kept_links_max", 2)
    cluster = filled(seed=seed)
    cluster.network.weather = ROUGH
    cluster.restart("C")
    assert cluster.run_until(
        lambda: any(
            kind_of(e) == "SnapshotPart" and e.fields["message"]["number"] > 1
            for e in traced(cluster, "delivered", server="C")
        ),
        limit_seconds=60.0,
    )
    helper = next(
        e.fields["sender"]
        for e in traced(cluster, "delivered", server="C")
        if kind_of(e) == "SnapshotPart"
    )
    assert isinstance(helper, str)
    cluster.crash(helper)
    cluster.run_for(5.0)
    cluster.restart(helper)

    assert cluster.run_until(lambda: has_all(cluster), limit_seconds=120.0)


def test_a_receiver_that_crashes_mid_transfer_starts_over() -> None:
    """It took nothing of what had come, and the helper still holds its snapshot."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(replay.Replaying, "kept_links_max", 2)
        cluster = filled(seed=3)
        cluster.restart("C")
        assert cluster.run_until(
            lambda: (
                len(
                    [
                        e
                        for e in traced(cluster, "delivered", server="C")
                        if kind_of(e) == "SnapshotPart"
                    ]
                )
                > 2
            ),
            limit_seconds=10.0,
        )
        cluster.crash("C")
        cluster.run_for(1.0)

        cluster.restart("C")

        assert cluster.run_until(lambda: has_all(cluster), limit_seconds=30.0)


def test_the_settings_bound_how_long_a_snapshot_is_held() -> None:
    """Longer than the receiver goes on asking, so that a pause does not cost a beginning."""
    assert parts.PINNED_TRIES > parts.TRIES_MAX
    assert Settings().retransmit_seconds * parts.PINNED_TRIES < 60


# --------------------------------------------------------------------------------- what comes late


def test_a_request_from_a_server_that_is_not_behind_is_ignored() -> None:
    """The transfer that it belongs to is over on both sides."""
    helper = helping()

    outbox = helper.receive(FetchPart(at=9, number=1), sender="C", instance=9)

    assert sent(outbox) == []


def test_a_late_part_begins_no_transfer() -> None:
    """Only part 0 tells what the rest is part of."""
    helper, receiver = helping(), behind()
    first = first_part(helper)
    asked = fetch_of(receiver.receive(first, sender="A", instance=9))
    later = part_of(helper.receive(asked, sender="C", instance=1))
    stranger = behind()

    outbox = stranger.receive(later, sender="A", instance=9)

    assert sent(outbox) == []
    assert stranger.value.instance == 1


def test_parts_carry_any_kind_of_state() -> None:
    """A machine of one's own may keep lists, numbers and maps under its keys."""
    item = ("x" * 500, Map({"k": 5}), None)
    state = Map({f"{n}-same-end": item for n in range(20)})

    helper = helping(Snapshot(value=state))
    receiver = behind()
    hand_over(helper, receiver, first_part(helper))

    assert receiver.value.instance == 9
    assert receiver.value.snapshot.value == state


# ----------------------------------------------------------------------------------- slow machines


def test_a_slow_receiver_gets_the_snapshot_in_the_end() -> None:
    """On a starved machine each request for a part comes 40 s after the previous part left."""
    helper, receiver = helping(), behind()
    outbox = helper.receive(Sync(votes_from=0), sender="C", instance=1)

    for _ in range(20):
        asked = receiver.receive(part_of(outbox), sender="A", instance=helper.value.instance)
        if part_of(outbox).is_last:
            break
        if (timers(outbox)[Timer.PINNED] or 0) < 40:
            helper.timeout(Timer.PINNED)
        fetch = fetch_of(asked if asked.send else receiver.timeout(Timer.PART))
        outbox = helper.receive(fetch, sender="C", instance=1)

    assert receiver.state.snapshot == SNAPSHOT


def test_a_slow_helper_completes_the_transfer_in_the_end() -> None:
    """On a starved machine each part comes 12 s after the request for it."""
    helper, receiver = helping(), behind()
    part = first_part(helper)

    for _ in range(20):
        asked = receiver.receive(part, sender="A", instance=9)
        if part.is_last:
            break
        if asked.send:
            for _ in range(12):
                receiver.timeout(Timer.PART)
            part = part_of(helper.receive(fetch_of(asked), sender="C", instance=1))
        else:
            part = first_part(helper)

    assert receiver.state.snapshot == SNAPSHOT


def test_longer_timeouts_are_bounded_and_reset_after_a_transfer() -> None:
    """One slow transfer does not make a server hold snapshots for ever."""
    helper = helping()
    first = first_part(helper)

    held = []
    for _ in range(5):
        helper.timeout(Timer.PINNED)
        late = helper.receive(FetchPart(at=9, number=1), sender="C", instance=1)
        held.append(timers(late)[Timer.PINNED])
    hand_over(helper, behind(), first)

    assert held == [30, 60, 120, 240, 240]
    assert timers(helper.receive(Sync(votes_from=0), instance=1))[Timer.PINNED] == 15


def test_a_server_without_parts_catches_up_in_an_idle_cluster() -> None:
    """The helper's reminders are enough: it need not wait for its own periodic Sync."""
    helper = helping()
    plain = Hand(compose(["sync"]), uid="C", state=stored("C"), machine=Dictionary())
    outbox = helper.receive(Sync(votes_from=0), sender="C", instance=1)

    for _ in range(parts.OFFERS_MAX):
        assert timers(outbox)[parts.OFFER] == 1.0
        sync = Sync(votes_from=0)
        assert sent(helper.timeout(parts.OFFER)) == [("C", sync)]
        assert sent(plain.receive(sync, sender="A", instance=9)) == [("A", sync)]
        outbox = helper.receive(sync, sender="C", instance=1)
        plain.timeout(Timer.CATCH_UP)
    plain.receive(outbox.send[0].message, sender="A", instance=9)

    assert plain.state.snapshot == SNAPSHOT
    assert sent(helper.timeout(parts.OFFER)) == []


def test_a_server_that_is_no_member_is_reminded_too() -> None:
    """Without parts, it would ask one helper often enough only after minutes."""
    helper = helping()
    helper.receive(Sync(votes_from=0), sender="D", instance=1)

    assert sent(helper.timeout(parts.OFFER)) == [("D", Sync(votes_from=0))]


# ------------------------------------------------------------------------------- very large states


@pytest.mark.parametrize("name", ["key-{}", "{}:name", "{:b}"])
def test_a_very_large_state_is_cut_in_steps_and_in_the_same_order(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The helper serves others in between, and can continue what an older version began."""
    monkeypatch.setattr(transfer, "STEP_ENTRIES", 8)
    state = Map({name.format(n): "x" * 500 for n in range(42)})
    helper = helping(Snapshot(value=state))
    part = first_part(helper)

    found, steps = [], []
    while not part.is_last:
        outbox = helper.receive(FetchPart(at=9, number=part.number + 1), sender="C", instance=1)
        steps.append(1)
        while not outbox.send:
            assert timers(outbox).keys() == {parts.CUT, Timer.PINNED}
            outbox = helper.timeout(parts.CUT)
            steps[-1] += 1
        part = part_of(outbox)
        found.append(dict(part.snapshot.value))
        assert sent(helper.timeout(parts.CUT)) == []

    keys = sorted(state, key=lambda key: (key[-2:], key))
    assert found == [{key: state[key] for key in keys[n : n + 4]} for n in range(0, 42, 4)]
    assert steps == [6] + [1] * 10


def test_a_released_snapshot_is_cut_no_further(monkeypatch: pytest.MonkeyPatch) -> None:
    """The request that waited for it gets no answer."""
    monkeypatch.setattr(transfer, "STEP_ENTRIES", 8)
    helper = helping()
    first_part(helper)
    helper.receive(FetchPart(at=9, number=1), sender="C", instance=1)

    helper.timeout(Timer.PINNED)

    assert helper.timeout(parts.CUT) == Outbox()


def test_a_receiver_reuses_exactly_the_entries_that_did_not_change() -> None:
    """They take no memory twice. Removed entries go, and 1 is not mistaken for True."""
    unchanged = {key: text.encode().decode() for key, text in STATE.items()}
    old = Map[str, object](unchanged).update(gone="x", changed="old", equal=(1,), none=None)
    new = Map[str, object](STATE).update(added=None, changed="new", equal=(True,), none=None)
    helper = helping(Snapshot(value=new))
    state = stored("C", snapshot=Snapshot(value=old))
    receiver = Hand(FETCHING, uid="C", state=state, machine=Dictionary())

    hand_over(helper, receiver, first_part(helper))

    value = receiver.state.snapshot.value
    assert value == new
    assert value["equal"][0] is True
    assert all(value[key] is old[key] is not new[key] for key in STATE)
    assert old["gone"] == "x"


def test_an_unchanged_entry_that_comes_twice_is_refused() -> None:
    """The receiver's old state does not hide a repetition."""
    incoming = transfer.IncomingSnapshot(9, "A", FOUNDING, Snapshot(value=Map()), STATE)

    assert [incoming.add(STATE), incoming.add(STATE)] == [True, False]


@pytest.mark.parametrize("entries, help_kind", [(100, Decided), (5, CatchUp)])
def test_a_larger_state_keeps_more_links(
    entries: int, help_kind: type, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The more a snapshot costs, the longer the missed links are the cheaper help."""
    monkeypatch.setattr(replay, "KEPT_CHARACTERS_MAX", 10)
    helper = helping(Snapshot(value=Map({str(n): "x" for n in range(entries)})))
    helper.decide(LINK)

    outbox = helper.receive(Sync(votes_from=0), sender="C", instance=9)

    assert [type(message) for _, message in sent(outbox)] == [help_kind]


@pytest.mark.parametrize("words, is_kept", [(["x" * 500], True), (["x"] * 500, False)])
def test_many_short_words_count_for_the_memory_that_they_take(
    words: list[str], is_kept: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Counted by their characters alone, the links of a bulk load would keep a hundred MB."""
    monkeypatch.setattr(replay, "KEPT_CHARACTERS_MAX", 1000)
    helper = helping()
    helper.decide(link_of(Update(request_id=RequestID("c", 1), command=("DEL", *words), since=9)))

    outbox = helper.receive(Sync(votes_from=0), sender="C", instance=9)

    assert ([type(message) for _, message in sent(outbox)] == [Decided]) is is_kept


def test_a_link_too_long_to_keep_does_not_stop_a_helper(monkeypatch: pytest.MonkeyPatch) -> None:
    """It leaves no link at all, while a snapshot is held."""
    monkeypatch.setattr(replay, "KEPT_CHARACTERS_MAX", 10)
    helper = helping()
    first_part(helper)
    command = ("SET", "long", "x" * 10_000)

    helper.decide(link_of(Update(request_id=RequestID("c", 1), command=command, since=9)))

    assert helper.value.instance == 10


@pytest.mark.parametrize("part_characters, keys", [(10, ["a"]), (11, ["a", "b"])])
def test_a_part_ends_with_the_entry_that_fills_it(part_characters: int, keys: list[str]) -> None:
    """Each entry here counts ten. A sender that was upgraded must cut at the same places."""
    snapshot = Snapshot(value=Map(dict.fromkeys("abc", "x")))
    outgoing = transfer.OutgoingSnapshot(9, snapshot, part_characters)

    assert outgoing.prepare(1)
    part = outgoing.part(1)

    assert part is not None
    assert sorted(part[0].value) == keys


def test_an_unchanged_entry_with_an_expiry_is_kept_only_once() -> None:
    """The new state shares it with the old one."""
    old, sent_again = (Map(key=("x", end)) for end in (5, 5))
    incoming = transfer.IncomingSnapshot(9, "A", FOUNDING, Snapshot(value=Map()), old)

    incoming.add(sent_again)

    assert incoming.finish().value["key"] is old["key"] is not sent_again["key"]


@pytest.mark.parametrize("enough, counted", [(None, 58), (19, 28), (20, 38)])
def test_measuring_a_state_stops_above_what_is_enough(enough: int | None, counted: int) -> None:
    """A server must not walk a million entries to learn that they need several parts."""
    assert transfer.characters_of_state(("ab",) * 5, enough=enough) == counted
