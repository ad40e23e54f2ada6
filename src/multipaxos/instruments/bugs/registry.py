"""Finds a bug by name, and composes a server class with it."""

from collections.abc import Sequence
from difflib import get_close_matches
from importlib import import_module
from itertools import chain

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.composition import choosing, compose
from multipaxos.instruments.bugs.beginners import FOR_BEGINNERS
from multipaxos.instruments.bugs.bug import BUGS, Bug, UnknownBugError

TOPICS = {
    "Choosing one value": ("proposers", "acceptors", "quorums", "learners"),
    "Members and disks": ("memory", "members", "saving", "overtaking"),
    "Masters and leases": ("mastership", "leases"),
    "Reads, retries and catching up": ("reads", "requests", "catching_up"),
    "Pipelining and heartbeats": ("early_votes", "renewals"),
    "Progress": ("progress",),
    "Serving Redis clients": ("expiry", "scripts", "waiting", "groups", "proxy", "long_work"),
}
"""The modules that declare bugs."""

for module in chain(*TOPICS.values()):
    import_module(f"{__package__}.{module}")


def grouped() -> dict[str, list[Bug]]:
    """Return the bugs for beginners, and then the others by topic."""
    others = [bug for bug in BUGS.values() if bug.name not in FOR_BEGINNERS]
    return {"To begin with": [BUGS[name] for name in FOR_BEGINNERS]} | {
        topic: [bug for bug in others if bug.culprit.__module__.rpartition(".")[2] in modules]
        for topic, modules in TOPICS.items()
    }


def find_bug(name: str) -> Bug:
    """Return the bug called *name*. Raises UnknownBugError."""
    bug = BUGS.get(name)
    if bug is None:
        alike = get_close_matches(name, BUGS, n=1)
        hint = f"did you mean {alike[0]!r}?" if alike else "multipaxos bugs lists them"
        msg = f"there is no bug called {name!r}; {hint}"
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
    changed: dict[str, object] = {"_is_broken_on_purpose": True}
    if found.roles is not None:
        changed["roles"] = found.roles
    if found.quorums is not None:
        changed["choose_quorums"] = choosing(found.quorums)
    layers = (right,) if found.mixin is None else (found.mixin, right)
    return type("BrokenReplicatedValue", layers, changed)
