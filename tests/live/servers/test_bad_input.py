"""Real servers reject malformed datagrams and requests, survive disconnects, and keep serving."""

import random
import socket
from collections.abc import Iterator

import pytest
from harness.live.cluster import UIDS, WAIT_SECONDS_MAX, LiveCluster, running_cluster

from composable_paxos import Prepare, ProposalID
from multipaxos.chain.messages import Envelope
from multipaxos.client import Refused
from multipaxos.runtime.codec import encode_envelope

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]
NESTING_DEPTH = 20_000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    directory = tmp_path_factory.mktemp("abuse")
    with running_cluster(directory, master=False, options=["--verbose"]) as cluster:
        cluster.propose("A", "first")
        yield cluster


def _encode_prepare(*, cluster: str = "live", sender: str = "B", receiver: str = "A") -> bytes:
    return encode_envelope(
        Envelope(
            cluster=cluster,
            chain_id="",
            instance=10**12,
            sender=sender,
            receiver=receiver,
            message=Prepare(proposal_id=ProposalID(10**6, sender)),
        )
    )


GARBAGE = {
    "random bytes": random.Random(7).randbytes(1000),
    "nothing": b"",
    "deep nesting": b"[" * NESTING_DEPTH + b"]" * NESTING_DEPTH,
    "deeply nested objects": b'{"a":' * 5000 + b"1" + b"}" * 5000,
    "the largest datagram": b"x" * 65_507,
    "a number without end": b'{"type":"prepare","link":' + b"9" * 60_000 + b"}",
    "not a number": b'{"type":"prepare","link":NaN}',
    "an unknown type": _encode_prepare().replace(b'"prepare"', b'"prepair"'),
    "an unknown field": _encode_prepare()[:-1] + b',"extra":1}',
    "a wrong cluster": _encode_prepare(cluster="other"),
    "a wrong sender": _encode_prepare(sender="Z"),
    "a sender's wrong address": _encode_prepare(sender="B"),
    "itself as the sender": _encode_prepare(sender="A"),
    "another receiver": _encode_prepare(receiver="C"),
    "a lone surrogate": _encode_prepare().replace(b'"live"', b'"\\ud800"'),
}


def count_logged_drops(cluster: LiveCluster) -> int:
    """Return how many dropped datagrams A's output has reported so far."""
    return sum("dropped traffic" in line for line in cluster.processes["A"].lines)


def test_garbage_datagrams_are_counted_and_change_nothing(cluster: LiveCluster) -> None:
    peer = cluster.config.servers["A"].peer
    before = cluster.status("A")
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        for garbage in GARBAGE.values():
            sender.sendto(garbage, (peer.host, peer.port))

    expected = before["refused_datagrams"] + len(GARBAGE)
    cluster.wait_for_status("A", lambda status: status["refused_datagrams"] == expected)

    after = cluster.status("A")
    assert after["link"] == before["link"]  # The chain has not advanced.
    cluster.wait_for_status("A", lambda _: count_logged_drops(cluster) >= len(GARBAGE))
    cluster.propose("A", "after the garbage")
    assert {cluster.get(uid) for uid in UIDS} == {"after the garbage"}


def test_a_flood_of_garbage_does_not_stop_writes(cluster: LiveCluster) -> None:
    rng = random.Random(11)
    peer = cluster.config.servers["B"].peer
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        for number in range(10):
            for _ in range(200):
                sender.sendto(rng.randbytes(rng.randrange(200)), (peer.host, peer.port))
            cluster.propose("B", f"flood {number}")

    assert cluster.get("B") == "flood 9"


def test_too_large_value_is_refused(cluster: LiveCluster) -> None:
    limit = cluster.config.value_bytes_max
    with cluster.client("A") as client:
        refused = client.propose("v" * (limit + 1), timeout_seconds=WAIT_SECONDS_MAX)
        assert isinstance(refused, Refused)
        assert f"{limit + 1} bytes" in refused.reason
        assert str(limit) in refused.reason

    assert cluster.propose("A", "small")


def test_control_characters_are_stored_unchanged_and_logged_escaped(cluster: LiveCluster) -> None:
    value = "\x1b[2J\r\n\u202e[red]\U0001f600"
    link = cluster.propose("A", value).link

    assert cluster.get("B") == value
    cluster.wait_for_status(
        "A", lambda _: any(f"link {link} = " in line for line in cluster.processes["A"].lines)
    )
    printed = next(line for line in cluster.processes["A"].lines if f"link {link} = " in line)
    assert r'"\x1b[2J\r\n\u202e[red]' in printed


@pytest.mark.parametrize(
    "request_bytes",
    [
        b"*2\r\n$3\r\nSET\r\n$5\r\nhal",
        b"*3\r\n$3\r\nSET\r\n$0\r\n\r\n$5\r\nwhole\r\n",
        b"*6\r\n$10\r\nMULTIPAXOS\r\n$7\r\nPROPOSE\r\n$1\r\nc\r\n$1\r\n1\r\n$1\r\n0\r\n$3\r\nGET\r\n"
        * 50,
        b"*1000000000\r\n$1\r\n",
        b"GET / HTTP/1.1\r\n\r\n",
        b"\x00" * 5000,
    ],
    ids=["half a request", "a whole one", "many", "huge count", "HTTP", "zeros"],
)
def test_a_vanishing_client_does_not_affect_others(
    cluster: LiveCluster, request_bytes: bytes
) -> None:
    address = cluster.config.servers["A"].client
    for _ in range(3):
        with socket.create_connection((address.host, address.port)) as connection:
            connection.sendall(request_bytes)

    assert cluster.propose("A", "still here").link > 0
    assert cluster.get("A") == "still here"


def test_protocol_error_closes_only_its_connection(cluster: LiveCluster) -> None:
    address = cluster.config.servers["A"].client
    with cluster.client("A") as other:
        other.status()
        with socket.create_connection((address.host, address.port), timeout=60) as connection:
            connection.sendall(b"*1\r\n:1\r\n")
            received = b""
            while chunk := connection.recv(1000):
                received += chunk

        assert received == b"-ERR Protocol error: expected '$', got ':'\r\n"
        assert other.status()["uid"] == "A"


def test_an_unknown_command_is_refused(cluster: LiveCluster) -> None:
    with cluster.client("A") as client:
        outcome = client.execute("NONSENSE")

    assert isinstance(outcome, Refused)
    assert outcome.reason.startswith("ERR unknown command 'NONSENSE'")
