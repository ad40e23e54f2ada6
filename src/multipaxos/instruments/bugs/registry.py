"""Finds a bug by name, and composes a server class with it."""

from collections.abc import Sequence

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.composition import choosing, compose
from multipaxos.instruments.bugs.bug import Bug, UnknownBugError
from multipaxos.instruments.bugs.bugs_of_chains import BUGS_OF_CHAINS
from multipaxos.instruments.bugs.bugs_of_decisions import BUGS_OF_DECISIONS

BUGS: dict[str, Bug] = {bug.name: bug for bug in (*BUGS_OF_DECISIONS, *BUGS_OF_CHAINS)}
"""Every bug there is, by name: those of single-decree Paxos first."""


def find_bug(name: str) -> Bug:
    """Return the bug called *name*. Raises UnknownBugError."""
    bug = BUGS.get(name)
    if bug is None:
        msg = f"there is no bug called {name!r}; these can be switched on: {', '.join(BUGS)}"
        raise UnknownBugError(msg)
    return bug


def compose_with(strategies: Sequence[str], bug: str | None) -> type[BaseReplicatedValue]:
    """
    Compose a class from *strategies* with *bug*, or a correct one if *bug* is None.

    The bug's mixin comes outermost; its roles and quorums replace the correct ones. Raises
    UnknownBugError, and what :func:`multipaxos.composition.compose` raises.
    """
    if bug is None:
        return compose(strategies)
    found = find_bug(bug)
    right = compose((*strategies, *found.needs))
    changed: dict[str, object] = {}
    if found.roles is not None:
        changed["roles"] = found.roles
    if found.quorums is not None:
        changed["choose_quorums"] = choosing(found.quorums)
    layers = (right,) if found.mixin is None else (found.mixin, right)
    return type("BrokenReplicatedValue", layers, changed)
