"""
One random simulation (a *run*) in which Redis clients use real servers and proxies.

A *visit* is what one client does in one go, such as a command, a transaction or a subscription.
After the run, the *judge* checks that a single Redis could have given the same replies. Labels such
as I12 name the invariants in docs/reference/invariants.md.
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
from multipaxos.front_end.commands.actions import CommandRules
from multipaxos.instruments.bugs import find_bug
from multipaxos.instruments.invariants.names import APPLIED_ONCE, PROGRESS
from multipaxos.instruments.invariants.shown import shown
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.clock import Action
from multipaxos.instruments.simulation.cluster import SimulatedServer
from multipaxos.instruments.simulation.nemesis.fault_plan import HARD_LEVELS
from multipaxos.instruments.simulation.nemesis.injector import Nemesis
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.redis.bystanders import Bystanders
from multipaxos.instruments.simulation.redis.connections import Endpoint
from multipaxos.instruments.simulation.redis.failover import check_failover
from multipaxos.instruments.simulation.redis.judge.backups import check_backup
from multipaxos.instruments.simulation.redis.judge.excuses import Excuses
from multipaxos.instruments.simulation.redis.judge.history import History
from multipaxos.instruments.simulation.redis.judge.quota import check_quota
from multipaxos.instruments.simulation.redis.judge.reports import (
    check_report,
    report_of_subscribers,
    reports_of_master,
)
from multipaxos.instruments.simulation.redis.judge.shown import shown_call
from multipaxos.instruments.simulation.redis.judge.single_copy import SingleCopy
from multipaxos.instruments.simulation.redis.judge.verdict import Verdict
from multipaxos.instruments.simulation.redis.lost_replies import LostReplies
from multipaxos.instruments.simulation.redis.node import ServersPort, SimulatedNode
from multipaxos.instruments.simulation.redis.operator import Restarts, finishing_upgrade
from multipaxos.instruments.simulation.redis.proxy import SimulatedProxy
from multipaxos.instruments.simulation.redis.record import Connection, Record, Route
from multipaxos.instruments.simulation.redis.stale_reads import StaleReads
from multipaxos.instruments.simulation.redis.surroundings import WALL_CLOCKS, RunSurroundings
from multipaxos.instruments.simulation.redis.transcripts import (
    is_related,
    transcript_of,
)
from multipaxos.instruments.simulation.redis.visitors import Visitors
from multipaxos.instruments.simulation.servers.processes import Process
from multipaxos.instruments.simulation.workloads.redis.declared import Words
from multipaxos.instruments.simulation.workloads.redis.thresholds import (
    SCRIPT_CACHE,
    errors_of,
    has_usual_pages,
)
from multipaxos.instruments.simulation.workloads.redis.visits import (
    LAST_WAITS,
    LAST_WRITES,
    Visit,
    flushes_scripts,
    reading_all,
)
from multipaxos.instruments.simulation.workloads.schedule import Request
from multipaxos.machines.execution.pipelined import inner
from multipaxos.machines.keyspace.databases import databases_in
from multipaxos.machines.keyspace.entries import by_key
from multipaxos.machines.keyspace.quota import sized_state_of
from multipaxos.machines.texts.sizes import TOO_LARGE
from multipaxos.speed.parts import SnapshotPart

PROXIES = ("proxy-1", "proxy-2")
LONG_TIMEOUT_SECONDS = 600.0
SHORT_TIMEOUT_SECONDS = 0.2
"""The request timeout of the second proxy in a run with faults. Many faults outlast it."""
SERVED_SECONDS_MAX = 12.0
"""The time within which every client must be served once the faults have ended."""
SILENCE_SECONDS_MAX = 8.0
"""The time that an isolated server needs to notice its isolation and disconnect its clients."""
SETTLE_SECONDS = 4.0
"""
The time that healthy servers are given to finish their work at the end of a run.

They may have to serve blocked clients, to put back an element that was popped for a client that has
left, or to stop counting the subscribers of a server that has crashed.
"""
PROBED = 0.5
"""The fraction of runs that look for needless waits."""
POLL_SECONDS = 0.05
MOVE_SECONDS = 0.5
"""The time in which all servers hear that a proxy's subscribers have moved with it."""
LAST_CALLS = 5
"""How many calls a transcript shows if none of them seems to bear on the failure."""
UNDER_WAY_SECONDS = 0.5
"""A call without a reply that is older than this is taken to wait on purpose, as BLPOP does."""
NOTICE_SECONDS = 0.001
"""The latency of a *notice*, a message with which servers exchange their subscriber counts."""


class RedisRun:
    """Runs the real server code in each simulated process, and sends Redis clients to it."""

    def __init__(self, plan: RunPlan, nemesis: Nemesis) -> None:
        """
        Prepare the run that *plan* describes.

        *nemesis* is the fault injector, and provides the simulated cluster. Call :meth:`start` and
        :meth:`finish` inside ``with self.surroundings.of_servers()``.
        """
        gc.collect(1)  # Earlier runs have left large cycles, and campaigns seldom collect them.
        self._plan, self._nemesis = plan, nemesis
        self._cluster = cluster = nemesis.cluster
        self._rng = Random(f"{plan.seed}/redis")
        self.surroundings = RunSurroundings(plan, lambda: cluster.acting)
        self.record = Record(cluster)
        self._applied = cluster.invariants.applied
        self._visitors = Visitors(self.record, cluster.time, plan.seed)
        self._ports = {
            uid: ServersPort(uid, (server.client.host, server.client.port))
            for uid, server in self.surroundings.config.servers.items()
        }
        self._proxies: list[SimulatedProxy] = []
        self._restarts = Restarts(plan, nemesis, self._ports)
        self._forgotten = 0
        """
        The highest log index that any server has dropped from its history of written keys.

        Such a server must assume that any key may have been written up to that index.
        """
        limits = self.surroundings.limits
        self._excuses = Excuses(
            has_faults=plan.faults in HARD_LEVELS,
            impatient_proxy=PROXIES[-1] if plan.faults in HARD_LEVELS else None,
            may_drop=any(limit.drops for limit in limits),
            of_limits=[
                *(error for limit in limits for error in limit.errors),
                *(
                    error
                    for one in plan.swarm.servers.values()
                    for error in errors_of(one.settings)
                ),
                *errors_of(["sessions_max"] if plan.sessions else []),
            ],
            forgets_scripts=SCRIPT_CACHE in self.surroundings.thresholds,
            is_older=plan.first_version is not None,
        )
        cluster.build_service = self._build_node
        cluster.watch(self, LostReplies(plan, nemesis, self._proxies))
        cluster.watch(StaleReads(plan, cluster, self._read))

    # -- the servers -------------------------------------------------------------------------------

    def _build_node(self, process: Process) -> Action:
        server, around = process.server, self.surroundings
        # All processes of a server get the same seed, so that it stays equally slow or fast when a
        # restart is removed to shrink a failing run.
        rng = Random(f"{self._plan.seed}/{server.uid}/node")
        process.replica.holds_version = self._plan.first_version is not None
        port = self._ports[server.uid]
        port.node = node = SimulatedNode(process, around.config, rng, self._send_notice)
        port.is_listening, node.threads.on_run = True, self.record.note_run
        if around.users is not None:
            node.logins.take(around.users)
        self._plant(node, is_proxy=False)
        return node.start

    def _plant(self, part: Any, *, is_proxy: bool) -> None:
        """
        Inject the deliberate bug that this run tests, if there is one, into *part*.

        *part* is a server or, if *is_proxy* is true, the object that forwards a proxy's requests.
        A proxy bug is injected only into proxies, and any other bug only into servers.
        """
        bug = self._plan.bug and find_bug(self._plan.bug)
        if bug and bug.plant and is_proxy == (bug.plan.get("focus") == "proxy"):
            bug.plant(part)

    def process_ended(self, server: SimulatedServer) -> None:
        """Close the port of *server*."""
        self._note_forgotten()
        self._ports[server.uid].close()
        self._orphan([server.uid])

    def delivered(self, envelope: Envelope) -> None:
        """
        Tell the receiving server that *envelope* has arrived.

        If the message may contain a snapshot (a full copy of the data), record that fact for the
        final checks. A server that catches up from a snapshot skips published messages.
        """
        self._excuses.has_snapshots |= isinstance(envelope.message, CatchUp | SnapshotPart)
        if node := self._ports[envelope.receiver].node:
            node.hear(envelope)

    def answered(self, answer: Answer) -> None:
        """If *answer* says that a request's result is lost, tell the judge to accept that loss."""
        outcome = answer.outcome
        is_lost = (
            outcome.result == TOO_LARGE
            if isinstance(outcome, Chosen)
            else outcome in (FORGOTTEN, NOT_PROPOSED)
        )
        if is_lost and (call := self._cluster.own_calls.get(answer.request_id)):
            self._excuses.forgotten_requests.add(answer.request_id)
            self._excuses.forgotten_commands.add(call.command)

    def _send_notice(self, envelope: Envelope) -> None:
        node = self._ports[envelope.receiver].node
        if node and (envelope.sender, envelope.receiver) not in self._cluster.network.wires.blocked:
            self._cluster.servers[node.uid].clock.call_later(
                NOTICE_SECONDS, partial(node.hear, envelope)
            )

    def _note_forgotten(self) -> None:
        for port in self._ports.values():
            if port.node is not None:
                self._forgotten = max(self._forgotten, port.node.requests.write_history.forgotten)

    def _orphan(self, uids: Collection[PeerID]) -> None:
        for connection in self.record.connections:
            connection.is_orphaned |= connection.route.endpoint in uids

    # -- the clients -------------------------------------------------------------------------------

    def start(self, requests: Sequence[Request]) -> None:
        """Start the proxies, and schedule the *requests*. Each of them is a :class:`Visit`."""
        visits = cast("Sequence[Visit]", requests)
        time, plant = self._cluster.time, partial(self._plant, is_proxy=True)
        for name in PROXIES if any(visit.is_proxied for visit in visits) else ():
            ports, is_impatient = self._ports.values(), name == self._excuses.impatient_proxy
            seconds = SHORT_TIMEOUT_SECONDS if is_impatient else LONG_TIMEOUT_SECONDS
            self._proxies.append(SimulatedProxy(name, time, ports, self._rng, seconds, plant))
        self._excuses.forgets_scripts |= any(map(flushes_scripts, visits))
        for visit in visits:
            time.call_at(visit.at, partial(self._begin, visit))

    def _begin(self, visit: Visit) -> None:
        endpoints: Sequence[Endpoint] = (
            self._proxies if visit.is_proxied else [*self._ports.values()]
        )
        endpoint = endpoints[visit.server_draw % len(endpoints)]
        match visit.way:
            case "upgrade" if self._excuses.is_older and (charter := self._cluster.charter):
                self._visit(endpoint, "question", [finishing_upgrade(charter.since)])
            case "switch master" if self._excuses.has_faults and self._plan.bug is None:
                self._restarts.switch_master()
            case "disturbance":
                if self._excuses.has_faults and not visit.is_proxied:
                    self._play(replace(visit, command=("question",)), endpoint)
            case "restart" if self._excuses.has_faults:
                self._restarts.restart([[*self._ports][visit.server_draw % len(self._ports)]])
            case "follow":
                (((name, subcommand, links_back, *rest),),) = visit.rounds
                link = max(0, self._applied.model.length - 1 - int(links_back))
                request = name, subcommand, b"%d" % link, *rest
                self._play(replace(visit, rounds=((request,),)), endpoint)
            case _ if visit.rounds:
                self._play(visit, endpoint)
                if visit.has_twin:
                    self._play(visit, endpoints[(visit.server_draw + 1) % len(endpoints)])

    def _play(self, visit: Visit, endpoint: Endpoint) -> Connection:
        has_users = self.surroundings.users is not None
        route = Route(
            endpoint=endpoint.name,
            is_proxied=endpoint.name in PROXIES,
            database=visit.database,
            resp=visit.resp,
            user=visit.user if has_users else "",
        )
        return self._visitors.play(visit, endpoint, route)

    def _read(self, uid: PeerID, way: str, requests: Sequence[Words], database: int) -> None:
        self._visit(self._ports[uid], way, requests, database)

    def _visit(
        self, endpoint: Endpoint, way: str, requests: Sequence[Words], database: int = 0
    ) -> Connection:
        visit = Visit(
            number=0,
            at=0.0,
            command=(way,),
            patience_seconds=inf,
            rounds=(tuple(requests),),
            database=database,
        )
        return self._play(visit, endpoint)

    # -- the end -----------------------------------------------------------------------------------

    def finish(self, gone: Collection[PeerID]) -> None:
        """
        Check that clients are served once the faults have ended (invariant I12).

        *gone* names the servers that stay cut off from the rest of the cluster. The steps are:

        1. Clients send blocking commands and subscriptions to every server and proxy. This includes
           servers that are cut off and have not noticed it yet.
        2. Other clients push and publish, which must wake up the clients of step 1.
        3. Each server that is not cut off is asked for all its data.
        4. Each such server, and each proxy, is asked about the master and the subscribers.

        Afterwards, check that the servers have counted the size of their data correctly, and have
        enforced the limit on that size.
        """
        self._visitors.stop()
        endpoints: list[Endpoint] = [*self._ports.values(), *self._proxies]
        if self._plan.master and not gone:
            self._check_waits(endpoints)
        for endpoint in endpoints:
            for way, request in LAST_WAITS:
                self._visit(endpoint, way, [request])
        serving = [port for uid, port in self._ports.items() if uid not in gone]
        for port in serving:
            self._await_reply(partial(self._visit, port, "pipeline", LAST_WRITES))
        state = by_key(self._applied.model.prefixes[-1].value)
        for port in serving:
            for database in databases_in(state):
                self._visit(port, "pipeline", reading_all(state, database), database)
        self._await(self._is_quiet)
        self._cluster.run_for(SILENCE_SECONDS_MAX if gone else SETTLE_SECONDS)
        self._await(self._is_quiet)
        self._orphan(gone)
        self._check_reports([*serving, *self._proxies], has_cut=bool(gone))
        self._recount()
        check_quota(self._applied)

    def _check_waits(self, endpoints: Sequence[Endpoint]) -> None:
        """In some runs, look for needless waits: in a failover, or else behind a slow script."""
        rng = Random(f"{self._plan.seed}/waits")
        if rng.random() >= PROBED or self._excuses.is_older:
            return
        if self._excuses.has_faults:
            check_failover(self._nemesis, self._write_at, rng)
        else:
            self._await(self._is_quiet)
            Bystanders(self._cluster, self._visit, rng).check(endpoints)

    def _write_at(self, uid: PeerID, write: Words) -> None:
        self._await_reply(partial(self._visit, self._ports[uid], "alone", [write]))

    def _await_reply(self, ask: Callable[[], Connection]) -> None:
        """
        Repeat the requests that *ask* sends until the last of them is served.

        A request is served if it gets a reply that is not an error caused by a fault. Raises
        InvariantViolation if that takes longer than SERVED_SECONDS_MAX.
        """
        end, chosen = self._cluster.time.now + SERVED_SECONDS_MAX, self._cluster.invariants.chosen
        links_before, last = len(chosen), None
        while self._cluster.time.now < end:
            connection = ask()
            self._await(partial(self._is_quiet, [connection]))
            last = connection.calls[-1] if connection.calls else None
            if last and last.returned and not self._excuses.is_of_fault(last):
                return
            self._cluster.run_for(10 * POLL_SECONDS)
        who = last.connection.name if last else "a Redis client"
        what = f"{who} is not served in {SERVED_SECONDS_MAX:g} s of peace"
        what += f", and last sent {shown_call(last)}" if last else ""
        newer = [*chosen.values()][links_before:]
        links = Counter(shown(one.value) or "nothing" for one in newer)
        instead = ", ".join(f"{count} of {link}" for link, count in links.most_common(3))
        what += f". Links meanwhile: {instead or 'none'}"
        raise InvariantViolation(PROGRESS, None, what, calls=[last.name] if last else ())

    def _await(self, condition: Callable[[], bool]) -> None:
        """
        Run the simulation until *condition* holds, but at most for SERVED_SECONDS_MAX.

        Running out of time is no error here, because the judge reports any missing reply later.
        """
        end = self._cluster.time.now + SERVED_SECONDS_MAX
        self._cluster.run_for(POLL_SECONDS)
        while not condition() and self._cluster.time.now < end:
            self._cluster.run_for(POLL_SECONDS)

    def _is_quiet(self, connections: Sequence[Connection] = ()) -> bool:
        """
        Tell whether no more replies are due on the *connections*, by default on all connections.

        No reply counts as due for a blocking command that has a long timeout or no timeout.
        """
        copy = self._copy()
        return all(
            call.returned or copy.may_outlast_run(call)
            for connection in connections or self.record.connections
            if connection.is_open
            for call in connection.calls[-1:]
        )

    def _check_reports(self, endpoints: Sequence[Endpoint], *, has_cut: bool) -> None:
        """Check what the *endpoints*, which are servers and proxies, say about the cluster."""
        for endpoint in endpoints:
            # While a proxy moves, two servers count its subscribers for a moment.
            while any(one.may_move_within(MOVE_SECONDS) for one in self._proxies):
                self._cluster.run_for(MOVE_SECONDS)
            # Before an upgrade is finished, a server may count only its own subscribers.
            is_older = self._excuses.is_older
            expected = {} if is_older else report_of_subscribers(self.record, has_cut=has_cut)
            master = next((one.uid for one in self._cluster.live() if one.replica.lease), None)
            if master and endpoint.name not in PROXIES:
                address = self.surroundings.config.servers[master].client
                expected |= reports_of_master(address, is_master=endpoint.name == master)
            connection = self._visit(endpoint, "question", [(b"PING",), *expected])
            self._await(partial(self._is_quiet, [connection]))
            for call in connection.calls:
                if call.requests[0] in expected and not self._excuses.for_error(call):
                    check_report(call, expected)

    def _recount(self) -> None:
        """Check each server's running count of its data size by recounting (invariant I9)."""
        for server in self._cluster.live():
            snapshot = server.replica.snapshot
            if (kept := snapshot.tally()) != (counted := sized_state_of(snapshot.value)):
                wrong = (
                    f"{server.uid} has miscounted its state: {kept.bytes} bytes, or {counted.bytes}"
                )
                raise InvariantViolation(APPLIED_ONCE, server.replica.instance - 1, wrong)

    def _copy(self) -> SingleCopy:
        around = self.surroundings
        rules = CommandRules(
            machine=inner(self._cluster.machine), value_bytes_max=around.config.value_bytes_max
        )
        return SingleCopy(
            rules, WALL_CLOCKS, around.users or {}, has_usual_pages=has_usual_pages(self._plan.seed)
        )

    def judge(self) -> None:
        """Check the clients' replies. Call this outside ``surroundings.of_servers()``."""
        self._note_forgotten()
        self._excuses.retrying_proxies = {one.name for one in self._proxies if one.has_retried}
        with self.surroundings.of_judge():
            Verdict(
                record=self.record,
                history=History(self._applied, self._cluster.machine),
                copy=self._copy(),
                excuses=self._excuses,
                forgotten=self._forgotten,
            ).check()
        for connection in self.record.connections:
            check_backup(connection, self._applied.model, self._excuses)

    def transcript(self, violation: InvariantViolation | None = None) -> list[str]:
        """
        Return a heading, followed by lines that show the clients' calls and the faults.

        The calls that a *violation* blames are marked, and only those that bear on them are shown.
        The calls of :meth:`finish` are the same in every run, and most are left out.
        """
        calls, recent = self.record.calls(), self._cluster.time.now - UNDER_WAY_SECONDS
        blamed = [call for call in calls if violation and call.name in violation.calls]
        link = violation.link if violation and not blamed else None
        shown_calls = [
            call
            for call in calls
            if call.called.seconds < self._plan.seconds
            or any(is_related(call, other) for other in blamed)
            or (link and call.returned and call.called.links <= link < call.returned.links)
            or (call.returned is None and call.called.seconds > recent)
        ] or calls[-LAST_CALLS:]
        turns = [turn for proxy in self._proxies for turn in proxy.turns]
        return transcript_of(shown_calls, self._nemesis.struck, turns, blamed)

    def summary(self) -> str:
        """Say how many connections and calls the Redis clients have made."""
        connections, calls = self.record.connections, self.record.calls()
        proxied = sum(connection.route.is_proxied for connection in connections)
        scripts = sum(any(one[0].startswith(b"EVAL") for one in call.requests) for call in calls)
        return (
            f"{len(connections):,} connections, {proxied:,} of them through proxies; "
            f"{len(calls):,} calls were judged, {scripts:,} of them with scripts"
        )

    def ended(self) -> Counter[str]:
        """Return how many calls were answered or refused, or have an unknown outcome."""
        ends = Counter[str]()
        for call in self.record.calls():
            error = self._excuses.for_error(call)
            is_unknown = call.returned is None or (error or "").startswith("UNKNOWN")
            ends["unknown" if is_unknown else "refused" if error else "answered"] += 1
        return ends
