"""Batching: all updates that wait when a link begins share it."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import ClassVar

from typing_extensions import override

from multipaxos.chain.links import Link, Update, Updates
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy
from multipaxos.machines.sizes import ESCAPE_BYTES_MAX

LINK_CHARACTERS_MAX = 48 * 1024
"""
The approximate size limit of a link, unless its first update is larger. An Accept then usually fits
a datagram. That is some five hundred updates of a few words.
"""


class Batching(BaseReplicatedValue):
    """
    Combines waiting updates into one link, oldest first, up to a size limit.

    The batch is as large as the load: while a link is in flight, updates gather for the next one. A
    lone update waits for nobody. Links stay serial, one instance after the other, so there are no
    gaps that a new master would have to close. docs/explanation/performance.md weighs a second link
    in flight.
    """

    strategy = Strategy("batching", is_plain=False, for_masters=True)

    link_characters_max: ClassVar = LINK_CHARACTERS_MAX

    @override
    def next_link(self) -> Link | None:
        link = super().next_link()
        if isinstance(link, Updates) and len(self.queue) > len(link.updates):
            return replace(link, updates=tuple(self._first_that_fit(self.queue.values())))
        return link

    def _first_that_fit(self, updates: Iterable[Update]) -> Iterator[Update]:
        characters = 0
        characters_max = min(self.link_characters_max, self.link_bytes_max // ESCAPE_BYTES_MAX)
        for count, update in enumerate(updates):
            characters += update.characters
            if count and characters > characters_max:
                return
            yield update
