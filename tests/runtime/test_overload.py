"""Servers on a thin link keep serving a crowd that offers them more than they can take."""

from collections import defaultdict
from functools import partial
from itertools import count

import pytest
from harness.virtual.cluster import Cluster
from harness.virtual.proxy import ProxyHarness

from multipaxos.chain.outcomes import OVERLOADED
from multipaxos.machines.pipelines import pack_transaction
from multipaxos.runtime.codec import encode_envelope
from multipaxos.runtime.peers.frames import UNFRAGMENTED_BYTES

BYTES_PER_SECOND = 250_000
ROUTER_QUEUE_SECONDS = 0.1
VALUE = "x" * 2000
WRITES_PER_SECOND_MAX = 115
CAPACITIES = {"proxy": WRITES_PER_SECOND_MAX, "follower": WRITES_PER_SECOND_MAX // 2}
"""A proxy writes at the master. A follower's writes travel to the master, and then back."""
PATIENCE_SECONDS = 2


class ThinCluster(Cluster):
    """Each server receives BYTES_PER_SECOND from its peers."""

    hop_seconds = 0.0001

    def __init__(self):
        self._busy_until = defaultdict(float)
        self._numbers = count()
        self.successes = []
        """When each successful write began."""
        super().__init__()

    def send(self, envelope):
        if self.cut_off.intersection((envelope.sender, envelope.receiver)):
            return
        now = self.reactor.seconds()
        begins_at = max(now, self._busy_until[envelope.receiver])
        size = len(encode_envelope(envelope))
        arrives_at = self._busy_until[envelope.receiver] = begins_at + size / BYTES_PER_SECOND
        if size <= UNFRAGMENTED_BYTES:
            # A datagram waits in the router's short queue, but not in the buffer of a TCP socket.
            arrives_at = min(arrives_at, now + ROUTER_QUEUE_SECONDS)
        self.reactor.callLater(arrives_at - now + self.hop_seconds, self._deliver, envelope)

    def propose(self, uid, *command, name=None):
        """Send *command* as a new store would, or as the first request of the store *name*."""
        client = self.connect(uid)
        since = self.servers[uid].replica.instance
        name = name or f"store-{next(self._numbers)}"
        client.send(("MULTIPAXOS", "PROPOSE", name, 1, since, *command))
        return client

    def offer(self, uid, *, load, seconds):
        """Begin writes at *load* times the capacity. Return how many of them were begun."""
        total = int(seconds * load * WRITES_PER_SECOND_MAX)
        for _ in range(total):
            client = self.propose(uid, "SET", "k", VALUE)
            self.reactor.callLater(PATIENCE_SECONDS, self.leave, client, self.reactor.seconds())
            self.run(seconds / total)
        return total

    def leave(self, client, began_at):
        if is_answered(client):
            self.successes.append(began_at)
        client.disconnect()


def is_answered(client):
    return any(not str(reply).startswith("-") for reply in client.read())


@pytest.mark.slow
def test_twice_the_capacity_keeps_the_link_busy_with_writes_that_succeed():
    cluster = ThinCluster()
    master = cluster.master
    cluster.offer(master, load=2, seconds=4)
    began_at = cluster.reactor.seconds()

    cluster.offer(master, load=2, seconds=4)
    ended_at = cluster.reactor.seconds()
    cluster.offer(master, load=0.5, seconds=5)

    succeeded = sum(began_at <= at < ended_at for at in cluster.successes)
    assert succeeded >= 0.8 * 4 * WRITES_PER_SECOND_MAX
    assert cluster.master == master
    client = cluster.propose(master, "SET", "k", VALUE)
    cluster.run(0.5)
    assert is_answered(client)


def backlog(cluster):
    """Send the master five seconds' worth of writes, and return their clients."""
    return [cluster.propose(cluster.master, "SET", f"k{number}", VALUE) for number in range(600)]


def test_a_write_that_is_held_back_is_dropped_when_its_client_leaves():
    cluster = ThinCluster()
    clients = backlog(cluster)
    cluster.run(0.1)

    for client in clients:
        client.disconnect()
    cluster.run(6)

    assert 0 < cluster.ask("DBSIZE") < 200


def test_a_working_server_tells_a_store_to_send_its_write_again():
    cluster = ThinCluster()
    clients = backlog(cluster)

    cluster.run(3)

    replies = [str(reply) for client in clients for reply in client.read()]
    refusals = [reply for reply in replies if reply.startswith("-")]
    assert len(replies) == len(clients)
    assert set(refusals) == {f"-REFUSED {OVERLOADED.reason}"}
    assert cluster.ask("DBSIZE") == len(clients) - len(refusals)


def test_a_server_that_is_cut_off_stays_silent_so_that_stores_leave_it():
    cluster = ThinCluster()
    master = cluster.master
    cluster.cut_off.add(master)
    clients = [cluster.propose(master, "SET", "k", VALUE) for _ in range(600)]

    cluster.run(3)

    assert not any(client.read() for client in clients)


def test_a_retry_whose_result_is_known_does_not_wait_for_the_backlog():
    cluster = ThinCluster()
    cluster.propose(cluster.master, "INCR", "n", name="retrying")
    cluster.run(0.1)
    backlog(cluster)

    client = cluster.propose(cluster.master, "INCR", "n", name="retrying")
    cluster.run(0.01)

    assert is_answered(client)


@pytest.mark.slow
def test_a_lease_renewal_does_not_wait_for_the_backlog():
    cluster = ThinCluster()
    cluster.ask("SET lock me PX 10000")
    clients = backlog(cluster)
    renewal = pack_transaction({"lock": "me"}, [("PEXPIRE", "lock", "10000", "GT")])

    client = cluster.propose(cluster.master, *renewal)
    for _ in range(300):  # In an overload, these would overtake any other request.
        cluster.propose(cluster.master, "SET", "k", VALUE)
    cluster.run(1.5)

    assert is_answered(client)
    assert not is_answered(clients[300])


def redis_writers(cluster, entrance, *, seconds, patience_seconds=None):
    """Let Redis clients offer twice the capacity at a proxy or a follower. Return them."""
    if entrance == "proxy":
        connect = ProxyHarness(cluster).connect
    else:
        connect = partial(cluster.connect, cluster.followers[0])
    cluster.run(1)
    clients = []
    for number in range(2 * WRITES_PER_SECOND_MAX * seconds):
        clients.append(connect())
        clients[-1].send(("SET", f"k{number}", VALUE))
        if patience_seconds:
            now = cluster.reactor.seconds()
            cluster.reactor.callLater(patience_seconds, cluster.leave, clients[-1], now)
        cluster.run(1 / 2 / WRITES_PER_SECOND_MAX)
    return clients


@pytest.mark.sampled(every=2)
@pytest.mark.slow
@pytest.mark.parametrize("entrance", CAPACITIES)
def test_the_redis_clients_that_still_wait_are_served(entrance):
    cluster = ThinCluster()

    redis_writers(cluster, entrance, seconds=14, patience_seconds=4.9)
    ended_at = cluster.reactor.seconds()
    cluster.run(5)

    late_successes = [at for at in cluster.successes if at > ended_at - 7]
    assert len(late_successes) >= 0.8 * 7 * CAPACITIES[entrance]


@pytest.mark.slow
@pytest.mark.parametrize("entrance", CAPACITIES)
def test_no_redis_client_starves_if_it_waits_for_ever(entrance):
    cluster = ThinCluster()

    clients = redis_writers(cluster, entrance, seconds=14)

    assert all(map(is_answered, clients[: 8 * CAPACITIES[entrance]]))
