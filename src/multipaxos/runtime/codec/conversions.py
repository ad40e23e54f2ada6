"""
Converts links and durable state to JSON and back.

This module also checks the constraints that involve several fields:

- None of the servers that began the cluster may be listed twice, nor may any client session.
- An accepted Paxos proposal must have a value, and must not be higher than the promised proposal.

These checks run before a dataclass is built. The dataclasses assert some of the same constraints,
and external input must never fail an assertion.
"""

from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from threading import Lock
from typing import Any, TypeVar

import msgspec

from composable_paxos import LOWEST, AcceptorState, ProposalID
from multipaxos.chain import links
from multipaxos.chain.links import DurableState
from multipaxos.chain.proxy_sessions import (
    ProxySession,
    ProxySessions,
)
from multipaxos.machines import charter
from multipaxos.machines.json_values import freeze, result_from_json, result_to_json, to_json_value
from multipaxos.machines.pipelines import LargeRequest, measure_if_large
from multipaxos.machines.state_machine import Result, State
from multipaxos.runtime.codec import wire
from multipaxos.runtime.codec.chunked_json import (
    MalformedDatagramError,
    SlowEncodingError,
    convert,
    copy_in_chunks,
    decode,
    decode_strings,
    deferred_json,
    encode_strings,
    raw_json,
    to_json,
)
from multipaxos.thresholds import LARGE_MESSAGE_BYTES

T = TypeVar("T")

BATCH_BYTES_MAX = 3 * 2**19
"""
The size in bytes of the largest link that is decoded in one go.

A link that holds only short requests is never larger than this. A larger link may therefore hold a
large request, so it is decoded in chunks.
"""
CACHE_BYTES_MAX = 8 * 2**20
"""
The approximate capacity of the cache of encoded links. The newest link is not counted.

A server saves each link and also sends it to several peers. The cache lets it encode the link only
once for all of these uses.
"""
CACHED_LINKS_MAX = 64
"""The maximum number of cached links: enough for all that a master may propose at once."""
_SMALL_LINK_BYTES = CACHE_BYTES_MAX // CACHED_LINKS_MAX
"""Links of up to this size cannot exceed the cache's capacity in bytes."""


class _CachedLink(msgspec.Struct):
    """An entry of the cache. A Struct is quicker to build than a dataclass."""

    link: links.Link
    encoded: bytes


to_proposal_id: Callable[[wire.Proposal], ProposalID] = partial(tuple.__new__, ProposalID)
"""Converts a proposal's id from its wire form, more quickly than ``ProposalID(*proposal)``."""
_NULL = msgspec.Raw(b"null")
_LINK_TYPES: dict[Any, Any] = {
    wire.WireFounding: links.Founding,  # The first link, which creates the cluster.
    wire.WireUpdates: links.Updates,
    wire.WireNewMaster: links.NewMaster,
    wire.WireNothing: links.Nothing,  # A no-op.
}
_WIRE_TYPES = {kind: wire_kind for wire_kind, kind in _LINK_TYPES.items()}
_link_decoder: msgspec.json.Decoder[wire.WireLink] = msgspec.json.Decoder(wire.WireLink)
_large_link_decoder: msgspec.json.Decoder[wire.RawLink] = msgspec.json.Decoder(wire.RawLink)
_large_encoding_lock = Lock()
"""
Held while a large link is encoded, so that two threads do not both encode the same link.

That could happen when one thread saves the link while another thread sends it.
"""
_link_cache: OrderedDict[int, _CachedLink] = OrderedDict()
"""
The cache of encoded links. The key is ``id(link)``, which is unique while the link is in here.
"""


# ------------------------------------------------------------------------------------ links as JSON


def encode_link(link: links.Link) -> bytes:
    """Return *link* as JSON; raise MalformedDatagramError if it cannot be encoded."""
    if cached := _link_cache.get(id(link)):
        return cached.encoded
    try:
        return _encode_small_link(link)
    except SlowEncodingError:
        with _large_encoding_lock:
            # Another thread may have encoded the link while this thread waited.
            if cached := _link_cache.get(id(link)):
                return cached.encoded
            return _add_to_cache(link, to_json(link_to_wire(link)))


def _encode_small_link(link: links.Link) -> bytes:
    """Encode and cache *link*; raise SlowEncodingError if it is too large to encode in one go."""
    return _add_to_cache(link, to_json(link_to_wire(link), fail_if_slow=True))


def decode_link(encoded: bytes) -> links.Link:
    """Decode the link in *encoded*, or raise MalformedDatagramError."""
    if len(encoded) > BATCH_BYTES_MAX:
        link = link_from_wire(decode(encoded, _large_link_decoder))
    else:
        link = link_from_wire(decode(encoded, _link_decoder))
    _add_to_cache(link, encoded)
    return link


def _add_to_cache(link: links.Link, encoded: bytes) -> bytes:
    """Cache *link*, evict the oldest links if the cache is full, and return *encoded*."""
    _link_cache[id(link)] = _CachedLink(link, encoded)
    if len(_link_cache) > CACHED_LINKS_MAX:
        _link_cache.popitem(last=False)
    if len(encoded) > _SMALL_LINK_BYTES:
        # Estimate the cache's size by assuming that the older links are as large as this link.
        older_links_max = CACHE_BYTES_MAX // len(encoded)
        while len(_link_cache) > older_links_max + 1:
            _link_cache.popitem(last=False)
    return encoded


def link_to_raw(link: links.Link) -> msgspec.Raw:
    """Return *link* as raw JSON, to be embedded in another structure."""
    cached = _link_cache.get(id(link))
    try:
        return raw_json(cached.encoded if cached else _encode_small_link(link))
    except SlowEncodingError:
        return deferred_json(lambda: [encode_link(link)])


def link_from_raw(raw: msgspec.Raw) -> links.Link:
    """
    Decode the link in *raw*.

    A large link is first looked up in the cache, because several peers may send the same one.
    """
    if len(raw) > _SMALL_LINK_BYTES:
        for cached in list(_link_cache.values()):  # A copy: other threads change the cache.
            if msgspec.Raw(cached.encoded) == raw:
                return cached.link
    encoded = bytes(raw) if len(raw) <= LARGE_MESSAGE_BYTES else copy_in_chunks(raw)
    return decode_link(encoded)


def link_or_none_to_raw(link: links.Link | None) -> msgspec.Raw:
    """Return *link* as raw JSON, or null for None, to be embedded in another structure."""
    return _NULL if link is None else link_to_raw(link)


def link_or_none_from_raw(raw: msgspec.Raw) -> links.Link | None:
    """Decode the link in *raw*, or return None if *raw* is the JSON null."""
    return None if raw == _NULL else link_from_raw(raw)


# -------------------------------------------------------------------------------- updates and links


def update_to_wire(update: links.Update) -> wire.WireUpdate:
    """Convert *update* to its wire form, and check it."""
    if type(update.command) is not LargeRequest:
        return convert(update, wire.WireUpdate)
    # Check a large request without its arguments, which are encoded later, in chunks.
    name_only = update.command[:1]
    checked = convert(replace(update, command=name_only), wire.WireUpdate)
    deferred_command = deferred_json(partial(encode_strings, update.command))
    return msgspec.structs.replace(checked, command=deferred_command)


def update_from_wire(update: wire.RawUpdate) -> links.Update:
    """Convert *update* from its wire form."""
    return links.Update(
        request_id=links.RequestID(update.client, update.sequence),
        command=measure_if_large(decode_strings(update.command)),
        since=update.since,  # The current link when the client first sent the request.
    )


def link_to_wire(link: links.Link) -> wire.WireLink:
    """Convert *link* to its wire form, and check it."""
    wire_type = _WIRE_TYPES.get(type(link))
    if wire_type is None:
        # The Paxos library types its values as Any, so a caller may pass something else.
        raise MalformedDatagramError(f"{type(link).__name__} is not a kind of link")
    if type(link) is links.Updates and links.has_large_request(link):
        checked = convert(replace(link, updates=()), wire.WireUpdates)
        return msgspec.structs.replace(checked, updates=tuple(map(update_to_wire, link.updates)))
    converted: wire.WireLink = convert(link, wire_type)
    return converted


def link_from_wire(link: wire.WireLink | wire.RawLink) -> links.Link:
    """Convert *link* from its wire form."""
    if type(link) is wire.WireFounding:
        return founding_from_wire(link)
    if type(link) is wire.RawUpdates:
        updates = tuple(map(update_from_wire, link.updates))
        # "passed" is the time since the previous such link, and "tag" identifies this link.
        return links.Updates(updates=updates, passed=link.passed, tag=link.tag)
    converted: links.Link = convert(link, _LINK_TYPES[type(link)])
    return converted


def founding_from_wire(link: wire.WireFounding) -> links.Founding:
    """Convert *link*, the first link of a log, from its wire form."""
    _check_founders(link.founders)
    return convert(link, links.Founding)


def _charter_from_wire(wire_charter: wire.WireCharter) -> charter.Charter:
    """Convert and validate the charter."""
    _check_unique("member", (member.uid for member in wire_charter.members))
    converted = convert(wire_charter, charter.Charter)
    try:
        charter.quorums_of(converted.voters, converted.rules)  # Only to validate the quorums.
    except ValueError as error:
        raise MalformedDatagramError(str(error)) from None
    return converted


# ------------------------------------------------------------------------------------ durable state


def snapshot_to_wire(snapshot: links.Snapshot) -> wire.WireSnapshot:
    """Convert *snapshot* to its wire form."""
    sessions = tuple(
        (client, session.sequence, session.link, result_to_json(session.result))
        for client, session in snapshot.sessions.items()
    )
    serializable = snapshot.replaced(value=to_json_value(snapshot.value), sessions=sessions)
    if snapshot.proxies is not None:  # The sessions of our Redis proxies.
        serializable = serializable.replaced(proxies=_proxies_to_wire(snapshot.proxies))
    return convert(serializable, wire.WireSnapshot)


def snapshot_from_wire(snapshot: wire.WireSnapshot) -> links.Snapshot:
    """Convert *snapshot* from its wire form."""
    _check_unique("session", (client for client, *_ in snapshot.sessions))
    return links.Snapshot(
        value=_state_from_wire(snapshot.value),
        sessions={
            client: links.Session(sequence=sequence, link=link, result=result_from_wire(result))
            for client, sequence, link, result in snapshot.sessions
        },
        forgotten_before=snapshot.forgotten_before,  # Sessions below this link may be evicted.
        master=convert(snapshot.master, links.NewMaster | None),
        charter=None if snapshot.charter is None else _charter_from_wire(snapshot.charter),
        digest=snapshot.digest,
        time=snapshot.time,
        tag=snapshot.tag,
        proxies=None if snapshot.proxies is None else _proxies_from_wire(snapshot.proxies),
    )


def _proxies_to_wire(proxies: ProxySessions) -> wire.ProxySessionTable:
    rows = tuple(_proxy_row(client, session) for client, session in proxies.sessions.items())
    return rows, proxies.forgotten_before


def _proxy_row(client: str, session: ProxySession) -> wire.ProxySessionRow:
    result = result_to_json(session.stored_result)
    return client, session.sequence, session.link, result, session.time, session.size


def _proxies_from_wire(table: wire.ProxySessionTable) -> ProxySessions:
    rows, forgotten_before = table
    _check_unique("session", (client for client, *_ in rows))
    sessions = {
        client: ProxySession(
            sequence=sequence, link=link, result=result_from_wire(result), time=time, size=size
        )
        for client, sequence, link, result, time, size in rows
    }
    return ProxySessions(sessions, forgotten_before)


def votes_to_wire(state: DurableState) -> wire.WireVotes:
    """Convert *state*, without its snapshot, to its wire form."""
    acceptor = state.acceptor
    return wire.WireVotes(
        birth=state.birth,  # The server's incarnation id.
        founders=state.founders,
        founding=convert(state.founding, wire.WireFounding | None),
        instance=state.instance,  # The number of the current link.
        votes_from=state.votes_from,  # The first link on which the server may vote.
        promised=proposal_or_none_to_wire(acceptor.promised_id),
        accepted=proposal_or_none_to_wire(acceptor.accepted_id),
        value=None if acceptor.accepted_id == LOWEST else link_to_wire(acceptor.accepted_value),
        early=tuple(map(early_vote_to_wire, state.early_votes)),
    )


def state_from_wire(votes: wire.WireVotes, snapshot: links.Snapshot) -> DurableState:
    """Combine *votes* and *snapshot* into a durable state."""
    promised_id = proposal_id_from_wire(votes.promised)
    accepted_id = proposal_id_from_wire(votes.accepted)
    check_acceptance(accepted_id, votes.value, promised_id)
    value = None if votes.value is None else link_from_wire(votes.value)
    return DurableState(
        birth=votes.birth,
        founders=founders_from_wire(votes.founders),
        founding=None if votes.founding is None else founding_from_wire(votes.founding),
        instance=votes.instance,
        votes_from=votes.votes_from,
        acceptor=AcceptorState(
            promised_id=promised_id, accepted_id=accepted_id, accepted_value=value
        ),
        snapshot=snapshot,
        early_votes=tuple(map(early_vote_from_wire, votes.early)),
    )


def early_vote_to_wire(vote: links.EarlyVote) -> wire.WireEarlyVote:
    """Convert *vote*, an acceptance for a link beyond the current link, to its wire form."""
    value = link_to_raw(vote.value)
    return wire.WireEarlyVote(
        link=vote.link, after=vote.after, proposal=vote.proposal_id, value=value
    )


def early_vote_from_wire(vote: wire.WireEarlyVote) -> links.EarlyVote:
    """Convert *vote* from its wire form."""
    return links.EarlyVote(
        link=vote.link,
        after=vote.after,  # The tag that the previous link must have.
        proposal_id=ProposalID(*vote.proposal),
        value=link_from_raw(vote.value),
    )


# ------------------------------------------------------------------------------------ single fields


def identity(value: T) -> T:
    """Return *value*, which needs no conversion."""
    return value


def result_from_wire(result: wire.Result) -> Result:
    """Convert *result* from its wire form; raise MalformedDatagramError if it is invalid."""
    try:
        return result_from_json(result)
    except ValueError as error:
        raise MalformedDatagramError(str(error)) from None


def _state_from_wire(value: Any) -> State:
    """Make decoded JSON immutable; raise MalformedDatagramError if it is nested too deeply."""
    try:
        return freeze(value)
    except RecursionError as error:
        raise MalformedDatagramError(str(error)) from None


def proposal_or_none_to_wire(proposal_id: ProposalID) -> wire.Proposal | None:
    """Return None if *proposal_id* is LOWEST (no proposal); any other id needs no conversion."""
    return None if proposal_id == LOWEST else proposal_id


def proposal_id_from_wire(proposal: wire.Proposal | None) -> ProposalID:
    """Convert *proposal* from its wire form. None becomes LOWEST, the id that means no proposal."""
    return LOWEST if proposal is None else ProposalID(*proposal)


def check_acceptance(accepted_id: ProposalID, value: object, promised_id: ProposalID) -> None:
    """
    Raise MalformedDatagramError if a Paxos acceptor's fields contradict each other.

    *value* must be set if a proposal was accepted, and None otherwise. The accepted proposal must
    not be higher than the promised one.
    """
    if (accepted_id == LOWEST) != (value is None):
        raise MalformedDatagramError("an acceptance needs both a proposal and a value, or neither")
    if accepted_id > promised_id:
        raise MalformedDatagramError(f"{accepted_id} accepted above the promise {promised_id}")


def founders_from_wire(founders: links.Founders) -> links.Founders:
    """Return *founders*, the servers that began the cluster, after checking for duplicates."""
    _check_founders(founders)
    return founders


def _check_founders(founders: links.Founders) -> None:
    _check_unique("founder", (uid for uid, _birth in founders))


def _check_unique(noun: str, names: Iterable[str]) -> None:
    for name, count in Counter(names).items():
        if count > 1:
            raise MalformedDatagramError(f"{noun} {name} appears twice")
