"""Deliberate bugs that evaluate Lua scripts or WATCH against a stale state."""

from collections.abc import Sequence
from typing import Any

from typing_extensions import override

from multipaxos.chain.ledger import LinkEffect
from multipaxos.chain.links import Link, updates_in
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.bugs.blocked_clients import client_port_bug
from multipaxos.instruments.bugs.bug import bug, redis_clients_plan
from multipaxos.instruments.invariants.names import APPLIED_ONCE, LINEARIZABLE


@bug(
    "script-not-run-again",
    # On the newer state the script may make other writes, so the kept ones can match no request.
    breaks=(LINEARIZABLE, APPLIED_ONCE),
    # The plan has no master, so the servers compete. A script's proposal then often loses to
    # another server's, which this bug needs in order to show.
    plan=redis_clients_plan("scripts"),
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
        """Replace each queued script by its writes, so that it is never run again."""
        # super() runs the scripts and puts their writes into the link. It leaves the scripts in the
        # queue, to be run again if another link is chosen.
        link = super().evaluated(link, after)
        if link is not None:
            for update in updates_in(link):
                self.queue[update.request_id] = update
        return link


@client_port_bug(
    "slow-script-unchecked",
    breaks=(LINEARIZABLE,),
    plan=redis_clients_plan("scripts", faults="calm"),  # No faults but random delays.
)
class TrustsASlowScript:
    """
    Proposes a slow script's effects unchecked.

    Mistake: a write was let past the script, because the script had not used its key so far. The
    script reaches that key later, in the state that it began with, and so misses the write.

    Rule: what a transaction has read is validated at its end, against all that committed meanwhile
    (Kung and Robinson, On Optimistic Methods for Concurrency Control, 1981, section 3).

    Met: where conflicts are checked against the keys that a running transaction has touched so far.
    """

    @staticmethod
    def plant(node: Any) -> None:
        """Let each slow script claim that it would do the same in any state."""
        runner = node.replica.evaluator
        conclude = runner._finish_slow_script  # noqa: SLF001 - a bug knows the code that it breaks

        def conclude_unchecked(slow_script: Any, *arguments: Any) -> Any:
            # The workspace is the script's private copy of the state.
            slow_script.execution.workspace.has_same_reads = lambda *_: True
            return conclude(slow_script, *arguments)

        runner._finish_slow_script = conclude_unchecked  # noqa: SLF001


@client_port_bug("watch-unchecked", breaks=(LINEARIZABLE,), plan=redis_clients_plan("scripts"))
class TrustsTheAskedServer(BaseReplicatedValue):
    """
    Proposes an EXEC without a second check.

    Mistake: the server that the client asked has seen no write to the watched keys, and the
    proposer trusts that. But a link that the asked server had not yet learned may write such a key
    before the transaction, and that update is lost.

    Rule: a transaction is validated against all that commit before it (Kung and Robinson, On
    Optimistic Methods for Concurrency Control, 1981, section 3).

    Met: where a condition is checked when a request arrives, and not at its place in the log.
    """

    @override
    def is_unwritten(
        self, in_flight: Sequence[LinkEffect], link: int, names: Sequence[str]
    ) -> bool:
        """Report that no watched key was written, without super()'s check of the newer links."""
        return True
