"""Tests that CLIENT KILL closes the matching connections without losing a reply."""

import pytest
from harness.virtual.cluster import Cluster


@pytest.mark.parametrize(
    "filters, still_open",
    [
        ("TYPE pubsub", [False, True, True]),
        ("type normal", [True, False, True]),
        ("ID 2", [True, False, True]),
        ("ID 2 TYPE pubsub", [True, True, True]),
        ("USER other", [True, True, True]),
        ("USER default SKIPME no", [False, False, False]),
    ],
)
def test_client_kill_closes_the_connections_that_match_all_filters(
    cluster: Cluster, filters: str, still_open: list[bool]
) -> None:
    commands = ("SUBSCRIBE news", "BLPOP q 0", "PING")
    clients = [cluster.connect("A", command) for command in commands]
    cluster.run()

    clients[-1].send(("CLIENT", "KILL", *filters.split()))
    cluster.run()

    assert [client.transport.is_open() for client in clients] == still_open
    assert clients[-1].read()[-1] == still_open.count(False)


def test_a_pop_in_flight_is_answered_before_its_connection_closes(cluster: Cluster) -> None:
    """Closing the connection first would lose the popped element."""
    cluster.ask("RPUSH q task")
    uid = cluster.followers[0]
    worker = cluster.connect(uid, "LPOP q")
    address = worker.connection.request_input.client_state.peer_address

    assert cluster.ask(f"CLIENT KILL {address}", uid) == "OK"
    cluster.run()

    assert (worker.read(), worker.transport.is_open()) == (["task"], False)


def test_invalid_filters_close_no_connection(cluster: Cluster) -> None:
    client = cluster.connect("A")
    errors = {
        "nowhere:1": "No such client",
        "ID 0": "client-id should be greater than 0",
        "TYPE odd": "Unknown client type 'odd'",
        **dict.fromkeys(("ID 1 TYPE", "SKIPME perhaps", "COLOUR red"), "syntax error"),
    }

    for filters, error in errors.items():
        assert cluster.ask(f"CLIENT KILL {filters}", "A") == f"-ERR {error}"
    cluster.run()

    assert client.transport.is_open()
