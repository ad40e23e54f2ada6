"""A server at which every link with updates takes long, and is done at any later moment."""

from typing import Any

from typing_extensions import override

from multipaxos.chain.messages import Envelope
from multipaxos.chain.replicated_value import BaseReplicatedValue


class _Later:
    """A :class:`~multipaxos.chain.evaluation.Background` that leaves all work to an event."""

    def attempt(self, *_: Any, **_named: Any) -> None:
        """Do nothing."""

    begin = attempt


class SlowServer(BaseReplicatedValue):
    """Applies links in the background, until the explorer calls :meth:`finish_applying`."""

    background = _Later()

    def finish_applying(self) -> None:
        """End the work on a link. If it is not yet known to be chosen, it will take long again."""
        assert self._applying is not None, "only work that has begun can end"
        (_, link, began), unforeseen = self._applying, self._foreseen
        # In a copy of a server, the work refers to a separate copy of the roles.
        self._applying = self.paxos, link, began
        self.link_applied(self._application_of(link))
        self._foreseen = unforeseen

    @override
    def keep_for_later(self, envelope: Envelope) -> None:
        """Keep nothing, unlike super(): the network can deliver *envelope* again."""
