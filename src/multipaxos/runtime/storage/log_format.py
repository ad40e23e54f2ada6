"""
The records of a server's state file, which hold links and Paxos votes.

The *votes* are the server's Paxos promise and acceptances.

The file begins with a *checkpoint*, a copy of the whole state. A checkpoint consists of:

- one ``header`` record;
- any number of ``history`` records (recent links) and ``entries`` records (keys and values);
- one ``snapshot`` record (the rest of the replicated state);
- one ``save`` record with all votes.

Each later ``save`` record holds what has changed since the previous save.

The module :mod:`.records` adds a length and a checksum to each record.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import islice
from pathlib import Path

import msgspec
from msgspec import Raw

from composable_paxos import LOWEST, AcceptorState, ProposalID
from multipaxos.chain.links import (
    UNKNOWN_MOMENT,
    DecidedLink,
    DurableState,
    EarlyVote,
    Link,
    Moment,
    Snapshot,
    new_votes,
    tag_of,
)
from multipaxos.machines.keyspace.flat_view import StateBuilder
from multipaxos.machines.loader import is_built_in_kind
from multipaxos.machines.state_machine import StateMachine
from multipaxos.runtime.codec import (
    decode,
    decode_link,
    decode_snapshot,
    decode_votes,
    encode_link,
    encode_snapshot,
    encode_votes,
    wire,
)
from multipaxos.runtime.codec.chunked_json import raw_json, to_json
from multipaxos.runtime.codec.conversions import (
    early_vote_from_wire,
    early_vote_to_wire,
    link_to_raw,
)
from multipaxos.runtime.storage.base import (
    CorruptStateError,
    FileIdentity,
    StateFileContents,
    build_acceptor_state,
    decode_header,
    extract_identity,
    incarnation_fields,
)
from multipaxos.runtime.storage.blocks import (
    BLOCK_BYTES,
    encode_blocks,
    keyed_entries,
    read_block,
)
from multipaxos.runtime.storage.history import EncodedLink, RecentLinks, replay
from multipaxos.runtime.storage.records import Record
from multipaxos.system.gc_suspension import no_garbage_collection

HEADER = b"header"
HISTORY = b"history"
ENTRIES = b"entries"
SNAPSHOT = b"snapshot"
SAVE = b"save"

_SAME_AS_ACCEPTED = Raw(b"null")
"""
A placeholder for the link that the previous save recorded as accepted. It avoids writing the same
link twice.
"""
_ABSENT = Raw()
_SEEN_AT_FORMAT = b'{"promised":[%d,"seen at"],"promised":[%d,"boot %b"],'
"""
How a save record begins if the state has ``seen_at``: with the time of day, and the boot clock.

Format 5 allows no further field. So each reading takes the name of a field that follows, and a JSON
decoder keeps only the last value. Only the last record's readings count, so a save by a release
that does not know a reading discards it.
"""
_SEEN_AT_PATTERN = re.compile(
    rb'\{"promised":\[(?P<wall>\d{1,18}),"seen at"\],'
    rb'(?:"promised":\[(?P<boot>\d{1,18}),"boot (?P<boot_id>\w*)"\],)?'
)


class LogHeader(FileIdentity, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The first record of a log: whose state this is, and how to read and replay the rest."""

    saves: int
    """The number of saves that came before this file's first save record."""
    link: int
    """The number of the first link that has not been applied to the checkpoint's state."""
    sessions_max: int
    """How many client sessions the state keeps, to detect duplicate requests."""
    has_entries: bool
    """Whether the keys are in ``entries`` records instead of in the snapshot."""


class _SaveRecord(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """
    One save, as in ``{"promised":[1,"A"],"accepted":[1,"A"],"decided":[null],"value":{…}}``.

    The fields *promised* and *accepted* are the server's votes on the first link that it does not
    yet know to be decided.
    """

    promised: tuple[int, str]
    accepted: tuple[int, str]
    decided: list[Raw]
    """The links that were decided since the previous save."""
    value: Raw = _ABSENT
    """The accepted link, if there is one."""
    life: Raw = _ABSENT
    """
    The state's rarely changing fields, such as its ``birth``; see ``incarnation_fields``. They are
    present only if they have changed since the previous save.
    """
    early: tuple[wire.WireEarlyVote, ...] = ()
    """
    Acceptances of links beyond the first undecided one. They occur when the master proposes
    several links at a time.

    A record normally lists only the new acceptances. If it has the field *life*, it lists them all.
    Each acceptance is kept until all links before its link are decided. Later records do not repeat
    the accepted value, but refer to it by a short id, its *tag*.
    """


_history_decoder = msgspec.json.Decoder(list[tuple[int, Raw]])
_save_decoder = msgspec.json.Decoder(_SaveRecord)

# ------------------------------------------------------------------------------------------ writing


def encode_save(state: DurableState, before: DurableState, decided: Iterable[DecidedLink]) -> bytes:
    """
    Return the record of one save: what has changed between the states *before* and *state*.

    *decided* holds the links that were decided in between.
    """
    acceptor = state.acceptor
    last_accepted = before.acceptor.accepted_value
    early_votes = before.early_votes
    record = _SaveRecord(acceptor.promised_id, acceptor.accepted_id, [])
    for decided_link in decided:
        record.decided.append(_link_or_reference(decided_link.link, last_accepted, early_votes))
        # The value accepted in *before* can match only the first decided link.
        last_accepted = None
    if acceptor.accepted_id != LOWEST:  # LOWEST means that nothing was accepted.
        record.value = _link_or_reference(acceptor.accepted_value, last_accepted, early_votes)
    if incarnation_fields(before) != incarnation_fields(state):
        incarnation = replace(state, instance=0, acceptor=AcceptorState(), early_votes=())
        record.life = Raw(encode_votes(incarnation))
        early_votes = ()
    if state.early_votes:
        record.early = tuple(map(early_vote_to_wire, new_votes(early_votes, state.early_votes)))
    payload = to_json(record)
    wall_microseconds, boot_id, boot_microseconds = state.seen_at
    if not wall_microseconds:
        return payload
    seen_at = _SEEN_AT_FORMAT % (wall_microseconds, boot_microseconds, boot_id.encode())
    return b"".join((seen_at, memoryview(payload)[1:]))


def _link_or_reference(link: Link, accepted: Link | None, early_votes: Iterable[EarlyVote]) -> Raw:
    """Return the JSON of *link*, or a short reference if it was already saved as accepted."""
    if link is accepted or (accepted is not None and link == accepted):
        return _SAME_AS_ACCEPTED
    for vote in early_votes:
        if tag_of(vote.value) == tag_of(link) and vote.value == link:
            return Raw(to_json(tag_of(link)))
    return link_to_raw(link)


def checkpoint_records(
    contents: StateFileContents,
    history: Sequence[EncodedLink],
    machine: StateMachine,
    sessions_max: int,
) -> Iterator[Record]:
    """
    Return the records that begin a file. Most are encoded only when they are asked for.

    The votes and the first block of *history* (the recent links) are encoded right away, because
    they may hold a very large link. If the current save adds a very large link, this call runs in a
    background thread, where slow encoding does no harm.

    The other records are encoded during later saves, which may run in the event loop.
    """
    state = contents.state
    snapshot = contents.state.snapshot
    entries = keyed_entries(machine, snapshot.value)
    header = LogHeader(
        **msgspec.structs.asdict(contents.identity),
        saves=contents.saves - 1,
        link=state.instance,
        sessions_max=sessions_max,
        has_entries=entries is not None,
    )
    links = ((HISTORY, to_json(history_block)) for history_block in _split_into_blocks(history))
    first_block = [*islice(links, 1)]
    votes = encode_save(state, DurableState(birth=""), ())

    def records() -> Iterator[Record]:
        yield HEADER, to_json(header)
        while first_block:
            yield first_block.pop()
        yield from links
        remaining_state = snapshot
        if entries is not None:
            for block in encode_blocks(entries):
                yield ENTRIES, block
            remaining_state = replace(snapshot, value=None)
        yield SNAPSHOT, encode_snapshot(remaining_state)
        yield SAVE, votes

    return records()


def _split_into_blocks(history: Sequence[EncodedLink]) -> Iterator[list[tuple[int, Raw]]]:
    block = []
    size = 0
    for number, payload in history:
        block.append((number, raw_json(payload)))
        size += len(payload)
        if size >= BLOCK_BYTES:
            yield block
            block = []
            size = 0
    if block:
        yield block


# ------------------------------------------------------------------------------------------ reading


def read_header(records: Iterator[Record], path: Path) -> LogHeader:
    """Read the first record. Raises CorruptStateError, or StorageError for an unknown format."""
    kind, payload = next(records, (b"", b""))
    if kind != HEADER:
        raise CorruptStateError("it does not say which server's state it is")
    return decode_header(payload, LogHeader, path)


def has_links(records: Iterator[Record], path: Path) -> bool:
    """Return whether the state that *records* describe knows any link. It replays nothing."""
    if read_header(records, path).link > 0:
        return True
    return any(decode(payload, _save_decoder).decided for kind, payload in records if kind == SAVE)


def read_log(
    records: Iterator[Record], path: Path, machine: StateMachine, history: RecentLinks
) -> StateFileContents:
    """Return the state that *records* describe, and add the decided links in them to *history*."""
    header = read_header(records, path)
    with no_garbage_collection():
        snapshot = _read_checkpoint(records, header, history)
    link_number = header.link
    saves = header.saves
    last_save = seen_at = None
    incarnation = last_accepted = b""
    early_votes: list[EarlyVote] = []
    for kind, payload in records:
        if kind != SAVE:
            raise CorruptStateError("a part of the checkpoint lies among the saves")
        last_save = decode(payload, _save_decoder)
        seen_at = _SEEN_AT_PATTERN.match(payload)
        for raw in last_save.decided:
            encoded_link = _resolve_link(raw, last_accepted, early_votes)
            history.add((link_number, encoded_link))
            # Skip the replay if the file is for another kind of state machine. The caller refuses
            # such a file anyway.
            if header.machine == machine.kind:
                decided = [DecidedLink(number=link_number, link=decode_link(encoded_link))]
                snapshot = replay(
                    snapshot, decided, machine=machine, sessions_max=header.sessions_max
                )
            link_number += 1
        last_accepted = _resolve_link(last_save.value, last_accepted, early_votes)
        if last_save.life:
            early_votes = []  # Such a record lists all early votes again.
        else:
            early_votes = [vote for vote in early_votes if vote.link > link_number]
        early_votes += map(early_vote_from_wire, last_save.early)
        incarnation = bytes(last_save.life) or incarnation
        saves += 1
    if last_save is None:
        raise CorruptStateError("its votes are missing")
    identity = extract_identity(header)
    state = replace(
        decode_votes(incarnation, snapshot),
        instance=link_number,
        acceptor=_acceptor_state(last_save, last_accepted),
        seen_at=_moment_of(seen_at) if seen_at else UNKNOWN_MOMENT,
    )
    return StateFileContents(
        identity=identity, saves=saves, state=replace(state, early_votes=tuple(early_votes))
    )


def _moment_of(seen_at: re.Match[bytes]) -> Moment:
    boot_id = (seen_at["boot_id"] or b"").decode()
    return Moment(int(seen_at["wall"]), boot_id, int(seen_at["boot"] or 0))


def _resolve_link(raw: Raw, accepted: bytes, early_votes: Sequence[EarlyVote]) -> bytes:
    """
    Return the encoded link that *raw* stands for.

    *raw* is either the link itself, or a reference to a link that an earlier record saved as
    accepted.
    """
    payload = bytes(raw)
    if not payload.startswith(b'"'):
        return accepted if raw == _SAME_AS_ACCEPTED else payload
    for vote in early_votes:
        if to_json(tag_of(vote.value)) == payload:
            return encode_link(vote.value)
    raise CorruptStateError("it refers to an early vote that is missing")


def _read_checkpoint(
    records: Iterator[Record], header: LogHeader, history: RecentLinks
) -> Snapshot:
    entries = StateBuilder(packs=is_built_in_kind(header.machine))
    for kind, payload in records:
        if kind == HISTORY:
            for number, link in decode(payload, _history_decoder):
                history.add((number, bytes(link)))
        elif kind == ENTRIES:
            read_block(payload, entries)
        elif kind == SNAPSHOT:
            snapshot = decode_snapshot(payload)
            return replace(snapshot, value=entries.finish()) if header.has_entries else snapshot
        else:
            break
    raise CorruptStateError("a part of the state is missing")


def _acceptor_state(save: _SaveRecord, value: bytes) -> AcceptorState:
    promised = ProposalID(*save.promised)
    accepted = ProposalID(*save.accepted)
    accepted_link = None if accepted == LOWEST else decode_link(value)
    return build_acceptor_state(promised, accepted, accepted_link)
