"""
Sample user-defined strategies, which tests load as ``module:Class``.

Many are invalid on purpose.
"""

from typing import Any, ClassVar

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Link, Update
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy
from multipaxos.strategies.fixed_order import FixedOrder

LATER = Timer("later")


class Favourite(BaseReplicatedValue):
    """Lets C propose for all, as long as C does."""

    strategy = Strategy(needs=("forwarding",))

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.prefers_c = True

    @override
    def whose_turn(self) -> PeerID | None:
        # takes_part() is true if the server may vote and propose.
        return "C" if self.prefers_c and self.takes_part("C") else super().whose_turn()

    @override
    def leader_is_late(self, uid: PeerID) -> None:
        # The preferred proposer has not got our forwarded updates decided in time.
        super().leader_is_late(uid)
        self.prefers_c = False
        self.propose_next()


class Unhurried(BaseReplicatedValue):
    """Lets an update wait for a while, so that others may share its link."""

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.has_waited = False

    @override
    def take_update(self, update: Update, *, origin: PeerID) -> None:
        super().take_update(update, origin=origin)
        self.set_timer(LATER, 0.5)

    @override
    def next_link(self) -> Link | None:
        # Never delay the founding.
        return super().next_link() if self.has_waited or self.founding is None else None

    @override
    def timeout(self, timer: Timer) -> None:
        super().timeout(timer)
        if timer == LATER:
            self.has_waited = True
            self.propose_next()


class Backwards(FixedOrder):
    """Lets the last server propose: a strategy that extends one of ours."""

    strategy = Strategy(needs=("forwarding",))


class Within(BaseReplicatedValue):
    """Goes inside of another."""

    strategy = Strategy(inside="resolution")  # The strategy that drives links to a decision.


class Inverted(FixedOrder):
    """Goes inside of what it extends, which cannot be."""

    strategy = Strategy(inside="fixed-order")


class Lost(BaseReplicatedValue):
    """Goes inside of something that there is not."""

    strategy = Strategy(inside="luck")


class WithoutComma(BaseReplicatedValue):
    """Needs a string instead of a tuple."""

    strategy = Strategy(needs=("forwarding"))  # type: ignore[arg-type]  # fmt: skip


class Nameless(BaseReplicatedValue):
    """Says nothing that makes sense of itself."""

    strategy: ClassVar = "nameless"  # type: ignore[assignment]


class Silent(BaseReplicatedValue):  # Invalid on purpose: it has no docstring.
    pass


class Broken(BaseReplicatedValue):
    """Cannot be made."""

    def __init__(self) -> None:
        """Omit the keyword arguments that a strategy must pass on."""


class Hoarder(BaseReplicatedValue):
    """Keeps something that the explorer cannot copy."""

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.hoard = object()


class Misspelt(BaseReplicatedValue):
    """Has a hook that nobody calls, and a right one."""

    @override
    def joined(self) -> None:
        super().joined()

    def tell_accepted(self) -> None:
        """Never run."""


class MisspeltTimer(BaseReplicatedValue):
    """Waits for a timer that nobody sets."""

    def timeout_elction(self) -> None:
        """Never run."""


class Elective(BaseReplicatedValue):
    """Makes sense only with a master."""

    strategy = Strategy(needs=("master",))


class Strange(BaseReplicatedValue):
    """Extends nothing."""

    def luck(self) -> None:
        """Never run."""


class Gambling(BaseReplicatedValue):
    """Decides by chance, which the explorer cannot follow."""

    @override
    def next_link(self) -> Link | None:
        return super().next_link() if self.rng.random() < 1 else None
