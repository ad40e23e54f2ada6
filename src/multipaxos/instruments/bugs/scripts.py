"""Scripts and watches that are judged wrongly on purpose, by a state that is out of date."""

from collections.abc import Sequence

from typing_extensions import override

from multipaxos.chain.ledger import Effect
from multipaxos.chain.links import Link, updates_in
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.bugs.bug import bug, with_redis_clients
from multipaxos.instruments.bugs.waiting import of_waiting
from multipaxos.instruments.invariants.names import LINEARIZABLE


@bug(
    "script-not-run-again",
    breaks=(LINEARIZABLE,),
    master=True,
    plan=with_redis_clients("scripts"),
    not_explored="the explorer's clients send no scripts. multipaxos simulate finds it.",
)
class KeepsEffectsOfScripts(BaseReplicatedValue):
    """
    Keeps a script's effects from a lost link.

    Mistake: the script has run, so only its writes stay in the queue. If another server's link is
    chosen instead, they go into a later one, whose state the script has never seen.

    Rule: a command takes effect on the state that all earlier ones have left (Schneider, The State
    Machine Approach, 1990, section 3.2).

    Met: where a leader executes first and replicates the outcome, and an entry is proposed again
    after a failover.
    """

    @override
    def evaluated(self, link: Link | None, after: Sequence[Link] = ()) -> Link | None:
        """Replace the queued scripts too."""
        link = super().evaluated(link, after)
        for update in () if link is None else updates_in(link):
            self.queue[update.request_id] = update
        return link


@of_waiting("watch-unchecked", breaks=(LINEARIZABLE,), plan=with_redis_clients("scripts"))
class TrustsTheAskedServer(BaseReplicatedValue):
    """
    Proposes an EXEC without a second check.

    Mistake: the server that was asked has seen the keys unwritten. But it knows nothing of the
    links between its own newest one and that of the transaction, so an update is lost.

    Rule: a transaction is validated against all that commit before it (Kung and Robinson, On
    Optimistic Methods for Concurrency Control, 1981, section 3).

    Met: where a condition is checked when a request arrives, and not at its place in the log.
    """

    @override
    def is_unwritten(self, in_flight: Sequence[Effect], link: int, names: Sequence[str]) -> bool:
        """Find no write."""
        return True
