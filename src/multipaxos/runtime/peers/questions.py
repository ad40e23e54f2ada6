"""
Tags WhereAreYou with a random mark, so that replies from before a restart are ignored.

A server names itself by its birth, which outlives a restart, but a reply may be out of date by
then. The messenger therefore appends a fresh mark to the birth, and strips it from the replies.
Servers of older versions echo the birth unchanged.

The mark ends with the asking server's port, which a TCP connection does not reveal. So even a
server that does not know the asker can reply.
"""

import re
import secrets
from dataclasses import replace

from composable_paxos import PeerID
from multipaxos.chain.messages import SAVE_COUNT_RELEASE, Envelope, IAmAt, WhereAreYou


class Questions:
    """
    Marks questions and answers, and learns from them who understands save counts.

    State: our own mark, each peer's latest, and the release that each has announced last.
    """

    def __init__(self, port: int) -> None:
        """Draw a mark for this start of the server, which listens on *port*."""
        self._own = f"{secrets.token_urlsafe(4)}.{port:04x}"
        self._marks: dict[PeerID, str] = {}
        self._releases: dict[PeerID, int] = {}

    def understood(self, envelope: Envelope) -> Envelope:
        """Return the outgoing *envelope* without save counts, unless its receiver knows them."""
        message = envelope.message
        # A question must also reach a peer that was downgraded, so that its answer tells of that.
        if self._releases.get(envelope.receiver, 0) >= SAVE_COUNT_RELEASE:
            return replace(envelope, save_count=None) if type(message) is WhereAreYou else envelope
        bare = replace(message, stamps=()) if type(message) is IAmAt else message
        return replace(envelope, message=bare, save_count=None)

    def marked(self, envelope: Envelope) -> Envelope:
        """Return the outgoing *envelope* with its mark."""
        match envelope.message:
            case WhereAreYou(birth=birth) as question:
                marked = replace(question, birth=f"{birth}.{self._own}")
                return replace(envelope, message=marked)
            case IAmAt(asked_in=asked_in) as answer if mark := self._marks.get(envelope.receiver):
                return replace(envelope, message=replace(answer, asked_in=f"{asked_in}.{mark}"))
            case _:
                return envelope

    def unmarked(self, envelope: Envelope) -> Envelope | None:
        """Strip the mark from an incoming *envelope*; return None for a stale answer."""
        match envelope.message:
            case WhereAreYou(birth=marked) as question:
                birth, _, self._marks[envelope.sender] = marked.partition(".")
                self._releases[envelope.sender] = question.release
                return replace(envelope, message=replace(question, birth=birth))
            case IAmAt(asked_in=marked) as answer:
                asked_in, _, mark = marked.partition(".")
                if mark != self._own:
                    return None
                self._releases[envelope.sender] = answer.release
                return replace(envelope, message=replace(answer, asked_in=asked_in))
            case _:
                return envelope


def port_in(envelope: Envelope) -> int | None:
    """Return the sender's port, if the incoming *envelope* is a WhereAreYou that carries it."""
    message = envelope.message
    told = isinstance(message, WhereAreYou) and re.search(r"\..+\.([0-9a-f]{4})\Z", message.birth)
    return int(told[1], 16) if told else None
