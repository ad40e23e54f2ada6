"""Deliberate bugs in the handling of slow Lua scripts, and of slow log entries ("long links")."""

from collections.abc import Iterable
from typing import Any

from typing_extensions import override

from multipaxos.chain.ledger import LinkEffect
from multipaxos.chain.links import RequestID
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.bugs.blocked_clients import client_port_bug
from multipaxos.instruments.bugs.bug import redis_clients_plan
from multipaxos.instruments.invariants.names import (
    LINEARIZABLE,
    NO_INTERRUPTION,
    NO_NEEDLESS_WAIT,
)

FAULT_FREE_PLAN = redis_clients_plan(fault_profile="scripts", faults="calm", seconds=0.5)


@client_port_bug(
    "patient-by-the-clock",
    breaks=(NO_NEEDLESS_WAIT,),
    plan=redis_clients_plan(fault_profile="waiting", seconds=0.5),
)
class WaitsOutItsEstimate(BaseReplicatedValue):
    """
    Waits for peers that have finished.

    Mistake: after a long link, a server gives its peers as long again before it suspects them. It
    ignores their messages about later links, so a failover takes as long as that link did.

    Rule: a failure detector must in the end suspect a crashed server, and the time that this takes
    is its quality (Chen, Toueg and Aguilera, On the Quality of Service of Failure Detectors, 2002).

    Met: where timeouts are stretched for a slow operation, and stay so after it.
    """

    @override
    def have_peers_applied(self) -> bool:
        """Assume that the peers still apply the long link, whatever their messages show."""
        return False


@client_port_bug("held-keeps-its-place", breaks=(NO_NEEDLESS_WAIT,), plan=FAULT_FREE_PLAN)
class CountsHeldRequests(BaseReplicatedValue):
    """
    Lets waiting requests use up the limits.

    Mistake: the requests that wait for a slow script still count as under way. Once they fill a
    queue, a request on another key waits too, and a lock that it should renew lapses.

    Rule: traffic that is blocked must not hold a buffer that other traffic needs (Dally,
    Virtual-Channel Flow Control, 1992).

    Met: where one pool or window serves both quick requests and those that wait for a lock.
    """

    @override
    def mark_held(self, request_ids: Iterable[RequestID]) -> None:
        """Mark no request as blocked by the script, so that all count against the queue's limit."""


@client_port_bug(
    "forgotten-in-queue", breaks=(NO_INTERRUPTION,), plan=FAULT_FREE_PLAN | {"sessions": 3}
)
class ForgetsWaitingUpdates(BaseReplicatedValue):
    """
    Gives up on a request that many have passed.

    Mistake: the chain remembers only its newest clients, so the server answers "outcome unknown" to
    a queued request that is older than all of them. But the server has seen every link since it
    queued the request, and could tell that none of them applied it.

    Rule: a session may expire only when no request of it can still be under way (Ongaro, Consensus:
    Bridging Theory and Practice, 2014, section 6.3).

    Met: where a table of sessions is sized for a queue that is served in order.
    """

    @override
    def renew_updates(self, effect: LinkEffect) -> None:
        """Give up on the queued requests that are too old; super() would keep them valid."""
        for update in tuple(self.queue.values()):
            self.settle(update, effect.snapshot)  # Answers and dequeues it, if it has an outcome.


@client_port_bug("expiry-moved", breaks=(LINEARIZABLE,), plan=FAULT_FREE_PLAN)
class MovesASlowScript:
    """
    Applies a slow script at a later time.

    Mistake: the script turns a key's expiry date into a lifetime, counted from the script's start.
    Other writes overtake the script and advance the time. The lifetime is then counted from that
    later time, so the key outlives its date.

    Rule: what a command takes from the clock is fixed once, and is replicated with it (Castro and
    Liskov, Practical Byzantine Fault Tolerance, 1999, section 4.6).

    Met: where a deadline is sent as a duration, and waits in a queue.
    """

    @staticmethod
    def plant(node: Any) -> None:
        """Hide that a script has set an expiry, so that its writes do not carry its start time."""
        on_run = node.threads.on_executed

        def hide_expiry(execution: Any) -> None:
            execution.workspace.sets_expiry = False
            on_run(execution)

        node.threads.on_executed = hide_expiry
