"""``multipaxos attack`` explains a program's protocol errors, and limits its resources."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from tests.attack.support import python_command, run_attack, write_server

from multipaxos.instruments.attack import process, scheduler
from multipaxos.instruments.attack.campaign import run_campaign
from multipaxos.instruments.attack.process import CannotStartError, Program
from multipaxos.instruments.attack.protocol import DETERMINISM, Violation


@pytest.mark.parametrize(
    "source, expected_text",
    [
        ("raise SystemExit(3)", "n1 exited with code 3 before it could start."),
        ("class Server: ...", "With a starter, end your file by calling run(Server)."),
        ('print("Hello!")', "n1 printed something that is not a message: Hello!"),
        ('print("\\x1b[2J")', "not a message: \\x1b[2J"),
        ('print(2 * \'{"src":"","dest":"c0","body":{}}\')', "only one thread print at a time"),
        ('print("[" * 100_000)', "not a message"),
        ("print('{\"src\": 1}')", "A message needs src, dest and body"),
        ("print('{\"body\": -Infinity}')", "JSON has no Infinity or NaN"),
        ("while True: print()", "n1 floods its output"),
        ('while True: print("x" * 9999, end="")', "n1 printed a line of over 4 MiB."),
        (
            'print(\'{"src":"","dest":"c0","body":{"type":"init_ok","lockstep":1}}\')',
            "true or false",
        ),
        ('print(\'{"src":"n1","dest":"c0","body":{"type":"hi"}}\')', "not with init_ok"),
        ('print(\'{"src":"n1","dest":"c0","body":{"type":"init_ok"}}\')', 'need "lockstep": true'),
    ],
)
def test_a_bad_start_is_explained(source: str, expected_text: str) -> None:
    assert expected_text in str(run_attack(python_command(source), 1).last_run.violation)


@pytest.mark.parametrize(
    "statement, expected_text",
    [
        ('self.send("n9", {"type": "hi"})', 'to "n9": there is no such server or client'),
        ('self.send("lin-kv", {"type": "read"})', "there is no such server or client"),
        ("self.decided(1, chr(0xDCFF))", "text must be valid Unicode"),
        ("self.broadcast(body)", "the servers flood the network"),
        ("self.send(self.name, body)", "and still do not finish"),
    ],
)
def test_a_bad_message_is_explained(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, statement: str, expected_text: str
) -> None:
    """Milestones offer no services such as lin-kv, or a student could delegate the work."""
    monkeypatch.setattr(scheduler, "IN_FLIGHT_MAX", 50)
    monkeypatch.setattr(scheduler, "STEPS_MAX", 100)
    monkeypatch.setattr("multipaxos.instruments.attack.run.FAULT_PHASE_STEPS_MAX", 50)
    command = write_server(tmp_path, f"    def on_propose(self, client, body): {statement}")

    violation = run_attack(command, 1).last_run.violation

    assert violation is not None
    assert expected_text in violation.explanation
    assert violation.rule != DETERMINISM


@pytest.mark.parametrize("is_reusable", [True, False])
@pytest.mark.parametrize(
    "stray_output, expected_text",
    [
        ('"init": say("attack", type="done")', '"done"}} after init_ok, which needs no done.'),
        ('"start": say("attack", type="done")', '"done"}} after the done of the event "start".'),
        ('"propose": say(me, type="late")', '"late"}} after the done of the event "propose".'),
        ('"propose": say("c1", type="decided"); say("attack", type="done")', '"decided"}} after'),
    ],
)
def test_output_between_two_events_is_a_protocol_error(
    stray_output: str, expected_text: str, is_reusable: bool
) -> None:
    """Such output would be attributed to the next event, and look like a bug in the algorithm."""
    command = python_command(f"""
        import json, sys
        def say(dest, **body): print(json.dumps(dict(src=me, dest=dest, body=body)), flush=True)
        for line in sys.stdin:
            me, kind = json.loads(line)["dest"], json.loads(line)["body"]["type"]
            if kind == "init": say("c0", type="init_ok", lockstep=True, reusable={is_reusable})
            else: say("attack", type="done")
            if kind == {stray_output}
    """)

    violation = run_attack(command, 1).last_run.violation

    assert violation is not None
    assert violation.rule == "Protocol"
    assert expected_text in violation.explanation


@pytest.mark.parametrize(
    "end, awaited, expected_text",
    [
        ("}", "start", "never ended the line. End each message with a newline."),
        ("}\r", None, "never ended the line. End each message with a newline."),
        ("", None, "stopped in the middle of a line"),
    ],
)
def test_an_unterminated_line_is_reported(
    end: str, awaited: str | None, expected_text: str
) -> None:
    text = '{"src":"n1","dest":"c0","body":{}' + end
    with Program(python_command(f"print({text!r}, end='', flush=True); input()")) as program:
        node = program.start()
        node.output.peek()  # type: ignore[attr-defined]
        node.awaited = awaited
        with ThreadPoolExecutor() as pool:
            read_future = pool.submit(node.read)
            while not read_future.done():
                node.enforce_limits(1.0, is_past_deadline=False)

    assert expected_text in str(read_future.exception())


def test_an_exception_comes_with_its_traceback_and_the_one_step_that_causes_it(
    tmp_path: Path,
) -> None:
    command = write_server(tmp_path, "    def on_propose(self, client, body): 1 / 0")

    run = run_attack(command, 3).last_run

    assert run.violation is not None
    assert 'before it could finish handling "propose"' in run.violation.explanation
    assert run.violation.log[-1] == "ZeroDivisionError: division by zero"
    assert len(run.steps) == 1


def test_an_event_that_never_ends_may_be_an_endless_loop() -> None:
    """Students need not know about ``done`` messages: the provided library sends them."""
    with Program(python_command("input(); input()")) as program:
        node = program.start()
        node.inputs.append({"type": "propose"})
        node.write({}, awaited="finish the event")
        node.enforce_limits(0.0, is_past_deadline=False)

        with pytest.raises(Violation, match="Is it in an endless loop"):
            node.read()


def test_a_slow_program_is_ended_when_the_time_for_the_whole_attack_is_up() -> None:
    """Otherwise one student could hold up the grading of a class."""
    command = python_command("import time; time.sleep(999)")

    with Program(command, timeout_seconds=999, seconds_max=0.1) as program:
        outcome = run_campaign(program, lambda _: ())

    assert "when the time was up" in str(outcome.last_run.violation)


def test_total_output_in_one_run_is_limited(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A run keeps all that was printed, so this would fill the memory."""
    monkeypatch.setattr(process, "RUN_BYTES_MAX", process.MIB)
    statement = 'self.send(self.name, body | {"padding": "x" * 99_999})'
    command = write_server(tmp_path, f"    def on_propose(self, client, body): {statement}")

    assert "prints too much in one run" in str(run_attack(command, 1).last_run.violation)


def test_a_flood_of_log_lines_is_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process, "LOG_BYTES_MAX", process.MIB)
    command = python_command('import sys\nwhile True: print("again and again", file=sys.stderr)')

    violation = run_attack(command, 1).last_run.violation

    assert violation is not None
    assert violation.explanation == "n1 prints too much: over 1 MiB."
    assert "again and again" in violation.log


def test_a_program_that_cannot_start_gives_a_clear_error(tmp_path: Path) -> None:
    _, *_, path = write_server(tmp_path, "    pass")

    with pytest.raises(CannotStartError, match="Name its interpreter too"):
        run_attack((path,), 1)


@pytest.mark.skipif(sys.platform == "win32", reason="needs a named pipe")
def test_no_process_outlives_an_attack_that_is_killed(tmp_path: Path) -> None:
    """A node and its child hold a pipe open, so EOF shows that both have exited."""
    pipe = tmp_path / "pipe"
    subprocess.run(["mkfifo", pipe], check=True)  # noqa: S607
    node = python_command(f"""
        import os, time
        pipe = open({str(pipe)!r}, "w")
        if os.fork() == 0:
            print("up", file=pipe, flush=True)
        time.sleep(999)
    """)
    command = [sys.executable, "-m", "multipaxos", "attack", "--timeout", "999", "--", *node]

    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as attack, pipe.open() as pipe_reader:
        assert pipe_reader.readline() == "up\n"
        attack.kill()

        assert pipe_reader.read() == ""
