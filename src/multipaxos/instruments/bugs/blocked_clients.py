"""
Deliberate bugs in how a server's Redis port serves blocked clients and subscribers.

These classes patch a simulated server. They cannot inherit from the port's classes, because only
simulations with Redis clients import the port.
"""

from dataclasses import replace
from functools import partial
from typing import Any

from multipaxos.chain.effects import Changes
from multipaxos.chain.links import Chosen, RequestID
from multipaxos.chain.messages import Envelope, IAmAt
from multipaxos.instruments.bugs.bug import bug, redis_clients_plan
from multipaxos.instruments.invariants.names import NO_GAP, NO_SILENT_WAIT, ONE_TAKER
from multipaxos.machines.state_machine import Command, apply_safely

client_port_bug = partial(
    bug,
    master=True,
    plan=redis_clients_plan(fault_profile="waiting"),  # The simulation that exposes these bugs.
    # Why the model checker (the explorer) cannot find them:
    not_explored="the explorer's servers have no client port; multipaxos simulate runs a real one.",
)


def answer_from_own_state(prefix: str, node: Any) -> None:
    """Make *node* answer blocked clients locally, for commands that begin with *prefix*."""
    submit = node.requests.submit

    def answer_first(
        request_id: RequestID, command: Command, on_outcome: Any, **options: Any
    ) -> None:
        # A server submits requests for blocked clients under client ids that begin with "pop".
        if not (request_id.client.startswith("pop") and command[0].startswith(prefix)):
            submit(request_id, command, on_outcome, **options)
            return
        submit(request_id, command, lambda _outcome: None, **options)
        _, result = apply_safely(node.replica.machine, node.replica.snapshot.value, command)
        on_outcome(Chosen(link=node.instance - 1, result=result))

    node.requests.submit = answer_first


@client_port_bug("pop-from-own-state", breaks=(ONE_TAKER,))
class PopsFromItsOwnState:
    """
    Gives a waiter the element that it sees.

    Mistake: the server replies at once, and proposes the pop afterwards. Another server does the
    same for its own waiter, and two workers run one job.

    Rule: a pop is a write, so only its place in the chain determines its result.

    Met: where a replica serves blocked clients as soon as a push is replicated to it.
    """

    @staticmethod
    def plant(node: Any) -> None:
        """Answer each blocking pop from the server's own state, without waiting for its link."""
        # "B" selects the commands whose names begin with it, such as BLPOP.
        answer_from_own_state("B", node)


@client_port_bug("pop-for-nobody", breaks=(ONE_TAKER,))
class PopsForNobody:
    """
    Drops what it popped for a caller that left.

    Mistake: the caller closed its connection while the pop was under way. The server has no use for
    the element, and the job is lost although nothing failed.

    Rule: a caller that has left takes nothing: its pop is withdrawn, or undone.

    Met: where a client's timeout cancels a request only on the client's side.
    """

    @staticmethod
    def plant(node: Any) -> None:
        """Drop the push that would put the popped element back."""
        # The server submits its pops, and such pushes, under client ids that begin with "pop".
        submit = node.requests.submit

        def never_put_back(
            request_id: RequestID, command: Command, on_outcome: Any, **options: Any
        ) -> None:
            is_for_blocked_client = request_id.client.startswith("pop")
            if not (is_for_blocked_client and command[0] in ("LPUSH", "RPUSH", "ZADD")):
                submit(request_id, command, on_outcome, **options)

        node.requests.submit = never_put_back


@client_port_bug("silent-gap", breaks=(NO_GAP, NO_SILENT_WAIT))
class KeepsSubscribersPastASnapshot:
    """
    Keeps its subscribers when it skips links.

    Mistake: a server that catches up by a snapshot never sees the messages in between. Its
    subscribers get the later ones, and cannot know that some are missing.

    Rule: where a message would be missing, the connection ends.

    Met: where a client library resubscribes by itself after a reconnect.
    """

    @staticmethod
    def plant(node: Any) -> None:
        """Notify the port only of the links that are applied one by one."""
        original_callback = node.back_end._on_link_applied  # noqa: SLF001 - a bug knows the code that it breaks

        def ignore_skipped_links(change: object, keys: object) -> None:
            # Changes means that a snapshot has skipped links. The correct code also interrupts the
            # subscribers then; this only serves the blocked clients.
            if isinstance(change, Changes):
                node.back_end.blocked_clients.serve_soon(keys)
            else:
                original_callback(change, keys)

        node.back_end._on_link_applied = ignore_skipped_links  # noqa: SLF001


@client_port_bug("hearing-is-health", breaks=(NO_SILENT_WAIT,))
class TakesHearingForHealth:
    """
    Feels healthy while it hears its peers.

    Mistake: behind a cut in one direction, a server hears everybody, but nobody hears it. It can
    neither pop nor catch up, and keeps its waiters and subscribers for ever.

    Rule: a server is in touch only if a majority answers it, and it advances.

    Met: in failure detectors that only listen for heartbeats.
    """

    @staticmethod
    def plant(node: Any) -> None:
        """Treat any message from a peer as the reply to a probe."""
        original_callback = node.record_peer_message

        def treat_as_probe_reply(envelope: Envelope) -> None:
            original_callback(envelope)
            membership = node.replica.snapshot.charter
            if member := membership and membership.member(envelope.sender):
                # Only a probe reply (IAmAt) proves two-way contact, so fake one. A birth is an
                # incarnation id. The last four fields, for bootstrapping, are placeholders.
                answer = IAmAt(
                    asked_in=node.replica.birth,
                    asked_at=node.clock.seconds(),
                    birth=member.birth,
                    newborn=False,
                    may_have_voted_on=0,
                    founders=(),
                    founding=None,
                )
                node.connectivity.record_reply(replace(envelope, instance=0, message=answer))

        node.record_peer_message = treat_as_probe_reply
