"""Replay: a server that missed a few links is sent those, instead of the whole state."""

from collections import deque
from collections.abc import Iterator
from itertools import takewhile
from typing import Any, ClassVar

from immutables import Map
from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.links import DecidedLink, Founding, Link, Snapshot, Updates
from multipaxos.chain.messages import Decided
from multipaxos.chain.strategy import Strategy
from multipaxos.machines.chunking import count_characters
from multipaxos.machines.keyspace.flat_view import entry_count
from multipaxos.machines.texts.sizes import ESCAPE_BYTES_MAX
from multipaxos.speed.hooks import SpeedHooks

KEPT_LINKS_MAX = 4096
"""How many links are kept: a few seconds' worth at full speed, under 2 MB if they are small."""
KEPT_CHARACTERS_MAX = 8 * 2**20
"""The limit on their size, unless the state is large: at least a second's worth at full speed."""
ARGUMENT_CHARACTERS_MIN = 20
"""The least that a kept word counts on average, because it takes 57 bytes beside its characters."""
KEPT_CHARACTERS_PER_ENTRY = 16
"""The limit for a large state, whose snapshot costs more than replaying that many links."""
TRANSFER_LINKS_MAX = 2**20
"""How many links are kept while a snapshot is sent in parts."""
MESSAGE_CHARACTERS_MAX = 56_000
"""The size of one message, which fits a datagram, unless its first link is longer."""
LARGE_LINKS_PER_MESSAGE = 4
"""How many longer links share a message. With only one, a server would never gain on a master."""


class Replaying(SpeedHooks):
    """
    Keeps the newest links, and sends them to servers that missed them.

    At full speed a single lost message puts a server behind, which it sees from the next message.
    One round trip later it has the missed links, however large the state is.

    *kept*: the newest links, oldest first and without gaps. *kept_characters*: their size.
    """

    strategy = Strategy("replay", is_plain=False, is_explored=False)

    kept_links_max: ClassVar = KEPT_LINKS_MAX
    message_characters_max: ClassVar = MESSAGE_CHARACTERS_MAX

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.recent_links: deque[DecidedLink] = deque()
        self.kept_characters = 0
        self._removal_links: dict[PeerID, int] = {}
        """The link that removed each former member, if this server has applied that link."""

    # -- keeping -----------------------------------------------------------------------------------

    @override
    def learn_link(self, link: Link) -> None:
        number, voters = self.instance, self.voters
        self.keep_link(DecidedLink(number, link))
        super().learn_link(link)
        if self.voters is not voters:
            self._removal_links |= {uid: number for uid in voters if uid not in self.voters}

    def keep_link(self, decided: DecidedLink) -> None:
        """Keep the newest link, and drop the oldest ones beyond the limits."""
        recent_links = self.recent_links
        recent_links.append(decided)
        self.kept_characters += link_characters(decided.link, ARGUMENT_CHARACTERS_MIN)
        while len(recent_links) > self.kept_links_max or self.kept_characters > KEPT_CHARACTERS_MAX:
            if self._may_keep_more():
                return
            oldest = recent_links.popleft().link
            size = (
                link_characters(oldest, ARGUMENT_CHARACTERS_MIN)
                if recent_links
                else self.kept_characters
            )
            self.kept_characters -= size

    def _may_keep_more(self) -> bool:
        """Tell whether a large state, or a transfer of it, justifies the links that are kept."""
        links_max, characters_max = self.kept_links_max, KEPT_CHARACTERS_MAX
        if isinstance(state := self.snapshot.value, Map):
            characters_max = max(characters_max, KEPT_CHARACTERS_PER_ENTRY * entry_count(state))
        if (
            self.outgoing_snapshot is not None
            and self.recent_links[0].number >= self.outgoing_snapshot.at_link
        ):
            # The snapshot's receiver needs the links since. Once they are longer than the snapshot,
            # a new snapshot is cheaper.
            links_max = TRANSFER_LINKS_MAX
            characters_max += self.outgoing_snapshot.characters
        return len(self.recent_links) <= links_max and self.kept_characters <= characters_max

    @override
    def install(self, instance: int, founding: Founding, snapshot: Snapshot) -> None:
        # The next link will not follow the kept ones.
        self.recent_links.clear()
        self.kept_characters = 0
        super().install(instance, founding, snapshot)

    # -- helping -----------------------------------------------------------------------------------

    @override
    def help_peer(self, uid: PeerID, instance: int) -> None:
        """Send the links from *instance* on; if they are gone, super() sends the state."""
        # Link 0 decides whether a server may take part at all, so it comes with a catch-up.
        if instance == 0 or not self.recent_links or self.recent_links[0].number > instance:
            super().help_peer(uid, instance)
            return
        links = tuple(self._recent_links_from(instance))
        self.send(uid, Decided(links=links))
        if links[-1].number == self.instance - 1:
            # It has missed the request of the link in progress as well, and its vote may be needed.
            self.resend_accept(uid)

    @override
    def help_outsider(self, uid: PeerID, instance: int) -> None:
        """Send a former member the links up to its removal, so that it can answer its clients."""
        super().help_outsider(uid, instance)
        removal_link = self._removal_links.get(uid, 0)
        if self.recent_links and max(1, self.recent_links[0].number) <= instance <= removal_link:
            links = takewhile(
                lambda decided: decided.number <= removal_link, self._recent_links_from(instance)
            )
            self.send(uid, Decided(links=tuple(links)))

    def _recent_links_from(self, instance: int) -> Iterator[DecidedLink]:
        """Yield the links from *instance* on, as many as fit one message, but at least one."""
        first = self.recent_links[0].number
        characters, characters_max = 0, self.message_characters_max
        if (size := link_characters(self.recent_links[instance - first].link)) > characters_max:
            characters_max = min(
                LARGE_LINKS_PER_MESSAGE * size, self.link_bytes_max // ESCAPE_BYTES_MAX
            )
        for index in range(instance - first, len(self.recent_links)):
            decided = self.recent_links[index]
            characters += link_characters(decided.link)
            if characters > characters_max and decided.number > instance:
                return
            yield decided


def link_characters(link: Link, per_argument: int = 0) -> int:
    """Estimate how many characters *link* takes in a message, but at least *per_argument*."""
    if not isinstance(link, Updates):
        return 160
    characters = 0
    for update in link.updates:
        characters += 160 + max(
            count_characters(update.command), per_argument * len(update.command)
        )
    return characters
