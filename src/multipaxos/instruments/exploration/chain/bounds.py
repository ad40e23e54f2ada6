"""The limits within which the model checker explores whole servers, and its clients' requests."""

from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property, lru_cache
from logging import getLogger
from random import Random

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import RequestID
from multipaxos.chain.settings import Settings
from multipaxos.instruments.exploration.chain.lease_timers import LEASE_TIMERS
from multipaxos.instruments.exploration.roles.bounds import BoundsError, bounded_field, check_ranges
from multipaxos.instruments.simulation.workloads.commands import GenericCommands, NoCommandError
from multipaxos.machines import find_machine
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import unwrap_machine
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command, StateMachine

_LOG = getLogger("multipaxos")

SERVER_NAMES = "ABCDEFGHI"
KEY = "k"
"""The only key in use, so that all commands conflict."""

UNCOUNTED_TIMERS = LEASE_TIMERS | {Timer.SETTLE, Timer.TELL}
"""
Timers that do not count as *firings*.

They end a lease, save decided links to disk (SETTLE), or announce a decision (TELL).
"""


@dataclass(frozen=True, kw_only=True)
class ChainBounds:
    """Upper limits for a run. Every run within them is explored."""

    servers: int = bounded_field(2, minimum=1, maximum=5)
    """The number of servers. They start with a bootstrapped chain."""
    proposers: int = bounded_field(0, maximum=lambda bounds: bounds.servers)
    """The number of servers whose timers fire (0: all). :data:`UNCOUNTED_TIMERS` are exempt."""
    links: int = bounded_field(2, minimum=1, maximum=9)
    """The number of links to decide. Proposals for later links are lost."""
    rounds: int = bounded_field(1, minimum=1, maximum=9)
    """How many proposal numbers may be used above 1, which is reserved for the master."""
    writes: int = bounded_field(0, maximum=9)
    reads: int = bounded_field(0, maximum=9)
    lease_reads: int = bounded_field(0, maximum=1)
    """If 1, a master answers reads by its lease, and not by vouches."""
    swaps: int = bounded_field(0, maximum=9)
    """The number of compare-and-swap writes, which succeed only if there is no value."""
    retries: int = bounded_field(0, maximum=9)
    """The total number of client retries, each through another server."""
    sessions: int | None = bounded_field(None, minimum=1, maximum=9)
    """
    How many clients the chain remembers, to recognize retries (None: all).

    If set, each request states the lowest link that could hold it.
    """
    crashes: int = bounded_field(0, maximum=15)
    """The number of crashes, each followed by a restart."""
    elected: int = bounded_field(0, maximum=1)
    """If 1, all servers know from the start that link 1 has elected the first server."""
    firings: int | None = bounded_field(None, maximum=99)
    """The total number of timeouts (None: no limit), apart from :data:`UNCOUNTED_TIMERS`."""
    joins: int = bounded_field(0, maximum=lambda bounds: bounds.servers - 1)
    """How many servers, counted from the last, an operator adds, one per link."""
    leaves: int = bounded_field(0, maximum=1)
    """If 1, the first server is removed. With *joins*, the last server replaces it."""
    losses: int = bounded_field(0, maximum=15)
    """The number of disk losses. After a loss, a server knows only link 0."""
    handovers: int = bounded_field(0, maximum=9)
    """How often the operator asks a master to transfer mastership."""
    slow: int = bounded_field(0, maximum=lambda bounds: bounds.servers)
    """How many servers, counted from the first, apply their links in the background."""
    master: bool = False
    """Whether the servers elect a master."""
    state: str = Register.kind
    """
    The state machine's name: a register (one value), a dictionary (keys), or a user's own.

    With a user's machine, the clients cycle through its commands.
    """

    def __post_init__(self) -> None:
        """Raise BoundsError if the bounds cannot be explored."""
        check_ranges(self)
        if self.retries and self.servers == 1:
            raise BoundsError("a client asks again through another server, and there is none")
        if self.leaves and self.servers == 1:
            raise BoundsError("the last member cannot leave: servers must be 2 or more")
        if self.elected and not self.master:
            raise BoundsError("a server can be elected only with --elect-master")
        if self.handovers and not (self.master and self.servers > 1 and self.links > 1):
            raise BoundsError("a hand-over needs --elect-master, and two or more servers and links")
        if self.elected and self.links == 1:
            raise BoundsError("the election takes the first link: links must be 2 or more")
        if self.swaps and self.state not in (Register.kind, Dictionary.kind):
            raise BoundsError("only the built-in state machines have swaps: use writes")

    @property
    def settings(self) -> Settings:
        """The servers' settings."""
        settings = Settings(lease_reads=bool(self.lease_reads))
        return settings if self.sessions is None else replace(settings, sessions_max=self.sessions)

    @property
    def machine(self) -> StateMachine:
        """The servers' state machine."""
        return _machine(self.state)

    @property
    def proposer_count(self) -> int:
        """The number of servers whose timers fire, counted from the first."""
        return self.proposers or self.servers

    @property
    def uids(self) -> tuple[PeerID, ...]:
        """The servers' names."""
        return tuple(SERVER_NAMES[: self.servers])

    @property
    def founders(self) -> tuple[PeerID, ...]:
        """The initial members."""
        return self.uids[: self.servers - self.joins]

    @property
    def membership_commands(self) -> tuple[Command, ...]:
        """The operator's commands. The chain refuses the second of two concurrent changes."""
        first = self.uids[0]
        last = self.uids[-1]
        if self.joins and self.leaves:
            return (_membership_command("REPLACE", first, last, *_fake_addresses(last)),)
        if self.leaves:
            return (_membership_command("REMOVE", first),)
        joining = self.uids[len(self.founders) :]
        return tuple(_membership_command("ADD", uid, *_fake_addresses(uid)) for uid in joining)

    @cached_property
    def requests(self) -> tuple[tuple[int, RequestID, Command], ...]:
        """
        The clients' requests, each with the index of the server that gets it first.

        Reads and swaps are assigned round-robin from the first server, and writes from the last.
        That tests leases: a write may bypass a master that reads.
        """
        state = self.state
        last = self.servers - 1
        commands = {
            "writer": [_client_command(state, n, "SET", f"v{n + 1}") for n in range(self.writes)],
            "reader": [_client_command(state, n, "GET") for n in range(self.reads)],
            "swapper": [_client_command(state, n, "CAS", f"s{n + 1}") for n in range(self.swaps)],
        }
        calls = []
        for role, role_commands in commands.items():
            for n, command in enumerate(role_commands):
                server = last - n if role == "writer" else n
                calls.append((server % self.servers, RequestID(f"{role}{n + 1}", 1), command))
        changes = [
            (0, RequestID(f"operator{n + 1}", 1), command)
            for n, command in enumerate(self.membership_commands)
        ]
        return (*calls, *changes)

    def find_request(self, request_id: RequestID) -> tuple[int, Command]:
        """Return the index of a request in :attr:`requests`, and its command."""
        return next(
            (index, command)
            for index, (_, other_id, command) in enumerate(self.requests)
            if other_id == request_id
        )


@lru_cache
def _machine(state: str) -> StateMachine:
    return Register() if state == Register.kind else find_machine(state, _LOG.warning)


class _SingleKeyCommands(GenericCommands):
    @override
    def _argument(self, number: int, *, is_key: bool) -> str:
        return KEY if is_key else super()._argument(number, is_key=False)


@lru_cache
def _client_command(state: str, number: int, name: str, *values: str) -> Command:
    """Return a register's command *name*, or its counterpart for another machine's client."""
    if state == Register.kind:
        return (name, *values)
    if state == Dictionary.kind:
        return (name, KEY, *values)
    machine = unwrap_machine(_machine(state))
    is_read = name == "GET"
    signatures = machine.forms
    names = [command for command, signature in signatures.items() if signature.reads is is_read]
    for index in range(number, number + len(names)):
        with suppress(NoCommandError):
            command_name = names[index % len(names)]
            commands = _SingleKeyCommands(machine, Random(number), names=[command_name])
            return commands.generate(number + 1, is_read=is_read)
    option = "reads" if is_read else "writes"
    raise BoundsError(
        f"the {machine.kind} accepts no generated command for {option}: use --{option} 0"
    )


def _membership_command(verb: str, *arguments: str) -> Command:
    last_change_link = "0"  # The command fails if the membership has changed after this link.
    return (MULTIPAXOS, "MEMBERS", verb, last_change_link, *arguments)


def _fake_addresses(uid: PeerID) -> tuple[str, str]:
    return f"{uid}.peer:1", f"{uid}.client:1"
