"""
The wire format, field by field: the structures of links, states and envelopes.

These structures mirror the JSON in a packet capture; the protocol's dataclasses document what the
fields mean, and use the same attribute names. Every name has a character set and a length limit,
and every number a range. Anything else, including unknown fields, is refused.
"""

from operator import attrgetter
from typing import Annotated, Any, ClassVar, TypeAlias

from msgspec import Meta, Raw, Struct, field

from multipaxos.chain.message_fields import CLIENT_PATTERN, INTEGER_MAX, NUMBER_MAX
from multipaxos.chain.messages import DIGEST_MAX
from multipaxos.configuration.limits import CLUSTER_PATTERN
from multipaxos.machines.charter import ADDRESS_LENGTH_MAX, MEMBERS_MAX, UID_LENGTH_MAX, UID_PATTERN

LEASE_SECONDS_MAX = 3600.0
SERVERS_MAX = MEMBERS_MAX
NAME_LENGTH_MAX = 32

NAME_PATTERN = rf"\A[A-Za-z0-9_.:-]{{1,{NAME_LENGTH_MAX}}}\Z"

Uid: TypeAlias = Annotated[str, Meta(pattern=UID_PATTERN)]
ClusterName: TypeAlias = Annotated[str, Meta(pattern=CLUSTER_PATTERN)]
ClientId: TypeAlias = Annotated[str, Meta(pattern=CLIENT_PATTERN)]
Name: TypeAlias = Annotated[str, Meta(pattern=NAME_PATTERN)]
"""
A short name, such as the id of a replicated log or the kind of a state machine.

A server's birth has this type too, and so has the id of a server's attempt to become master.
"""
ChainId: TypeAlias = Annotated[str, Meta(pattern=rf"\A[A-Za-z0-9_.:-]{{0,{NAME_LENGTH_MAX}}}\Z")]
Address: TypeAlias = Annotated[str, Meta(max_length=ADDRESS_LENGTH_MAX)]
"""A server's address, such as ``10.0.0.4:7101``; empty if the configuration file supplies it."""
Integer: TypeAlias = Annotated[int, Meta(ge=0, le=INTEGER_MAX)]
Digest: TypeAlias = Annotated[int, Meta(ge=0, le=DIGEST_MAX)]
PositiveInteger: TypeAlias = Annotated[int, Meta(ge=1, le=NUMBER_MAX)]
QuorumSize: TypeAlias = Annotated[int, Meta(ge=0, le=SERVERS_MAX)]
Seconds: TypeAlias = Annotated[float, Meta(ge=0, le=INTEGER_MAX)]
LeaseSeconds: TypeAlias = Annotated[float, Meta(gt=0, le=LEASE_SECONDS_MAX)]

Proposal: TypeAlias = tuple[PositiveInteger, Uid]
"""A Paxos proposal's id, as in ``[2,"A"]``: its number and the server that made it."""
Founders: TypeAlias = Annotated[tuple[tuple[Uid, Name], ...], Meta(max_length=SERVERS_MAX)]
"""Each founder's name and birth (random id), as in ``[["A","4f1c"],["B","a200"]]``."""
Voters: TypeAlias = Annotated[tuple[Uid, ...], Meta(max_length=SERVERS_MAX)]

SaveCount: TypeAlias = tuple[Name, Name, Integer]
"""
How many times a server has saved its state, as in ``["4f1c","a3e0",812]``.

The three items are an id of the saved state, an id of the server's process, and the count.
"""

Result: TypeAlias = Any
"""
A command's result, such as ``true``, ``7``, ``["a",null]`` or ``{"error":"ERR …"}``.

Any JSON is accepted here; ``conversions.result_from_wire`` validates it.
"""
SessionRow: TypeAlias = tuple[ClientId, Integer, Integer, Result]
"""
A client's session, which records its newest request, as in ``["client",7,12,true]``.

The four items are the client's id, the request's sequence number, the number of the log entry that
holds the request, and the request's result.
"""
ProxySessionRow: TypeAlias = tuple[ClientId, Integer, Integer, Result, Integer, Integer]
"""
The session of our Redis proxy, as a client. It records the proxy's newest request, in six items.

The first four are as in a SessionRow: the client's id, the sequence number, the number of the log
entry, and the result. The fifth is the time of the request on the cluster's shared clock, in
microseconds. The sixth is the size of the result.
"""
ProxySessionTable: TypeAlias = tuple[tuple[ProxySessionRow, ...], Integer]
"""The proxies' sessions, and the number of the log entry below which requests may be missing."""


class StrictStruct(Struct, forbid_unknown_fields=True, kw_only=True):
    """A JSON object that allows no unknown fields."""


# -------------------------------------------------------------------------------- updates and links


class WireUpdate(StrictStruct):
    """A client's request: ``{"client":"c","sequence":7,"since":5,"do":["SET","hello"]}``."""

    client: ClientId
    sequence: Integer
    since: Integer
    """The number of the link that was in progress when the client first sent the request."""
    command: Annotated[tuple[str, ...], Meta(min_length=1)] = field(name="do")

    request_id = property(attrgetter("client", "sequence"))


class WireRules(StrictStruct, omit_defaults=True):
    """
    The settings that all servers of a cluster must share.

    ``{"sessions":9,"machine":3,"promises":0,"acceptances":0,"quota":2048}``

    "promises" and "acceptances" are the quorum sizes of phases 1 and 2. The quota limits the size
    of the stored data, in MiB. 0 means that no quota is set.
    """

    sessions_max: PositiveInteger = field(name="sessions")
    machine_version: PositiveInteger = field(name="machine")
    promise_size: QuorumSize = field(name="promises")
    accept_size: QuorumSize = field(name="acceptances")
    quota_mib: Integer = field(name="quota", default=0)


class WireFounding(StrictStruct, tag_field="kind", tag="founding", omit_defaults=True):
    """
    The first entry (link 0) of a replicated log.

    ``{"kind":"founding","chain":"…","machine":"register","founders":[["A","…"]],"rules":{…}}``

    ``"rules"`` is missing if an older release wrote the entry. If the log replaces an earlier log
    that lost a majority of its servers, the extra field ``"succeeds"`` holds the earlier log's id.
    """

    chain_id: Name = field(name="chain")
    machine_kind: Name = field(name="machine")
    founders: Founders
    rules: WireRules | None = None
    succeeds: ChainId = ""


class WireUpdates(StrictStruct, tag_field="kind", tag="updates", omit_defaults=True):
    """
    A link with requests: ``{"kind":"updates","updates":[…],"passed":1500}``.

    A field that is zero or empty is omitted.
    """

    updates: tuple[WireUpdate, ...]
    passed: Integer = 0
    """A lower bound on the microseconds since the previous link of this kind."""
    tag: ChainId = ""
    """An id by which a pipelined vote (WireEarlyVote) for the next link can refer to this link."""


class WireNewMaster(StrictStruct, tag_field="kind", tag="master"):
    """A link that elects a master: ``{"kind":"master","uid":"A","lease":2.0,"bid":"…"}``."""

    uid: Uid
    lease_seconds: LeaseSeconds = field(name="lease")
    bid: Name
    """The id of this attempt to become master."""


class WireNothing(StrictStruct, tag_field="kind", tag="nothing"):
    """A link that does nothing: ``{"kind":"nothing"}``."""


WireLink: TypeAlias = WireFounding | WireUpdates | WireNewMaster | WireNothing


class RawUpdate(WireUpdate):
    """An update whose command is decoded separately, because it may be long."""

    command: Raw = field(name="do")  # type: ignore[assignment]


class RawUpdates(WireUpdates, tag="updates"):
    """A link whose updates are RawUpdates."""

    updates: tuple[RawUpdate, ...]


RawLink: TypeAlias = WireFounding | RawUpdates | WireNewMaster | WireNothing


# ------------------------------------------------------------------------------------ durable state


class WireMember(StrictStruct):
    """
    A member of the cluster.

    ``{"uid":"D","birth":"…","peer":"10.0.0.4:7101","client":"10.0.0.4:7001","replaces":""}``
    """

    uid: Uid
    birth: ChainId
    peer: Address
    client: Address
    replaces: Annotated[str, Meta(max_length=UID_LENGTH_MAX)]
    """The member whose vote this server is to take over, if any."""


class WireUsersFile(StrictStruct):
    """The users: ``{"digest":"3fa9c1d2","number":7,"changed_at":7,"replaced":[…],"text":"…"}``."""

    digest: Name
    number: Integer
    """The revision of this file of accounts and permissions."""
    changed_at: Integer
    replaced: tuple[Name, ...]
    """The digests of earlier revisions."""
    text: str


class WireCharter(StrictStruct, omit_defaults=True):
    """
    The cluster's members and rules: ``{"members":[…],"rules":{…},"since":0}``.

    The field ``"users"`` is missing until a server has shared its users' file.
    """

    members: Annotated[tuple[WireMember, ...], Meta(min_length=1, max_length=SERVERS_MAX)]
    rules: WireRules
    since: Integer
    """The number of the link that last changed the charter."""
    users: WireUsersFile | None = None


class WireSnapshot(StrictStruct, omit_defaults=True):
    """
    The replicated data at one point in the log.

    ``{"value":"hello","sessions":[…],"forgotten_before":0,"master":null,"charter":{…}}``

    The clients' sessions are listed with the least recently used first. ``"charter"`` (the members
    and rules) may be missing if an older release started the cluster.
    """

    value: Any
    sessions: tuple[SessionRow, ...]
    forgotten_before: Integer
    """Sessions last used before this link may have been evicted."""
    master: WireNewMaster | None
    charter: WireCharter | None = None
    digest: Digest = 0
    """A checksum of all changes, which servers compare."""
    time: Integer = 0
    """The replicated clock, in microseconds."""
    tag: ChainId = ""
    """The tag of the newest link with requests."""
    proxies: ProxySessionTable | None = None


class WireEarlyVote(StrictStruct):
    """
    The server's acceptance of a Paxos proposal for a later link than the one it is working on.

    ``{"link":7,"after":"…","proposal":[1,"A"],"value":{…}}``; the value is decoded separately.
    """

    link: Integer
    after: Name
    """The tag that the preceding link must have for this vote to count."""
    proposal: Proposal
    value: Raw


class WireVotes(StrictStruct, omit_defaults=True):
    """A server's own Paxos state: all durable state but the snapshot. It is saved, never sent."""

    birth: Name
    founders: Founders
    founding: WireFounding | None
    instance: Integer
    """The number of the link in progress."""
    votes_from: Integer
    """The first link on which this server may vote."""
    promised: Proposal | None
    accepted: Proposal | None
    value: WireLink | None
    early: tuple[WireEarlyVote, ...] = ()


# ---------------------------------------------------------------------------------------- datagrams


class Datagram(
    StrictStruct, rename={"sender": "from", "receiver": "to"}, tag_field="type", omit_defaults=True
):
    """
    The envelope: the fields that every message has, such as its sender and receiver.

    The message's own fields are added to the same flat JSON object. Two envelope fields are
    optional. ``"decided":[1,"A"]`` names the Paxos proposal that decided the previous log entry.
    ``"from_stamp"`` says how many times the sender has saved its state.
    """

    cluster: ClusterName
    chain: ChainId
    link: Integer
    sender: Uid
    receiver: Uid
    decided: Proposal | None = None
    from_stamp: SaveCount | None = None

    format: ClassVar[Any]
    """The ``message_formats.MessageFormat`` that converts between this and its message."""
