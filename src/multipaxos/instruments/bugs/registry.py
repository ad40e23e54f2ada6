"""Finds a deliberate bug by name, and composes a server class that has it."""

from collections.abc import Sequence
from difflib import get_close_matches
from importlib import import_module
from itertools import chain

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.composition import compose, quorum_chooser
from multipaxos.instruments.bugs.beginners import BEGINNER_DEMOS
from multipaxos.instruments.bugs.bug import BUGS, Bug, UnknownBugError

TOPICS = {
    "Choosing one value": ("proposers", "acceptors", "quorums", "learners"),
    "Members and disks": ("restarts", "members", "saving", "group_commit"),
    "Masters and leases": ("mastership", "leases"),
    "Reads, retries and catching up": ("reads", "copies", "requests", "catching_up"),
    "Reads without a clock": ("vouches",),
    "Pipelining and heartbeats": ("early_votes", "renewals"),
    "Progress": ("progress",),
    "Serving Redis clients": (
        "expiry",
        "scripts",
        "blocked_clients",
        "consumer_groups",
        "proxy",
        "slow_commands",
        "listings",
    ),
}
"""The modules that declare bugs."""

for module in chain(*TOPICS.values()):
    import_module(f"{__package__}.{module}")


def bugs_by_topic() -> dict[str, list[Bug]]:
    """Return the bugs for beginners, and then the others by topic."""
    others = [bug for bug in BUGS.values() if bug.name not in BEGINNER_DEMOS]
    by_topic = {"To begin with": [BUGS[name] for name in BEGINNER_DEMOS]}
    for topic, modules in TOPICS.items():
        by_topic[topic] = [bug for bug in others if _module_name(bug) in modules]
    return by_topic


def _module_name(bug: Bug) -> str:
    buggy_class = bug.culprit
    return buggy_class.__module__.rpartition(".")[2]


def find_bug(name: str) -> Bug:
    """Return the bug called *name*. Raises UnknownBugError."""
    bug = BUGS.get(name)
    if bug is None:
        close_matches = get_close_matches(name, BUGS, n=1)
        hint = "multipaxos bugs lists them"
        if close_matches:
            hint = f"did you mean {close_matches[0]!r}?"
        msg = f"there is no bug called {name!r}; {hint}"
        raise UnknownBugError(msg)
    return bug


def compose_with(strategies: Sequence[str], bug: str | None) -> type[BaseReplicatedValue]:
    """
    Compose a class from *strategies* (protocol mixins) with *bug*; a correct one if *bug* is None.

    The bug's mixin comes outermost. Its quorums and its roles (proposer, acceptor and learner)
    replace the correct ones. Raises UnknownBugError, and whatever ``compose`` raises.
    """
    if bug is None:
        return compose(strategies)
    declared_bug = find_bug(bug)
    required_strategies = declared_bug.needs
    correct_class = compose((*strategies, *required_strategies))
    overrides: dict[str, object] = {"_has_injected_bug": True}
    if declared_bug.roles is not None:
        overrides["roles"] = declared_bug.roles
    if declared_bug.quorums is not None:
        overrides["choose_quorums"] = quorum_chooser(declared_bug.quorums)
    bases = (correct_class,) if declared_bug.mixin is None else (declared_bug.mixin, correct_class)
    return type("BrokenReplicatedValue", bases, overrides)
