"""
One randomized simulation in which clients use the real code of our servers and Redis proxies.

The clients perform operations such as commands, transactions and subscriptions. After the run, the
checker verifies that a single Redis could have given the same replies.

Each operation has a kind. "alone" sends one command, "follow" watches key changes, and "question"
sends commands such as INFO, whose replies are not checked against the data.
"""

import gc
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from functools import partial
from math import inf
from random import Random
from typing import Any, cast

from composable_paxos import PeerID
from multipaxos.chain.effects import Answer
from multipaxos.chain.links import FORGOTTEN, NOT_PROPOSED, Chosen
from multipaxos.chain.messages import CatchUp, Envelope
from multipaxos.front_end.commands.actions import CommandConfig
from multipaxos.instruments.bugs import find_bug
from multipaxos.instruments.invariants.formatting import format_link
from multipaxos.instruments.invariants.names import APPLIED_ONCE, PROGRESS
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.clock import Action
from multipaxos.instruments.simulation.nemesis.fault_plan import LEVELS_WITH_FAULTS
from multipaxos.instruments.simulation.nemesis.injector import Nemesis
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.redis.checker.allowed_errors import AllowedErrors
from multipaxos.instruments.simulation.redis.checker.backups import check_backup
from multipaxos.instruments.simulation.redis.checker.formatting import format_call
from multipaxos.instruments.simulation.redis.checker.history import History
from multipaxos.instruments.simulation.redis.checker.introspection import (
    check_introspection_reply,
    expected_pubsub_replies,
    expected_role_replies,
)
from multipaxos.instruments.simulation.redis.checker.quota import check_quota
from multipaxos.instruments.simulation.redis.checker.reference_model import ReferenceModel
from multipaxos.instruments.simulation.redis.checker.run_checker import RunChecker
from multipaxos.instruments.simulation.redis.connections import Endpoint
from multipaxos.instruments.simulation.redis.environment import WALL_CLOCKS, RunEnvironment
from multipaxos.instruments.simulation.redis.failover import check_failover
from multipaxos.instruments.simulation.redis.head_of_line_blocking import HeadOfLineCheck
from multipaxos.instruments.simulation.redis.lost_replies import LostReplyInjector
from multipaxos.instruments.simulation.redis.node import SimulatedClientPort, SimulatedNode
from multipaxos.instruments.simulation.redis.operation_runner import OperationRunner
from multipaxos.instruments.simulation.redis.operator import RollingRestarts
from multipaxos.instruments.simulation.redis.proxy import SimulatedProxy
from multipaxos.instruments.simulation.redis.record import (
    ClientRecording,
    RecordedCall,
    RecordedConnection,
    Route,
)
from multipaxos.instruments.simulation.redis.stale_reads import StaleReadProber
from multipaxos.instruments.simulation.redis.transcripts import (
    format_transcript,
    is_related,
)
from multipaxos.instruments.simulation.servers.processes import ProcessParts
from multipaxos.instruments.simulation.servers.server import SimulatedServer
from multipaxos.instruments.simulation.workloads.redis.client_operations import (
    FINAL_BLOCKING_REQUESTS,
    FINAL_WRITES,
    ClientOperation,
    flushes_scripts,
    read_all_commands,
)
from multipaxos.instruments.simulation.workloads.redis.command_generator import RawCommand
from multipaxos.instruments.simulation.workloads.redis.thresholds import (
    SCRIPT_CACHE_LIMIT,
    errors_for_settings,
    has_default_page_size,
)
from multipaxos.instruments.simulation.workloads.schedule import Request
from multipaxos.machines.execution.pipelined import unwrap_machine
from multipaxos.machines.keyspace.databases import database_numbers
from multipaxos.machines.keyspace.entries import as_entries
from multipaxos.machines.keyspace.quota import measure_state
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE
from multipaxos.speed.parts import SnapshotPart

PROXIES = ("proxy-1", "proxy-2")
LONG_TIMEOUT_SECONDS = 600.0
SHORT_TIMEOUT_SECONDS = 0.2
"""The request timeout of the second proxy in a run with faults. Many faults outlast it."""
SERVED_SECONDS_MAX = 12.0
"""The time within which every client must be served once the faults have ended."""
ISOLATION_DETECTION_SECONDS = 8.0
"""The time that an isolated server needs to notice its isolation and disconnect its clients."""
SETTLE_SECONDS = 4.0
"""
The time that healthy servers are given to finish their work at the end of a run.

They may have to serve blocked clients, to put back an element that was popped for a client that has
left, or to stop counting the subscribers of a server that has crashed.
"""
LATENCY_CHECK_FRACTION = 0.5
"""The fraction of runs that look for needless waits."""
POLL_SECONDS = 0.05
PROXY_SWITCH_SECONDS = 0.5
"""The time within which all servers learn that a proxy's subscribers have moved with it."""
FALLBACK_TRANSCRIPT_CALLS = 5
"""How many calls a transcript shows if no call seems related to the failure."""
IN_FLIGHT_SECONDS_MAX = 0.5
"""An unanswered call that is older than this is assumed to block on purpose, as BLPOP does."""
SUBSCRIBER_COUNT_LATENCY_SECONDS = 0.001
"""The latency of the messages with which servers exchange their subscriber counts."""


class RedisRun:
    """Runs the real server code in each simulated process, and sends Redis clients to it."""

    def __init__(self, plan: RunPlan, nemesis: Nemesis) -> None:
        """
        Prepare the run that *plan* describes.

        *nemesis* provides the simulated cluster. Call :meth:`start` and :meth:`finish` inside
        ``with self.environment.patch_for_servers()``.
        """
        gc.collect(1)  # Earlier runs leave large cycles, and a series of runs seldom collects them.
        self._plan = plan
        self._nemesis = nemesis
        self._cluster = cluster = nemesis.cluster
        self._rng = Random(f"{plan.seed}/redis")
        self.environment = RunEnvironment(plan, lambda: cluster.acting)
        self.record = ClientRecording(cluster)
        self._applied = cluster.invariants.applied
        self._runner = OperationRunner(self.record, cluster.time, plan.seed)
        self._ports = {
            uid: SimulatedClientPort(uid, (server.client.host, server.client.port))
            for uid, server in self.environment.config.servers.items()
        }
        self._proxies: list[SimulatedProxy] = []
        self._restarts = RollingRestarts(plan, nemesis, self._ports)
        self._write_history_trimmed_to = 0
        """
        The highest log index that any server has dropped from its history of written keys.

        Such a server must assume that any key may have been written up to that index.
        """
        limits = self.environment.limits
        limit_errors = [error for limit in limits for error in limit.errors]
        for config in plan.swarm.servers.values():  # Each server's randomized configuration.
            limit_errors += errors_for_settings(config.settings)
        if plan.sessions:  # The run limits the number of client sessions.
            limit_errors += errors_for_settings(["sessions_max"])
        has_faults = plan.faults in LEVELS_WITH_FAULTS
        short_timeout_proxy = PROXIES[-1] if has_faults else None
        self._allowed_errors = AllowedErrors(
            has_faults=has_faults,
            short_timeout_proxy=short_timeout_proxy,
            may_drop_connections=any(limit.drops_connections for limit in limits),
            limit_errors=limit_errors,
            forgets_scripts=SCRIPT_CACHE_LIMIT in self.environment.thresholds,
        )
        cluster.build_service = self._build_node
        cluster.watch(self, LostReplyInjector(plan, nemesis, self._proxies))
        cluster.watch(StaleReadProber(plan, cluster, self._read))

    # -- the servers -------------------------------------------------------------------------------

    def _build_node(self, process: ProcessParts) -> Action:
        server = process.server
        environment = self.environment
        # All processes of a server get the same seed, so that it stays equally slow or fast when a
        # restart is removed to shrink a failing run.
        rng = Random(f"{self._plan.seed}/{server.uid}/node")
        port = self._ports[server.uid]
        node = SimulatedNode(process, environment.config, rng, self._send_subscriber_counts)
        port.node = node
        port.is_listening = True
        node.threads.on_executed = self.record.record_script_time
        if environment.users is not None:
            node.logins.set_users(environment.users)
        self._inject_bug(node, is_proxy=False)
        return node.start

    def _inject_bug(self, component: Any, *, is_proxy: bool) -> None:
        """
        Inject the deliberate bug that this run tests, if there is one, into *component*.

        *component* is a server or, if *is_proxy* is true, the object that forwards a proxy's
        requests. A proxy bug is injected only into proxies, and any other bug only into servers.
        """
        if not self._plan.bug:
            return
        bug = find_bug(self._plan.bug)
        # ``plant`` injects the bug, and "focus" names the workload that exposes it.
        if bug.plant and is_proxy == (bug.plan.get("focus") == "proxy"):
            bug.plant(component)

    def process_ended(self, server: SimulatedServer) -> None:
        """Close the port of *server*."""
        self._record_write_history_trim()
        self._ports[server.uid].close()
        self._mark_server_lost([server.uid])

    def delivered(self, envelope: Envelope) -> None:
        """
        Notify the receiving server that *envelope* has arrived.

        If the message may contain a snapshot, record that fact for the final checks. A server that
        catches up from a snapshot skips published messages.
        """
        self._allowed_errors.has_snapshots |= isinstance(envelope.message, CatchUp | SnapshotPart)
        if node := self._ports[envelope.receiver].node:
            node.record_peer_message(envelope)

    def answered(self, answer: Answer) -> None:
        """If *answer* reports that a request's result is lost, make the checker allow that loss."""
        outcome = answer.outcome
        if isinstance(outcome, Chosen):
            is_lost = outcome.result == RESULT_TOO_LARGE
        else:
            # Both mean that the request's client session may have been evicted.
            is_lost = outcome in (FORGOTTEN, NOT_PROPOSED)
        if not is_lost:
            return
        if call := self._cluster.own_calls.get(answer.request_id):  # Made by a server or proxy.
            self._allowed_errors.forgotten_requests.add(answer.request_id)
            self._allowed_errors.forgotten_commands.add(call.command)

    def _send_subscriber_counts(self, envelope: Envelope) -> None:
        node = self._ports[envelope.receiver].node
        if node and (envelope.sender, envelope.receiver) not in self._cluster.network.wires.blocked:
            self._cluster.servers[node.uid].clock.call_later(
                SUBSCRIBER_COUNT_LATENCY_SECONDS, partial(node.record_peer_message, envelope)
            )

    def _record_write_history_trim(self) -> None:
        for port in self._ports.values():
            if port.node is not None:
                trimmed_to = port.node.requests.write_history.forgotten_until
                self._write_history_trimmed_to = max(self._write_history_trimmed_to, trimmed_to)

    def _mark_server_lost(self, uids: Collection[PeerID]) -> None:
        for connection in self.record.connections:
            connection.has_lost_server |= connection.route.endpoint in uids

    # -- the clients -------------------------------------------------------------------------------

    def start(self, requests: Sequence[Request]) -> None:
        """Start the proxies, and schedule the *requests*, which must be ClientOperations."""
        operations = cast("Sequence[ClientOperation]", requests)
        time = self._cluster.time
        inject_bug = partial(self._inject_bug, is_proxy=True)
        ports = self._ports.values()
        needs_proxies = any(operation.is_proxied for operation in operations)
        proxy_names = PROXIES if needs_proxies else ()
        for name in proxy_names:
            has_short_timeout = name == self._allowed_errors.short_timeout_proxy
            seconds = SHORT_TIMEOUT_SECONDS if has_short_timeout else LONG_TIMEOUT_SECONDS
            self._proxies.append(SimulatedProxy(name, time, ports, self._rng, seconds, inject_bug))
        self._allowed_errors.forgets_scripts |= any(map(flushes_scripts, operations))
        for operation in operations:
            time.call_at(operation.at, partial(self._dispatch, operation))

    def _dispatch(self, operation: ClientOperation) -> None:
        endpoints: Sequence[Endpoint]
        endpoints = self._proxies if operation.is_proxied else [*self._ports.values()]
        endpoint = endpoints[operation.server_selector % len(endpoints)]
        match operation.kind:
            case "switch master" if self._allowed_errors.has_faults and self._plan.bug is None:
                self._restarts.toggle_master_election()
            case "disturbance":  # Commands that disrupt other clients, and so count as faults.
                if self._allowed_errors.has_faults and not operation.is_proxied:
                    self._start_operation(replace(operation, command=("question",)), endpoint)
            case "restart" if self._allowed_errors.has_faults:
                uids = [*self._ports]
                self._restarts.restart([uids[operation.server_selector % len(uids)]])
            case "follow":
                (((name, subcommand, links_back, *rest),),) = operation.pipelines
                link = max(0, self._applied.model.length - 1 - int(links_back))
                request = name, subcommand, b"%d" % link, *rest
                self._start_operation(replace(operation, pipelines=((request,),)), endpoint)
            case _ if operation.pipelines:
                self._start_operation(operation, endpoint)
                if operation.has_racing_client:
                    next_endpoint = endpoints[(operation.server_selector + 1) % len(endpoints)]
                    self._start_operation(operation, next_endpoint)

    def _start_operation(
        self, operation: ClientOperation, endpoint: Endpoint
    ) -> RecordedConnection:
        user = "" if self.environment.users is None else operation.user
        route = Route(
            endpoint=endpoint.name,
            is_proxied=endpoint.name in PROXIES,
            database=operation.database,
            resp=operation.resp,
            user=user,
        )
        return self._runner.start(operation, endpoint, route)

    def _read(self, uid: PeerID, kind: str, requests: Sequence[RawCommand], database: int) -> None:
        self._send_requests(self._ports[uid], kind, requests, database)

    def _send_requests(
        self, endpoint: Endpoint, kind: str, requests: Sequence[RawCommand], database: int = 0
    ) -> RecordedConnection:
        operation = ClientOperation(
            number=0,
            at=0.0,
            command=(kind,),
            timeout_seconds=inf,
            pipelines=(tuple(requests),),
            database=database,
        )
        return self._start_operation(operation, endpoint)

    # -- the end -----------------------------------------------------------------------------------

    def finish(self, failed_servers: Collection[PeerID]) -> None:
        """
        Check that clients are served once the faults have ended.

        The *failed_servers* stay cut off from the rest of the cluster. The steps are:

        1. Clients send blocking commands and subscriptions to every server and proxy. This includes
           servers that are cut off and have not noticed it yet.
        2. Other clients push and publish, which must wake up the clients of step 1.
        3. Each server that is not cut off is asked for all its data.
        4. Each such server, and each proxy, is asked about the master and the subscribers.

        Afterwards, check that the servers have counted the size of their data correctly, and have
        enforced the limit on that size.
        """
        self._runner.stop()
        endpoints: list[Endpoint] = [*self._ports.values(), *self._proxies]
        if self._plan.master and not failed_servers:
            self._check_latency(endpoints)
        for endpoint in endpoints:
            for kind, request in FINAL_BLOCKING_REQUESTS:
                self._send_requests(endpoint, kind, [request])
        serving = [port for uid, port in self._ports.items() if uid not in failed_servers]
        for port in serving:
            self._await_reply(partial(self._send_requests, port, "pipeline", FINAL_WRITES))
        latest_snapshot = self._applied.model.prefixes[-1]
        state = as_entries(latest_snapshot.value)
        for port in serving:
            for database in database_numbers(state):
                self._send_requests(port, "pipeline", read_all_commands(state, database), database)
        self._await(self._has_all_replies)
        wait_seconds = ISOLATION_DETECTION_SECONDS if failed_servers else SETTLE_SECONDS
        self._cluster.run_for(wait_seconds)
        self._await(self._has_all_replies)
        self._mark_server_lost(failed_servers)
        self._check_introspection([*serving, *self._proxies], has_partition=bool(failed_servers))
        self._check_size_counters()
        check_quota(self._applied)

    def _check_latency(self, endpoints: Sequence[Endpoint]) -> None:
        """In some runs, look for needless waits: in a failover, or else behind a slow script."""
        rng = Random(f"{self._plan.seed}/waits")
        if rng.random() >= LATENCY_CHECK_FRACTION:
            return
        if self._allowed_errors.has_faults:
            check_failover(self._nemesis, self._write_at, rng)
        else:
            self._await(self._has_all_replies)
            HeadOfLineCheck(self._cluster, self._send_requests, rng).check(endpoints)

    def _write_at(self, uid: PeerID, write: RawCommand) -> None:
        self._await_reply(partial(self._send_requests, self._ports[uid], "alone", [write]))

    def _await_reply(self, send: Callable[[], RecordedConnection]) -> None:
        """
        Repeat the requests that *send* sends until the last of them is served.

        A request is served if it gets a reply that is not an error caused by a fault. Raises
        InvariantViolation if that takes longer than SERVED_SECONDS_MAX.
        """
        deadline = self._cluster.time.now + SERVED_SECONDS_MAX
        chosen = self._cluster.invariants.chosen
        links_before = len(chosen)
        last = None
        while self._cluster.time.now < deadline:
            connection = send()
            self._await(partial(self._has_all_replies, [connection]))
            last = connection.calls[-1] if connection.calls else None
            if last and last.returned and not self._allowed_errors.has_fault_error(last):
                return
            self._cluster.run_for(10 * POLL_SECONDS)
        client_name = last.connection.name if last else "a Redis client"
        message = f"{client_name} is not served in {SERVED_SECONDS_MAX:g} s of peace"
        if last:
            message += f", and last sent {format_call(last)}"
        newer = [*chosen.values()][links_before:]
        links = Counter(format_link(chosen_link.value) or "nothing" for chosen_link in newer)
        link_summary = ", ".join(f"{count} of {link}" for link, count in links.most_common(3))
        message += f". Links meanwhile: {link_summary or 'none'}"
        call_names = [last.name] if last else ()
        raise InvariantViolation(PROGRESS, None, message, calls=call_names)

    def _await(self, condition: Callable[[], bool]) -> None:
        """
        Run the simulation until *condition* holds, but at most for SERVED_SECONDS_MAX.

        Running out of time is no error here, because the checker reports any missing reply later.
        """
        deadline = self._cluster.time.now + SERVED_SECONDS_MAX
        self._cluster.run_for(POLL_SECONDS)
        while not condition() and self._cluster.time.now < deadline:
            self._cluster.run_for(POLL_SECONDS)

    def _has_all_replies(self, connections: Sequence[RecordedConnection] = ()) -> bool:
        """
        Return whether no more replies are due on the *connections*, by default on all connections.

        No reply counts as due for a blocking command that has a long timeout or no timeout.
        """
        model = self._reference_model()
        return all(
            call.returned or model.may_outlast_run(call)
            for connection in connections or self.record.connections
            if connection.is_open
            for call in connection.calls[-1:]
        )

    def _check_introspection(self, endpoints: Sequence[Endpoint], *, has_partition: bool) -> None:
        """Check what the *endpoints*, which are servers and proxies, report about the cluster."""
        proxies = self._proxies
        for endpoint in endpoints:
            # While a proxy moves, two servers count its subscribers for a moment.
            while any(proxy.may_switch_server_within(PROXY_SWITCH_SECONDS) for proxy in proxies):
                self._cluster.run_for(PROXY_SWITCH_SECONDS)
            expected = expected_pubsub_replies(self.record, has_partition=has_partition)
            lease_holders = (server.uid for server in self._cluster.live() if server.replica.lease)
            master = next(lease_holders, None)
            if master and endpoint.name not in PROXIES:
                address = self.environment.config.servers[master].client
                expected |= expected_role_replies(address, is_master=endpoint.name == master)
            connection = self._send_requests(endpoint, "question", [(b"PING",), *expected])
            self._await(partial(self._has_all_replies, [connection]))
            for call in connection.calls:
                is_checked = call.requests[0] in expected
                if is_checked and not self._allowed_errors.find_allowed_error(call):
                    check_introspection_reply(call, expected)

    def _check_size_counters(self) -> None:
        """Check each server's running count (tally) of its data size by recounting."""
        for server in self._cluster.live():
            snapshot = server.replica.snapshot
            tracked = snapshot.tally()
            counted = measure_state(snapshot.value)
            if tracked != counted:
                sizes = f"{tracked.bytes} bytes, or {counted.bytes}"
                message = f"{server.uid} has miscounted its state: {sizes}"
                raise InvariantViolation(APPLIED_ONCE, server.replica.instance - 1, message)

    def _reference_model(self) -> ReferenceModel:
        environment = self.environment
        config = CommandConfig(
            machine=unwrap_machine(self._cluster.machine),
            value_bytes_max=environment.config.value_bytes_max,
        )
        return ReferenceModel(
            config,
            WALL_CLOCKS,
            environment.users or {},
            has_default_page_size=has_default_page_size(self._plan.seed),
            highest_reading=self._cluster.highest_reading,
        )

    def check(self) -> None:
        """Check the clients' replies. Call this outside ``environment.patch_for_servers()``."""
        self._record_write_history_trim()
        self._allowed_errors.retrying_proxies = {
            proxy.name for proxy in self._proxies if proxy.has_retried
        }
        with self.environment.patch_for_checker():
            RunChecker(
                record=self.record,
                history=History(self._applied, self._cluster.machine),
                model=self._reference_model(),
                allowed_errors=self._allowed_errors,
                write_history_trimmed_to=self._write_history_trimmed_to,
            ).check()
        for connection in self.record.connections:
            check_backup(
                connection, self._applied.model, self._allowed_errors, self._cluster.highest_reading
            )

    def transcript(self, violation: InvariantViolation | None = None) -> list[str]:
        """
        Return a heading, followed by lines that show the clients' calls and the faults.

        The calls that a *violation* names are marked, and only related calls are shown with them.
        The calls of :meth:`finish` are the same in every run, and most are left out.
        """
        calls = self.record.calls()
        recent = self._cluster.time.now - IN_FLIGHT_SECONDS_MAX
        violating = [call for call in calls if violation and call.name in violation.calls]
        link = None
        if violation and not violating:
            link = violation.link

        def is_shown(call: RecordedCall) -> bool:
            if call.called.seconds < self._plan.seconds:
                return True
            if any(is_related(call, other) for other in violating):
                return True
            if call.returned is None:
                return call.called.seconds > recent
            if not link:
                return False
            return call.called.committed_links <= link < call.returned.committed_links

        shown_calls = [*filter(is_shown, calls)] or calls[-FALLBACK_TRANSCRIPT_CALLS:]
        switches = [switch for proxy in self._proxies for switch in proxy.server_switches]
        return format_transcript(shown_calls, self._nemesis.fault_log, switches, violating)

    def summary(self) -> str:
        """Describe how many connections and calls the Redis clients have made."""
        connections = self.record.connections
        calls = self.record.calls()
        proxied = sum(connection.route.is_proxied for connection in connections)
        scripts = sum(
            any(request[0].startswith(b"EVAL") for request in call.requests) for call in calls
        )
        return (
            f"{len(connections):,} connections, {proxied:,} of them through proxies; "
            f"{len(calls):,} calls were judged, {scripts:,} of them with scripts"
        )

    def outcome_counts(self) -> Counter[str]:
        """Return how many calls were answered or refused, or have an unknown outcome."""
        counts = Counter[str]()
        for call in self.record.calls():
            error = self._allowed_errors.find_allowed_error(call)
            if call.returned is None or (error and error.startswith("UNKNOWN")):
                counts["unknown"] += 1
            elif error:
                counts["refused"] += 1
            else:
                counts["answered"] += 1
        return counts
