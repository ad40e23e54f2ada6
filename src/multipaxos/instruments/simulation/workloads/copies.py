"""Simulated processes that keep local copies of a cache, and write to it through any server."""

from functools import partial
from random import Random

from multipaxos.chain.effects import CopyReport
from multipaxos.chain.links import Chosen
from multipaxos.instruments.invariants.copies import CopyChecker
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.servers.calls import ClientCall
from multipaxos.instruments.simulation.servers.server import SimulatedServer
from multipaxos.machines.keyspace.copy_rule import switch_on_command
from multipaxos.machines.keyspace.databases import append_database, qualify_key
from multipaxos.speed.local_copies import RENEWAL_SECONDS, LocalCopies

DATABASE = 15
KEYS = ("a", "b")
MEAN_WRITE_INTERVAL_SECONDS = 0.15
RETRY_PROBABILITY = 0.3
"""How often a write is also sent to a second server, which may answer it from its sessions."""


class CopyWorkload:
    """Makes every server of *cluster* a holder, and checks its reports against the answers."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self._cluster = cluster
        self._rng = Random(f"{cluster.seed}/copies")
        self.checker = CopyChecker({uid: each.clock.peek for uid, each in cluster.servers.items()})
        cluster.on_copy_report = self._check_report

    def start(self, seconds: float) -> None:
        """Write during the next *seconds*, and renew the leases for ever."""
        time = self._cluster.time
        for server in self._cluster.servers.values():
            time.call_later(self._rng.uniform(0, RENEWAL_SECONDS), partial(self._renew, server))
        at = time.now
        end = at + seconds
        while (at := at + self._rng.expovariate(1 / MEAN_WRITE_INTERVAL_SECONDS)) < end:
            time.call_at(at, self._write)

    def _renew(self, server: SimulatedServer) -> None:
        self._cluster.time.call_later(RENEWAL_SECONDS, partial(self._renew, server))
        driver = server.driver
        if driver and isinstance(driver.replica, LocalCopies) and not server.gate.is_paused:
            server.gate.run(partial(driver.run, driver.replica.request_copy_leases))

    def _write(self) -> None:
        cluster = self._cluster
        uid = self._rng.choice(cluster.uids)
        if not cluster.servers[uid].up:
            return
        client = f"cache-{len(cluster.calls)}"
        replica = cluster.servers[uid].replica
        if isinstance(replica, LocalCopies) and not replica.copied_databases:
            cluster.submit(uid, switch_on_command(DATABASE), client=client)
            return
        key = self._rng.choice(KEYS)
        command = append_database(("SET", key, client), DATABASE)
        call = cluster.open_call(client, 1, command, on_return=lambda: None)
        call.on_return = partial(self._check_answer, call, qualify_key(DATABASE, key))
        if self._rng.random() < RETRY_PROBABILITY:
            retry = partial(cluster.retry, call, self._rng.choice(cluster.uids))
            cluster.time.call_later(self._rng.uniform(0, 0.3), retry)
        cluster.retry(call, uid)

    def _check_report(self, server: SimulatedServer, report: CopyReport) -> None:
        self.checker.reported(server.replica, report)

    def _check_answer(self, call: ClientCall, key: str) -> None:
        if isinstance(call.outcome, Chosen) and call.outcome.result is True and call.chain:
            self.checker.answered(key, chain_id=call.chain.name, link=call.outcome.link)
