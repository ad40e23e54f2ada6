"""Tests ``multipaxos bugs``, which describes the bugs that can be injected for teaching."""

import json
import re
from contextlib import suppress
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from multipaxos.cli import main
from multipaxos.instruments.bugs import BUGS, Bug
from multipaxos.instruments.bugs.acceptors import PromisesWithoutRecord
from multipaxos.instruments.bugs.beginners import BEGINNER_DEMOS
from multipaxos.instruments.cli.bugs import bug_source
from multipaxos.instruments.cli.printer import TEXT_WIDTH_MIN
from multipaxos.instruments.simulation.manual_network import NoSuchMessageError
from multipaxos.instruments.simulation.stage import Stage

ALL_BUGS = [pytest.param(bug, id=bug.name) for bug in BUGS.values()]


def run(*arguments: str) -> Result:
    return CliRunner().invoke(main, ["bugs", *arguments])


def test_the_list_has_a_line_for_each_bug() -> None:
    result = run()

    header, *lines = result.output.splitlines()
    assert result.exit_code == 0
    assert header.split() == ["bug", "breaks", "what", "it", "does"]
    names = [line.split()[0] for line in lines if line and not line.endswith(":")]
    assert (names[:10], sorted(names)) == ([*BEGINNER_DEMOS], sorted(BUGS))
    assert max(map(len, (header, *lines))) <= 80
    assert re.search(
        r"^own-value +I4 I1 +Sends its own value, whatever was", result.output, re.MULTILINE
    )


def test_the_list_wraps_on_a_narrow_screen(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("multipaxos.cli.framework.output.PIPE_WIDTH", 50)

    lines = run().output.splitlines()

    assert max(map(len, lines)) <= lines[0].index("what it does") + TEXT_WIDTH_MIN
    assert len(lines) > len(BUGS) + 1


@pytest.mark.slow
@pytest.mark.parametrize("bug", ALL_BUGS)
def test_the_description_of_a_bug_is_complete(bug: Bug) -> None:
    lines = run(bug.name).output.splitlines()
    text = " ".join(" ".join(lines).split())

    assert lines[0] == f"{bug.name}: {bug.summary}"
    for part in (bug.mistake, bug.rule, bug.met, *bug.breaks, *bug.commands):
        assert part[1:] in text
    assert (bug.not_explored or bug.not_simulated or "found after")[1:] in text
    code = bug_source(bug).splitlines()
    assert lines[-len(code) :] == code
    assert max(map(len, lines[: -len(code)])) <= 80


@pytest.mark.parametrize("name", BEGINNER_DEMOS)
def test_a_beginner_bug_shows_its_violation_before_its_description(name: str) -> None:
    """Proposal number 1 is reserved for the master, so a demo must not use it."""
    ending = {
        "resolved-at-once": r'client-1: ok, link 1(.|\n)*link 1 is chosen: "y".*\n.*link 1 = "y"',
        "retry-without-id": r"ok 2, link 2",
        "read-from-anybody": r'client-2: ok, link 2.*\n.*get.*\n.*ok "x"',
    }.get(name, "chosen AGAIN")

    diagram, _, description = run(name).output.partition("\nmistake")

    assert re.search(rf"{ending}.*\nLegend", diagram)
    assert "2.A is proposal number 2 of server A" in diagram
    assert "chosen AGAIN" not in diagram or "I1 Agreement:" in description
    assert len(diagram.splitlines()) <= 40
    assert not re.search(r"\b1\.[A-E]", diagram)


@pytest.mark.parametrize("name", BEGINNER_DEMOS)
def test_a_beginner_demo_has_no_violation_without_its_bug(name: str) -> None:
    """Correct servers may never send a message that the script wants to deliver."""
    script_runner = Stage(tolerant=True)

    with suppress(NoSuchMessageError):
        for command in BEGINNER_DEMOS[name].script.splitlines():
            script_runner.perform(command.strip())

    assert not script_runner.cluster.violations
    assert not [
        event
        for event in script_runner.events
        if event.kind == "returned" and event.fields["client"] == "client-3"
    ]


@pytest.mark.release
@pytest.mark.slow
def test_a_shrunk_run_keeps_three_servers_and_refers_to_the_bugs_command() -> None:
    """Two servers could break the rule, but never choose two values."""
    # The bug counts one acceptor's promise twice.
    report = (
        CliRunner().invoke(main, ["simulate", "--bug", "doubled-promise", "--seed", "1"]).output
    )

    assert "The smallest run found that shows it: 3 servers" in report
    assert "\nmultipaxos bugs doubled-promise\n" in report


@pytest.mark.parametrize(
    "name, line",
    [("doubled-promise", "self.promises += 1"), ("stale-last-id", "def answer_from_own_state(")],
)
def test_the_shown_source_includes_the_faulty_line(name: str, line: str) -> None:
    assert line in CliRunner().invoke(main, ["bugs", name]).output


def test_the_explorer_reserves_proposal_number_one_for_the_master() -> None:
    """An Accept under number 1 needs no promises, so it would be no mistake."""
    report = CliRunner().invoke(main, ["explore", "--bug", "no-phase-one"]).output

    assert "Accept 2.A" in report
    assert not re.search(r"\b1\.[A-E]", report)


def test_the_code_is_shown_without_its_docstring() -> None:
    source = bug_source(BUGS["forgetful-acceptor"])

    assert source.startswith("class PromisesWithoutRecord(PaxosInstance):\n    @override\n")
    assert "Mistake" not in source


def test_a_bug_is_described_without_its_source(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail_to_get_source(_: object) -> str:
        raise OSError("source code not available")

    monkeypatch.setattr("multipaxos.instruments.cli.bugs.inspect.getsource", fail_to_get_source)

    assert bug_source(BUGS["own-value"]) == "The source is not installed here."


def test_bugs_are_available_as_json() -> None:
    listed = json.loads(run("--json").output)
    single_bug = json.loads(run("forgetful-acceptor", "--json").output)

    assert [bug["name"] for bug in listed] == list(BUGS)
    assert single_bug in listed
    assert single_bug["breaks"] == ["I8 SavedBeforeSent", "I4 ValueIsSafe", "I1 Agreement"]
    # "shortest" lists the shortest counterexamples.
    assert single_bug["shortest"][-1]["breaks"] == "I1 Agreement"
    assert PromisesWithoutRecord.__name__ in single_bug["code"]


@pytest.mark.parametrize(
    "name, hint", [("any_value", "did you mean 'any-value'?"), ("x", "multipaxos bugs lists them.")]
)
def test_the_error_for_an_unknown_bug_suggests_a_similar_one(name: str, hint: str) -> None:
    result = run(name)

    assert result.exit_code == 2
    assert result.output == f"Error: There is no bug called '{name}'; {hint}\n"


@pytest.mark.parametrize("command", ["simulate", "explore"])
def test_a_command_that_cannot_find_a_bug_says_so(command: str, tmp_path: Path) -> None:
    for bug in BUGS.values():
        reason = bug.not_explored if command == "explore" else bug.not_simulated
        if reason:
            result = CliRunner().invoke(main, [command, "--bug", bug.name])
            assert result.exit_code == 2
            assert reason in result.output
            assert bug.commands[0].split()[1] in result.output
    assert not list(tmp_path.iterdir())


@pytest.mark.release
@pytest.mark.slow
def test_a_client_port_bug_gets_its_fault_profile_even_with_a_given_seed() -> None:
    """Otherwise the run would pass, as if the bug did no harm."""
    arguments = ["simulate", "--bug", "pop-from-own-state", "--seed", "1", "--seconds", "0.01"]

    # "waiting" is the fault profile for blocking commands.
    assert "waiting" in CliRunner().invoke(main, arguments).output
