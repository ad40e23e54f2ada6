"""The bounds of the chain model."""

from contextlib import suppress
from dataclasses import dataclass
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
"""Timers that end a lease or finish deferred work. They do not count as *firings*."""


@dataclass(frozen=True, kw_only=True)
class ChainBounds:
    """
    Upper limits for a run. Every run within them is explored.

    The *servers* start with a founded chain and decide *links* more links. Proposals beyond those
    are lost. Proposal number 1 is the master's, and at most *rounds* higher numbers are used. Each
    of the *crashes* includes a restart.

    Clients make *writes*, *reads* and *swaps* (writes that succeed only if there is no value), and
    *retries* in total through another server. If the chain remembers only *sessions* clients (None:
    all), they state the age of their requests.

    Timers fire at the first *proposers* servers (0: all), *firings* times in total (None: no
    limit). Neither limit applies to :data:`UNCOUNTED_TIMERS`. With *master*, the servers elect a master.
    With *elected*, all servers know from the start that link 1 has elected the first one.

    An operator adds the last *joins* servers, one per link. *leaves* removes the first server; with
    both, the last server replaces it. After each of the *losses* of memory, a server knows only
    link 0. With *handovers*, the operator asks a master that often to pass mastership on.
    The first *slow* servers apply their links in the background.

    *state* names the state machine. The clients of a user's machine take its commands in turn.
    """

    servers: int = bounded_field(2, minimum=1, maximum=5)
    proposers: int = bounded_field(0, maximum=lambda bounds: bounds.servers)
    links: int = bounded_field(2, minimum=1, maximum=9)
    rounds: int = bounded_field(1, minimum=1, maximum=9)
    writes: int = bounded_field(0, maximum=9)
    reads: int = bounded_field(0, maximum=9)
    swaps: int = bounded_field(0, maximum=9)
    retries: int = bounded_field(0, maximum=9)
    sessions: int | None = bounded_field(None, minimum=1, maximum=9)
    crashes: int = bounded_field(0, maximum=15)
    elected: int = bounded_field(0, maximum=1)
    firings: int | None = bounded_field(None, maximum=99)
    joins: int = bounded_field(0, maximum=lambda bounds: bounds.servers - 1)
    leaves: int = bounded_field(0, maximum=1)
    losses: int = bounded_field(0, maximum=15)
    handovers: int = bounded_field(0, maximum=9)
    slow: int = bounded_field(0, maximum=lambda bounds: bounds.servers)
    master: bool = False
    state: str = Register.kind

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
        return Settings() if self.sessions is None else Settings(sessions_max=self.sessions)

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
        """The servers that are members at first."""
        return self.uids[: self.servers - self.joins]

    @property
    def membership_commands(self) -> tuple[Command, ...]:
        """The operator's commands. The chain refuses the second of two concurrent changes."""
        first, last = self.uids[0], self.uids[-1]
        if self.joins and self.leaves:
            return (_membership_command("REPLACE", first, last, *_fake_addresses(last)),)
        if self.leaves:
            return (_membership_command("REMOVE", first),)
        joining = self.uids[len(self.founders) :]
        return tuple(_membership_command("ADD", uid, *_fake_addresses(uid)) for uid in joining)

    @cached_property
    def requests(self) -> tuple[tuple[int, RequestID, Command], ...]:
        """
        The clients' requests, each with the position of the server that gets it first.

        Reads and swaps are dealt out from the first server, and writes from the last. That tests
        leases: a write may bypass a master that reads.
        """
        state, last = self.state, self.servers - 1
        commands = {
            "writer": [_client_command(state, n, "SET", f"v{n + 1}") for n in range(self.writes)],
            "reader": [_client_command(state, n, "GET") for n in range(self.reads)],
            "swapper": [_client_command(state, n, "CAS", f"s{n + 1}") for n in range(self.swaps)],
        }
        calls = [
            (
                (last - n if role == "writer" else n) % self.servers,
                RequestID(f"{role}{n + 1}", 1),
                command,
            )
            for role, role_commands in commands.items()
            for n, command in enumerate(role_commands)
        ]
        changes = [
            (0, RequestID(f"operator{n + 1}", 1), command)
            for n, command in enumerate(self.membership_commands)
        ]
        return (*calls, *changes)

    def find_request(self, request_id: RequestID) -> tuple[int, Command]:
        """Return the position of a request among :attr:`requests`, and its command."""
        return next(
            (n, request[2]) for n, request in enumerate(self.requests) if request[1] == request_id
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
    if state in (Register.kind, Dictionary.kind):
        return (name, *values) if state == Register.kind else (name, KEY, *values)
    machine, is_read = unwrap_machine(_machine(state)), name == "GET"
    names = [command_name for command_name, form in machine.forms.items() if form.reads is is_read]
    for index in range(number, number + len(names)):
        with suppress(NoCommandError):
            commands = _SingleKeyCommands(
                machine, Random(number), names=[names[index % len(names)]]
            )
            return commands.generate(number + 1, is_read=is_read)
    option = "reads" if is_read else "writes"
    raise BoundsError(
        f"the {machine.kind} accepts no generated command for {option}: use --{option} 0"
    )


def _membership_command(verb: str, *arguments: str) -> Command:
    return (MULTIPAXOS, "MEMBERS", verb, "0", *arguments)


def _fake_addresses(uid: PeerID) -> tuple[str, str]:
    return f"{uid}.peer:1", f"{uid}.client:1"
