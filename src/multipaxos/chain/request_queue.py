"""Clients' requests, from their arrival until they are in the chain."""

from abc import abstractmethod
from collections.abc import Iterable, Sequence
from dataclasses import replace
from operator import attrgetter
from typing import Any, ClassVar, TypeAlias

from composable_paxos import PeerID
from multipaxos.chain.ledger import LinkEffect, recorded_outcome
from multipaxos.chain.links import (
    FORGOTTEN,
    LINK_BYTES_MAX,
    NOT_PROPOSED,
    UPDATE_OVERHEAD_BYTES_MAX,
    Code,
    Link,
    Refused,
    RequestID,
    Snapshot,
    Update,
    busy_refusal,
    updates_in,
)
from multipaxos.chain.position import ChainPosition
from multipaxos.chain.proxy_sessions import NO_SESSIONS
from multipaxos.machines.chunking import MeasuredRequest
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts.sizes import ESCAPE_BYTES_MAX, fits_message

Request: TypeAlias = tuple[RequestID, Command, int | None]
"""The arguments of :meth:`RequestQueue.propose_update`."""

HELD_MAX = 10_000
"""The most updates that may wait for a slow script without counting against ``queue_max``."""

_since_of = attrgetter("since")


class RequestQueue(ChainPosition):
    """
    Queues clients' updates, and answers those that need no link.

    *queue*: the updates that no decided link has applied yet, oldest first.
    *held*: the ids of those that wait for a slow script, and of some that have left the queue.
    """

    link_bytes_max: ClassVar = LINK_BYTES_MAX

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.queue: dict[RequestID, Update] = {}
        self.held: frozenset[RequestID] = frozenset()

    def propose_update(
        self, request_id: RequestID, command: Command, since: int | None = None
    ) -> None:
        """
        Take a request of a client of this server. Its outcome comes as an Answer.

        *since* is the newest link that the client knew when it first asked, if it says so.
        """
        self.propose_updates(((request_id, command, since),))

    def propose_updates(self, requests: Iterable[Request]) -> None:
        """Take requests that came in together, each as :meth:`propose_update` takes one."""
        for update in self._register_requests(requests):
            self.take_update(update, origin=self.uid)
        self.propose_next()

    def _register_requests(self, requests: Iterable[Request]) -> list[Update]:
        """Return the updates for *requests*, whose clients wait from now on."""
        updates = []
        for request_id, command, since in requests:
            self._awaiting_answer.add(request_id)
            first_asked = self.instance if since is None else since
            updates.append(Update(request_id=request_id, command=command, since=first_asked))
        return updates

    def withdraw_update(self, request_id: RequestID) -> None:
        """Stop proposing an update whose client is gone, unless it is proposed already."""
        self._awaiting_answer.discard(request_id)
        proposed = (update for link in self.links_in_flight() for update in updates_in(link))
        if all(update.request_id != request_id for update in proposed):
            self.queue.pop(request_id, None)

    def links_in_flight(self) -> Sequence[Link]:
        """Return this server's proposals from this instance on: at most one, by default."""
        return () if self.paxos.wish is None else (self.paxos.wish,)

    def waiting_updates(self) -> Iterable[Update]:
        """Return the updates that the next link may hold, oldest first: all, by default."""
        return self.queue.values()

    def prepare_to_stop(self) -> None:
        """Propose what a stop would lose. The server runs on briefly if that is not done."""

    def take_update(self, update: Update, *, origin: PeerID) -> None:  # noqa: ARG002 - for strategies
        """
        Queue *update*, unless the chain has it already; the caller then calls propose_next.

        *origin* is the server whose client asked.
        """
        request_id = update.request_id
        if (queued := self.queue.get(request_id)) and queued.since > update.since:
            update = replace(update, since=queued.since)  # It was renewed here.
        # An update that is queued already may have been forwarded, so it can no longer be refused.
        if self.is_outsider and request_id not in self.queue:
            members = " or ".join(self.voters)
            reason = f"{self.uid} is not a member of the cluster: ask {members}"
            self.answer(request_id, Refused(reason=reason, code=Code.NOT_MEMBER))
        elif self.settle(update, self.snapshot):
            return
        elif not self.fits_link(update):
            reason = f"the request is too large: the limit is {self.link_bytes_max} bytes"
            self.answer(request_id, Refused(reason=reason))
        elif request_id not in self.queue and not self.has_room():
            self.answer(request_id, busy_refusal(f"{len(self.queue)} updates wait already"))
        else:
            self.queue[request_id] = update

    def has_room(self, ahead: int = 0) -> bool:
        """Tell whether the queue can take another update, after *ahead* others."""
        capacity = self.queue_max - ahead
        return len(self.queue) < capacity or bool(
            self.held and len(self.queue.keys() - self.held) < capacity
        )

    def mark_held(self, request_ids: Iterable[RequestID]) -> None:
        """Let these updates leave their room to those that may pass them."""
        held = self.held & self.queue.keys()
        newly_held = [
            request_id
            for request_id in request_ids
            if request_id in self.queue and request_id not in held
        ]
        del newly_held[HELD_MAX - len(held) :]
        self.held = frozenset(held).union(newly_held)
        if newly_held:
            self.updates_held(newly_held)

    def updates_held(self, request_ids: Sequence[RequestID]) -> None:
        """Handle updates that have just been marked as held."""

    def renew_updates(self, effect: LinkEffect) -> None:
        """
        Keep the queued updates from being forgotten because of the link that has this *effect*.

        An update's *since* says that no earlier link has applied it. If the sessions before this
        link prove that, and this link applies nothing of its client, then *since* may move past
        this link (AppliedOnce). So an update can wait for any number of other clients.
        """
        before, after = self.snapshot, effect.snapshot
        forgotten_before = max(
            after.forgotten_before, (after.proxies or NO_SESSIONS).forgotten_before
        )
        if min(map(_since_of, self.queue.values())) >= forgotten_before:
            return
        served_clients = {
            request.client for request, outcome in effect.outcomes if outcome is not FORGOTTEN
        }
        # The ledger also reads *since* to find the updates that have missed a change of the rules.
        rules_changed_at = (after.charter and after.charter.since) or -1
        for update in [
            request for request in self.queue.values() if request.since < forgotten_before
        ]:
            if (
                update.client in served_clients
                or update.since <= rules_changed_at
                or recorded_outcome(
                    update, before.sessions, before.forgotten_before, before.proxies
                )
            ):
                self.settle(update, after)
            else:
                self.queue[update.request_id] = replace(update, since=self.instance + 1)

    def fits_link(self, update: Update) -> bool:
        """
        Tell whether a link with *update* can be sent; no other is queued.

        An acceptor reports its vote to every later proposer, so one vote that fits no message would
        silence it for good.
        """
        if ESCAPE_BYTES_MAX * update.characters <= self.link_bytes_max:
            return True
        command, command_bytes_max = update.command, self.link_bytes_max - UPDATE_OVERHEAD_BYTES_MAX
        return (
            command.json_bytes <= command_bytes_max
            if isinstance(command, MeasuredRequest)
            else fits_message(command, command_bytes_max)
        )

    def settle(self, update: Update, snapshot: Snapshot) -> bool:
        """Answer *update*, and drop it, if the links of *snapshot* tell its outcome."""
        outcome = recorded_outcome(
            update, snapshot.sessions, snapshot.forgotten_before, snapshot.proxies
        )
        if outcome is None or self.machine.is_read(update.command):
            return False
        was_queued = self.queue.pop(update.request_id, None) is not None
        if outcome == FORGOTTEN and not was_queued:
            outcome = NOT_PROPOSED
        self.answer(update.request_id, outcome)
        return True

    @abstractmethod
    def propose_next(self) -> None:
        """Propose what is queued; see :class:`BaseReplicatedValue`."""
