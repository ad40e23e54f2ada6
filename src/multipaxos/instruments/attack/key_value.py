"""Maelstrom's lin-kv workload: reads, writes and compare-and-sets."""

import math
from collections import Counter
from itertools import count, cycle, islice

from typing_extensions import override

from multipaxos.instruments.attack.anomaly import KeyValueCall, find_anomaly
from multipaxos.instruments.attack.protocol import (
    COMMANDS,
    LINEARIZABILITY,
    PROGRESS,
    PROTOCOL,
    Body,
    Message,
    Violation,
    format_json,
)
from multipaxos.instruments.attack.scheduler import Scheduler
from multipaxos.instruments.attack.steps import Action, ScheduleStep, Setup
from multipaxos.instruments.attack.workload import Workload
from multipaxos.instruments.invariants.linearizability import Status, UndecidedError

CLIENTS = tuple(f"c{number}" for number in range(1, 41))
RANDOM_CLIENTS = CLIENTS[:5]
"""The clients that send random requests. The others write and read canary keys."""

KV_REQUEST_FIELDS = {kind: fields for kind, (_, *fields) in COMMANDS.items()}
TIMEOUT_SECONDS = 1.0
RETRY_SECONDS = 0.5
LOST_REPLY_CHANCE = 0.2
CALLS_PER_KEY = 40
"""Clients move on to a new key after this many calls, which keeps each history easy to check."""

FIRST_CANARY_KEY = 1_000_000
"""Canary keys start here. Each is written only once, so no later write can hide a lost write."""

CANARY_READS_MAX = 20
UNMATCHED_REPLIES_MAX = 20
"""The run fails early if this many replies match no request before any reply has matched."""

UNMATCHED_REPLY_HINT = (
    "a reply needs its request's msg_id as in_reply_to, which reply(client, request, body) adds"
)


class KeyValueWorkload(Workload):
    """
    Each client has one request at a time, and every value is written once.

    A client that *retries* sends the same request to any node until it has an answer. Otherwise it
    gives up after a second.
    """

    # The choices for how many seconds a run's faults last, and for its number of requests.
    durations = (0.3, 1.0, 3.0)
    request_counts = (6, 12, 24, 48)

    def __init__(self, setup: Setup) -> None:
        super().__init__(setup)
        self.retries = "retries" in setup.faults
        self.calls: dict[tuple[str, int], KeyValueCall] = {}
        self._latest_calls: dict[str, KeyValueCall] = {}
        """Each client's latest call."""
        self._sent_at: dict[str, float] = {}
        self._last_seen_value = 0
        """The last value that a client has seen, which the next compare-and-set expects."""
        self._unmatched_reply_count = 0
        self._last_reply: Message | None = None
        self._canary_keys: list[int] = []
        """The canary keys written so far, to be read back later."""
        self._order = count()
        self._clients = CLIENTS[: self.random.choice((2, 3, 5))]
        self._active_key_count = self.random.choice((1, 1, 2))
        if setup.seconds is not None:
            self._clients = RANDOM_CLIENTS

    @override
    def next_request(self, node: str, now: float) -> ScheduleStep | None:
        client = self.random.choice(self._clients)
        call = self._open_call(client)
        latest = self._latest_calls.get(client)
        if self.retries and latest and (call or self.random.random() < LOST_REPLY_CHANCE):
            return _request(client, node, latest.request)
        if not self._is_free(client, now):
            return None
        self._sent_at[client] = now
        return _request(client, node, self._with_msg_id(client, self._random_request()))

    @override
    def write_canary(self, scheduler: Scheduler, node: str) -> None:
        key = FIRST_CANARY_KEY + len(self._canary_keys)
        self._canary_keys.append(key)
        write = {"type": "write", "key": key, "value": len(self.calls)}
        self._send_from_spare_client(scheduler, node, write)

    @override
    def read_canaries(self, scheduler: Scheduler) -> None:
        for key in self._canary_keys[-CANARY_READS_MAX:]:
            node = self.random.choice(scheduler.cluster.running_nodes)
            self._send_from_spare_client(scheduler, node, {"type": "read", "key": key})

    @override
    def admit_request(self, request: Message) -> bool:
        client = request.src
        body = request.body
        if not (_is_request(body) and client in CLIENTS):
            return False
        latest = self._latest_calls.get(client)
        if self.retries and latest is not None and latest.request == body:
            # This is a retry, so any earlier reply counts as lost.
            latest.reply = None
            latest.returned_at = math.inf
            return True
        if (client, body["msg_id"]) in self.calls or (self.retries and self._open_call(client)):
            return False
        call = KeyValueCall(client, body, called_at=next(self._order))
        self.calls[client, body["msg_id"]] = call
        self._latest_calls[client] = call
        return True

    @override
    def on_reply(self, reply: Message) -> None:
        """
        Record a *reply* to a client. Raises ValueError if it is invalid for its request.

        As in Maelstrom, a client ignores replies that match none of its pending requests.
        """
        msg_id = reply.body.get("in_reply_to")
        call = self.calls.get((reply.dest, msg_id)) if isinstance(msg_id, int) else None
        if call is None:
            self.first_unmatched_reply = self.first_unmatched_reply or reply
            self._unmatched_reply_count += 1
            if self._unmatched_reply_count >= UNMATCHED_REPLIES_MAX and self._last_reply is None:
                raise ValueError(UNMATCHED_REPLY_HINT)
        if call is None or call.reply is not None:
            return
        self._last_reply = reply
        answered = call.with_reply(reply.body, returned_at=next(self._order))
        # An error says nothing about the other copies of a request that was sent twice.
        if answered.status is Status.OK or not self.retries:
            call.reply = answered.reply
            call.returned_at = answered.returned_at
            if call.status is Status.OK and isinstance(call.resulting_value, int):
                self._last_seen_value = call.resulting_value

    @override
    def check(self) -> None:
        try:
            anomaly = find_anomaly(list(self.calls.values()))
        except UndecidedError:  # The linearizability search gave up.
            self.undecided = True
            return
        if anomaly is not None:
            call, sentence = anomaly
            raise Violation(LINEARIZABILITY, sentence, reply=call.reply)

    @override
    def check_progress(self, scheduler: Scheduler) -> None:
        nodes = scheduler.cluster.running_nodes
        if self.retries:
            for client in CLIENTS:
                call = self._open_call(client)
                if call is not None:
                    self._retry_until_served(scheduler, client, call.request, nodes)
        used_keys = {call.request["key"] for call in self.calls.values()}
        highest_key = max(used_keys - set(self._canary_keys), default=0)
        new_key = highest_key + 1
        write = {"type": "write", "key": new_key, "value": 0}
        self._retry_until_served(scheduler, "c1", write, nodes)
        cas = {"type": "cas", "key": new_key, "from": 0, "to": 1}
        self._retry_until_served(scheduler, "c1", cas, nodes)
        self.read_canaries(scheduler)
        for index in range(len(nodes)):
            rotated = nodes[index:] + nodes[:index]
            for key in (new_key, highest_key):
                self._retry_until_served(scheduler, "c1", {"type": "read", "key": key}, rotated)

    @override
    def summary(self) -> dict[str, int]:
        statuses = Counter(call.status for call in self.calls.values())
        return {
            "requests answered": statuses[Status.OK],
            "refused": statuses[Status.REFUSED],
            "with unknown outcome": statuses[Status.UNKNOWN],
        }

    def _open_call(self, client: str) -> KeyValueCall | None:
        call = self._latest_calls.get(client)
        if call is not None and call.reply is None:
            return call
        return None

    def _is_free(self, client: str, now: float) -> bool:
        has_given_up = not self.retries and now >= self._sent_at.get(client, 0.0) + TIMEOUT_SECONDS
        return self._open_call(client) is None or has_given_up

    def _send_from_spare_client(self, scheduler: Scheduler, node: str, body: Body) -> None:
        """Send *body* from an idle client outside RANDOM_CLIENTS, unless *node* is paused."""
        now = scheduler.time.now
        spare_clients = (name for name in CLIENTS if name not in RANDOM_CLIENTS)
        client = next((name for name in spare_clients if self._is_free(name, now)), None)
        if client is not None and not scheduler.pause_gates[node].is_paused:
            self._sent_at[client] = now
            scheduler.cluster.take_step(_request(client, node, self._with_msg_id(client, body)))

    def _random_request(self) -> Body:
        key = len(self.calls) // CALLS_PER_KEY + self.random.randrange(self._active_key_count)
        value = len(self.calls)
        read = {"type": "read", "key": key}
        write = {"type": "write", "key": key, "value": value}
        cas = {"type": "cas", "key": key, "from": self._last_seen_value, "to": value}
        return self.random.choice((read, read, write, write, cas))

    def _with_msg_id(self, client: str, body: Body) -> Body:
        latest = self._latest_calls.get(client)
        msg_id = latest.request["msg_id"] + 1 if latest else 1
        return {**body, "msg_id": msg_id}

    def _retry_until_served(
        self, scheduler: Scheduler, client: str, body: Body, nodes: list[str]
    ) -> None:
        """Send a request to each of *nodes* in turn, until it is served. Raises Violation."""
        started_at = scheduler.time.now
        attempts: list[KeyValueCall] = []

        def is_served() -> bool:
            return any(call.status is Status.OK for call in attempts)

        earlier = self._last_reply
        timeout_seconds = self.setup.patience_seconds
        for node in islice(cycle(nodes), round(timeout_seconds / RETRY_SECONDS)):
            if "msg_id" not in body or not self.retries:
                body = self._with_msg_id(client, body)
            scheduler.cluster.take_step(_request(client, node, body))
            attempts.append(self.calls[client, body["msg_id"]])
            if scheduler.run(RETRY_SECONDS, until=is_served):
                return
        last = None if self._last_reply is earlier else self._last_reply
        if self.first_unmatched_reply is not None and last is None:
            ignored = format_json(self.first_unmatched_reply.body)
            sentence = f"{attempts[0].description} got no reply. Clients have ignored {ignored}"
            raise Violation(
                PROTOCOL, f"{client}'s {sentence}: {UNMATCHED_REPLY_HINT}.", since=started_at
            )
        last_reply_text = ""
        if last:
            last_reply_text = f" The last answer to a client was {format_json(last.body)}."
        # A lockstep run (one event at a time, in virtual time) is reported from its beginning.
        report_since = 0.0 if scheduler.cluster.is_lockstep else started_at
        raise Violation(
            PROGRESS,
            f"{client} asked every server that is up for a {attempts[0].description}. After "
            f"{self._describe_timeout(scheduler)}, none has given a result.{last_reply_text}",
            since=report_since,
            request=Message(client, nodes[0], attempts[0].request),
        )


def _is_request(body: Body) -> bool:
    fields = KV_REQUEST_FIELDS.get(str(body.get("type")))
    return fields is not None and all(type(body.get(name)) is int for name in {*fields, "msg_id"})


def _request(client: str, node: str, body: Body) -> ScheduleStep:
    return ScheduleStep(Action.REQUEST, node, body["type"], client, body=body)
