"""A server at which every link with updates takes long, and is done at any later moment."""

from typing import Any

from typing_extensions import override

from multipaxos.chain.messages import Envelope
from multipaxos.chain.replicated_value import BaseReplicatedValue


class _DeferredBackground:
    """A :class:`~multipaxos.chain.evaluation.BackgroundApplier` that leaves all work to an event."""

    def try_inline(self, *_: Any, **_named: Any) -> None:
        """Do nothing."""

    begin = try_inline


class SlowServer(BaseReplicatedValue):
    """Applies links in the background, until the explorer calls :meth:`finish_applying`."""

    background = _DeferredBackground()

    def finish_applying(self) -> None:
        """End the work on a link. If it is not yet known to be chosen, it will take long again."""
        assert self._applying is not None, "only work that has begun can end"
        (_, link, began), previous_estimate = self._applying, self._precomputed
        # In a copy of a server, the work refers to a separate copy of the roles.
        self._applying = self.paxos, link, began
        self.link_applied(self._lazy_effect_of(link))
        self._precomputed = previous_estimate

    @override
    def keep_for_later(self, envelope: Envelope) -> None:
        """Keep nothing, unlike super(): the network can deliver *envelope* again."""
