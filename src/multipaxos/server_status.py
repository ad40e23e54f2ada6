"""What a server reports about itself. ``status()`` and ``status --json`` give it as a dict."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Self

import msgspec

from multipaxos.machines import MACHINES
from multipaxos.machines.charter import Rules
from multipaxos.machines.version_gates import OLDEST_SERVED_VERSION

_OMITTED_IF_NONE = ("local_copies", "given_up_for", "advice", "hears")


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberStatus:
    """A member of the cluster, as the chain lists it."""

    uid: str
    votes: bool
    replaces: str | None = None
    peer: str | None = None
    client: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaseStatus:
    """The master's lease, which is "held" by the master and "respected" by the others."""

    kind: str
    seconds_left: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Outsider:
    """A server that sends messages, but is not a member."""

    uid: str
    host: str


@dataclass(frozen=True, slots=True, kw_only=True)
class CopiesStatus:
    """The databases that may have local copies, and what keeps this server from using them."""

    databases: Sequence[int]
    has_table: bool
    problem: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerStatus:
    """
    One server's report. :mod:`multipaxos.cli.status` explains the fields to users.

    The defaults describe a server without a state. They also fill the gaps in the report of a
    release that is too old to be served, which ``install`` must still recognize.
    """

    uid: str
    cluster: str = ""
    chain: str = ""
    succeeds: str = ""
    link: int = -1
    state: str = ""
    """The kind of state machine."""
    release: str = ""
    machine_version: int = 1
    """The newest version that the server has. The version in force is one of the *rules*."""
    holds_version: bool = False
    value: str | None = None
    has_keys: bool = False
    master: str | None = None
    lease: LeaseStatus | None = None
    promised: str | None = None
    accepted: str | None = None
    queue_length: int = 0
    waits_for: Sequence[str] = ()
    sits_out: bool = False
    phase: str = ""
    peers: Mapping[str, float | None] = field(default_factory=dict)
    """The seconds since each peer was heard."""
    peers_gone: Sequence[str] = ()
    lost_votes: Sequence[str] = ()
    outsiders: Sequence[Outsider] = ()
    refused_datagrams: int = 0
    refused_by_reason: Mapping[str, int] = field(default_factory=dict)
    cluster_keys: Sequence[str] = ()
    users: str | None = None
    users_file: str | None = None
    members: Sequence[MemberStatus] | None = None
    rules: Rules | None = None
    charter_since: int | None = None
    quota_used_bytes: int = 0
    memory_for_state_bytes: int = 0
    database_bytes: Mapping[int, int] = field(default_factory=dict)
    valkeys: Sequence[Mapping[str, Any]] = ()
    local_copies: CopiesStatus | None = None
    fault_layer: Any = "off"
    alarms: Mapping[str, str] = field(default_factory=dict)

    # Whoever has asked several servers adds these fields.
    given_up_for: str | None = None
    advice: str | None = None
    hears: Sequence[str] | None = None

    @classmethod
    def from_dict(cls, fields: Mapping[str, Any]) -> Self:
        """Read the result of a client's ``status()``. Unknown fields are ignored."""
        return msgspec.convert(fields, cls, str_keys=True)

    def to_dict(self) -> dict[str, Any]:
        """Return the status as JSON would give it."""
        fields: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(self))
        for name in _OMITTED_IF_NONE:
            if fields[name] is None:
                del fields[name]
        return fields

    @property
    def is_serving(self) -> bool:
        """Whether the server votes, and is in contact with a quorum."""
        return self.phase == "serving"

    @property
    def has_vote(self) -> bool:
        """Whether the server votes on the link in progress, even if it is cut off."""
        return self.phase in ("serving", "cut off")

    @property
    def waits_for_switch(self) -> bool:
        """Whether the server refuses clients, because its chain's version is no longer served."""
        is_old = self.state in MACHINES and self.chain_version < OLDEST_SERVED_VERSION
        return is_old and self.is_serving and "MultipaxosServerMissing" in self.alarms

    @property
    def is_too_old(self) -> bool:
        """Whether today's servers refuse this one. The oldest do not report their release."""
        return not self.release or re.match(r"0\.(\d|1[0-4])\.", self.release) is not None

    @property
    def holds_lease(self) -> bool:
        """Whether the server is the master, and its lease is valid."""
        return self.lease is not None and self.lease.kind == "held"

    @property
    def member_uids(self) -> list[str]:
        """The members, including those that cannot vote yet."""
        return [member.uid for member in self.members or ()]

    @property
    def voters(self) -> list[str]:
        """The members that vote."""
        return [member.uid for member in self.members or () if member.votes]

    @property
    def chain_version(self) -> int:
        """The version of the state machine that is in force."""
        return self.rules.machine_version if self.rules else 1

    @property
    def quota_mib(self) -> int:
        """The cluster's quota; 0 if it has none."""
        return self.rules.quota_mib if self.rules else 0
