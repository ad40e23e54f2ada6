"""The catalogue of deliberate bugs, which teach the protocol and test the checkers."""

import pytest

from composable_paxos import PaxosInstance, Quorums
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.composition import compose, strategy_names, throwaway_server
from multipaxos.instruments.bugs import BUGS, Bug, UnknownBugError, compose_with, find_bug
from multipaxos.instruments.cli.bugs import bug_source
from multipaxos.instruments.invariants.names import ALL_RULES

LINES_MAX = 35
"""Longer code would hide the mistake from the reader."""

WITHOUT_MASTER = strategy_names(master=False)
ALL_BUGS = [pytest.param(bug, id=bug.name) for bug in BUGS.values()]


@pytest.mark.parametrize("bug", ALL_BUGS)
def test_every_bug_has_a_full_description(bug: Bug) -> None:
    assert bug.summary.endswith(".")
    assert len(bug.summary) <= 50
    for text in (bug.mistake, bug.rule, bug.met):
        assert len(text) > 40
        assert text.endswith(".")
    assert bug.breaks  # The invariants that it violates.
    assert set(bug.breaks) <= set(ALL_RULES)
    assert {counterexample.breaks for counterexample in bug.shortest} <= set(bug.breaks)


@pytest.mark.parametrize("bug", ALL_BUGS)
def test_a_bug_is_a_few_lines_in_one_place(bug: Bug) -> None:
    injection_points = [
        part for part in (bug.roles, bug.mixin, bug.quorums, bug.plant) if part is not None
    ]

    assert len(injection_points) == 1
    assert len(bug_source(bug).splitlines()) <= LINES_MAX
    assert bug.plant or issubclass(bug.culprit, PaxosInstance | BaseReplicatedValue | Quorums)


@pytest.mark.parametrize("bug", ALL_BUGS)
def test_the_model_checker_or_the_simulator_finds_each_bug(bug: Bug) -> None:
    """``not_explored`` and ``not_simulated`` say why the respective tool cannot find the bug."""
    assert bug.commands  # The command lines that find it.
    for reason in (bug.not_explored, bug.not_simulated):
        assert not reason or reason.endswith(".")
    assert bool(bug.shortest) != bool(bug.not_explored)


@pytest.mark.parametrize("bug", ALL_BUGS)
def test_a_bug_changes_only_its_own_part(bug: Bug) -> None:
    names = strategy_names(master=bug.master, extra=bug.needs)
    correct_class = compose(names)
    buggy_class = compose_with(names, bug.name)

    outermost_classes = {buggy_class, buggy_class.__mro__[1], buggy_class.__mro__[2]}
    generated_classes = outermost_classes - set(correct_class.__mro__)
    layers = [
        layer for layer in buggy_class.__mro__ if layer not in {*generated_classes, bug.mixin}
    ]
    assert layers == list(correct_class.__mro__[1:])
    assert buggy_class.roles is (bug.roles or correct_class.roles)
    assert bug.mixin in (None, buggy_class.__mro__[1])


def test_the_quorums_of_a_bug_are_used() -> None:
    buggy_class = compose_with(WITHOUT_MASTER, "half-is-enough")

    quorums = throwaway_server(buggy_class, "ABCD").usual_quorums  # For all links but the first.

    assert quorums.have_promised("AB")
    assert quorums.have_accepted("CD")


def test_an_unknown_bug_is_refused_with_a_suggestion() -> None:
    with pytest.raises(UnknownBugError, match="there is no bug called 'own-valeu'; did you mean"):
        find_bug("own-valeu")
    with pytest.raises(UnknownBugError):
        compose_with(WITHOUT_MASTER, "own-valeu")


CLASSIC_MISTAKES = {
    "phase 1 skipped by two proposers": ("no-phase-one", "number-one-for-all"),
    "proposal number reused": ("forgotten-numbers", "number-one-twice", "changed-mind"),
    "quorums 1 + 2 of 3": ("one-promise-of-three",),
    "own value sent although a promise reported one": ("own-value",),
    "promise does not report the accepted value": ("silent-promise",),
    "promise answered but not recorded": ("forgetful-acceptor",),
    "acceptor does not compare an accept with its promise": ("gullible-acceptor",),
    "half counts as a majority": ("half-is-enough",),
    "restart forgets the promise, or the accepted value": (
        "forgotten-promise",
        "forgotten-acceptance",
    ),
    "any reported value adopted": ("any-value",),
    "a duplicated promise counted twice": ("doubled-promise",),
    "state saved after the message left": ("saved-after-sent",),
    "lease counted from learning; from a catch-up; not waited out": (
        "lease-from-learning",
        "lease-from-catch-up",
        "lease-not-waited-out",
    ),
    "mastership used for the safety of the log": ("lease-guards-the-log",),
    "retry without request id": ("retry-without-id",),
    "no retransmission; backoff without randomness": ("no-retransmission", "backoff-in-step"),
}


@pytest.mark.parametrize("mistake", CLASSIC_MISTAKES)
def test_every_classic_mistake_can_be_switched_on(mistake: str) -> None:
    assert set(CLASSIC_MISTAKES[mistake]) <= set(BUGS)
