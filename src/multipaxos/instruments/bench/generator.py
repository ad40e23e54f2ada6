"""The benchmark's load generator: many Redis clients in one poll loop, with minimal overhead."""

import os
import random
from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from time import monotonic_ns

from multipaxos.instruments.bench.connection import (
    READABLE,
    WRITABLE,
    Connection,
    make_poller,
    resolve_address,
)
from multipaxos.instruments.bench.plan import BenchError, LoadPlan
from multipaxos.instruments.bench.reply_stats import LoadResult, ReplyStats
from multipaxos.instruments.bench.requests import generate_batches, increment_batch

RETRY_SECONDS = 0.01
DRAIN_SECONDS_MAX = 10.0
REPORT_SECONDS = 0.2
POLL_SECONDS_MAX = 0.02
THINK_TIME_POLL_SECONDS = 0.001
CONNECT_SECONDS_MAX = 10.0


class LoadGenerator:
    """The clients of one load process."""

    def __init__(self, plan: LoadPlan, report: Callable[[int, int], bool]) -> None:
        """
        Create the clients of *plan*, unconnected. Raises OSError if a host cannot be resolved.

        *report* periodically gets the numbers of replies and errors; False from it ends the run.
        """
        self.plan = plan
        self.stats = ReplyStats()
        self._report = report
        has_think_time = bool(plan.rest_seconds)
        poll_seconds = THINK_TIME_POLL_SECONDS if has_think_time else POLL_SECONDS_MAX
        self._poller, self._poll_timeout = make_poller(poll_seconds)
        self._by_descriptor: dict[int, Connection] = {}
        self._reconnect_queue: deque[tuple[int, Connection]] = deque()
        """The connections that wait to reconnect, as (due time, client)."""
        self._sleeping_clients: list[tuple[int, int, Connection]] = []
        """A heap of the clients in their think time, as (due time, client number, client)."""
        self._is_sending = False
        self._last_error = ""
        """The last connection error."""
        self._requests_left = plan.requests_max
        addresses = [resolve_address(endpoint) for endpoint in plan.addresses]
        self._rng = random.Random(plan.seed)
        data_set = plan.content
        # In the counter workload, the clients share no batches: each increments a key of its own.
        batches = [] if data_set.counting else generate_batches(plan.load, data_set, self._rng)
        self._clients = [
            Connection(
                number,
                addresses,
                batches or [increment_batch(plan.load.pipeline, data_set.key(number))],
                self.stats,
                self._poller,
                credentials=plan.access,
            )
            for number in range(plan.first_client, plan.first_client + plan.load.clients)
        ]

    def connect(self) -> None:
        """Connect all clients; BenchError if that fails for too long."""
        for client in self._clients:
            self._open(client)
        deadline = monotonic_ns() + round(CONNECT_SECONDS_MAX * 1e9)
        while not all(client.is_open for client in self._clients):
            self._poll_once()
            if monotonic_ns() > deadline:
                missing = sum(not client.is_open for client in self._clients)
                raise BenchError(
                    f"{missing} of {len(self._clients)} clients could not connect{self._last_error}"
                )

    def run(self) -> LoadResult:
        """Run until the plan's time or request limit is reached."""
        started = monotonic_ns()
        cpu_seconds = _cpu_seconds()
        measure_from_ns = started + round(self.plan.warm_up_seconds * 1e9)
        measure_until_ns = measure_from_ns + round(self.plan.seconds * 1e9)
        self._is_sending = True
        for client in self._clients:
            self._schedule_next_batch(client, monotonic_ns())
        self._poll_until(measure_until_ns)
        measure_until_ns = min(measure_until_ns, monotonic_ns())
        self._is_sending = False
        self._poll_until(measure_until_ns + round(DRAIN_SECONDS_MAX * 1e9))
        cpu_seconds = _cpu_seconds() - cpu_seconds
        for client in self._clients:
            client.close()
        return self.stats.result(
            start_ns=measure_from_ns, end_ns=measure_until_ns, cpu_seconds=cpu_seconds
        )

    def _poll_until(self, deadline: int) -> None:
        """Serve the clients until the *deadline*, or until none has anything to do."""
        report_ns = round(REPORT_SECONDS * 1e9)
        next_report = monotonic_ns() + report_ns
        while True:
            now = monotonic_ns()
            if now >= deadline or self._is_idle:
                return
            if now >= next_report:
                next_report = now + report_ns
                if not self._report(self.stats.answered, self.stats.errors.total()):
                    return
            self._poll_once()

    @property
    def _is_idle(self) -> bool:
        """Whether nothing is left to send or receive."""
        if self._is_sending and (self._requests_left is None or self._requests_left > 0):
            return False
        return all(client.batch is None for client in self._clients)

    # -- one iteration of the loop -----------------------------------------------------------------

    def _poll_once(self) -> None:
        clients = self._by_descriptor
        for descriptor, events in self._poller.poll(self._poll_timeout):
            client = clients[descriptor]
            try:
                if events == READABLE and client.is_open:
                    now = client.receive()
                    if now:
                        self._schedule_next_batch(client, now)
                else:
                    self._handle_rare_events(client, events)
            except OSError as error:
                self._schedule_reconnect(client, error)
        while self._reconnect_queue and self._reconnect_queue[0][0] <= monotonic_ns():
            _, client = self._reconnect_queue.popleft()
            self._open(client)
        if self._sleeping_clients:
            self._wake_sleeping_clients()

    def _wake_sleeping_clients(self) -> None:
        while self._sleeping_clients:
            due_ns, _, client = self._sleeping_clients[0]
            now = monotonic_ns()
            if due_ns > now:
                return
            heappop(self._sleeping_clients)
            try:
                # It may have lost its connection meanwhile.
                if client.is_open and client.batch is None:
                    self._send(client, now)
            except OSError as error:
                self._schedule_reconnect(client, error)

    def _schedule_next_batch(self, client: Connection, now: int) -> None:
        if self.plan.rest_seconds and self._is_sending:
            think_time_ns = round(self._rng.expovariate(1 / self.plan.rest_seconds) * 1e9)
            heappush(self._sleeping_clients, (now + think_time_ns, client.number, client))
        else:
            self._send(client, now)

    def _send(self, client: Connection, now: int) -> None:
        if not self._is_sending:
            return
        if self._requests_left is not None:
            if self._requests_left <= 0:
                return
            self._requests_left -= self.plan.load.pipeline
        client.send_next(now)

    def _handle_rare_events(self, client: Connection, events: int) -> None:
        """Handle the rare events: connect, disconnect and a partial send."""
        if not client.is_open:
            client.finish_opening()
            self._schedule_next_batch(client, monotonic_ns())
            return
        if events & WRITABLE:
            client.send_rest()
        if events & ~WRITABLE:
            now = client.receive()
            if now:
                self._schedule_next_batch(client, now)

    def _open(self, client: Connection) -> None:
        try:
            self._by_descriptor[client.open()] = client
        except OSError as error:
            self._schedule_reconnect(client, error)

    def _schedule_reconnect(self, client: Connection, error: OSError) -> None:
        self._last_error = f": {error.strerror or error}"
        client.close()
        self._reconnect_queue.append((monotonic_ns() + round(RETRY_SECONDS * 1e9), client))


def _cpu_seconds() -> float:
    times = os.times()
    return times.user + times.system
