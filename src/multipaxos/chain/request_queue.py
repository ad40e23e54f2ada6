"""A base class of the replica that queues updates until a link applies them."""

from abc import abstractmethod
from collections.abc import Iterable, Sequence
from dataclasses import replace
from operator import attrgetter
from typing import Any, ClassVar, TypeAlias

from composable_paxos import PeerID
from multipaxos.chain.ledger import LinkEffect, outcome_so_far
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

FROM_OTHER_CHAIN = busy_refusal(
    "the request was made for another chain, whose links are far ahead of this server's"
)
"""
The answer to a request whose *since* cannot be a link of this chain, as if it was made for a copy.

The chain could never say that it has forgotten such a request, so a retry could be applied again
(AppliedOnce). The refusal is not final, because this server may have yet to join a restored chain.
"""

_since_of = attrgetter("since")


class RequestQueue(ChainPosition):
    """Queues updates, and immediately answers duplicates and updates that it must refuse."""

    link_bytes_max: ClassVar = LINK_BYTES_MAX

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.queue: dict[RequestID, Update] = {}
        """The updates that no decided link has applied yet, oldest first."""
        self.held: frozenset[RequestID] = frozenset()
        """The ids of the updates that a slow Lua script blocks. Some may have left the queue."""

    def propose_update(
        self, request_id: RequestID, command: Command, since: int | None = None
    ) -> None:
        """
        Submit a request from a client of this server. :meth:`answer` later reports its outcome.

        *since* is the newest link that the client knew when it first sent the request, if given.
        """
        self.propose_updates(((request_id, command, since),))

    def propose_updates(self, requests: Iterable[Request]) -> None:
        """Submit a batch of requests, as :meth:`propose_update` submits a single request."""
        for update in self._register_requests(requests):
            self.take_update(update, origin=self.uid)
        self.propose_next()

    def _register_requests(self, requests: Iterable[Request]) -> list[Update]:
        """Return the updates for *requests*, whose clients wait from now on."""
        updates = []
        for request_id, command, since in requests:
            self._awaiting_answer.add(request_id)
            earliest_link = self.instance if since is None else since
            if earliest_link - self.instance > self.settings.instance_jump_max:
                self.answer(request_id, FROM_OTHER_CHAIN)
            else:
                updates.append(Update(request_id=request_id, command=command, since=earliest_link))
        return updates

    def withdraw_update(self, request_id: RequestID) -> None:
        """Stop proposing an update whose client is gone, unless it is proposed already."""
        self._awaiting_answer.discard(request_id)
        proposed = (update for link in self.links_in_flight() for update in updates_in(link))
        if all(update.request_id != request_id for update in proposed):
            self.queue.pop(request_id, None)

    def links_in_flight(self) -> Sequence[Link]:
        """Return this server's proposals from this instance on: at most one, by default."""
        own_proposal = self.paxos.wish
        return () if own_proposal is None else (own_proposal,)

    def waiting_updates(self) -> Iterable[Update]:
        """Return the updates that the next link may hold, oldest first: all, by default."""
        return self.queue.values()

    def prepare_to_stop(self) -> None:
        """Propose any state that a shutdown would lose. The server waits briefly for the result."""

    def take_update(self, update: Update, *, origin: PeerID) -> None:  # noqa: ARG002 - for mixins
        """
        Queue *update*, unless the chain has it already; the caller then calls propose_next.

        *origin* is the server that received the client's request.
        """
        request_id = update.request_id
        queued = self.queue.get(request_id)
        if queued and queued.since > update.since:
            update = replace(update, since=queued.since)  # renew_updates() has advanced it.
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
            self.answer(request_id, busy_refusal(f"{len(self.queue)} updates are already waiting"))
        else:
            self.queue[request_id] = update

    def has_room(self, ahead: int = 0) -> bool:
        """Return whether the queue can take another update, after *ahead* others."""
        capacity = self.queue_max - ahead
        if len(self.queue) < capacity:
            return True
        return bool(self.held and len(self.queue.keys() - self.held) < capacity)

    def mark_held(self, request_ids: Iterable[RequestID]) -> None:
        """Mark updates as blocked by a script, which frees their queue slots for other updates."""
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
        Keep the queued updates valid although the link with this *effect* evicts client sessions.

        An update's *since* says that no earlier link has applied it. If the sessions before this
        link prove that, and this link applies nothing of its client, then *since* may move past
        this link (invariant AppliedOnce). So an update can wait for any number of other clients.
        """
        before = self.snapshot
        after = effect.snapshot
        # Sessions deduplicate retries, and our Redis proxies have a separate table of them. An
        # update from before link *forgotten_before* may have lost its session; its outcome is then
        # FORGOTTEN (unknown).
        proxy_sessions = after.proxies or NO_SESSIONS
        forgotten_before = max(after.forgotten_before, proxy_sessions.forgotten_before)
        if min(map(_since_of, self.queue.values())) >= forgotten_before:
            return
        served_clients = {
            request.client for request, outcome in effect.outcomes if outcome is not FORGOTTEN
        }
        # apply_link() also reads *since*, to find the updates that predate a change of the charter.
        rules_changed_at = (after.charter and after.charter.since) or -1
        too_old = [update for update in self.queue.values() if update.since < forgotten_before]
        for update in too_old:
            if (
                update.client in served_clients
                or update.since <= rules_changed_at
                or outcome_so_far(update, before.sessions, before.forgotten_before, before.proxies)
            ):
                self.settle(update, after)
            else:
                self.queue[update.request_id] = replace(update, since=self.instance + 1)

    def fits_link(self, update: Update) -> bool:
        """
        Return whether a link with *update* fits a message. Larger updates are never queued.

        An acceptor reports its vote to every later proposer, so after a vote that fits no message
        it could never reply again.
        """
        # Usually it fits even if JSON must escape every character.
        if ESCAPE_BYTES_MAX * update.characters <= self.link_bytes_max:
            return True
        command = update.command
        command_bytes_max = self.link_bytes_max - UPDATE_OVERHEAD_BYTES_MAX
        if isinstance(command, MeasuredRequest):  # It has cached its size.
            return command.json_bytes <= command_bytes_max
        return fits_message(command, command_bytes_max)

    def settle(self, update: Update, snapshot: Snapshot) -> bool:
        """Answer and dequeue *update* if *snapshot* has its outcome. Return whether it does."""
        outcome = outcome_so_far(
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
