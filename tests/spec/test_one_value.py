"""
The single-decree Paxos proof in docs/why-safe.md matches what spec/one_value.py proves.

Dropping any one rule of the protocol must yield a counterexample.
"""

import inspect
import re
import runpy
from pathlib import Path

import pytest
from spec import one_value, rules
from spec.counterexample import counterexample

from multipaxos.instruments.invariants.specification import rules as running_rules

PAGE = (Path(__file__).parents[2] / "docs/why-safe.md").read_text(encoding="utf-8")
PROOF_OUTPUT, WEAKENED_OUTPUT = re.findall(r"```text one-value\n(.*?)```", PAGE, re.DOTALL)


def test_the_manuals_safety_argument_is_proved(capsys: pytest.CaptureFixture[str]) -> None:
    assert (one_value.main([]), capsys.readouterr().out) == (0, PROOF_OUTPUT)
    assert re.findall(r"\*\*\d\. (.*?)\*\*", PAGE) == list(one_value.CLAIMS)
    assert [rule for rule in one_value.RULES if f"(`{rule}`)" not in PAGE] == []


def test_a_rule_can_be_switched_off(capsys: pytest.CaptureFixture[str]) -> None:
    code = one_value.main(["--without", "respect-promise"])

    assert (code, capsys.readouterr().out) == (1, WEAKENED_OUTPUT)


@pytest.mark.parametrize("rule", one_value.RULES)
def test_without_any_one_rule_two_values_are_chosen(rule: str) -> None:
    assert re.findall(r"(\w) counts as chosen", counterexample(rule)) in (["x", "y"], ["y", "x"])


def test_with_all_rules_no_run_chooses_two_values() -> None:
    assert "no run of 3 servers and 3 rounds" in counterexample()


def test_a_change_of_the_rules_file_reaches_the_proof_and_the_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """In the page's exercise, a proposer that adopts any reported value fails in round three."""
    (deleted_code,) = re.findall(r"delete the words\s`(.*?)`", PAGE)
    changed = tmp_path / "rules.py"
    changed.write_text(inspect.getsource(rules).replace(deleted_code, ""), encoding="utf-8")
    # World is the specification's state. The prover and the run-time checker each import a copy.
    propose = runpy.run_path(str(changed))["World"].propose
    for module in (rules, running_rules):
        monkeypatch.setattr(module.World, "propose", propose)

    code = one_value.main([])

    output = capsys.readouterr().out
    assert code == 1
    assert "lower number.\n   NOT PROVED: the step propose" in output
    assert (output.count("begins round"), output.count("counts as chosen")) == (3, 2)
