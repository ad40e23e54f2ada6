"""What a server and its script worker tell each other, and the limits of a script."""

from enum import IntEnum
from typing import Any, TypeAlias

from msgspec import Struct

from multipaxos.machines.state_machine import Command
from multipaxos.machines.workspace import Effects
from multipaxos.runtime.node.rights import Rights

SECONDS_MAX = 2
"""A script is stopped when it has run for this long."""
MEMORY_BYTES_MAX = 128 * 2**20
"""The limit on Lua's memory, which includes garbage that is not yet collected."""
DATA_BYTES_MAX = 32 * 2**20
"""
The limit on what a script reads, writes and returns.

All servers check its reads and apply its writes, so this bounds how long it can delay them.
"""
LISTED_KEYS_MAX = 100_000
LISTED_CHARACTERS_MAX = 10_000_000
"""A script can look at all keys only while there are at most that many, this long in total."""


class Stop(IntEnum):
    """Why a worker's process ended. Its value is the exit code."""

    SLOW = 10
    """The job needs more processor time than this worker allows; another may run it."""
    TIME = 11
    MEMORY = 12
    DATA = 13
    CRASH = 14
    COMMAND = 16
    """One of its commands was refused."""
    KEYS = 17
    FAULT = 18
    """Our own code raised an exception."""


class Message(Struct, array_like=True, tag=True):
    """A message, or a part of one."""


# --------------------------------------------------------------------------------- a job's steps


class Call(Message):
    """Run the script with this *digest*. The first *key_count* of its *arguments* are keys."""

    digest: str
    key_count: int
    arguments: list[bytes]
    is_read_only: bool = False


class Compile(Message):
    """Check the syntax of the script with this *digest*, and reply with the digest."""

    digest: str


class Apply(Message):
    """Apply a *command* that stands beside a script in a transaction."""

    command: Command


ScriptStep: TypeAlias = Call | Compile | Apply


class Task(Message):
    """
    *steps* that run atomically if the *conditions* hold, and reply in a version of *resp*.

    Its scripts may call what its *rights* allow; None allows all. If it *is_audited*, the worker
    reports all its writes, and otherwise only those that clear keys.
    """

    steps: list[ScriptStep]
    conditions: list[Command]
    resp: int
    rights: Rights | None = None
    is_audited: bool = False


# ------------------------------------------------------------------------------------ to a worker


class Batch(Message):
    """
    *tasks* to run in order, on a state with *key_count* keys at one *time* of the chain.

    *sources* has their scripts by digest, *entries* those of the state that they are likely to
    read, and *version* is that of the chain's state machine. It was then *wall_microseconds*.
    """

    tasks: list[Task]
    sources: dict[str, bytes]
    entries: dict[str, Any]
    key_count: int
    time: int
    wall_microseconds: int
    version: int


# ---------------------------------------------------------------------------------- from a worker


class Fetch(Message):
    """Asks for the entries of *keys*. The answer is a dict with at least the first one."""

    keys: list[str]


class ListKeys(Message):
    """Asks for all keys, or those that *are_held*. The answer is None if there are too many."""

    are_held: bool


class Receivers(Message):
    """Asks how many of this server's subscriptions cover *channel*."""

    channel: str


class Done(Message):
    """
    The first tasks of a batch have run.

    *replies* has a reply to each step of each; it has None for a task whose conditions failed.
    """

    replies: list[list[bytes] | None]
    effects: Effects
    """The replies hold only if these are applied."""
    writes: dict[int, list[Command]] = {}
    """The reported writes by the index of their task: each is a name, followed by its keys."""


class Stopped(Message):
    """The task at *index* was stopped for a *reason*, and the whole batch is void."""

    index: int
    reason: Stop


Inquiry: TypeAlias = Fetch | ListKeys | Receivers
Report: TypeAlias = Inquiry | Done | Stopped
