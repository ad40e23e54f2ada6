"""Decides which server a client tries next, and how long the client waits for an answer."""

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf, isfinite
from random import Random
from typing import NamedTuple, Self, TypeAlias

from multipaxos.chain.successor_chains import SuccessorChain, origin_of
from multipaxos.client.discovery.chain_record import ChainRecord
from multipaxos.client.errors import BadArgumentError
from multipaxos.configuration.address import Address

Endpoint: TypeAlias = tuple[str, int]
"""A host and a port."""

BACKOFF_SECONDS = 0.02
"""The first pause between rounds of attempts. It doubles each time, up to REST_SECONDS_MAX."""
REST_SECONDS_MAX = 0.5
"""The longest backoff between rounds."""

ATTEMPT_TIMEOUT_SECONDS = 2.0
"""
How long to wait for each server in the first round of attempts. The wait doubles with each round.

A server that hangs, or whose host is gone, does not close its connections, so the client needs a
timeout. This value is about the time that the other servers need to take over. Resending the
request to another server is harmless, because the servers recognize a retry by its request id.
"""
SLOW_ROUND_SECONDS = 2.5
"""
If a round of attempts fails and has taken this long, the servers count as slow.

A call with less time than this, such as the renewal of a short lease, still tries each server.
"""
SLOW_ATTEMPT_TIMEOUT_SECONDS = 5.0
"""How long to wait for each server while the servers count as slow."""
SLOW_ATTEMPT_FRACTION_MAX = 0.8
"""The largest share of a call's time for one slow server. It may be down, and the next quick."""
QUICK_ANSWER_SECONDS = 0.3
"""After an answer within this time, the servers no longer count as slow."""

ID_LENGTH_MAX = 40
"""The maximum length of a client id, which is the client's name plus a random suffix."""
NAME_LENGTH_MAX = 23

OnExtension: TypeAlias = Callable[[float], None]
"""
Told of the seconds by which an arriving reply has moved a call's deadline.

Where None is given in its place, the deadline is strict, and no reply moves it.
"""


def ignore_extension(_seconds: float) -> None:
    """Let a reply move the deadline of a call that has no other timer to adjust."""


class ExtensibleTimeout(float):
    """
    The timeout of one call, which excludes the time in which a reply arrives.

    A store's own timeout does that too, whereas a plain number for one call is strict.
    """

    on_extension: OnExtension

    def __new__(cls, seconds: float, on_extension: OnExtension = ignore_extension) -> Self:
        """Return a timeout of *seconds*, which reports its extensions to *on_extension*."""
        timeout = super().__new__(cls, seconds)
        timeout.on_extension = on_extension
        return timeout


class Identity(NamedTuple):
    """Which server of which cluster should answer at an endpoint."""

    cluster: str
    uid: str


@dataclass(slots=True)
class ChainProgress:
    """
    The highest log position (entry number) that any server has reported to this client.

    If two threads update it at once, the lower number may win. That is safe, because requests use
    the number only as a lower bound on the entry that may have applied them.
    """

    link: int = 0
    """The number of the newest log entry that any server is known to be working on."""
    server: Endpoint | None = None
    """The server that reported the log position in the ``link`` field."""
    rewind_count: int = 0
    """
    The number of times that the log position has jumped backwards.

    After the cluster is restored or recovered, it starts a new log, whose first entry number is
    derived from the current time. If the clock is wrong, that number can be lower than the old
    log's last one.
    """

    def observe(self, link: int, server: Endpoint) -> None:
        """Record that *server* is working on log entry number *link*."""
        if link > self.link:
            self.link = link
            self.server = server

    def change_chain(self, link: int, server: Endpoint) -> None:
        """Record that *server* is at position *link* of a new log, after a recovery or restore."""
        if link < self.link:
            self.rewind_count += 1
        self.link = link
        self.server = server


class Servers:
    """
    The servers of a cluster, in the order in which they are tried.

    All connections of a client share this object, so each benefits from what the others found out.
    """

    def __init__(
        self,
        endpoints: Sequence[Endpoint],
        identities: Mapping[Endpoint, Identity] | None = None,
        record: ChainRecord | None = None,
        *,
        uses_dns: bool = False,
    ) -> None:
        """
        Store the *endpoints*; the first one will be tried first.

        *identities* says which server is expected at each endpoint.
        """
        self._identities = dict(identities or {})
        self.uses_dns = uses_dns
        """Whether the client resolves host names; false with a custom connection function."""
        self.chain_record = record
        """
        The file in which the client notes each recovery or restore of the cluster, so that it still
        knows of them after a restart. None if the client has no such file.
        """
        self.successor: SuccessorChain | None = None
        """
        The replicated log that the client uses, if that log replaced an earlier one when the
        cluster was recovered or restored. Otherwise None.
        """
        self.progress = ChainProgress()
        self.configured = tuple(dict.fromkeys(endpoints))
        """The endpoints that the program or its configuration named."""
        self.discovered: Mapping[Endpoint, Identity] = {}
        """The members that a server has reported, except for the *configured* endpoints."""
        self.chain = ""
        """The name of the cluster's replicated log; empty until a server has reported the name."""
        self._link = 0
        """The log position that a server sent with the most recent member list."""
        self._origins: set[str] = set()
        """
        The origins of the current replicated log and of the logs that it replaced. An *origin* is
        the part of a log's name that stays the same when a recovery or restore starts a new log.
        """
        self.next_discovery_at = inf
        """When to ask a server for the members again."""
        self.preferred = self.configured[0] if self.configured else None
        """The server to try first. It stays the same until it fails."""
        self.are_slow = False
        """
        Whether all servers seem to be overloaded.

        A call then stays longer with its server, because each change adds a handshake to the load.
        """
        self.last_success_at: dict[Endpoint, float] = {}
        """When each server last reported that it had executed a request."""
        self.explain_outage: Callable[[], str] = str
        """Returns what else is known about an outage, for the error of a call; often nothing."""

    @property
    def endpoints(self) -> tuple[Endpoint, ...]:
        """All endpoints: first the configured, then the discovered."""
        return (*self.configured, *self.discovered)

    def expected_identity(self, server: Endpoint) -> Identity | None:
        """Return who should answer at *server*, if that is known."""
        return self._identities.get(server) or self.discovered.get(server)

    def adopt_chain(self, chain: str, *, predecessor: str, link: int) -> bool:
        """
        Switch to the replicated log that a server reports; return False if it must not be used.

        *chain* is the log's name, and *link* is the server's position in it. Recovering or
        restoring a cluster starts a new log; *predecessor* then names the previous log.

        The client moves on to a newer log, even if it has missed some logs in between. It never
        switches to an earlier log, or to an unrelated one.
        """
        origins = {origin_of(name) for name in (chain, predecessor) if name}
        is_later = bool(predecessor and origins & self._origins) and link > self._link
        is_obsolete = self.obsolete_chain_reason(chain, predecessor=predecessor, link=link)
        if is_obsolete or not (is_later or self.chain in ("", chain, predecessor)):
            return False
        if predecessor:
            self.successor = SuccessorChain(chain, predecessor, link)
            if self.chain_record is not None:
                self.chain_record.save(self.successor)
        self.chain = chain
        self._link = link
        self._origins |= origins
        return True

    def obsolete_chain_reason(self, chain: str, *, predecessor: str, link: int) -> str | None:
        """
        Return an error message if a server's log is known to be obsolete, or else None.

        A log becomes obsolete when a recovery or restore of the cluster starts a new one. *chain*
        is the name of the server's log, and *link* is the server's position in it. *predecessor*
        names the log that came before it, if any.
        """
        successors = [self.successor]
        if self.chain_record:
            successors.extend(self.chain_record.successors)
        superseding = [
            successor
            for successor in successors
            if successor and successor.supersedes(chain, link, succeeds=predecessor)
        ]
        if not superseding:
            return None
        new_chain = superseding[0].chain_id
        advice = self.chain_record.deletion_hint(new_chain) if self.chain_record else ""
        return (
            f"keeps chain {chain}, which was given up when the cluster was recovered or restored "
            f"as chain {new_chain}: stop that server{advice}"
        )

    def replace_configured(self, other: "Servers") -> None:
        """Replace the configured endpoints with those of *other*, after a configuration change."""
        self.configured = other.configured
        self._identities = other._identities  # noqa: SLF001 - the same class
        self.set_discovered(self.discovered)
        if self.chain_record is not None and other.chain_record is not None:
            self.chain_record.addresses |= other.chain_record.addresses

    def request_chain_discovery(self) -> None:
        """
        Make the next request look up the name of the replicated log, if that name is unknown.

        The request does so by first asking a server for the member list, which includes the name.
        """
        if not self.chain:
            self.next_discovery_at = -inf

    def set_discovered(self, members: Mapping[Endpoint, Identity]) -> None:
        """Store the *members* that a server has reported, replacing those reported earlier."""
        self.discovered = {
            endpoint: identity
            for endpoint, identity in members.items()
            if endpoint not in self.configured
        }
        if self.preferred not in self.endpoints:
            self.preferred = self.endpoints[0]

    def next_after(self, server: Endpoint | None) -> Endpoint:
        """Return the endpoint after *server*, wrapping around at the end of the list."""
        endpoints = self.endpoints
        index = endpoints.index(server) + 1 if server in endpoints else 0
        return endpoints[index % len(endpoints)]

    def in_preferred_order(self) -> tuple[Endpoint, ...]:
        """
        Return all endpoints, beginning with the preferred one.

        The endpoints form two groups: the configured endpoints, and the discovered endpoints.
        The whole group of the preferred endpoint comes first, because the other group's addresses
        may be unreachable from this client.
        """
        first = self.configured
        second = tuple(self.discovered)
        if self.preferred in second:
            first, second = second, first
        index = first.index(self.preferred) if self.preferred in first else 0
        return first[index:] + first[:index] + second

    def record_failure(self, server: Endpoint) -> None:
        """Stop preferring *server*."""
        if server == self.preferred:
            self.preferred = self.next_after(server)


@dataclass(slots=True, kw_only=True)
class Attempts:
    """The attempts to send one request. The servers are tried in rounds until the *deadline*."""

    servers: Servers
    began_at: float
    """When the call began. Each server gets a share of the time from then until the deadline."""
    deadline: float
    clock: Callable[[], float]
    pause: Callable[[float], Awaitable[None]]
    rng: Random
    on_extension: OnExtension | None = None
    tried: set[Endpoint] = field(default_factory=set)
    """The servers that have failed in this round."""
    attempt_timeout_seconds: float = ATTEMPT_TIMEOUT_SECONDS
    """How many seconds to wait for each server in this round."""
    backoff_count: int = 0
    """The number of pauses so far."""
    gave_up: bool = False
    """Whether the attempts were stopped because the next pause would end after the deadline."""
    overloaded: Endpoint | None = None
    """
    The server of the newest attempt, if it has turned out to be overloaded, but working.

    It is tried again, since another server would only forward the request to the same master.
    """
    _round_began_at: float = field(init=False)
    _attempt_began_at: float = field(init=False)
    _attempt_deadline: float = field(init=False)

    def __post_init__(self) -> None:
        self._round_began_at = self.clock()

    @property
    def is_out_of_time(self) -> bool:
        """Whether there is no time left for another attempt."""
        return self.gave_up or self.clock() >= self.deadline

    def next(self, connected: Endpoint | None) -> tuple[Endpoint, float]:
        """
        Return the server to try, and the deadline for that attempt.

        *connected* is the server to which a connection is already open, if any; it is tried first.
        Each untried server gets an equal share of the time, so that an unresponsive server leaves
        time for the others, unless all servers are slow.
        """
        connected = connected or self.overloaded
        self.overloaded = None
        untried = self.servers.endpoints
        if self.tried or connected not in untried:
            if self.tried.issuperset(untried):
                # The list of endpoints has shrunk, and no untried one is left. Begin a new round.
                self.tried.clear()
            ordered = self.servers.in_preferred_order()
            untried = tuple(endpoint for endpoint in ordered if endpoint not in self.tried)
        server = connected if connected in untried else untried[0]
        assert server is not None, "an untried server exists"
        now = self._attempt_began_at = self.clock()
        total_seconds = self.deadline - self.began_at
        if self.servers.are_slow and total_seconds >= SLOW_ROUND_SECONDS:
            timeout_seconds = max(self.attempt_timeout_seconds, SLOW_ATTEMPT_TIMEOUT_SECONDS)
            seconds = min(timeout_seconds, SLOW_ATTEMPT_FRACTION_MAX * total_seconds)
        else:
            seconds_per_server = (self.deadline - now) / len(untried)
            # Ever shorter attempts would each cost a slow server a handshake, and all fail.
            initial_seconds_per_server = total_seconds / len(self.servers.endpoints)
            seconds_per_server = max(seconds_per_server, initial_seconds_per_server)
            seconds = min(self.attempt_timeout_seconds, seconds_per_server)
        self._attempt_deadline = min(now + seconds, self.deadline)
        return server, self._attempt_deadline

    def extend(self, earned_seconds: float) -> float:
        """
        Give back up to *earned_seconds* that this attempt has used, and return its new deadline.

        The call gets them back too, unless its deadline is strict. An attempt never has more time
        left than it began with, so a server that falls silent is left as soon as any other.
        """
        seconds = min(earned_seconds, self.clock() - self._attempt_began_at)
        if self.on_extension is not None:
            self.began_at += seconds
            self.deadline += seconds
            self.on_extension(seconds)
        self._round_began_at += seconds
        self._attempt_began_at += seconds
        self._attempt_deadline = min(self._attempt_deadline + seconds, self.deadline)
        return self._attempt_deadline

    def record_success(self) -> None:
        """Record that the request was answered."""
        if self.servers.are_slow and self.clock() - self.began_at < QUICK_ANSWER_SECONDS:
            self.servers.are_slow = False

    def record_silence(self, server: Endpoint) -> None:
        """
        Record that *server* did not reply, and decide whether it is only overloaded.

        That is so if in the attempt's second half it still executed other requests of this client.
        Nor is a server blamed if the call has spent so much time in queues that its deadline comes
        before any attempt has failed.
        """
        now = self.clock()
        midpoint = (self._attempt_began_at + self._attempt_deadline) / 2
        was_working = self.servers.last_success_at.get(server, -inf) > midpoint
        was_cut_short = now >= self.deadline and not self.tried
        if was_cut_short or (was_working and now >= self._attempt_deadline):
            self.overloaded = server

    async def record_failure(self, server: Endpoint) -> None:
        """Do not try *server* again in this round; pause when all have failed."""
        self.servers.record_failure(server)
        self.tried.add(server)
        if self.tried.issuperset(self.servers.endpoints):
            self.tried.clear()
            self.attempt_timeout_seconds *= 2
            if self.clock() - self._round_began_at >= SLOW_ROUND_SECONDS:
                self.servers.are_slow = True
            await self.back_off()
            self._round_began_at = self.clock()

    async def back_off(self) -> None:
        """Wait a random time, longer each time, so that clients do not retry in step."""
        seconds_max = min(REST_SECONDS_MAX, BACKOFF_SECONDS * 2**self.backoff_count)
        seconds = seconds_max * self.rng.uniform(0.5, 1.0)
        self.backoff_count += 1
        if self.clock() + seconds >= self.deadline:
            self.gave_up = True
        else:
            await self.pause(seconds)


def check_timeout(timeout_seconds: float) -> float:
    """Return *timeout_seconds*. Raises BadArgumentError unless it is positive and finite."""
    is_number = type(timeout_seconds) in {int, float, ExtensibleTimeout}
    if not (is_number and isfinite(timeout_seconds) and timeout_seconds > 0):
        raise BadArgumentError(
            f"timeout_seconds must be a positive number of seconds, not {timeout_seconds!r}"
        )
    return float(timeout_seconds)


def on_extension_of(timeout_seconds: float | None) -> OnExtension | None:
    """Return None if a call's *timeout_seconds* is strict, or else whom to tell of extensions."""
    if isinstance(timeout_seconds, ExtensibleTimeout):
        return timeout_seconds.on_extension
    return ignore_extension if timeout_seconds is None else None


def check_name(name: str, description: str = "name", length_max: int = NAME_LENGTH_MAX) -> str:
    """
    Return *name* if it is a valid client name; otherwise raise BadArgumentError.

    *description* is the word that the error message uses for the name.
    """
    if not re.fullmatch(rf"[A-Za-z0-9_.:-]{{1,{length_max}}}", name):
        raise BadArgumentError(
            f"{description} must be 1 to {length_max} letters, digits or '_', '-', '.', ':', "
            f"not {name!r}"
        )
    return name


def format_endpoint(server: Endpoint) -> str:
    """Return *server* as ``host:port``."""
    host, port = server
    return str(Address(host=host, port=port))
