"""Client ports that serve streams wrongly on purpose. They are planted as in ``waiting.py``."""

from functools import partial
from typing import Any

from multipaxos.instruments.bugs.waiting import answer_from_own_state, of_waiting
from multipaxos.instruments.invariants.names import LINEARIZABLE, ONE_TAKER
from multipaxos.machines.pipelines import READS

of_groups = partial(of_waiting, plan={**of_waiting.keywords["plan"], "focus": "groups"})


@of_groups("group-read-as-read", breaks=(ONE_TAKER,))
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
        """Answer XREADGROUP from the server's state."""
        answer_from_own_state("XREADGROUP", node)


@of_groups("stale-last-id", breaks=(LINEARIZABLE,))
class TakesItsOwnLastID:
    """
    Takes the last id from its own state.

    Mistake: a server that lags has an old last id. Its reader asked for new entries only, and gets
    some that were added before it asked.

    Rule: to find the last id is a read like any other.

    Met: where blocked readers wait at replicas, to take load off the master.
    """

    @staticmethod
    def plant(node: Any) -> None:
        """Answer the looks of waiters from the server's state."""
        answer_from_own_state(READS, node)
