"""Scripts and transactions on expiring keys. A script is a Python function in place of Lua."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from random import Random
from typing import Any, TypeAlias

from multipaxos.instruments.simulation.workloads.schedule import Request
from multipaxos.instruments.simulation.workloads.timed_history import Seen
from multipaxos.machines import pipelines
from multipaxos.machines.state_machine import Command, Result

KEYS = ("a", "b", "c")
LIFETIMES = ("40", "300", "1500", "9000", "9000")
"""In milliseconds: from less than a pause to more than a run."""
QUIET_SECONDS = 0.5
"""Clients write for this long, and then only read: without links, the servers' times differ."""

Call: TypeAlias = Callable[..., Any]

SCRIPTS: Mapping[str, Callable[[Call, str, str, str, str], object]] = {
    "move": lambda call, a, b, _, ms: (
        (old := call("GET", a)) and call("SET", b, old, "PX", ms) and call("DEL", a)
    ),
    "rename": lambda call, a, b, *_: call("RENAME", a, b) is True and call("GET", b),
    "acquire": lambda call, a, b, new, ms: (
        call("APPEND", b, new) if call("SET", a, new, "NX", "PX", ms) else call("PTTL", a)
    ),
    "renew": lambda call, a, _, __, ms: 0 < call("PTTL", a) < int(ms) and call("PEXPIRE", a, ms),
    "write back": lambda call, a, _, new, __: (
        (left := call("PTTL", a)) > 0 and call("SET", a, new, "PX", str(left))
    ),
    "look": lambda call, a, b, *_: (call("PTTL", a), call("GET", b), call("PTTL", a)),
    "compare": lambda call, a, b, *_: (call("GET", a), call("GET", b)),
    "list": lambda call, a, _, new, __: call("GETPREFIX", "") and call("APPEND", a, new),
}
"""Each gets ``redis.call``, two keys, a new value and a time to live."""
READ_ONLY = ("look", "compare")


def with_scripts(requests: Iterable[Request], seed: int) -> Iterator[Request]:
    """Yield *requests* with other commands: scripts, transactions, and those that show keys."""
    rng, recent = Random(f"{seed}/scripts"), dict.fromkeys(KEYS, "")
    for request in requests:
        (a, b), new, ms = rng.sample(KEYS, 2), f"v{request.number}", rng.choice(LIFETIMES)
        writes = [("PTTL", a), ("SET", a, new, "PX", ms), ("APPEND", b, new)]
        others = (
            *(("GET", a), ("PTTL", a), ("PTTL", b), writes[1], ("SET", a, new, "NX", "PX", ms)),
            pipelines.pack_transaction({}, writes),
            pipelines.pack_transaction({a: recent[a]}, writes),
        )
        scripts = [("EVAL", name, a, b, new, ms) for name in SCRIPTS]
        reads = [("PTTL", a), *(one for one in scripts if one[1] in READ_ONLY)]
        is_quiet = request.at % (2 * QUIET_SECONDS) > QUIET_SECONDS
        command = rng.choice(reads if is_quiet else (*others, *scripts))
        recent[a] = new if "SET" in command else recent[a]
        yield replace(request, command=command)


def play(command: Command, apply: Callable[[Command], Result]) -> Seen:
    """Run the script of *command*; return each command that it gave to *apply*, with its result."""
    seen = []

    def call(*words: str) -> Result:
        seen.append((words, apply(words)))
        return seen[-1][1]

    SCRIPTS[command[1]](call, *command[2:])
    return tuple(seen)
