"""
A session with many holds ties their keys to one more key, its *anchor*, and renews only that.

A tied key has no expiry of its own, and the servers remove it once the anchor is gone. So a tied
hold is trusted for as long as the anchor is. A tie is for life: otherwise a request that arrives
late could move a key to a lease that ends sooner than its holder believes.
"""

from collections import OrderedDict
from collections.abc import Sequence
from itertools import islice
from math import inf

from typing_extensions import override

from multipaxos.client.errors import RefusedError
from multipaxos.client.fixed_texts import refused_user
from multipaxos.machines.keyspace.revocation import ANCHORS
from multipaxos.recipes.calls import Call, offer
from multipaxos.recipes.leases import ANCHOR, Hold, Leases, batches

NAMED_MAX = 10
"""A session ties its holds once more are loose. Each renewal checks this many tied ones in turn."""
LINKS_A_SECOND_MAX = 100_000
"""No chain is this fast, but a restore or a recovery skips ten times as many links a second."""


class SessionLeases(Leases):
    """Leases that are all renewed together."""

    @override
    def after_fork(self) -> None:
        super().after_fork()
        self._loose: dict[Hold, None] = {}
        """The holds that are not tied to the anchor, including the anchor itself."""
        self._tied: OrderedDict[Hold, None] = OrderedDict()
        """The holds that are tied to the anchor. The next to be checked comes first."""
        self._anchor: Hold | None = None
        self._heard = 0, -inf
        """The newest link that the session has heard of, and when."""

    async def renew_all(self, call: Call) -> None:
        """Start a new lease for everything that is held."""
        await self._renew_and_tie(list(self._loose), call)

    @override
    async def _renew_kept(self, holds: Sequence[Hold], call: Call) -> None:
        await (self._renew_and_tie if self.keeps_all else self.renew)(holds, call)

    async def _renew_and_tie(self, holds: Sequence[Hold], call: Call) -> None:
        with self._lock:
            checked = list(islice(self._tied, NAMED_MAX))
            for hold in checked:
                self._tied.move_to_end(hold)
        await self.renew([*checked, *holds], call)
        loose = [hold for hold in holds if self.is_held(hold) and hold is not self._anchor]
        loose = [hold for hold in loose if hold.listed_in is None]
        if len(loose) > NAMED_MAX:
            await offer(self._tie(loose, call))

    async def _tie(self, holds: Sequence[Hold], call: Call) -> None:
        if self._anchor is None:
            try:
                await self._take_anchor(ANCHORS, call)
            except RefusedError as error:
                # The refusal names the user, which a client with a certificate does not know.
                if not (user := refused_user(error)):
                    raise
                await self._take_anchor(f"{ANCHORS}{user}/", call)
        for some in batches(holds):
            with self._lock:
                anchor = self._anchor
                if anchor is None:
                    return
                batch = [hold for hold in some if hold.anchor in (None, anchor)]
                for hold in batch:
                    hold.anchor = anchor
            # The anchor is renewed, so that no key ends sooner than its holder was promised.
            ties = [("TIE", hold.key, anchor.key, hold.text) for hold in batch]
            commands = [*self._renewal_of(anchor), *ties]
            reply = await call.transact({anchor.key: anchor.text}, *commands)
            if reply.result is None:
                return
            with self._lock:
                for hold in filter(self._loose.__contains__, batch):
                    self._tied[hold], hold.until = self._loose.pop(hold), inf

    async def _take_anchor(self, prefix: str, call: Call) -> None:
        key = f"{prefix}{self.runner.new_id()}"
        anchor = Hold(key, ANCHOR, (("DEL", key),))
        # This ties nothing, but fails the transaction if the chain lacks the command.
        await self.take(anchor, {}, ("TIE", key, key, ""), call=call)
        with self._lock:
            if self._anchor is None and anchor in self._loose:
                self._anchor = anchor

    @override
    def _hear_of(self, link: int) -> None:
        """Give up the anchor in a new chain, which may have other keys tied to it than we know."""
        (newest, then), now = self._heard, self.now()
        self._heard = link, now
        if self._anchor is not None and link - newest > LINKS_A_SECOND_MAX * (1 + now - then):
            self._lose([self._anchor])

    @override
    def _timed_holds(self) -> list[Hold]:
        return list(self._loose) if self.keeps_all else self.holds

    @override
    def _list(self, hold: Hold) -> None:
        super()._list(hold)
        self._loose[hold] = None

    @override
    def _unlist(self, hold: Hold) -> None:
        super()._unlist(hold)
        self._loose.pop(hold, None)
        self._tied.pop(hold, None)
        if hold is self._anchor:
            self._anchor = None
