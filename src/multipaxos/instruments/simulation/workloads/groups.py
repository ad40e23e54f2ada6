"""What the clients of a stream ask for: they add entries, follow them, or share them as a group."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from random import Random
from typing import Any

from multipaxos.instruments.simulation.workloads.schedule import Request
from multipaxos.instruments.simulation.workloads.waiting import PATIENCES
from multipaxos.machines.collections.tree import LEAF_CHARACTERS_MAX
from multipaxos.machines.pipelines import pack
from multipaxos.machines.state_machine import Command

STREAM, GROUP = "jobs", "workers"
TIMEOUTS = ("0", "0", "50", "500")
PADDINGS = ("", "", "." * (LEAF_CHARACTERS_MAX // 2))
"""Two long entries fill a page."""
GOING_ON = 0.7
"""The share of clients that acknowledge what they got, or read on behind it. The others die."""

_CREATE = "XGROUP", "CREATE", STREAM, GROUP, "0", "MKSTREAM"


def with_groups(requests: Sequence[Request], seed: int) -> Iterator[Request]:
    """Give *requests* the commands and the patience of such clients. Each is a new consumer."""
    rng = Random(f"{seed}/groups")
    for request in requests:
        name, count, timeout = f"c{request.number}", rng.choice("112"), rng.choice(TIMEOUTS)
        add = _add(f"{request.number}{rng.choice(PADDINGS)}")
        options = "COUNT", count, "BLOCK", timeout, "STREAMS", STREAM
        commands = (
            *(add, add, pack([_CREATE, add], reads=False)),
            *[("XREADGROUP", "GROUP", GROUP, name, *options, ">")] * 3,
            ("XREAD", "BLOCK", "500", "STREAMS", STREAM, "$"),
            ("XAUTOCLAIM", STREAM, GROUP, name, rng.choice(("100", "1000")), "0", "COUNT", "9999"),
            ("XPENDING", STREAM, GROUP, "-", "+", "9999"),
        )
        yield replace(request, command=rng.choice(commands), patience_seconds=rng.choice(PATIENCES))


def sequel(command: Command, reply: Any, rng: Random) -> Command | None:
    """Return what a client asks next, if anything, after this *reply* to its *command*."""
    if command[0] not in ("XREAD", "XREADGROUP", "XAUTOCLAIM") or not isinstance(reply, list):
        return None
    ids = [entry[0] for entry in (reply if command[0] == "XAUTOCLAIM" else reply[0])[1]]
    if not ids or rng.random() > GOING_ON:
        return None
    if command[0] == "XREAD":
        return "XREAD", "BLOCK", "0", "STREAMS", STREAM, ids[-1]
    return "XACK", STREAM, GROUP, *ids


def last_entries(number: int, waiters: int) -> Command:
    """Return the *number*-th write that has enough for so many *waiters*. It claims the rest."""
    entries = [_add(f"last{number}.{count}") for count in range(2 * waiters + 1)]
    claim = "XAUTOCLAIM", STREAM, GROUP, f"heir{number}", "0", "0", "COUNT", "9999"
    return pack([_CREATE, *entries, claim], reads=False)


def _add(job: str) -> Command:
    return "XADD", STREAM, "*", "job", job
