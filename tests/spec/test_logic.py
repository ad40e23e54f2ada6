"""
spec/logic.py translates Python into Z3 formulas with the same meaning, or rejects it.

The functions that take a ``World`` (the specification's global state) are inputs to the translator.
Their assertions are preconditions, and their return values are the claims to prove. The fields of
``Server`` and ``Link`` serve only as sample data.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
import z3
from spec import rules
from spec.invariants import every
from spec.logic import Logic
from spec.proof import solve
from spec.rules import NONE, Link, Server, World


def a_field_changes_for_one_object(_: World, s: Server, t: Server, v: Link) -> bool:
    """Another server is not affected, unless it is the same."""
    before = t.known
    s.known = v
    return s.known == v and (t.known == before or t == s)


def a_set_changes_by_one_element(_: World, s: Server, v: Link, w: Link) -> bool:
    assert v != w
    s.rounds = set()
    s.rounds.add((v, NONE))
    s.rounds.add((w, NONE))
    s.rounds.discard((w, NONE))
    return bool(s.rounds) and (w, NONE) not in s.rounds and all(p == v for p, _ in s.rounds)


def an_if_guards_its_effects(_: World, s: Server, v: Link) -> bool:
    """The body takes effect exactly if the condition holds."""
    s.proposed = set()
    if v.is_decided:
        s.proposed.add(v)
    return (v in s.proposed) == v.is_decided


def a_comprehension_filters(_: World, s: Server, v: Link) -> bool:
    early = {w for w in s.proposed if 0 < w.place <= 2}
    return (v in early) == (v in s.proposed and v.place in (1, 2))


def one_link_is_the_parent_of_all(_: World) -> bool:
    """Claim that one link is the parent of all, just because each has a parent."""
    return any(all(v.parent == p for v in every(Link)) for p in every(Link))


def any_implies_all(_: World, s: Server) -> bool:
    """Claim that all links are decided, just because one link is."""
    assert any(v.is_decided for v in s.proposed)
    return all(v.is_decided for v in s.proposed)


def is_valid(claim: Callable[..., bool]) -> bool:
    """Return whether the solver proves *claim*."""
    logic = Logic(rules)
    formula = logic.call_with_any(claim)
    return solve([*(condition for _, condition in logic.conditions), z3.Not(formula)]) is None


@pytest.mark.parametrize(
    "claim",
    [
        a_field_changes_for_one_object,
        a_set_changes_by_one_element,
        an_if_guards_its_effects,
        a_comprehension_filters,
    ],
)
def test_what_is_true_in_python_is_proved(claim: Callable[..., bool]) -> None:
    assert is_valid(claim)


@pytest.mark.parametrize("claim", [one_link_is_the_parent_of_all, any_implies_all])
def test_a_claim_that_may_be_false_is_not_proved(claim: Callable[..., bool]) -> None:
    assert not is_valid(claim)


def with_a_loop(_: World, s: Server) -> None:
    """Symbolic execution would run the loop's body only once."""
    for v in s.proposed:
        v.is_decided = True


def with_an_early_return(_: World, v: Link) -> Any:
    """Symbolic execution would always take the early return."""
    if v.is_decided:
        return v.is_proposed
    return v.is_decided


def with_identity(_: World, v: Link) -> bool:
    """Symbolic execution would compare the formulas instead of their values."""
    return v is v.parent


@pytest.mark.parametrize("function", [with_a_loop, with_an_early_return, with_identity])
def test_unsupported_python_syntax_is_refused(function: Callable[..., Any]) -> None:
    with pytest.raises(SyntaxError):
        Logic(rules).call_with_any(function)
