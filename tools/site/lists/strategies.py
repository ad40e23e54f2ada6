"""
Lists the strategies and their hooks.

Strategies are the mixins that make up a replica, and hooks are the methods that they override.
``Express`` is the fast-path strategy.
"""

import re

from tools.site.lists.markdown import (
    code_list,
    definition_list,
    first_line,
    table,
)

from multipaxos.chain.effects import Timer
from multipaxos.chain.messages import CORE_MESSAGES
from multipaxos.composition import (
    MASTER_ONLY_STRATEGIES,
    OPT_IN,
    STRATEGIES,
    TIMERS,
    UNREMOVABLE_STRATEGIES,
    attributes_of,
    messages_of,
    strategy_names,
    timers_of,
)
from multipaxos.instruments.exploration.chain.case import explored_strategies
from multipaxos.speed.express import Express
from multipaxos.speed.hooks import SpeedHooks


def unexplored() -> str:
    """List the default strategies that the model checker leaves out."""

    def left_out(*, master: bool, has_bug: bool = False) -> str:
        explored = explored_strategies(master=master, has_bug=has_bug)
        return code_list(name for name in strategy_names(master=master) if name not in explored)

    return table(
        ("servers", "left out unless `--with` names them"),
        [
            ("with a master", left_out(master=True)),
            ("with a master, and a bug or another strategy", left_out(master=True, has_bug=True)),
            ("without a master", left_out(master=False)),
        ],
    )


def strategies() -> str:
    """List the strategies, outermost first, with their timers and their own messages."""
    assert set(Timer) <= TIMERS.keys()
    return table(
        ("strategy", "purpose", "enabled", "timers", "own messages"),
        [
            (
                f"`{name}`",
                first_line(mixin),
                _when_enabled(name),
                code_list(list(timers_of(mixin))),
                code_list(
                    [kind.__name__ for kind in messages_of(mixin) if kind not in CORE_MESSAGES]
                ),
            )
            for name, mixin in STRATEGIES.items()
        ],
    )


def _when_enabled(name: str) -> str:
    if name in OPT_IN:
        return "on request"
    if name in UNREMOVABLE_STRATEGIES:
        return "always"
    return "with a master" if name in MASTER_ONLY_STRATEGIES else "by default"


_MAIN_HOOKS = (
    "start",
    "receive",
    "take_update",
    "whose_turn",
    "leader_is_late",
    "may_propose",
    "propose_next",
    "next_link",
    "start_round",
    "vote_refusal",
    "send_accept",
    "round_lost",
    "tell_acceptance",
    "learn_link",
)
"""The hooks that a user's strategy is most likely to need, in the order of a write."""


def hooks() -> str:
    """List the methods that strategies extend, and describe the main ones."""
    extended = {
        name
        for mixin in STRATEGIES.values()
        if mixin is not Express  # It handles whole events, and extends no hook.
        for name, value in attributes_of(mixin).items()
        if getattr(value, "__override__", False)
    } | {"may_propose", "receive_from_ahead"}  # Only users' strategies extend these.
    # These serve the fast path and heartbeats, which a user's strategy turns off.
    extended -= {"is_steady", "add_learners"}
    base_classes = reversed(SpeedHooks.__mro__)  # These define the hooks' defaults.
    on_base = dict.fromkeys(name for base in base_classes for name in vars(base))
    assert not extended - on_base.keys(), "an overridden method must be a hook of the base class"
    names = [name for name in on_base if name in extended and name[0] != "_"]
    assert set(_MAIN_HOOKS) <= set(names)
    receiving = [name for name in names if re.match(r"receive_(?!from_)", name)]
    others = [name for name in names if name not in (*_MAIN_HOOKS, *receiving)]
    summaries = {name: first_line(getattr(SpeedHooks, name)) for name in _MAIN_HOOKS}
    return (
        f"{definition_list(summaries)}"
        f"The other hooks are {code_list(others)}, and the `receive_` methods for "
        "[messages](../src/multipaxos/chain/messages.py), such as `receive_prepare`.\n\n"
    )
