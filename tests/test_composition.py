"""Tests of composing a replica's class from strategies that are selected by name."""

import pytest

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy
from multipaxos.composition import (
    MASTER_ONLY_STRATEGIES,
    NON_TEXTBOOK_GROUP,
    NOT_EXPLORED,
    OPT_IN,
    STRATEGIES,
    UNREMOVABLE_STRATEGIES,
    UnknownStrategyError,
    check_strategies_start,
    compose,
    dependencies_of,
    describe_strategies,
    layers_of,
    strategy_names,
    strategy_names_in,
)

DEFAULT_STRATEGIES = tuple(name for name in STRATEGIES if name not in OPT_IN)
CUSTOM_MODULE = "tests.strategies.own"


def test_a_server_with_mastership_has_all_strategies() -> None:
    assert strategy_names(master=True) == DEFAULT_STRATEGIES


def test_a_server_without_mastership_lacks_only_the_master_strategies() -> None:
    """Such a server must still respect other servers' leases."""
    names = strategy_names(master=False)

    assert set(DEFAULT_STRATEGIES) - set(names) == set(MASTER_ONLY_STRATEGIES) - set(OPT_IN)
    assert "lease" in names


# "courtesy" is a compatibility fallback for peers that need every acceptance in full.
@pytest.mark.parametrize(
    "name", sorted(set(DEFAULT_STRATEGIES) - {*UNREMOVABLE_STRATEGIES, "courtesy"})
)
def test_most_strategies_can_be_left_out(name: str) -> None:
    names = strategy_names(master=True, without=(name,))

    assert set(DEFAULT_STRATEGIES) - set(names) == {
        name,
        *(n for n in DEFAULT_STRATEGIES if name in dependencies_of(n)),
    }
    compose(names)


def test_a_custom_strategy_disables_pipelining_unless_it_is_requested() -> None:
    """A custom strategy may rely on seeing every Accept, and pipelining uses other messages."""
    custom = f"{CUSTOM_MODULE}:Favourite"

    assert "pipelining" not in strategy_names(master=True, extra=(custom,))
    assert "pipelining" in strategy_names(master=True, extra=(custom, "pipelining"))
    assert "pipelining" in strategy_names(master=True, extra=("thrifty",))


@pytest.mark.parametrize("name", UNREMOVABLE_STRATEGIES)
def test_a_strategy_needed_for_safety_cannot_be_left_out(name: str) -> None:
    with pytest.raises(UnknownStrategyError) as caught:
        strategy_names(master=True, without=(name,))

    cause, _, others = str(caught.value).partition("; these can: ")
    assert cause == f"'{name}' cannot be left out"
    assert set(others.split(", ")) == set(DEFAULT_STRATEGIES) - {"rejoin", "lease"}


TEXTBOOK_STRATEGIES = (
    "expiry",  # Removes expired keys.
    "strangers",  # Discovers newly added members.
    "rejoin",  # Bootstraps or joins a chain.
    "forwarding",  # Sends writes to the leader.
    "lease",  # Respects the master's lease.
    "sync",  # Catches up lagging servers.
    "resolution",  # Runs Paxos rounds.
)


def test_a_server_without_optimizations_has_only_the_textbook_strategies() -> None:
    names = strategy_names(master=False, without=(NON_TEXTBOOK_GROUP,))

    assert names == TEXTBOOK_STRATEGIES
    assert strategy_names(master=True, without=(NON_TEXTBOOK_GROUP,)) == (
        *TEXTBOOK_STRATEGIES[:3],
        "reads",
        "master",
        *TEXTBOOK_STRATEGIES[3:],
    )
    assert strategy_names(master=False, without=(NON_TEXTBOOK_GROUP,), extra=("replay",)) == (
        *TEXTBOOK_STRATEGIES[:5],
        "replay",
        *TEXTBOOK_STRATEGIES[5:],
    )
    assert not [layer for layer in compose(names).__mro__ if "speed" in layer.__module__]


def test_the_opt_in_and_not_model_checked_strategies_are_pinned() -> None:
    """A change here alters the users' default servers, or what the model checker covers."""
    assert set(OPT_IN) == {
        "fixed-order",  # The first live member proposes.
        "flexible-quorums",
        "local-copies",  # The servers of join add it.
        "thrifty",  # Sends an Accept only to a quorum.
    }
    assert set(NOT_EXPLORED) == {
        "recovery",  # Forces a new cluster after quorum loss.
        "upgrade",
        "expiry",
        "comparison",  # Compares the servers' state digests.
        "strangers",
        "replay",  # Resends recent links.
        "parts",  # Sends snapshots in chunks.
        "express",  # The fast path under a stable master.
        "courtesy",
        "heartbeats",
        "pipelining",
    }


def test_an_unknown_strategy_cannot_be_left_out() -> None:
    with pytest.raises(UnknownStrategyError, match="'synk' cannot be left out"):
        strategy_names(master=False, without=("synk",))


def test_strategies_are_composed_in_a_fixed_order() -> None:
    composed = compose(tuple(reversed(STRATEGIES)))

    layers = [layer for layer in composed.__mro__ if layer in STRATEGIES.values()]
    assert layers == list(STRATEGIES.values())
    assert issubclass(composed, BaseReplicatedValue)


def test_the_layers_of_a_strategy_stay_together() -> None:
    layers = layers_of(STRATEGIES["expiry"])

    order = compose(DEFAULT_STRATEGIES).mro()

    first = order.index(layers[0])
    assert len(layers) > 1
    assert order[first : first + len(layers)] == layers


def test_composing_no_strategies_gives_the_base_class() -> None:
    composed = compose(())

    assert [layer for layer in composed.__mro__ if layer in STRATEGIES.values()] == []


def test_an_unknown_strategy_is_refused_with_a_list_of_valid_names() -> None:
    with pytest.raises(UnknownStrategyError) as caught:
        compose(("resolution", "batch"))

    assert str(caught.value) == (
        f"there is no strategy 'batch'; the strategies are {', '.join(STRATEGIES)}. "
        "Write your own as package.module:Class"
    )


def test_a_composed_class_is_described_with_one_line_per_strategy() -> None:
    lines = describe_strategies(compose(("resolution", "rejoin"))).splitlines()

    assert lines[0].split(maxsplit=1) == [
        "Rejoining",
        "Makes a server a member of a new chain, or of one that exists.",
    ]
    assert lines[1].startswith("Resolving            Starts rounds")
    assert lines[2].startswith("BaseReplicatedValue  One server's part in keeping the chain")
    assert len(lines) == 3


def test_a_class_without_a_docstring_is_left_out_of_the_description() -> None:

    class Mine(compose(("sync",))):  # type: ignore[misc]
        """Does what I want."""

    lines = describe_strategies(Mine).splitlines()

    assert [line.split()[0] for line in lines] == [
        "Mine",
        "Synchronization",
        "BaseReplicatedValue",
    ]


# --------------------------------------------------------------------------------- extra strategies


def test_an_added_strategy_takes_its_position_in_the_fixed_order() -> None:
    names = strategy_names(master=False, extra=("thrifty", "batching"))

    assert names == (*strategy_names(master=False), "batching", "thrifty")


def test_an_added_strategy_brings_its_dependencies(monkeypatch: pytest.MonkeyPatch) -> None:
    needs = Strategy("thrifty", is_usual=False, needs=("reads",))
    monkeypatch.setattr(STRATEGIES["thrifty"], "strategy", needs)

    assert "reads" in strategy_names(master=False, extra=("thrifty",))


def test_a_custom_strategy_is_outermost_by_default() -> None:
    """Only ``Within`` declares a position: directly after ("inside") "resolution"."""
    extra = (f"{CUSTOM_MODULE}:Within", f"{CUSTOM_MODULE}:Unhurried", f"{CUSTOM_MODULE}:Favourite")

    names = strategy_names(master=False, extra=extra)

    assert names[:2] == extra[1:]
    assert names[names.index("resolution") + 1] == extra[0]
    assert strategy_names_in(compose(names)) == names


def test_a_subclass_of_a_built_in_strategy_comes_directly_before_it() -> None:
    names = strategy_names(master=False, extra=(f"{CUSTOM_MODULE}:Backwards",))

    assert strategy_names_in(compose(names)) == (names[0], "fixed-order", *names[1:])


@pytest.mark.parametrize(
    "extra, without, expected_error",
    [
        ("luck", (), "there is no strategy 'luck'; the strategies are fixed-order"),
        ("luck:", (), "there is no strategy 'luck:'"),
        ("there.is.no:Such", (), "cannot import there.is.no: No module named 'there'"),
        ("last.py:Last", (), "last.py:Last names a file: write the module, last:Last"),
        (f"{CUSTOM_MODULE}:Such", (), f"module {CUSTOM_MODULE} has no class Such"),
        (
            f"{CUSTOM_MODULE}:LATER",
            (),
            "is not a strategy, because it is not a subclass of multipaxos.chain.replicated_value",
        ),
        (f"{CUSTOM_MODULE}:BaseReplicatedValue", (), "is not a strategy"),
        (
            f"{CUSTOM_MODULE}:Nameless",
            (),
            "must be a multipaxos.chain.strategy.Strategy whose 'inside'",
        ),
        (f"{CUSTOM_MODULE}:Silent", (), "has no docstring: its first line tells what"),
        (f"{CUSTOM_MODULE}:Lost", (), "inside='luck'"),
        (f"{CUSTOM_MODULE}:WithoutComma", (), 'add a comma, as in needs=("forwarding",)'),
        (
            f"{CUSTOM_MODULE}:Misspelt",
            (),
            "has a method 'tell_accepted', which is not a hook; did you mean 'tell_a",
        ),
        (
            f"{CUSTOM_MODULE}:Strange",
            (),
            "has a method 'luck', which is not a hook. Helper methods must begin",
        ),
        (f"{CUSTOM_MODULE}:MisspeltTimer", (), "for a timer 'elction'; did you mean 'election'?"),
        ("reads", ("reads",), "'reads' cannot be both asked for and left out"),
        ("fixed-order", ("forwarding",), "'fixed-order' needs 'forwarding', which is left out"),
        ("reads", ("thrifty",), "'thrifty' is already off by default"),
    ],
)
def test_an_impossible_composition_is_refused(
    extra: str, without: tuple[str, ...], expected_error: str
) -> None:
    with pytest.raises(UnknownStrategyError) as caught:
        strategy_names(master=True, extra=(extra,), without=without)

    assert expected_error in str(caught.value)


def test_strategies_that_exclude_each_other_are_refused() -> None:
    """``Inverted`` asks to come after its own parent class."""
    with pytest.raises(UnknownStrategyError, match="these strategies do not go together"):
        compose(["fixed-order", f"{CUSTOM_MODULE}:Inverted"])


def test_a_strategy_that_breaks_startup_is_detected_in_advance() -> None:
    check_strategies_start(strategy_names(master=True, extra=(f"{CUSTOM_MODULE}:Favourite",)))

    with pytest.raises(UnknownStrategyError, match=r"no server can be made .* TypeError: "):
        check_strategies_start(strategy_names(master=True, extra=(f"{CUSTOM_MODULE}:Broken",)))
    with pytest.raises(UnknownStrategyError, match="there is no strategy 'luck'"):
        check_strategies_start(("luck",))
