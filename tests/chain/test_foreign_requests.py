"""A request that was made for another chain, such as a copy of the cluster, is never applied."""

from harness.virtual.cluster import Cluster

LINK_OF_A_COPY = 1_800_000_000_000_000


def append(client: str, since: int) -> str:
    return f"MULTIPAXOS PROPOSE {client} 1 {since} APPEND text {client}"


def test_a_request_from_far_ahead_is_refused_by_any_server() -> None:
    """The chain could never tell whether it has applied and forgotten such a request."""
    cluster = Cluster()

    replies = [cluster.ask(append("a", LINK_OF_A_COPY), uid) for uid in cluster.servers]

    assert all("was made for another chain" in str(reply) for reply in replies), replies
    assert cluster.ask("GET text") is None


def test_a_server_takes_a_request_from_a_client_that_has_seen_later_links() -> None:
    cluster = Cluster()
    follower = cluster.followers[0]
    cluster.cut_off = {follower}
    for client in "abc":
        cluster.ask(append(client, 1))
    cluster.cut_off = set()

    cluster.ask(append("d", cluster.servers[cluster.master].replica.instance), follower)

    assert cluster.ask("GET text") == "abcd"
