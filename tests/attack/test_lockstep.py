"""Tests of lockstep: correct programs pass, bugs are found, and failures replay."""

import re
import shutil
import sys
from pathlib import Path

import msgspec
import pytest
from tests.attack.mistakes import MISTAKES, SAVE_BALLOT, SAVE_VALUE, SAVE_VOTE, Mistake
from tests.attack.support import (
    SOLUTION_WITHOUT_QUORUM,
    TIMEOUT_SECONDS,
    python_command,
    run_attack,
    write_server,
    write_solution,
)

from multipaxos.instruments.attack.campaign import (
    SavedFailure,
    encode_failure,
    generate_setups,
    replay_saved_failure,
)
from multipaxos.instruments.attack.process import Program
from multipaxos.instruments.attack.protocol import DETERMINISM, Violation
from multipaxos.instruments.attack.run import replay, run_from_seed
from multipaxos.instruments.attack.run_diagram import build_scene
from multipaxos.instruments.attack.steps import Action, ScheduleStep, Setup
from multipaxos.instruments.diagram.steps import Arrow, ArrowTip

needs_node = pytest.mark.skipif(not shutil.which("node"), reason="needs: apt-get install nodejs")

PROPOSE = ScheduleStep(
    Action.REQUEST, "n1", "propose", "c1", body={"type": "propose", "value": "x"}
)


REFUSES_CAS = 'def on_cas(self, c, body): self.reply(c, body, {"type": "error", "code": 10})'
OMITS_IN_REPLY_TO = 'def on_cas(self, c, body): self.send(c, {"type": "cas_ok"})'


def find_violation(command: tuple[str, ...], milestone: int = 1) -> Violation:
    """Return the rule that *command* breaks."""
    violation = run_attack(command, milestone, runs=20).last_run.violation
    assert violation is not None
    return violation


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize(
    "name, milestone, runs",
    [
        ("one_value.py", 3, 30),
        ("store.py", 4, 5),
        ("store.py", 5, 5),
        ("leader.py", 1, 4),
        ("leader.py", 6, 2),
        pytest.param("store.js", 5, 4, marks=needs_node),
    ],
)
def test_a_right_solution_passes(tmp_path: Path, name: str, milestone: int, runs: int) -> None:
    outcome = run_attack(write_solution(tmp_path, name), milestone, runs=runs)

    assert outcome.last_run.violation is None
    assert outcome.runs >= runs


# Adapters for our small teaching server, and for the production server.
@pytest.mark.parametrize("name, milestone", [("example_node", 3), ("service_node", 5)])
def test_our_own_servers_pass(name: str, milestone: int) -> None:
    command = (sys.executable, "-m", f"multipaxos.instruments.course.{name}")
    setup = Setup(workload="consensus" if milestone == 3 else "lin-kv")

    with Program(command, timeout_seconds=TIMEOUT_SECONDS) as program:
        runs = [
            run_from_seed(program, msgspec.structs.replace(setup, seed=seed)) for seed in "abcd"
        ]

    assert [run.violation for run in runs] == [None] * 4
    assert any(step.action is Action.RESTART for run in runs for step in run.steps)


@pytest.mark.release
@pytest.mark.parametrize("name", MISTAKES)
def test_a_classic_mistake_is_found(tmp_path: Path, name: str) -> None:
    mistake = MISTAKES[name]
    command = write_solution(tmp_path, mistake.solution, mistake)

    outcome = run_attack(command, mistake.milestone, only_run=mistake.failing_run, shrinks=False)

    assert outcome.last_run.violation is not None
    assert outcome.last_run.violation.rule in ("Agreement", "Progress", "Linearizability")


def test_an_acceptor_may_take_its_promise_from_its_saved_vote(tmp_path: Path) -> None:
    """It saves no more than the acceptor that fails this run, so only disagreement may count."""
    mistake = MISTAKES["promise not saved on accept"]
    loaded = 'disk.get("promised", [0, ""])'
    edits = mistake.edits | {loaded: f'max({loaded}, disk.get("accepted", [[0, ""]])[0])'}
    command = write_solution(tmp_path, mistake.solution, mistake._replace(edits=edits))

    run = run_attack(command, mistake.milestone, only_run=mistake.failing_run).last_run

    assert run.violation is None
    assert Action.RESTART in [step.action for step in run.steps]


def test_an_acceptor_may_save_its_value_before_its_ballot(tmp_path: Path) -> None:
    """A crash leaves the new value with the old ballot, which can never beat a chosen value."""
    mistake = MISTAKES["ballot saved before its value"]
    edits = mistake.edits | {SAVE_VOTE: SAVE_VALUE + SAVE_BALLOT}
    command = write_solution(tmp_path, mistake.solution, mistake._replace(edits=edits))

    run = run_attack(command, mistake.milestone, only_run=mistake.failing_run).last_run

    assert run.violation is None
    assert any(step.cut for step in run.steps)


def test_a_server_may_save_the_decision_if_it_reports_it_at_its_start(tmp_path: Path) -> None:
    methods = """
    def on_start(self, disk):
        if disk: self.decided(1, disk["decision"])
        self.is_decided = bool(disk)
    def on_propose(self, client, body):
        if not self.is_decided:
            self.save("decision", body["value"])
            self.on_start({"decision": body["value"]})
    """
    steps = [msgspec.structs.replace(PROPOSE, cut=1), ScheduleStep(Action.RESTART, "n1")]

    with Program(write_server(tmp_path, methods), timeout_seconds=TIMEOUT_SECONDS) as program:
        run = replay(program, Setup(workload="consensus", nodes=1), steps, checks_liveness=True)

    assert run.violation is None


def test_a_store_without_a_leader_is_too_slow(tmp_path: Path) -> None:
    """Both phases take four message delays or more."""
    violation = find_violation(write_solution(tmp_path, "store.py"), 6)

    assert "deciding took 5 message delays" in violation.explanation


def test_shrinking_goes_on_while_a_run_is_too_long_to_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Replaying a long run is expensive, so the usual shrinking budget soon runs out."""
    monkeypatch.setattr("multipaxos.instruments.attack.shrink.COST_MAX", 1)
    monkeypatch.setattr("multipaxos.instruments.attack.shrink.READABLE_STEPS_MAX", 25)
    mistake = MISTAKES["own value although one was reported"]

    outcome = run_attack(
        write_solution(tmp_path, mistake.solution, mistake), 1, only_run=mistake.failing_run
    )

    assert outcome.steps_before_shrinking > 25 >= len(outcome.last_run.steps)


def test_a_failure_is_shrunk_to_the_steps_that_matter_and_replayed(tmp_path: Path) -> None:
    command = write_server(tmp_path, SOLUTION_WITHOUT_QUORUM)

    run = run_attack(command, 3).last_run
    with Program(command, timeout_seconds=TIMEOUT_SECONDS) as program:
        replayed = replay_saved_failure(
            program, msgspec.json.decode(encode_failure(run), type=SavedFailure)
        )

    assert sorted(step.action for step in run.steps) == ["deliver"] * 2 + ["request"] * 2
    assert str(replayed.violation) == str(run.violation)
    assert replayed.events == run.events


def test_a_file_of_release_0_3_replays(tmp_path: Path) -> None:
    path = Path(__file__).with_name("attack-0.3.0.json")
    saved = msgspec.json.decode(path.read_bytes(), type=SavedFailure)
    command = write_server(tmp_path, SOLUTION_WITHOUT_QUORUM)

    with Program(command, timeout_seconds=TIMEOUT_SECONDS) as program:
        run = replay_saved_failure(program, saved)

    assert str(run.violation) == f"{saved.rule}: {saved.sentence}"


@pytest.mark.parametrize(
    "edits, expected_text",
    [
        (
            {" = on_cas = on_request": " = on_request\n    " + REFUSES_CAS},
            r"for a cas of key \d from 0 to 1\. .* last answer to a client was .*:10,",
        ),
        (
            {" = on_cas = on_request": " = on_request\n    " + OMITS_IN_REPLY_TO},
            r"Protocol: .*cas.* got no reply\. Clients have ignored .*cas_ok.*in_reply_to",
        ),
    ],
)
def test_a_store_must_serve_a_cas(
    tmp_path: Path, edits: dict[str, str], expected_text: str
) -> None:
    """A refusal is linearizable, but it is no progress."""
    command = write_solution(tmp_path, "store.py", Mistake(5, 1, edits))
    setup = Setup(workload="lin-kv", patience_seconds=2.0)

    with Program(command, timeout_seconds=TIMEOUT_SECONDS) as program:
        run = replay(program, setup, [], checks_liveness=True)

    assert re.search(expected_text, str(run.violation))


def test_a_reply_that_takes_most_of_a_second_is_progress(tmp_path: Path) -> None:
    """The client has sent its request again by then."""
    methods = """
    def on_read(self, client, body): self.set_timer(f"{body['type']} {body['msg_id']}", 0.7)
    on_write = on_cas = on_read
    def on_timer(self, name):
        kind, number = name.split()
        reply = {"type": kind + "_ok"} if kind != "read" else {"type": "error", "code": 11}
        self.reply("c1", {"msg_id": int(number)}, reply)
    """
    setup = Setup(workload="lin-kv", nodes=1, patience_seconds=2.0)

    with Program(write_server(tmp_path, methods), timeout_seconds=TIMEOUT_SECONDS) as program:
        run = replay(program, setup, [], checks_liveness=True)

    assert "asked every server that is up for a read" in str(run.violation)


def test_a_seed_repeats_its_run(tmp_path: Path) -> None:
    with Program(write_solution(tmp_path, "store.py"), timeout_seconds=TIMEOUT_SECONDS) as program:
        first, other, replayed = (
            run_from_seed(program, Setup(workload="log", seed=seed)) for seed in "aba"
        )

    assert first.events == replayed.events != other.events


def test_the_steps_of_a_run_replay_it_exactly(tmp_path: Path) -> None:
    """An inexact replay would make a deterministic node look nondeterministic."""
    start = 'self.is_decided = False; self.save("up", 1); self.broadcast({"type": "hello"})'
    edits = {"self.is_decided = False": start, "(Node):": "(Node):\n    on_hello = lambda *_: None"}
    command = write_solution(tmp_path, "one_value.py", Mistake(3, 1, edits))

    with Program(command, timeout_seconds=TIMEOUT_SECONDS) as program:
        for setup in generate_setups(Setup(workload="consensus"), 20):
            run = run_from_seed(program, setup)
            replayed = replay(
                program, setup, run.steps[: run.fault_free_from], checks_liveness=True
            )

            assert replayed.steps == run.steps
            assert [e.message for e in replayed.events] == [e.message for e in run.events]


def test_a_value_that_nobody_proposed_breaks_validity(tmp_path: Path) -> None:
    command = write_server(tmp_path, "    def on_propose(self, client, body): self.decided(1, 42)")

    assert "decided 42 in slot 1, but no client has proposed" in find_violation(command).explanation


@pytest.mark.parametrize(
    "report, expected_text",
    [
        ("1, None", "only null, which no client proposed"),
        ('1 + body["msg_id"], body["value"]', "but not slot 1"),
    ],
)
def test_deciding_null_or_another_slot_is_not_progress(
    tmp_path: Path, report: str, expected_text: str
) -> None:
    command = write_server(
        tmp_path, f"    def on_propose(self, client, body): self.decided({report})"
    )

    assert expected_text in find_violation(command).explanation


@pytest.mark.parametrize("source", ['__import__("os").urandom(8).hex()', "next(self.counter)"])
def test_nondeterminism_is_reported_with_the_first_differing_line(
    tmp_path: Path, source: str
) -> None:
    edits = {
        "(Node):": '(Node):\n    counter = __import__("itertools").count()',
        # show() reports a node's variables for display.
        "self.is_decided = False": f"self.is_decided = False; self.show(luck={source})",
    }

    violation = find_violation(write_solution(tmp_path, "one_value.py", Mistake(1, 1, edits)))

    assert violation.rule == DETERMINISM
    assert violation.explanation.count('"luck"') == 2


def test_a_crash_loses_memory_and_keeps_what_was_saved_before_it() -> None:
    """``cut=1`` crashes the node between its two saves. Its process is not reusable, and dies."""
    command = python_command("""
        import json, sys
        events = 0
        def say(dest, **body): print(json.dumps(dict(src="n1", dest=dest, body=body)), flush=True)
        for line in sys.stdin:
            body, events = json.loads(line)["body"], events + 1
            if body["type"] == "init":
                say("c0", type="init_ok", lockstep=True)
                continue
            if body["type"] == "start":
                print(events, body["disk"], file=sys.stderr)
            else:
                say("attack", type="save", key="first", value=1)
                say("attack", type="save", key="second", value=2)
            say("attack", type="done")
    """)
    steps = [msgspec.structs.replace(PROPOSE, cut=1), ScheduleStep(Action.RESTART, "n1")]
    setup = Setup(workload="log", nodes=1)

    with Program(command, timeout_seconds=TIMEOUT_SECONDS) as program:
        run = replay(program, setup, steps, checks_liveness=False, collects_logs=True)

    assert [event.text for event in run.events if event.text] == ["2 {}", "2 {'first': 1}"]


def test_a_timer_never_fires_early_and_a_cancelled_one_not_at_all(tmp_path: Path) -> None:
    methods = """
    def on_start(self, disk):
        self.due = self.now + 0.1
        self.set_timer("kept", 0.1), self.set_timer("gone", 0.1), self.cancel_timer("gone")
    def on_timer(self, name): print(name, self.now >= self.due)
    """
    steps = [ScheduleStep(Action.TIMER, "n1", name) for name in ("gone", "kept", "kept")]
    setup = Setup(workload="log", nodes=1)

    with Program(write_server(tmp_path, methods), timeout_seconds=TIMEOUT_SECONDS) as program:
        run = replay(program, setup, steps, checks_liveness=False, collects_logs=True)

    assert [event.text for event in run.events if event.text] == ["kept True"]


def test_a_reply_that_a_retry_follows_is_drawn_as_lost(tmp_path: Path) -> None:
    """The checker uses the second reply, which exposes a store that applies the retry again."""
    methods = """
    value = None
    def on_write(self, client, body):
        self.value = body["value"]
        self.reply(client, body, {"type": "write_ok"})
    def on_cas(self, client, body):
        fits, self.value = self.value == body["from"], body["to"]
        self.reply(client, body, {"type": "cas_ok"} if fits else {"type": "error", "code": 22})
    """
    write = {"type": "write", "key": 0, "value": 0, "msg_id": 1}
    cas = {"type": "cas", "key": 0, "from": 0, "to": 1, "msg_id": 2}
    steps = [
        ScheduleStep(Action.REQUEST, "n1", sender="c1", body=body) for body in (write, cas, cas)
    ]

    with Program(write_server(tmp_path, methods), timeout_seconds=TIMEOUT_SECONDS) as program:
        run = replay(
            program, Setup(workload="lin-kv", faults=("retries",)), steps, checks_liveness=False
        )

    # The scene is the run's message sequence diagram, and an arrow's `words` are its label.
    arrows = [row for row in build_scene(run).steps if isinstance(row, Arrow)]
    assert [arrow.words for arrow in arrows if arrow.tip is ArrowTip.LOST] == ["cas_ok"]
    assert "from 0 to 1 failed with error 22, but" in str(run.violation)


def test_the_first_milestone_neither_loses_nor_repeats_a_message(tmp_path: Path) -> None:
    """A solution without timers that counts messages instead of servers is right there."""
    edits = MISTAKES["no retransmission"].edits | MISTAKES["duplicated promise counted twice"].edits
    mistake = MISTAKES["no retransmission"]._replace(edits=edits)

    outcome = run_attack(write_solution(tmp_path, "one_value.py", mistake), 1, runs=40)

    assert outcome.last_run.violation is None
