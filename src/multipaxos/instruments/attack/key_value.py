"""Maelstrom's workload lin-kv: clients read, write and compare-and-set a few keys."""

import math
from collections import Counter
from functools import partial
from itertools import count, cycle, islice

from typing_extensions import override

from multipaxos.instruments.attack.anomaly import Call, anomaly_in
from multipaxos.instruments.attack.protocol import (
    LINEARIZABILITY,
    PROGRESS,
    Body,
    Message,
    Violation,
    shown,
)
from multipaxos.instruments.attack.scheduler import Scheduler
from multipaxos.instruments.attack.steps import Action, ScheduleStep, Setup
from multipaxos.instruments.attack.workload import Workload
from multipaxos.instruments.invariants.linearizability import Status, UndecidedError

CLIENTS = ("c1", "c2", "c3", "c4", "c5")
FIELDS = {"read": {"key"}, "write": {"key", "value"}, "cas": {"key", "from", "to"}}
TIMEOUT_SECONDS = 1.0
RETRY_SECONDS = 0.5
LOST_REPLY_CHANCE = 0.2
CALLS_PER_KEY = 40
"""Clients move on to a new key after this many calls, which keeps each history easy to check."""


class KeyValue(Workload):
    """
    Each client has one request at a time, and every value is written once.

    A client that *retries* sends the same request to any node until it has an answer. Otherwise it
    gives up after a second. State: all *calls*, each client's latest, and the last value seen.
    """

    durations = (0.3, 1.0, 3.0)
    request_counts = (6, 12, 24, 48)

    def __init__(self, setup: Setup) -> None:
        super().__init__(setup)
        self.retries = "retries" in setup.faults
        self.calls: dict[tuple[str, int], Call] = {}
        self._latest: dict[str, Call] = {}
        self._sent_at: dict[str, float] = {}
        self._seen = 0
        self._order = count()
        self._clients = CLIENTS[: self.random.choice((2, 3, 5))]
        self._keys = self.random.choice((1, 1, 2))
        if setup.seconds is not None:
            self._clients = CLIENTS

    @override
    def next_request(self, node: str, now: float) -> ScheduleStep | None:
        client = self.random.choice(self._clients)
        call, latest = self._open_call(client), self._latest.get(client)
        if self.retries and latest and (call or self.random.random() < LOST_REPLY_CHANCE):
            return _request(client, node, latest.request)
        if call is not None and now < self._sent_at.get(client, 0.0) + TIMEOUT_SECONDS:
            return None
        self._sent_at[client] = now
        return _request(client, node, self._numbered(client, self._draw()))

    @override
    def admit(self, request: Message) -> bool:
        client, body = request.src, request.body
        if not (_is_request(body) and client in CLIENTS):
            return False
        latest = self._latest.get(client)
        if self.retries and latest is not None and latest.request == body:
            latest.reply, latest.returned = None, math.inf  # If there was a reply, it was lost.
            return True
        if (client, body["msg_id"]) in self.calls or (self.retries and self._open_call(client)):
            return False
        call = Call(client, body, called=next(self._order))
        self.calls[client, body["msg_id"]] = self._latest[client] = call
        return True

    @override
    def answered(self, reply: Message) -> None:
        """Note a *reply* to a client. Raises ValueError if it does not fit its request."""
        msg_id = reply.body.get("in_reply_to")
        call = self.calls.get((reply.dest, msg_id)) if isinstance(msg_id, int) else None
        if call is None:
            raise ValueError("in_reply_to must be the msg_id of one of that client's requests")
        answered = call.with_reply(reply.body, returned=next(self._order))
        # An error says nothing about the other copies of a request that was sent twice.
        if call.reply is None and (answered.status is Status.OK or not self.retries):
            call.reply, call.returned = answered.reply, answered.returned
            if call.status is Status.OK and isinstance(call.leaves, int):
                self._seen = call.leaves

    @override
    def check(self) -> None:
        try:
            anomaly = anomaly_in(list(self.calls.values()))
        except UndecidedError:
            self.undecided = True
            return
        if anomaly is not None:
            call, sentence = anomaly
            raise Violation(LINEARIZABILITY, sentence, reply=call.reply)

    @override
    def settle(self, scheduler: Scheduler) -> None:
        up = scheduler.cluster.up
        for client in CLIENTS:
            if self.retries and (call := self._open_call(client)) is not None:
                self._insist(scheduler, client, call.request, up)
        used = max((call.request["key"] for call in self.calls.values()), default=0)
        self._insist(scheduler, "c1", {"type": "write", "key": used + 1, "value": 0}, up)
        for place in range(len(up)):
            for key in (used + 1, used):
                self._insist(scheduler, "c1", {"type": "read", "key": key}, up[place:] + up[:place])

    @override
    def summary(self) -> dict[str, int]:
        statuses = Counter(call.status for call in self.calls.values())
        return {
            "requests served": statuses[Status.OK],
            "refused": statuses[Status.REFUSED],
            "with unknown outcome": statuses[Status.UNKNOWN],
        }

    def _open_call(self, client: str) -> Call | None:
        call = self._latest.get(client)
        return call if call is not None and call.reply is None else None

    def _draw(self) -> Body:
        key = len(self.calls) // CALLS_PER_KEY + self.random.randrange(self._keys)
        value = len(self.calls)
        reading = {"type": "read", "key": key}
        writing = {"type": "write", "key": key, "value": value}
        swapping = {"type": "cas", "key": key, "from": self._seen, "to": value}
        return self.random.choice((reading, reading, writing, writing, swapping))

    def _numbered(self, client: str, body: Body) -> Body:
        latest = self._latest.get(client)
        return {**body, "msg_id": latest.request["msg_id"] + 1 if latest else 1}

    def _insist(self, scheduler: Scheduler, client: str, body: Body, nodes: list[str]) -> None:
        """Send a request to one of *nodes* after the other, until it is served."""
        patience = self.setup.patience_seconds
        for node in islice(cycle(nodes), round(patience / RETRY_SECONDS)):
            if "msg_id" not in body or not self.retries:
                body = self._numbered(client, body)
            scheduler.cluster.take(_request(client, node, body))
            call = self.calls[client, body["msg_id"]]
            if scheduler.run(RETRY_SECONDS, until=partial(_is_served, call)):
                return
        call = self._latest[client]
        told = f" The last answer was {shown(call.reply)}." if call.reply else ""
        raise Violation(
            PROGRESS,
            f"{client} asked every node that is up for a {call.words}. After "
            f"{patience:g} s without faults, none has served it.{told}",
        )


def _is_served(call: Call) -> bool:
    return call.status is Status.OK


def _is_request(body: Body) -> bool:
    fields = FIELDS.get(str(body.get("type")))
    return fields is not None and all(type(body.get(name)) is int for name in {*fields, "msg_id"})


def _request(client: str, node: str, body: Body) -> ScheduleStep:
    return ScheduleStep(Action.REQUEST, node, body["type"], client, body=body)
