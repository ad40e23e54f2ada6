"""A server for the model checker that may take any amount of time to apply a link's commands."""

from typing import Any

from typing_extensions import override

from multipaxos.chain.messages import Envelope
from multipaxos.chain.replicated_value import BaseReplicatedValue


class _DeferredBackground:
    """Replaces the thread that applies links, leaving all to :meth:`SlowServer.finish_applying`."""

    def try_inline(self, *_: Any, **_named: Any) -> None:
        """Do nothing."""

    begin = try_inline


class SlowServer(BaseReplicatedValue):
    """Applies links in the background, until the model checker calls :meth:`finish_applying`."""

    background = _DeferredBackground()

    def finish_applying(self) -> None:
        """Finish applying a link. If it is not yet known to be chosen, it will be slow again."""
        assert self._applying is not None, "only work that has begun can end"
        previously_cached_effect = self._precomputed
        # Cloning the server gave _applying a separate copy of the Paxos instance. Undo that.
        self._applying = self._applying._replace(paxos=self.paxos)
        compute_state_and_results = self._lazy_effect_of(self._applying.link)
        self.link_applied(compute_state_and_results)
        self._precomputed = previously_cached_effect

    @override
    def keep_for_later(self, envelope: Envelope) -> None:
        """Keep nothing, unlike super(): the network can deliver *envelope* again."""
