"""Each protocol rule that the lab cites has a description and an excerpt of its implementation."""

from pathlib import Path
from pkgutil import resolve_name

import pytest

from multipaxos.instruments.bugs import BUGS
from multipaxos.instruments.invariants.names import INVARIANT_NAMES
from multipaxos.instruments.lab.catalogue import LAB_BUGS
from multipaxos.instruments.lab.explain import RULES
from multipaxos.instruments.lab.explain.bug_rules import bug_as_rule
from multipaxos.instruments.lab.explain.rules import EXCERPT_LINES_MAX, Rule

SOURCES = Path(__file__).parents[3] / "src"
ALL_RULES = [*RULES.values(), *(bug_as_rule(BUGS[name]) for name in LAB_BUGS)]


@pytest.mark.parametrize("rule", ALL_RULES, ids=[rule.id for rule in ALL_RULES])
def test_a_rule_shows_the_source_lines_that_implement_it(rule: Rule) -> None:
    assert resolve_name(rule.function) is not None

    code = rule.code

    assert rule.mark in code.source
    excerpt = code.source.splitlines()
    assert 1 <= len(excerpt) <= EXCERPT_LINES_MAX
    lines = (SOURCES / code.file).read_text(encoding="utf-8").splitlines()
    source_lines = lines[code.line - 1 : code.line - 1 + len(excerpt)]
    assert [line.strip() for line in source_lines] == [line.strip() for line in excerpt]


@pytest.mark.parametrize("rule", ALL_RULES, ids=[rule.id for rule in ALL_RULES])
def test_every_rule_is_described(rule: Rule) -> None:
    assert rule.title
    assert rule.text.endswith((".", ")"))
    assert "  " not in rule.text
    assert rule.invariant is None or rule.invariant in INVARIANT_NAMES


def test_rules_work_without_installed_sources(
    monkeypatch: pytest.MonkeyPatch,
) -> None:

    def no_source(_found: object) -> tuple[list[str], int]:
        raise OSError

    monkeypatch.setattr("multipaxos.instruments.lab.explain.rules.getsourcelines", no_source)
    rule = Rule(
        id="x", title="x", text="x.", function="composable_paxos.paxos:Quorums.majority", mark="-"
    )

    as_json = rule.plain()

    assert as_json["file"] == "composable_paxos/paxos.py"
    assert as_json["line"] == 0
    assert as_json["source"] == ""
