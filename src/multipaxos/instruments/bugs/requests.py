"""Deliberate bugs in the deduplication of client requests: a retry is applied a second time."""

from collections.abc import Iterable
from dataclasses import replace

from typing_extensions import override

from composable_paxos import Resolution
from multipaxos.chain.links import Link, RequestID, Snapshot, Update, Updates
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.bugs.bug import bug
from multipaxos.instruments.invariants.names import APPLIED_ONCE, LINEARIZABLE
from multipaxos.machines.state_machine import Command


@bug(
    "retry-without-id",
    breaks=(APPLIED_ONCE, LINEARIZABLE),
    bounds={"writes": 1, "retries": 1},
    shortest={APPLIED_ONCE: (10, 53)},
)
class IgnoresRequestIDs(BaseReplicatedValue):
    """
    Applies a request as often as it is sent.

    Mistake: a client that got no answer asks again, through another server; both servers propose
    the request, and both proposals are chosen. The servers do not remember which request ids they
    have applied, so an increment counts twice.

    Rule: each request is applied once. The client gives it an id, and the state machine remembers
    each client's latest id (Schneider, State Machine Approach, 1990; Viewstamped Replication
    Revisited, Liskov and Cowling, 2012, 4.1).

    Met: in every retry that an operating system, a proxy or a person sends: the payment that is
    made twice.
    """

    @override
    def settle(self, update: Update, snapshot: Snapshot) -> bool:
        """Return False, so the request *update* is proposed even if it was applied before."""
        return False

    @override
    def resolve(self, resolution: Resolution) -> None:
        # A link was just decided. Forget the ids before it is applied: each client's latest id is
        # in its session, and super() would skip a request that it finds there.
        if isinstance(resolution.value, Updates):
            writing_clients = {
                update.request_id.client
                for update in resolution.value.updates
                if not self.machine.is_read(update.command)
            }
            sessions = {
                client: session
                for client, session in self.snapshot.sessions.items()
                if client not in writing_clients
            }
            self.snapshot = replace(self.snapshot, sessions=sessions)
        super().resolve(resolution)


@bug(
    "age-of-newest-try",
    breaks=(APPLIED_ONCE, LINEARIZABLE),
    # A key-value store that keeps two client sessions, and gets ten requests per second.
    plan={"state": "dictionary", "sessions": 2, "clients": 20, "rate": 10.0},
    bounds={"links": 3, "writes": 2, "retries": 1, "sessions": 1, "crashes": 1},
    shortest={APPLIED_ONCE: (17, 1_897)},
)
class TakesAgeFromNewestTry(BaseReplicatedValue):
    """
    Takes a request's age from its newest attempt.

    Mistake: the chain remembers a limited number of clients. For a forgotten one, only the
    request's age shows whether it may have been applied. This server uses the link at which the
    request arrives, so a late retry looks new and is applied again.

    Rule: a request's record may be dropped only if a retry is still recognized and answered with
    "unknown" (Implementing Linearizability at Large Scale and Low Latency, Lee et al., 2015, on
    garbage collection). So the client says when it first asked.

    Met: where request keys are kept for a day, or while there is room, and a stuck queue drains a
    day later.
    """

    @override
    def propose_updates(self, requests: Iterable[tuple[RequestID, Command, int | None]]) -> None:
        # The third item is the link at which the client first asked. With None in its place,
        # super() uses the link in progress.
        super().propose_updates((request_id, command, None) for request_id, command, _ in requests)


@bug(
    "newest-client-lost",
    breaks=(APPLIED_ONCE, LINEARIZABLE),
    plan={"sessions": 2, "clients": 6},
    bounds={"links": 3, "writes": 2, "retries": 1, "sessions": 1},
    shortest={APPLIED_ONCE: (11, 217)},
)
class ForgetsTheNewestClient(BaseReplicatedValue):
    """
    Forgets the newest client first.

    Mistake: the chain remembers a limited number of clients, so a new one evicts another. This
    evicts the wrong one: the latest writer is the likeliest to retry, and that retry is applied
    again.

    Rule: forget the client that has been silent longest (Implementing Linearizability at Large
    Scale and Low Latency, Lee et al., 2015, on garbage collection).

    Met: in caches that evict from the wrong end of a list, and merely seem slow.
    """

    @override
    def advance_instance(self, instance: int, snapshot: Snapshot, *, learned: Link | None) -> None:
        """Move on to link number *instance*. *learned* is the link just applied, if any."""
        before = self.snapshot.sessions
        after = snapshot.sessions
        evicted = {client: before[client] for client in before if client not in after}
        # The correct code has already evicted the oldest clients from *snapshot*. Put them back,
        # and drop as many of the newest instead. Sessions are ordered from oldest to newest.
        if learned is not None and evicted:
            older = list(after.items())[: -len(evicted)]
            snapshot = replace(snapshot, sessions={**evicted, **dict(older)})
        super().advance_instance(instance, snapshot, learned=learned)
