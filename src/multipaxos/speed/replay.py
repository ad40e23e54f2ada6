"""A strategy that catches a peer up with recent links, not a snapshot."""

from collections import deque
from collections.abc import Iterator
from itertools import takewhile
from typing import Any, ClassVar

from typing_extensions import override

from composable_paxos import Accept, PeerID
from multipaxos.chain.links import DecidedLink, Founding, Link, Snapshot, Updates
from multipaxos.chain.messages import Decided, Envelope, Sync
from multipaxos.chain.strategy import Strategy
from multipaxos.machines.chunking import count_characters
from multipaxos.machines.keyspace.flat_view import entry_count
from multipaxos.machines.maps import Map
from multipaxos.machines.texts.sizes import ESCAPE_BYTES_MAX
from multipaxos.speed.hooks import SpeedHooks

KEPT_LINKS_MAX = 4096
"""How many links are kept: a few seconds' worth at full speed, under 2 MB if they are small."""
KEPT_CHARACTERS_MAX = 8 * 2**20
"""The total size of the kept links, unless the state is large: at least a second at full speed."""
ARGUMENT_CHARACTERS_MIN = 20
"""The minimum average size charged per argument, because each has 57 bytes of memory overhead."""
KEPT_CHARACTERS_PER_ENTRY = 16
"""Scales the size limit with a large state, whose snapshot costs more than replaying links."""
TRANSFER_LINKS_MAX = 2**20
"""How many links are kept while a snapshot is sent in chunks."""
MESSAGE_CHARACTERS_MAX = 56_000
"""The size of one message, which fits a datagram, unless its first link is larger."""
LARGE_LINKS_PER_MESSAGE = 4
"""How many large links share a message. With only one, a server would never gain on a master."""
OVERHEAD_CHARACTERS = 160
"""The estimated size of an update without its command, or of any other link."""
POSTPONED_MESSAGES_MAX = 2 * KEPT_LINKS_MAX
"""How many messages a lagging server keeps. With pipelining, a link takes two."""
POSTPONED_MESSAGES_PER_STEP = 32
"""How many of them are handled after each new message, so that no event takes long."""


class Replaying(SpeedHooks):
    """
    Keeps the newest links, and sends them to servers that missed them.

    At full speed a single lost message puts a server behind, which it sees from the next message.
    One round trip later it has the missed links, however large the state is.

    Under a steady load, the master may decide more links in that round trip than one message holds.
    So a lagging server keeps the master's messages about later links, and handles them when it gets
    there, as if the network had delayed them. It then needs help only with the links that it has
    really missed.
    """

    # It is not part of textbook Paxos, and the model checker adds it only on request.
    strategy = Strategy("replay", is_plain=False, is_explored=False)

    kept_links_max: ClassVar = KEPT_LINKS_MAX
    message_characters_max: ClassVar = MESSAGE_CHARACTERS_MAX

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.recent_links: deque[DecidedLink] = deque()
        """The newest links, oldest first and without gaps."""
        self.kept_characters = 0
        """The estimated size of ``recent_links``."""
        self._removal_links: dict[PeerID, int] = {}
        """The link that removed each former member, if this server has applied that link."""
        self._admission_links: dict[PeerID, int] = {}
        """The link that made each later member a voter, in the same way."""
        self._postponed: dict[tuple[int, str], tuple[Envelope, int]] = {}
        """The messages from ahead with their sizes, oldest first, by link and type of message."""
        self._postponed_characters = 0

    @override
    def is_steady(self) -> bool:
        # The fast path does not handle postponed messages.
        return not self._postponed and super().is_steady()

    # -- keeping -----------------------------------------------------------------------------------

    @override
    def learn_link(self, link: Link) -> None:
        number = self.instance
        voters = self.voters
        self.keep_link(DecidedLink(number, link))
        super().learn_link(link)
        if self.voters is not voters:
            self._removal_links |= {uid: number for uid in voters if uid not in self.voters}
            self._admission_links |= {uid: number for uid in self.voters if uid not in voters}

    def keep_link(self, decided: DecidedLink) -> None:
        """Keep the newest link, and drop the oldest ones beyond the limits."""
        recent_links = self.recent_links
        recent_links.append(decided)
        self.kept_characters += link_characters(decided.link, ARGUMENT_CHARACTERS_MIN)
        while len(recent_links) > self.kept_links_max or self.kept_characters > KEPT_CHARACTERS_MAX:
            if self._may_keep_more():
                return
            oldest = recent_links.popleft().link
            if not recent_links:
                self.kept_characters = 0
            else:
                self.kept_characters -= link_characters(oldest, ARGUMENT_CHARACTERS_MIN)

    def _may_keep_more(self) -> bool:
        """Return whether a large state, or a transfer of it, justifies the links that are kept."""
        links_max = self.kept_links_max
        characters_max = KEPT_CHARACTERS_MAX
        state = self.snapshot.value
        if isinstance(state, Map):
            characters_max = max(characters_max, KEPT_CHARACTERS_PER_ENTRY * entry_count(state))
        outgoing = self.outgoing_snapshot
        if outgoing is not None and self.recent_links[0].number >= outgoing.at_link:
            # The snapshot's receiver needs the later links. Once they are larger than the snapshot,
            # a new snapshot is cheaper.
            links_max = TRANSFER_LINKS_MAX
            characters_max += outgoing.characters
        return len(self.recent_links) <= links_max and self.kept_characters <= characters_max

    @override
    def install(self, instance: int, founding: Founding, snapshot: Snapshot) -> None:
        # Installing a snapshot skips links, which would leave a gap after the kept links.
        self.recent_links.clear()
        self.kept_characters = 0
        super().install(instance, founding, snapshot)

    # -- postponing messages while this server lags ------------------------------------------------

    @override
    def receive_from_ahead(self, envelope: Envelope) -> None:
        super().receive_from_ahead(envelope)
        if isinstance(envelope.message, Accept):
            self._postpone(envelope, envelope.instance, envelope.message.value)

    @override
    def receive_sync(self, envelope: Envelope, message: Sync) -> None:
        super().receive_sync(envelope, message)
        if envelope.instance > self.instance:
            self._postpone(envelope, envelope.instance, None)  # It may announce a decision.

    @override
    def _postpone(self, envelope: Envelope, number: int, link: Link | None) -> None:
        super()._postpone(envelope, number, link)
        key = number, type(envelope.message).__name__
        if envelope.sender != self.master or key in self._postponed:
            return
        size = 0 if link is None else link_characters(link, ARGUMENT_CHARACTERS_MIN)
        self._postponed[key] = envelope, size
        self._postponed_characters += size
        while (
            len(self._postponed) > POSTPONED_MESSAGES_MAX
            or self._postponed_characters > KEPT_CHARACTERS_MAX
        ):
            self._drop_oldest_postponed()

    @override
    def receive(self, envelope: Envelope) -> None:
        """Handle *envelope*, and then the postponed messages whose turn has come."""
        super().receive(envelope)
        for _ in range(min(len(self._postponed), POSTPONED_MESSAGES_PER_STEP)):
            (number, _), (oldest, _) = next(iter(self._postponed.items()))
            self.take_hint(oldest)  # It may decide the current link, and so be due.
            if oldest.instance > self.instance:
                break
            self._drop_oldest_postponed()
            if number >= self.instance:
                super().receive(oldest)

    def _drop_oldest_postponed(self) -> None:
        _, size = self._postponed.pop(next(iter(self._postponed)))
        self._postponed_characters -= size

    # -- catching up a peer ------------------------------------------------------------------------

    @override
    def help_peer(self, uid: PeerID, instance: int) -> None:
        """Send the links from number *instance* on; if they are gone, super() sends the state."""
        # Link 0, the bootstrap entry (Founding), decides whether a server may join. So it comes
        # with a snapshot.
        if instance == 0 or not self.recent_links or self.recent_links[0].number > instance:
            super().help_peer(uid, instance)
            return
        links = tuple(self._recent_links_from(instance))
        self.send(uid, Decided(links=links))
        if links[-1].number == self.instance - 1:
            # The peer has also missed the Accept in flight, and its vote may be needed.
            self.repeat_request(uid)

    @override
    def help_outsider(self, uid: PeerID, instance: int) -> None:
        """Send a former member the links up to its removal, so that it can answer its clients."""
        super().help_outsider(uid, instance)
        removal_link = self._removal_links.get(uid, 0)
        first_link = self._admission_links.get(uid, 1)  # It had no clients before that link.
        if not self.recent_links:
            return
        if max(first_link, self.recent_links[0].number) <= instance <= removal_link:
            missed = self._recent_links_from(instance)
            links = takewhile(lambda decided: decided.number <= removal_link, missed)
            self.send(uid, Decided(links=tuple(links)))

    def _recent_links_from(self, instance: int) -> Iterator[DecidedLink]:
        """Yield the links from *instance* on, as many as fit one message, but at least one."""
        first = self.recent_links[0].number
        characters = 0
        characters_max = self.message_characters_max
        first_size = link_characters(self.recent_links[instance - first].link)
        if first_size > characters_max:
            # In JSON, one character takes up to ESCAPE_BYTES_MAX bytes.
            hard_limit = self.link_bytes_max // ESCAPE_BYTES_MAX
            characters_max = min(LARGE_LINKS_PER_MESSAGE * first_size, hard_limit)
        for index in range(instance - first, len(self.recent_links)):
            decided = self.recent_links[index]
            characters += link_characters(decided.link)
            if characters > characters_max and decided.number > instance:
                return
            yield decided


def link_characters(link: Link, per_argument: int = 0) -> int:
    """Estimate the length of *link* in a message, with at least *per_argument* per argument."""
    if not isinstance(link, Updates):
        return OVERHEAD_CHARACTERS
    characters = 0
    for update in link.updates:
        command = update.command
        size = max(count_characters(command), per_argument * len(command))
        characters += OVERHEAD_CHARACTERS + size
    return characters
