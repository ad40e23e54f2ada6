"""Composition: a server's class, woven from strategies by name."""

import pytest

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy
from multipaxos.composition import (
    INDISPENSABLE,
    MASTER_ONLY,
    NEEDLESS_IN_EXPLORATION,
    ON_REQUEST,
    SHORTCUTS,
    STRATEGIES,
    UnknownStrategyError,
    compose,
    describe,
    names_in,
    needs_of,
    strategy_names,
    try_out,
)

USUAL = tuple(name for name in STRATEGIES if name not in ON_REQUEST)
OWN = "tests.strategies.own"


def test_a_server_with_mastership_has_all_strategies() -> None:
    """Outermost first: the order in which they are woven."""
    assert strategy_names(master=True) == USUAL


def test_a_server_without_mastership_neither_seeks_nor_uses_it() -> None:
    """It respects the leases of others all the same."""
    names = strategy_names(master=False)

    assert set(USUAL) - set(names) == set(MASTER_ONLY) - set(ON_REQUEST)
    assert "lease" in names


@pytest.mark.parametrize("name", sorted(set(USUAL) - {*INDISPENSABLE, "courtesy"}))
def test_most_strategies_can_be_left_out(name: str) -> None:
    """Those that need one go with it."""
    names = strategy_names(master=True, without=(name,))

    assert set(USUAL) - set(names) == {name, *(n for n in USUAL if name in needs_of(n))}
    compose(names)


def test_a_strategy_of_ones_own_turns_pipelining_off_unless_that_is_asked_for() -> None:
    """It may count on seeing every Accept, as it did before there were early votes."""
    own = f"{OWN}:Favourite"

    assert "pipelining" not in strategy_names(master=True, extra=(own,))
    assert "pipelining" in strategy_names(master=True, extra=(own, "pipelining"))
    assert "pipelining" in strategy_names(master=True, extra=("thrifty",))


@pytest.mark.parametrize("name", INDISPENSABLE)
def test_a_strategy_needed_for_safety_cannot_be_left_out(name: str) -> None:
    """Without it a server could break the promises of others; the message says what can go."""
    with pytest.raises(UnknownStrategyError) as caught:
        strategy_names(master=True, without=(name,))

    cause, _, others = str(caught.value).partition("; these can: ")
    assert cause == f"'{name}' cannot be left out"
    assert set(others.split(", ")) == set(USUAL) - {"rejoin", "lease"}


PLAIN = ("expiry", "strangers", "rejoin", "forwarding", "lease", "sync", "resolution")


def test_a_plain_server_has_the_textbook_and_what_safety_needs() -> None:
    """Nothing of what makes others quick is in its class, not even as a base."""
    names = strategy_names(master=False, without=(SHORTCUTS,))

    assert names == PLAIN
    assert strategy_names(master=True, without=(SHORTCUTS,)) == (
        *PLAIN[:3],
        "reads",
        "master",
        *PLAIN[3:],
    )
    assert strategy_names(master=False, without=(SHORTCUTS,), extra=("replay",)) == (
        *PLAIN[:5],
        "replay",
        *PLAIN[5:],
    )
    assert not [layer for layer in compose(names).__mro__ if "speed" in layer.__module__]


def test_the_usual_and_the_explored_strategies_are_these() -> None:
    """A change here gives users other servers, or the explorer other models."""
    assert set(ON_REQUEST) == {"fixed-order", "flexible-quorums", "thrifty"}
    assert set(NEEDLESS_IN_EXPLORATION) == {
        *("recovery", "upgrade", "expiry", "comparison", "strangers", "replay", "parts"),
        *("express", "courtesy", "heartbeats", "pipelining"),
    }


def test_an_unknown_strategy_cannot_be_left_out() -> None:
    """A slip of the pen is told, not ignored."""
    with pytest.raises(UnknownStrategyError, match="'synk' cannot be left out"):
        strategy_names(master=False, without=("synk",))


def test_strategies_are_woven_in_one_order() -> None:
    """However they are named, the outermost stays outermost, and the passive base is last."""
    woven = compose(tuple(reversed(STRATEGIES)))

    layers = [layer for layer in woven.__mro__ if layer in STRATEGIES.values()]
    assert layers == list(STRATEGIES.values())
    assert issubclass(woven, BaseReplicatedValue)


def test_nothing_woven_is_the_passive_base() -> None:
    """Without strategies a server answers, and starts nothing."""
    woven = compose(())

    assert [layer for layer in woven.__mro__ if layer in STRATEGIES.values()] == []


def test_an_unknown_strategy_is_refused_with_the_list_of_those_there_are() -> None:
    """The message helps to find the right name."""
    with pytest.raises(UnknownStrategyError) as caught:
        compose(("resolution", "batch"))

    assert str(caught.value) == (
        f"there is no strategy 'batch'; the strategies are {', '.join(STRATEGIES)}. "
        "Write your own as package.module:Class"
    )


def test_a_stack_is_described_one_strategy_a_line() -> None:
    """Outermost first, each with the first line of its documentation."""
    lines = describe(compose(("resolution", "rejoin"))).splitlines()

    assert lines[0].split(maxsplit=1) == [
        "Rejoining",
        "Makes a server a member of a new chain, or of one that exists.",
    ]
    assert lines[1].startswith("Resolving            Begins rounds")
    assert lines[2].startswith("BaseReplicatedValue  One server's part in keeping the chain")
    assert len(lines) == 3


def test_a_layer_without_documentation_is_passed_over() -> None:
    """It has nothing to say: a strategy of one's own over a woven class stands by itself."""

    class Mine(compose(("sync",))):  # type: ignore[misc]
        """Does what I want."""

    lines = describe(Mine).splitlines()

    assert [line.split()[0] for line in lines] == [
        "Mine",
        "Synchronization",
        "BaseReplicatedValue",
    ]


# --------------------------------------------------------------------------- what somebody asks for


def test_a_strategy_may_be_added_in_its_place() -> None:
    """One that is there only on request, and one that is usual with masters."""
    names = strategy_names(master=False, extra=("thrifty", "batching"))

    assert names == (*strategy_names(master=False), "batching", "thrifty")


def test_an_added_strategy_brings_its_dependencies(monkeypatch: pytest.MonkeyPatch) -> None:
    """Although nobody asked for that."""
    needs = Strategy("thrifty", is_usual=False, needs=("reads",))
    monkeypatch.setattr(STRATEGIES["thrifty"], "strategy", needs)

    assert "reads" in strategy_names(master=False, extra=("thrifty",))


def test_a_strategy_of_somebody_s_own_comes_outermost() -> None:
    """In the order in which they were named; unless one says where it goes."""
    extra = (f"{OWN}:Within", f"{OWN}:Unhurried", f"{OWN}:Favourite")

    names = strategy_names(master=False, extra=extra)

    assert names[:2] == extra[1:]
    assert names[names.index("resolution") + 1] == extra[0]
    assert names_in(compose(names)) == names


def test_one_that_extends_a_strategy_of_ours_takes_its_place() -> None:
    """Both are layers of the class; what the other says of itself does not hold for it."""
    names = strategy_names(master=False, extra=(f"{OWN}:Backwards",))

    assert names_in(compose(names)) == (names[0], "fixed-order", *names[1:])


@pytest.mark.parametrize(
    "extra, without, sentence",
    [
        ("luck", (), "there is no strategy 'luck'; the strategies are fixed-order"),
        ("luck:", (), "there is no strategy 'luck:'"),
        ("there.is.no:Such", (), "cannot import there.is.no: No module named 'there'"),
        ("last.py:Last", (), "last.py:Last names a file: write the module, last:Last"),
        (f"{OWN}:Such", (), f"module {OWN} has no class Such"),
        (
            f"{OWN}:LATER",
            (),
            "is not a strategy, because it is not a subclass of multipaxos.chain.replicated_value",
        ),
        (f"{OWN}:BaseReplicatedValue", (), "is not a strategy"),
        (f"{OWN}:Nameless", (), "must be a multipaxos.chain.strategy.Strategy whose 'inside'"),
        (f"{OWN}:Silent", (), "has no docstring: its first line tells what"),
        (f"{OWN}:Lost", (), "inside='luck'"),
        (
            f"{OWN}:Misspelt",
            (),
            "has a method 'tell_accepted', which is not a hook; did you mean 'tell_a",
        ),
        (
            f"{OWN}:Strange",
            (),
            "has a method 'luck', which is not a hook. Helper methods must begin",
        ),
        (f"{OWN}:MisspeltTimer", (), "for a timer 'elction'; did you mean 'election'?"),
        ("reads", ("reads",), "'reads' cannot be both asked for and left out"),
        ("fixed-order", ("forwarding",), "'fixed-order' needs 'forwarding', which is left out"),
        ("reads", ("thrifty",), "'thrifty' is already off by default"),
    ],
)
def test_an_impossible_composition_is_refused(
    extra: str, without: tuple[str, ...], sentence: str
) -> None:
    """It says what is wrong, by name."""
    with pytest.raises(UnknownStrategyError) as caught:
        strategy_names(master=True, extra=(extra,), without=without)

    assert sentence in str(caught.value)


def test_strategies_that_exclude_each_other_are_refused() -> None:
    """One cannot go inside of its own parent class."""
    with pytest.raises(UnknownStrategyError, match="these strategies do not go together"):
        compose(["fixed-order", f"{OWN}:Inverted"])


def test_a_strategy_with_which_no_server_starts_is_found_out() -> None:
    """Before a server is started with it; the right ones pass."""
    try_out(strategy_names(master=True, extra=(f"{OWN}:Favourite",)))

    with pytest.raises(UnknownStrategyError, match=r"no server can be made .* TypeError: "):
        try_out(strategy_names(master=True, extra=(f"{OWN}:Broken",)))
    with pytest.raises(UnknownStrategyError, match="there is no strategy 'luck'"):
        try_out(("luck",))
