"""Deliberate bugs in serving Redis streams."""

from functools import partial
from typing import Any

from multipaxos.instruments.bugs.blocked_clients import answer_from_own_state, client_port_bug
from multipaxos.instruments.bugs.bug import redis_clients_plan
from multipaxos.instruments.invariants.names import APPLIED_ONCE, LINEARIZABLE, ONE_TAKER
from multipaxos.machines.commands.stream_info import reports_stream_idle_times
from multipaxos.machines.pipelines import READ_PIPELINE

consumer_group_bug = partial(client_port_bug, plan=redis_clients_plan("groups"))


@consumer_group_bug("group-read-as-read", breaks=(ONE_TAKER, APPLIED_ONCE))
class ReadsForItsGroup:
    """
    Gives a consumer the entries that it sees.

    Mistake: the server takes XREADGROUP for a read, and records the delivery afterwards. Another
    server gives the same entries to its own consumer.

    Rule: to read as a group is a write, so only its place in the chain determines its result.

    Met: where a proxy sends each command with READ in its name to a replica.
    """

    @staticmethod
    def plant(node: Any) -> None:
        """Answer XREADGROUP from the server's own state, without waiting for its link."""
        answer_from_own_state("XREADGROUP", node)


@consumer_group_bug(
    "stale-last-id", breaks=(LINEARIZABLE,), plan=redis_clients_plan("groups", faults="cruel")
)
class TakesItsOwnLastID:
    """
    Takes the last id from its own state.

    Mistake: XREAD with ``$`` asks for the entries after the stream's last id. A server that lags
    has an old last id, so its client gets entries that were added before it asked.

    Rule: to find the last id is a read like any other.

    Met: where blocked readers wait at replicas, to take load off the master.
    """

    @staticmethod
    def plant(node: Any) -> None:
        """Look up the last ids for a blocked client in the server's own state."""
        # The server asks for these ids with a batch of reads, a command named READS.
        answer_from_own_state(READ_PIPELINE, node)


@consumer_group_bug("idle-time-unrecorded", breaks=(LINEARIZABLE,))
class TellsIdleTimesAlone:
    """
    Tells idle times without a link.

    Mistake: XPENDING changes nothing, so the master answers by its own clock. Only a link records
    the time, so the next master may tell a shorter idle time for the same entry.

    Rule: a read never returns something older than an earlier read did (Herlihy and Wing,
    Linearizability, 1990, section 2), and the time is part of what it returns.

    Met: where replies are computed from the clock of whichever server leads.
    """

    @staticmethod
    def plant(node: Any) -> None:
        """Let the master read idle times like anything else."""
        # takes_link returns whether even a master must put a read into a link.
        takes_link = node.replica.takes_link
        node.replica.takes_link = lambda read: (
            takes_link(read) and not reports_stream_idle_times(read)
        )
