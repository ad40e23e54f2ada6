"""Tests of playing the scenarios with the classic bugs, and of what the lab then says."""

import re

import pytest

from multipaxos.instruments.bugs import BUGS
from multipaxos.instruments.bugs.beginners import BEGINNER_DEMOS
from multipaxos.instruments.lab import script_runner
from multipaxos.instruments.lab.gallery import scenarios
from multipaxos.instruments.lab.run_json import RunJson, script_run_to_json
from multipaxos.instruments.lab.script import ScriptError
from multipaxos.instruments.lab.script_fitting import fit_script
from multipaxos.instruments.lab.script_runner import run_script


def test_a_script_that_fits_is_unchanged() -> None:
    script = "propose A x\ndeliver all\n"

    assert fit_script(script, original=script) == (script, [])


def test_only_the_missing_message_of_a_list_is_left_out() -> None:
    original = "propose A x\ndeliver A->B Prepare, A->B Accept\n"

    fitted = fit_script(f"bug no-phase-one\n{original}", original=original)

    assert fitted.script.splitlines()[2:] == [
        "  # does not fit: deliver A->B Prepare",
        "deliver A->B Accept",
        "deliver all",
    ]


def test_the_remark_speaks_of_a_bug_only_if_one_is_chosen() -> None:
    original = "propose A x\ndeliver A->C Prepare\n"

    (buggy_remark,) = fit_script(f"bug no-phase-one\n{original}", original=original).remarks
    (plain_remark,) = fit_script(f"servers A B\n{original}", original=original).remarks

    assert "bug" in buggy_remark
    assert "bug" not in plain_remark


@pytest.mark.parametrize(
    "script, error", [("bug nonsense\n", "nonsense"), ("master\nflow\nadvance 9999s\n", "too long")]
)
def test_bad_settings_and_long_runs_are_still_errors(script: str, error: str) -> None:
    with pytest.raises(ScriptError, match=error):
        fit_script(script, original=script)


@pytest.mark.parametrize("command", ["delivr all", "crash Q", "expect chosen 1 y"])
def test_a_new_command_that_fails_is_an_error(command: str) -> None:
    original = "propose A x\ndeliver A->B Prepare\n"

    with pytest.raises(ScriptError, match=f"line 4, {command}: "):
        fit_script(f"bug no-phase-one\n{original}{command}\n", original=original)


def test_a_command_that_was_left_out_may_be_left_out_again() -> None:
    original = "bug no-phase-one\npropose A x\n  # does not fit: deliver A->B Prepare\n"
    script = "seed 2\nbug no-phase-one\npropose A x\ndeliver A->B Prepare\n"

    assert "# does not fit: deliver A->B Prepare" in fit_script(script, original=original).script


def with_bug(script: str, bug: str) -> str:
    """Rewrite *script* as the page's list of bugs does."""
    kept = [line for line in script.splitlines() if not re.match(r"expect |bug |#", line)]
    return "\n".join([f"bug {bug}", *(["master"] if BUGS[bug].master else []), *kept, ""])


def false_statements(run: RunJson) -> list[str]:
    """Return the explanations that the run's own decisions contradict."""
    false = []
    for violation in run["violations"]:
        said = run["said"][violation["event"]]
        chosen = {
            decision["value"]
            for decision in run["decisions"]
            if decision["link"] == violation["link"] and decision["event"] < violation["event"]
        }
        if said.startswith("Two different values are chosen") and len(chosen) < 2:
            false.append(said)
        if "no majority has accepted" in said and len(chosen) > 1:
            false.append(said)
    has_master = any(event["kind"] == "lease began" for event in run["events"])
    for _, paragraph in filter(None, run["why"]):
        if "can undo it" in paragraph or ("It is the master" in paragraph and not has_master):
            false.append(paragraph)
        if re.search("acceptance of nothing[.]|restarts the timer|its timer It", paragraph):
            false.append(paragraph)
    for proposal in run["proposals"]:
        chosen = {
            decision["value"]
            for decision in run["decisions"]
            if decision["link"] == proposal["link"] and decision["event"] < proposal["event"]
        }
        if "no other value can be. So" in proposal["text"] and chosen - {proposal["value"]}:
            false.append(proposal["text"])
    return false


@pytest.mark.sampled(every=3)
@pytest.mark.slow
@pytest.mark.parametrize("bug", BEGINNER_DEMOS)
def test_each_scenario_plays_with_a_classic_bug_and_is_explained_truly(
    bug: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(script_runner, "EVENTS_MAX", 5000)  # End an endless delivery sooner.
    for scenario in scenarios():
        fitted = fit_script(with_bug(scenario.script, bug), original=scenario.script)

        run = script_run_to_json(run_script(fitted.script))

        assert false_statements(run) == [], scenario.name
