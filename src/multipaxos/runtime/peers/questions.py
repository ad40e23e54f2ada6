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

    State: our own mark, each peer's latest, and the peers that are *counting*: the release that
    they have announced last knows save counts.
    """

    def __init__(self, port: int) -> None:
        """Draw a mark for this start of the server, which listens on *port*."""
        self._own = f"{secrets.token_urlsafe(4)}.{port:04x}"
        self._marks: dict[PeerID, str] = {}
        self.counting: set[PeerID] = set()

    def marked(self, envelope: Envelope) -> Envelope:
        """Return the outgoing *envelope* with its mark; with save counts only if they are known."""
        message, receiver = envelope.message, envelope.receiver
        is_counting = receiver in self.counting
        if isinstance(message, WhereAreYou):
            message = replace(message, birth=f"{message.birth}.{self._own}")
            # A question must also reach a peer that was downgraded, so that its answer tells of it.
            is_counting = False
        elif isinstance(message, IAmAt):
            mark = self._marks.get(receiver)
            asked_in = f"{message.asked_in}.{mark}" if mark else message.asked_in
            stamps = message.stamps if is_counting else ()
            message = replace(message, asked_in=asked_in, stamps=stamps)
        count = envelope.save_count if is_counting else None
        return replace(envelope, message=message, save_count=count)

    def unmarked(self, envelope: Envelope) -> Envelope | None:
        """Strip the mark from an incoming *envelope*; return None for a stale answer."""
        match envelope.message:
            case WhereAreYou(birth=marked) as question:
                birth, _, self._marks[envelope.sender] = marked.partition(".")
                self._note(envelope.sender, question.release)
                return replace(envelope, message=replace(question, birth=birth))
            case IAmAt(asked_in=marked) as answer:
                asked_in, _, mark = marked.partition(".")
                if mark != self._own:
                    return None
                self._note(envelope.sender, answer.release)
                return replace(envelope, message=replace(answer, asked_in=asked_in))
            case _:
                return envelope

    def _note(self, peer: PeerID, release: int) -> None:
        if release >= SAVE_COUNT_RELEASE:
            self.counting.add(peer)
        else:
            self.counting.discard(peer)


def port_in(envelope: Envelope) -> int | None:
    """Return the sender's port, if the incoming *envelope* is a WhereAreYou that carries it."""
    message = envelope.message
    told = isinstance(message, WhereAreYou) and re.search(r"\..+\.([0-9a-f]{4})\Z", message.birth)
    return int(told[1], 16) if told else None
