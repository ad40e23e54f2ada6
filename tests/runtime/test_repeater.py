"""With one server of three down, a lost datagram costs a few round trips instead of a second."""

from collections import Counter

import pytest
from harness.virtual.cluster import Cluster

from multipaxos.runtime.codec.envelopes import decode_envelope
from multipaxos.runtime.peers.repeater import Repeater

LONG_VALUE = "x" * 2000


class DatagramCluster(Cluster):
    """Messages pass through the real messengers. The test names the kinds that are lost."""

    def __init__(self, hop_seconds=0.001):
        self.hop_seconds = hop_seconds
        self.losses = Counter()
        self.repeated = Counter()
        super().__init__()
        self.stop(self.followers[1])
        self.follower = self.followers[0]
        self.run(3)

    def _connect_to_network(self, server):
        messenger = server.messenger
        messenger.address_book.destinations = lambda uid: [self._address_of(uid)]
        messenger.udp.send = self._send_datagram

        def count_and_repeat(payload, envelope):
            if envelope.receiver in self.servers:
                self.repeated[type(envelope.message).__name__] += 1
            messenger.repeat(payload, envelope)

        server._repeater = Repeater(server.replica, server.clock, count_and_repeat)  # noqa: SLF001
        messenger.on_repeatable = server._repeater.add  # noqa: SLF001

    def _send_datagram(self, datagram, receiver, _address):
        envelope = decode_envelope(datagram)
        kind = type(envelope.message).__name__
        if receiver not in self.servers:
            return
        if self.losses[kind]:
            self.losses[kind] -= 1
        else:
            self.reactor.callLater(self.hop_seconds, self._deliver_datagram, datagram, envelope)

    def _deliver_datagram(self, datagram, envelope):
        if server := self.servers.get(envelope.receiver):
            server.messenger.address_book.accepts_known_source = lambda *_: True
            server.messenger.receive([(datagram, self._address_of(envelope.sender))])

    def _address_of(self, uid):
        address = self.config.server(uid).peer
        return address.host, address.port

    def seconds_for(self, command, uid):
        began_at = self.reactor.seconds()
        self.ask(command, uid)
        return self.reactor.seconds() - began_at

    def warm_up(self):
        for _ in range(40):
            self.ask("SET k v", self.master)
            self.ask("SET k v", self.follower)
        self.run(0.2)


@pytest.mark.parametrize(
    "role, command, lost",
    [
        ("master", "INCR n", ["Accept"]),
        ("master", "INCR n", ["Accepted"]),
        ("master", "INCR n", ["Accept", "Accepted"]),
        ("follower", "INCR n", ["Forward"]),
        ("follower", "INCR n", ["Accept"]),
        ("follower", "INCR n", ["Accepted", "Accepted"]),
        ("follower", "GET k", ["Vouch"]),
        ("follower", "GET k", ["Answered"]),
        ("master", "GET k", ["AskVouch"]),
        ("master", "GET k", ["Vouch"]),
    ],
)
def test_a_lost_datagram_delays_a_request_briefly(role, command, lost):
    cluster = DatagramCluster()
    cluster.warm_up()
    cluster.losses.update(lost)

    seconds = cluster.seconds_for(command, getattr(cluster, role))

    assert cluster.losses.total() == 0
    assert seconds < 0.1
    assert cluster.ask("GET n") == ("1" if command == "INCR n" else None)


def test_a_lost_reply_to_a_long_proposal_delays_a_write_briefly():
    cluster = DatagramCluster()
    cluster.warm_up()
    cluster.losses["Accepted"] = 1

    seconds = cluster.seconds_for(f"SET k {LONG_VALUE}", cluster.master)

    assert cluster.losses.total() == 0
    assert seconds < 0.1


def test_a_follower_does_not_repeat_a_long_write():
    cluster = DatagramCluster()
    cluster.warm_up()
    cluster.losses["Accepted"] = 1000
    cluster.repeated.clear()

    cluster.connect(cluster.follower, f"SET k {LONG_VALUE}")
    cluster.run(0.4)

    assert cluster.repeated["Forward"] == 0


def test_a_lost_renewal_does_not_end_the_lease():
    cluster = DatagramCluster()
    cluster.warm_up()
    master = cluster.servers[cluster.master].replica
    cluster.losses["RenewLease"] = 1

    for _ in range(200):
        cluster.run(0.01)
        assert master.lease is not None
    assert cluster.losses.total() == 0


@pytest.mark.parametrize("hop_seconds", [0.001, 0.025, 0.075])
def test_nothing_is_repeated_without_a_loss(hop_seconds):
    cluster = DatagramCluster(hop_seconds)
    cluster.warm_up()
    cluster.repeated.clear()

    for _ in range(20):
        cluster.ask("SET k v", cluster.follower)
        cluster.run(0.3)

    assert not cluster.repeated


def test_a_request_is_repeated_only_twice():
    cluster = DatagramCluster()
    cluster.warm_up()
    cluster.losses["Accepted"] = 1000
    cluster.repeated.clear()

    cluster.connect(cluster.master, "SET k v")
    cluster.run(0.4)

    assert cluster.repeated["Accept"] == 2
