"""Tests of running and forking simulator scripts in the lab."""

from itertools import count

import pytest

from multipaxos.instruments.invariants.names import (
    INVARIANT_NAMES,
    LINEARIZABLE,
    PROGRESS,
    STEPS_ALLOWED,
)
from multipaxos.instruments.lab import script_runner
from multipaxos.instruments.lab.final_checks import CALLS_MAX
from multipaxos.instruments.lab.forking import fork
from multipaxos.instruments.lab.run_json import script_run_to_json
from multipaxos.instruments.lab.script import ScriptError
from multipaxos.instruments.lab.script_runner import RUN_SECONDS_MAX, run_script

AUTOMATIC_DELIVERY_SCRIPT = """\
# A run of two proposers.
# Why: they meet.
automatic
seed 5
propose A x
propose B y
# Now the network delivers.
advance 3s
read A
advance 1s
"""

UNCHECKED_INVARIANTS = (PROGRESS, STEPS_ALLOWED)
"""Liveness, and refinement of the formal specification."""


def event_kinds(script: str) -> list[str]:
    return [event.kind for event in run_script(script).stage.events]


def test_a_comment_above_a_command_is_its_caption() -> None:
    lines = run_script(AUTOMATIC_DELIVERY_SCRIPT).lines

    assert [line.caption for line in lines if line.caption] == ["Now the network delivers."]
    assert next(line for line in lines if line.caption).command == "advance 3s"
    assert lines[0].number == 3


def test_the_golden_trace_is_not_executed() -> None:
    assert event_kinds("propose A x\n----\n> propose A x\n") == event_kinds("propose A x\n")


def test_an_empty_script_starts_an_idle_cluster() -> None:
    assert "started" in event_kinds("")
    assert "started" in event_kinds("# Nothing yet.\nseed 3\n")


@pytest.mark.parametrize(
    "script, error_text",
    [
        ("jump", "line 1, jump: 'jump' is not a command"),
        ("# Why\n\npropose Z x", "line 3, propose Z x: 'Z' is not a server"),
        ("quorums 9 9", "line 1, quorums 9 9: a quorum has between 1 and 3 of the 3"),
        ("block A->A", "line 1, block A->A: what A tells itself never travels: name two servers"),
        ("deliver #7", "line 1, deliver #7: no message #7 is in flight"),
        ("propose A x\n" * 3000, "a script has at most 2,000 lines, and this one 3,000"),
        ("propose A " + "x" * 3000, "line 1: a line has at most 2,000 characters"),
        ("x" * 5_000_000, "a script has at most 4,000,000 characters"),
        ("# Why\nquorums 1 1\n", "line 2, quorums 1 1: 1 promises and 1 acceptances of 3"),
    ],
)
def test_an_invalid_script_gives_a_clear_error(script: str, error_text: str) -> None:
    with pytest.raises(ScriptError) as error:
        run_script(script)

    assert error_text in str(error.value)
    assert len(str(error.value)) < 2_000


@pytest.mark.parametrize(
    "script",
    [
        "propose A x\nadvance 1000000s",
        # Pause A at its first read of the clock.
        "stall A 1000000s at reading 1\npropose A x\nadvance 9s",
        "faults cruel 600s\nclients 20 9 500s\nadvance 600s",
    ],
)
def test_every_run_is_bounded(script: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The limits are lowered to a tenth to keep the test fast."""
    monkeypatch.setattr(script_runner, "EVENTS_MAX", script_runner.EVENTS_MAX // 10)
    monkeypatch.setattr(script_runner, "STEPS_MAX", script_runner.STEPS_MAX // 10)

    with pytest.raises(ScriptError, match=r"line \d, .*: the run is too long for the lab: "):
        run_script(script)


def test_a_run_that_times_out_gives_a_clear_error() -> None:
    ticks = count(0, RUN_SECONDS_MAX / 4)

    with pytest.raises(ScriptError, match="playing it takes more than 15 s"):
        run_script("propose A x\ndeliver all\n", clock=lambda: next(ticks))


def test_linearizability_is_checked_at_the_end() -> None:
    # The injected bug lets any server answer a read from its own state.
    script = """\
bug read-from-anybody
propose A x
deliver A->B Prepare, B->A Promise, A->B Accept, B->A Accepted
read C
deliver all
"""
    violations = [e.fields["name"] for e in run_script(script).stage.events if e.kind == "violated"]

    assert "I11 Linearizable" in violations


def test_a_run_with_too_many_requests_is_not_said_to_be_linearizable() -> None:
    few = run_script("faults none 5s\nclients 2 4 5s\nadvance 5s\n")
    many = run_script("faults none 20s\nclients 2 6 20s\nadvance 20s\n")

    assert len(few.stage.cluster.calls) <= CALLS_MAX < len(many.stage.cluster.calls)
    assert script_run_to_json(few)["judged"] == [
        name for name in INVARIANT_NAMES if name not in UNCHECKED_INVARIANTS
    ]
    assert script_run_to_json(many)["judged"] == [
        name for name in INVARIANT_NAMES if name not in (*UNCHECKED_INVARIANTS, LINEARIZABLE)
    ]


@pytest.mark.usefixtures("search_gives_up")  # The search is that of the linearizability checker.
def test_a_run_whose_search_gave_up_is_not_said_to_be_linearizable() -> None:
    run = script_run_to_json(run_script(AUTOMATIC_DELIVERY_SCRIPT))

    assert run["judged"] == [
        name for name in INVARIANT_NAMES if name not in (*UNCHECKED_INVARIANTS, LINEARIZABLE)
    ]
    assert "violated" not in {event["kind"] for event in run["events"]}


def test_a_fork_shares_its_past_and_then_diverges() -> None:
    run = run_script(AUTOMATIC_DELIVERY_SCRIPT)
    sent = [e for e in run.stage.events if e.kind == "sent" and e.fields["instance"] == 1]
    number = sent[0].fields["id"]
    event_count = run.stage.events.index(sent[0]) + 1

    forked = fork(
        AUTOMATIC_DELIVERY_SCRIPT,
        event_count=event_count,
        commands=[f"drop #{number}"],
        keep_duration=True,
    )

    events = forked.script_run.stage.events
    assert events[: forked.shared_event_count] == run.stage.events[: forked.shared_event_count]
    assert ("dropped", number) in [(e.kind, e.fields.get("id")) for e in events]
    assert forked.script_run.stage.cluster.time.now == pytest.approx(run.stage.cluster.time.now)
    assert "# Why: they meet." in forked.script_run.script


def test_a_fork_s_script_reproduces_the_fork() -> None:
    forked = fork(
        AUTOMATIC_DELIVERY_SCRIPT, event_count=60, commands=["crash B"], keep_duration=True
    ).script_run

    assert run_script(forked.script).stage.events == forked.stage.events


def test_linearizability_is_checked_at_the_end_of_a_fork() -> None:
    """Checking before the remaining time has passed would give another trace than the script."""
    script = "seed 861\nmaster\nbug resolved-at-once\nfaults calm 3s\nclients 2 4 3s\nadvance 3s\n"

    forked = fork(script, event_count=537, commands=[], keep_duration=True).script_run

    assert forked.stage.events[-1].fields["name"] == "I11 Linearizable"
    assert run_script(forked.script).stage.events == forked.stage.events


def test_a_fork_at_the_end_does_not_inherit_the_linearizability_verdict() -> None:
    script = (
        "bug read-from-anybody\npropose A x\ndeliver A->B Prepare, B->A Promise, A->B Accept, B->A "
        "Accepted\nread C\n"
    )
    events = run_script(script).stage.events
    assert events[-1].fields["name"] == "I11 Linearizable"

    forked = fork(script, event_count=len(events), commands=["crash C"], keep_duration=False)

    assert forked.shared_event_count == len(events) - 1
    assert (
        forked.script_run.stage.events[: forked.shared_event_count]
        == events[: forked.shared_event_count]
    )


@pytest.mark.parametrize("keep_duration", [True, False])
def test_a_fork_under_manual_delivery_does_not_advance_time(keep_duration: bool) -> None:
    script = "propose A x\ndeliver all\n"

    forked = fork(
        script, event_count=0, commands=["crash C"], keep_duration=keep_duration
    ).script_run

    assert "advance" not in forked.script
    assert forked.stage.events[-1].kind == "crashed"


# "flow" and "hold" turn automatic delivery on and off. "show" prints the servers' states.
@pytest.mark.parametrize(
    "command", ["delay #7 100ms", "flow", "hold", "crash B before save", "advance 1ms"]
)
def test_trailing_commands_without_events_are_kept(command: str) -> None:
    """Such a command affects later events, although the trace does not show it yet."""
    script = f"propose A x\n{command}\n"
    end = len(run_script(script).stage.events)
    assert end == len(run_script("propose A x\n").stage.events)

    forked = fork(script, event_count=end, commands=["show"], keep_duration=False).script_run

    assert forked.script.splitlines() == ["propose A x", command, "show  # by hand"]


def test_every_scenario_can_be_forked_anywhere(scenario_files: list[str]) -> None:
    for script in scenario_files:
        events = len(run_script(script).stage.events)
        for event_count in range(0, events, 101):
            forked = fork(script, event_count=event_count, commands=["show"], keep_duration=False)
            assert forked.shared_event_count >= event_count


@pytest.mark.parametrize(
    "event_count, commands, error_text",
    [
        (-1, [], "they count from 0"),
        (5, ["heal"] * 101, "at most 100 commands"),
        (5, ["heal\ncrash A"], "a command is one line"),
        (5, ["crash Z"], "'Z' is not a server"),
        (5, ["seed 3"], "'seed' must come before all events"),
    ],
)
def test_a_bad_fork_gives_a_clear_error(
    event_count: int, commands: list[str], error_text: str
) -> None:
    with pytest.raises(ScriptError, match=error_text):
        fork(
            AUTOMATIC_DELIVERY_SCRIPT,
            event_count=event_count,
            commands=commands,
            keep_duration=False,
        )


def test_a_membership_change_is_ignored_by_the_linearizability_check() -> None:
    # "newcomers" starts spare servers that are not members yet.
    script = "newcomers D\npropose A x\ndeliver all\nadd D\ndeliver all\nread B\ndeliver all\n"

    events = run_script(script).stage.events

    assert [event.fields["status"] for event in events if event.kind == "returned"] == ["ok"] * 3
    assert "violated" not in {event.kind for event in events}
