"""
Recognizes messages that would only make a server send links that their receiver already has.

The protocol cannot tell a delayed message from a lost one. But the buffers of TCP can delay
messages for seconds, and the needless links then fill the network. Dropping a message is always
safe.
"""

from collections import deque
from collections.abc import Callable

from composable_paxos import Accept, ProposalID
from multipaxos.chain.messages import Decided, Envelope, Sync
from multipaxos.chain.replicated_value import MASTERS_NUMBER
from multipaxos.speed.pipelining import AcceptEarly

POSITION_SECONDS_MAX = 2.0
"""How long a peer's position is trusted. After a restart, the peer may be at an earlier link."""
DECISIONS_MAX = 1024
"""How many of a connection's recent messages that carry a decision are remembered."""


class OvertakenMessageFilter:
    """
    Recognizes a proposer's requests and announcements that its newer messages have overtaken.

    After a cut or a pause, a follower may get thousands of them. Each looks as if the master were
    behind, so the protocol would answer each with a catch-up. That takes longer than the master
    needs for a new message, so the follower would never reach the end of its socket's queue.
    """

    def __init__(self, own_link: Callable[[], int]) -> None:
        self._own_link = own_link
        self._positions: dict[str, tuple[int, float]] = {}
        """Each peer's link, and when the peer last reported it."""

    def is_stale(self, envelope: Envelope, *, now: float) -> bool:
        """Note the sender's link; return whether this is such a message, of a link behind both."""
        link, reported_at = self._positions.get(envelope.sender, (0, now))
        if envelope.instance >= link or now > reported_at + POSITION_SECONDS_MAX:
            self._positions[envelope.sender] = envelope.instance, now
            return False
        is_from_proposer = type(envelope.message) is Accept or _is_announcement(envelope)
        return is_from_proposer and envelope.instance < self._own_link()


class RepeatedLinkFilter:
    """
    Recognizes messages whose links are still on their way in one TCP connection.

    Datagrams overtake that connection. They show a follower that it is behind, so it asks for the
    links. Each answer would delay the next links further, and the follower would never catch up.

    *undelivered_bytes* returns how much of the connection's data has yet to reach the peer. So a
    peer that asks for a link that it has received is always answered. A message's *end* is the
    number of bytes that the connection has carried up to and including that message.
    """

    def __init__(self, undelivered_bytes: Callable[[], int]) -> None:
        self._undelivered_bytes = undelivered_bytes
        self._sent_bytes = 0
        self._proposals: dict[int, tuple[ProposalID, int]] = {}
        """The links that were proposed here, but not yet decided; with the proposal and its end."""
        self._decisions: deque[tuple[range, int]] = deque(maxlen=DECISIONS_MAX)
        """The links that each recent message lets the peer learn, and that message's end."""

    def is_repeated(self, envelope: Envelope, *, size: int) -> bool:
        """Return whether *envelope* is needless. Otherwise note that its *size* bytes are sent."""
        message = envelope.message
        end = self._sent_bytes + size
        if type(message) is Decided:
            links = range(message.links[0].number, message.links[-1].number + 1)
            if self._is_repeated_catch_up(links):
                return True
            self._decisions.append((links, end))
            self._proposals.clear()  # A peer that is behind refuses them.
        elif type(message) is Accept or type(message) is AcceptEarly:
            link, proposal_id = _proposal_in(envelope, message)
            if self._is_repeated_proposal(link, proposal_id):
                return True
            self._note_decision(envelope.instance - 1, end)
            self._proposals[link] = proposal_id, end
        self._sent_bytes = end
        return False

    def _is_repeated_catch_up(self, links: range) -> bool:
        if links[-1] in self._proposals:
            return False  # No other message here tells the peer that this link is decided.
        ends = (end for sent_links, end in self._decisions if links[0] in sent_links)
        return any(map(self._is_on_its_way, ends))

    def _is_repeated_proposal(self, link: int, proposal_id: ProposalID) -> bool:
        sent_id, end = self._proposals.get(link, (None, 0))
        return sent_id == proposal_id and self._is_on_its_way(end)

    def _note_decision(self, link: int, end: int) -> None:
        """Note that a message tells the decision of *link*, as each proposal does for the last."""
        if link in self._proposals:
            self._decisions.append((range(link, link + 1), end))
        self._proposals = {later: sent for later, sent in self._proposals.items() if later > link}

    def _is_on_its_way(self, end: int) -> bool:
        return end > self._sent_bytes - self._undelivered_bytes()


def _is_announcement(envelope: Envelope) -> bool:
    """Return whether *envelope* only says that its sender's proposal was chosen."""
    proposal_id = envelope.decided_by
    is_own_decision = proposal_id is not None and proposal_id.uid == envelope.sender
    return is_own_decision and type(envelope.message) is Sync


def _proposal_in(envelope: Envelope, message: Accept | AcceptEarly) -> tuple[int, ProposalID]:
    """Return the link that *message* is about, and the id of its proposal."""
    if isinstance(message, AcceptEarly):
        return message.link, ProposalID(MASTERS_NUMBER, envelope.sender)
    return envelope.instance, message.proposal_id
