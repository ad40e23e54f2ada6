"""
Templates for the two messages that a master and its followers exchange for every link.

From one link to the next, an Accept differs only in its value and two numbers: the link, and the
count of saves. The codec writes or checks the rest once, and it is reused from then on. So a value
is not scanned again for each receiver. Texts and errors are the codec's own.
"""

import re
from dataclasses import replace
from functools import lru_cache

from composable_paxos import Accept, Accepted, PeerID, ProposalID
from multipaxos.chain.fields import INTEGER_MAX
from multipaxos.chain.links import Nothing
from multipaxos.chain.messages import Envelope
from multipaxos.runtime.codec import envelopes
from multipaxos.runtime.codec.parts import MalformedDatagramError, decode_link, encode_link

_NO_VALUE = b"null"
_SOME_VALUE = b'{"kind":"nothing"}'
_FORM = re.compile(
    rb'(\{"type":"accept(?:ed)?","cluster":"[^"]{,32}","chain":"[^"]{,32}","link":)'
    rb"(0|[1-9][0-9]{,14})"
    rb'(?:(,"from":[^{]{,200}?,"from_stamp":\["[^"]{,32}","[^"]{,32}",)(0|[1-9][0-9]{,14}))?'
    rb'([],][^{]{,200}"value":)(null\}\Z|(?=\{))'
)
"""The text before the link's number, that; before the saves, these; before the value, a null."""


def encode_envelope(envelope: Envelope) -> bytes:
    """Return *envelope* as JSON; MalformedDatagramError if it cannot be encoded."""
    message, count = envelope.message, envelope.save_count
    if not 0 <= envelope.instance <= INTEGER_MAX:
        return envelopes.encode_envelope(envelope)
    if isinstance(message, Accept):
        acceptor, value = None, encode_link(message.value)
    elif isinstance(message, Accepted) and message.value is None:
        acceptor, value = message.acceptor, _NO_VALUE
    else:
        return envelopes.encode_envelope(envelope)
    route = envelope.cluster, envelope.chain_id, envelope.sender, envelope.receiver
    run, saves = (None, b"") if count is None else (count[:2], b"%d" % count[2])
    head, middle, tail = _written(route, run, envelope.decided_by, message.proposal_id, acceptor)
    return b"".join((head, b"%d" % envelope.instance, middle, saves, tail, value, b"}"))


def decode_envelope(text: bytes, own: tuple[type, ...] = ()) -> Envelope:
    """Return the envelope in *text*; MalformedDatagramError for anything else."""
    form = _FORM.match(text)
    if form is None or not text.endswith(b"}"):
        return envelopes.decode_envelope(text, own)
    head, number, middle, saves, tail, null = form.groups(b"")
    try:
        known = _read(head, middle, tail, _NO_VALUE if null else _SOME_VALUE)
        message = known.message
        if bool(known.save_count) != bool(saves):
            return envelopes.decode_envelope(text)
        if isinstance(message, Accept):
            value = decode_link(text[form.end() : -1])
            message = Accept(proposal_id=message.proposal_id, value=value)
        elif not null:
            return envelopes.decode_envelope(text)
    except MalformedDatagramError:
        return envelopes.decode_envelope(text)
    return Envelope(
        cluster=known.cluster,
        chain_id=known.chain_id,
        instance=int(number),
        sender=known.sender,
        receiver=known.receiver,
        message=message,
        decided_by=known.decided_by,
        save_count=known.save_count and (*known.save_count[:2], int(saves)),
    )


@lru_cache
def _written(
    route: tuple[str, str, PeerID, PeerID],
    run: tuple[str, str] | None,
    decided_by: ProposalID | None,
    proposal_id: ProposalID,
    acceptor: PeerID | None,
) -> tuple[bytes, bytes, bytes]:
    """Return the texts before the link's number, before the saves, and before the value."""
    cluster, chain_id, sender, receiver = route
    example = Envelope(
        cluster=cluster,
        chain_id=chain_id,
        instance=0,
        sender=sender,
        receiver=receiver,
        message=Accept(proposal_id=proposal_id, value=Nothing()),
        decided_by=decided_by,
        save_count=run and (*run, 0),
    )
    if acceptor is not None:
        vote = Accepted(acceptor=acceptor, proposal_id=proposal_id, value=None)
        example = replace(example, message=vote)
    form = _FORM.match(envelopes.encode_envelope(example))
    assert form is not None, "the codec writes this form"
    return form[1], form[3] or b"", form[5]


@lru_cache
def _read(head: bytes, middle: bytes, tail: bytes, value: bytes) -> Envelope:
    """Return the envelope about link 0 that has these parts, if the codec would write it so."""
    text = b"".join((head, b"0", middle, b"0" if middle else b"", tail, value, b"}"))
    example = envelopes.decode_envelope(text)
    if envelopes.encode_envelope(example) != text:
        raise MalformedDatagramError("written in another way")
    return example
