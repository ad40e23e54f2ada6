"""
Gives each *question* to a peer (a WhereAreYou message) a random *mark*, which the reply repeats.

The mark matches a reply (IAmAt) to its question. That is needed because a reply may date from
before a restart, or may be replayed. The asker appends a fresh mark to the question's *birth*
field, which identifies the asker. Servers of every release copy that field into their reply.

The time at which the question was asked is not sent. The asker stores that time under the mark, and
adds it to the reply when the reply arrives.

The mark ends with the port on which the asker listens, because a TCP connection does not reveal
that port. So even a server that does not know the asker can reply.
"""

import re
import secrets
from dataclasses import replace

from composable_paxos import PeerID
from multipaxos.chain.messages import SAVE_COUNT_RELEASE, Envelope, IAmAt, WhereAreYou

QUESTIONS_KEPT = 4096
"""How many of our latest questions are remembered. Replies to earlier ones are ignored."""


class Questions:
    """Adds and removes the marks of questions and replies; notes each peer's protocol version."""

    def __init__(self, port: int) -> None:
        """Begin without questions, for a server that listens on *port*."""
        self._port = port
        self._asked_at: dict[str, float | None] = {}
        """Maps the mark of each of our recent questions to the time at which we asked it."""
        self._marks: dict[PeerID, str] = {}
        """The mark of each peer's latest question, which our answer must repeat."""
        self.releases: dict[PeerID, int] = {}
        """The protocol version that each peer announced most recently."""
        self.counting: set[PeerID] = set()
        """
        The peers whose release understands *save counts* in messages.

        A save count says how often a server has saved its state. Servers use it to detect a state
        that was restored from an old copy; see ``old_copies``.
        """

    def marked(self, envelope: Envelope) -> Envelope:
        """
        Return the outgoing *envelope*, with a mark added if it holds a question or a reply.

        Save counts (how often a server has saved its state) are removed from every question. They
        are also removed from other messages, unless the receiver is known to understand them.
        """
        message, receiver = envelope.message, envelope.receiver
        is_counting = receiver in self.counting
        if isinstance(message, WhereAreYou):
            birth = f"{message.birth}.{self._draw_mark(message.asked_at)}"
            message = replace(message, birth=birth, asked_at=None)
            # A question never carries our save count (how often we have saved our state). A peer
            # that was downgraded to an older release would refuse such a question, and only its
            # answer can tell us of the downgrade.
            is_counting = False
        elif isinstance(message, IAmAt):
            mark = self._marks.get(receiver)
            asked_in = f"{message.asked_in}.{mark}" if mark else message.asked_in
            stamps = message.stamps if is_counting else ()
            message = replace(message, asked_in=asked_in, stamps=stamps)
        count = envelope.save_count if is_counting else None
        return replace(envelope, message=message, save_count=count)

    def unmarked(self, envelope: Envelope) -> Envelope | None:
        """Strip the mark from an incoming *envelope*; None if it answers an unknown question."""
        match envelope.message:
            case WhereAreYou(birth=marked) as question:
                birth, _, self._marks[envelope.sender] = marked.partition(".")
                self._note(envelope.sender, question.release)
                return replace(envelope, message=replace(question, birth=birth))
            case IAmAt(asked_in=marked) as answer:
                asked_in, _, mark = marked.partition(".")
                if mark not in self._asked_at:
                    return None
                self._note(envelope.sender, answer.release)
                answer = replace(answer, asked_in=asked_in, asked_at=self._asked_at[mark])
                return replace(envelope, message=answer)
            case _:
                return envelope

    def _draw_mark(self, asked_at: float | None) -> str:
        mark = f"{secrets.token_urlsafe(4)}.{self._port:04x}"
        self._asked_at[mark] = asked_at
        if len(self._asked_at) > QUESTIONS_KEPT:
            del self._asked_at[next(iter(self._asked_at))]
        return mark

    def _note(self, peer: PeerID, release: int) -> None:
        self.releases[peer] = release
        if release >= SAVE_COUNT_RELEASE:
            self.counting.add(peer)
        else:
            self.counting.discard(peer)


def port_in(envelope: Envelope) -> int | None:
    """Return the sender's port, if the incoming *envelope* is a WhereAreYou that carries it."""
    message = envelope.message
    told = isinstance(message, WhereAreYou) and re.search(r"\..+\.([0-9a-f]{4})\Z", message.birth)
    return int(told[1], 16) if told else None
