"""Tests the commands of scenario scripts that control message delivery, faults and quorums."""

import pytest

from multipaxos.instruments.simulation.manual_network import NoSuchMessageError
from multipaxos.instruments.simulation.stage import BadCommandError, Stage
from multipaxos.instruments.simulation.stage.truncation import truncate_script


def run_script(*commands: str) -> Stage:
    stage = Stage()
    for command in commands:
        stage.perform(command)
    return stage


def message_events(stage: Stage, *event_kinds: str) -> list[tuple[str, object]]:
    """Return the kind and message number of each event of *event_kinds*."""
    return [(e.kind, e.fields["id"]) for e in stage.events if e.kind in event_kinds]


def in_flight(stage: Stage) -> list[int]:
    """Return the numbers of the undelivered messages."""
    return [stage.delivery.number(envelope) for envelope in stage.delivery.undelivered()]


def test_a_message_can_be_delivered_dropped_or_duplicated_by_number() -> None:
    stage = run_script("propose A x")
    first, second = in_flight(stage)

    stage.perform(f"duplicate #{second}")
    stage.perform(f"drop #{first}")
    stage.perform(f"deliver #{second}, #{second}")

    assert ("dropped", first) in message_events(stage, "dropped")
    assert message_events(stage, "delivered") == [("delivered", second), ("delivered", second)]


def test_a_number_that_is_not_in_flight_is_refused() -> None:
    stage = run_script("propose A x")

    with pytest.raises(NoSuchMessageError, match="no message #999 is in flight; in flight: #"):
        stage.perform("deliver #999")


def test_automatic_delivery_can_be_suspended_and_resumed() -> None:
    stage = run_script("automatic", "propose A x", "hold")
    held = in_flight(stage)
    stage.perform("advance 100ms")
    waited = message_events(stage, "delivered")

    stage.perform(f"drop #{held[0]}")
    stage.perform("flow")
    stage.perform("advance 5s")

    assert waited == []
    assert {number for _, number in message_events(stage, "delivered")} >= set(held[1:])
    assert ("delivered", held[0]) not in message_events(stage, "delivered")
    assert stage.cluster.invariants.chosen.keys() >= {1}


def test_messages_can_be_selected_by_number_during_automatic_delivery() -> None:
    stage = run_script("automatic", "propose A x")
    first, second, *_ = [
        stage.delivery.number(e) for e in stage.delivery.undelivered() if e.sender == "A"
    ]

    stage.perform(f"deliver #{first}")
    stage.perform(f"duplicate #{second}")
    stage.perform(f"drop #{second}")
    stage.perform(f"delay #{second} 2s")
    early = message_events(stage, "delivered", "dropped", "duplicated")
    stage.perform("advance 1900ms")
    before = ("delivered", second) in message_events(stage, "delivered")
    stage.perform("advance 200ms")

    assert early == [("delivered", first), ("duplicated", second), ("dropped", second)]
    assert not before
    assert ("delivered", second) in message_events(stage, "delivered")
    assert stage.cluster.network.in_flight >= 0


def test_a_held_message_that_is_delayed_arrives_when_time_passes() -> None:
    stage = run_script("propose A x")
    number = in_flight(stage)[0]

    stage.perform(f"delay #{number} 500ms")
    stage.perform("advance 499ms")
    before = message_events(stage, "delivered")
    stage.perform("advance 1ms")

    assert before == []
    assert message_events(stage, "delivered") == [("delivered", number)]


@pytest.mark.slow
def test_random_faults_in_a_script_are_seeded_and_end_on_time() -> None:
    # For 10 s, 2 clients send 4 requests a second to a cluster with a master.
    script = ("seed 5", "master", "faults cruel 10s", "clients 2 4 10s", "advance 20s")

    stage = run_script(*script)
    again = run_script(*script)
    other = run_script("seed 4", *script[1:])

    assert stage.events == again.events
    assert stage.events != other.events
    assert {e.kind for e in stage.events} >= {"crashed", "dropped", "chosen", "returned"}
    assert len(stage.cluster.live()) == len(stage.setup.servers)


def test_a_run_with_an_injected_bug_continues_after_a_violation() -> None:
    stage = run_script(
        "bug forgetful-acceptor",
        "propose A x",
        "propose B y",
        "deliver A->C Prepare, B->C Prepare, C->A Promise, C->B Promise",
        "deliver A->C Accept, B->C Accept",
    )

    broken = [event.fields["name"] for event in stage.events if event.kind == "violated"]
    chosen = [event.fields["value"] for event in stage.events if event.kind == "chosen"]

    assert broken[0] == "I8 SavedBeforeSent"  # An invariant's number and name.
    assert "I1 Agreement" in broken
    assert len(chosen) == 2
    assert len(broken) == len(set(broken))


def test_only_a_script_with_an_injected_bug_tolerates_violations() -> None:
    assert not run_script("propose A x").cluster.tolerant
    # With this bug, a proposer ignores the accepted values that promises report.
    assert run_script("bug own-value", "propose A x").cluster.tolerant


@pytest.mark.parametrize("event_index", range(0, 120, 7))
def test_a_script_can_be_truncated_at_any_event(event_index: int) -> None:
    stage = run_script("automatic", "seed 5", "propose A x", "propose B y", "advance 3s", "read A")
    at = min(event_index, len(stage.events))

    truncated = truncate_script(stage, at)
    short = run_script(*truncated.commands)

    assert len(short.events) == truncated.events >= at
    assert short.events == stage.events[: len(short.events)]
    assert len(short.events) - at < 25


def test_a_command_of_several_deliveries_can_be_truncated_between_them() -> None:
    stage = run_script("propose A x", "deliver all")
    all_events = stage.steps_taken[-1].events
    middle = next(s.events for s in stage.steps_taken if s.command.startswith("deliver #"))

    assert truncate_script(stage, all_events).commands == ("propose A x", "deliver all")
    first, second, *_ = truncate_script(stage, middle).commands
    assert first == "propose A x"
    assert second.startswith("deliver #")


def test_a_script_can_set_the_quorum_sizes() -> None:
    """With three promises and one acceptance, the proposer's own acceptance decides."""
    stage = run_script(
        "quorums 3 1", "propose A x", "deliver A->B Prepare, A->C Prepare", "deliver B->A *"
    )
    early = dict(stage.cluster.invariants.chosen)

    stage.perform("deliver C->A Promise")

    assert 1 not in early
    assert stage.cluster.invariants.chosen[1].acceptors == ("A",)


def test_quorums_that_need_not_intersect_are_refused_before_anything_happens() -> None:
    stage = run_script("quorums 1 2")

    with pytest.raises(BadCommandError, match="their sum must exceed the acceptors"):
        stage.perform("propose A x")

    stage.perform("quorums 2 2")
    stage.perform("propose A x")
    assert stage.events


@pytest.mark.parametrize(
    "command, error_pattern",
    [
        ("quorums 3", "write: quorums PROMISES ACCEPTANCES"),
        ("quorums 3 x", "a quorum's size is a whole number from 1 to 9"),
        ("seed -1", "a seed is a whole number from 0"),
        ("seed x", "a seed is a whole number from 0"),
        ("bug lunch", "lunch"),
        ("faults wild 3s", "write: faults LEVEL 20s; levels: "),
        ("faults rough 1e9s", "random faults and clients last at most 600 s"),
        ("clients 3", "write: clients COUNT REQUESTS-A-SECOND 20s"),
        ("clients 99 1 3s", "the number of clients is a whole number from 1 to 20"),
        ("clients 3 1000 60s", "clients make at most 5,000 requests"),
        ("clients 3 0 3s", "requests a second are above 0"),
        ("servers A B C D E F G H I J", "there are at most 9 servers, not 10"),
        ("delay #1", "write: delay #12 500ms"),
        ("deliver #x", "the number of a message is a whole number"),
        ("hold now", "nothing may follow here"),
        ("steps many", "the number of steps is a whole number"),
        ("advance -3s", "is in the past"),
        ("set queue_max 3.7", "queue_max is a whole number, not '3.7'"),
        ("set queue_max 1e400", "'1e400' is not a number"),
        ("block A->A", "what A tells itself never travels: name two servers"),
        ("partition A B | B C", "B is in two groups"),
        ("clock A 0", "a clock runs at a rate from 0.01 to 100"),
        ("propose A x as ann/-1", "the sequence of a request is a whole number"),
        # This would pause A when it reads its clock.
        ("stall A 1s at reading 0", "the number of a reading is a whole number"),
    ],
)
def test_a_bad_command_is_refused(command: str, error_pattern: str) -> None:
    with pytest.raises(BadCommandError, match=error_pattern):
        run_script(command)
