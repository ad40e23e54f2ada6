"""Restarts that are wrong on purpose: a server forgets what it must remember."""

from dataclasses import replace
from typing import Any

from typing_extensions import override

from composable_paxos import LOWEST, PaxosInstance
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.bugs.bug import bug
from multipaxos.instruments.invariants.names import (
    AGREEMENT,
    PROMISE_KEPT,
    SAVED_BEFORE_SENT,
    VALUE_IS_SAFE,
)


@bug(
    "forgotten-promise",
    plan={"faults": "cruel", "rate": 4.0},
    bounds={"crashes": 1},
    shortest={PROMISE_KEPT: (2, 4), VALUE_IS_SAFE: (4, 57), AGREEMENT: (9, 12_670)},
)
class ForgetsItsPromise(PaxosInstance):
    """
    Forgets its promise when it restarts.

    Mistake: a restart loads the acceptance, but not the promise. The server then accepts a proposal
    that it had promised to ignore, and the proposer holding that promise never finds out.

    Rule: the acceptor's promise survives its crash: it is in stable storage before the answer
    leaves (Paxos Made Simple, 2.5).

    Met: in storage layers designed for values, with no column for the promise.
    """

    def __init__(self, *arguments: Any, **options: Any) -> None:
        """Resume from the saved state, without its promise."""
        super().__init__(*arguments, **options)
        # Only the promise that the acceptance implies is left. Any higher promise is lost.
        self.state = replace(self.state, promised_id=self.state.accepted_id)


@bug(
    "forgotten-acceptance",
    plan={"faults": "cruel", "rate": 4.0},
    bounds={"crashes": 1},
    shortest={SAVED_BEFORE_SENT: (4, 49), VALUE_IS_SAFE: (7, 1_338), AGREEMENT: (9, 8_661)},
)
class ForgetsItsAcceptance(PaxosInstance):
    """
    Forgets its acceptance when it restarts.

    Mistake: a restart loads the promise, but not the accepted value, "which was not committed". If
    it was chosen with this acceptor's vote, a later proposer may never hear of it.

    Rule: what an acceptor has accepted survives its crash: it is in stable storage before the
    answer leaves (Paxos Made Simple, 2.5).

    Met: in replicated caches, and with disks that acknowledge a write which is still in their own
    memory.
    """

    def __init__(self, *arguments: Any, **options: Any) -> None:
        """Resume from the saved state, without its acceptance."""
        super().__init__(*arguments, **options)
        self.state = replace(self.state, accepted_id=LOWEST, accepted_value=None)


@bug(
    "memory-not-waited-out",
    breaks=(PROMISE_KEPT, VALUE_IS_SAFE, AGREEMENT),
    plan={"faults": "cruel"},
    bounds={"losses": 1, "writes": 1, "firings": 0},
    shortest={PROMISE_KEPT: (4, 16)},
)
class VotesAtOnce(BaseReplicatedValue):
    """
    Votes at once after losing its state file.

    Mistake: a member is identified by name alone. A server that returns without its file has
    forgotten its promises and acceptances, and votes a second time on the same link.

    Rule: an acceptor that cannot remember must not vote where it may have voted (Paxos Made Simple,
    2.1: agents that fail restart with what they remembered, or they do not take part).

    Met: where a replaced disk or an empty volume makes "a fresh replica" under the old name; Paxos
    Made Live (Chandra et al., 2007, 5.1) describes how such a replica has to wait.
    """

    @override
    def _derive_membership(self) -> None:
        super()._derive_membership()
        charter = self.snapshot.charter
        if charter is not None:
            # The charter lists the members. super() also compares the server's birth, a random id
            # that changes when the state file is lost. This test compares only the name.
            self.is_member = charter.member(self.uid) is not None
