"""Blocking pops: each element goes to exactly one client, and never to a disconnected client."""

from collections import Counter
from pathlib import Path
from random import Random
from typing import Any

import pytest
from click.testing import CliRunner
from harness.virtual.clients import Client
from harness.virtual.cluster import Cluster

from multipaxos.chain.links import updates_in
from multipaxos.cli import main
from multipaxos.front_end.port.idle_timeout import ANSWER_SECONDS_MAX
from multipaxos.runtime.serving import waiters
from multipaxos.runtime.serving.waiters import POPS_IN_FLIGHT_MAX

POPS = {
    "BLPOP none q 0": ("RPUSH q a b c", ["q", "a"]),
    "BRPOP q none 0": ("RPUSH q a b c", ["q", "c"]),
    "BLMOVE q to LEFT RIGHT 0": ("RPUSH q a b c", "a"),
    "BRPOPLPUSH q to 0": ("RPUSH q a b c", "c"),
    "BLMPOP 0 2 none q RIGHT COUNT 2": ("RPUSH q a b c", ["q", ["c", "b"]]),
    "BZPOPMIN none q 0": ("ZADD q 1 a 2.5 b", ["q", "a", "1"]),
    "BZPOPMAX q 0": ("ZADD q 1 a 2.5 b", ["q", "b", "2.5"]),
    "BZMPOP 0 1 q MIN COUNT 2": ("ZADD q 1 a 2.5 b", ["q", [["a", "1"], ["b", "2.5"]]]),
}
"""Each blocking pop, with a push and what it then returns."""
MOVES = [pop for pop in POPS if " to " in pop]


def connect_blocked_client(cluster: Cluster, uid: str, *commands: str) -> Client:
    client = cluster.connect(uid, *commands)
    cluster.run()
    assert client.read() == []
    return client


def queue_contents(cluster: Cluster, push: str) -> Any:
    return cluster.ask("LRANGE q 0 -1" if "PUSH" in push else "ZRANGE q 0 -1 WITHSCORES")


def has_queued_pop(cluster: Cluster, uid: str) -> bool:
    """Return whether server *uid* has queued a blocking pop (B...) for consensus."""
    queued_updates = cluster.servers[uid].replica.queue.values()
    return any(update.command[0][0] == "B" for update in queued_updates)


# ------------------------------------------------------------------------------------------ waking


@pytest.mark.parametrize("pop", POPS)
def test_a_push_at_one_server_ends_the_wait_at_another(cluster: Cluster, pop: str) -> None:
    client = connect_blocked_client(cluster, "B", pop, "PING")
    push, expected = POPS[pop]

    cluster.ask(push, "C")
    cluster.run()

    assert client.read() == [expected, "PONG"]


@pytest.mark.parametrize(
    "commands",
    [
        ["RPUSH other x", "RENAME other q"],
        ["RPUSH other x", "COPY other q"],
        ["RPUSH other x", "LMOVE other q LEFT LEFT"],
        ["BLMOVE other q LEFT LEFT 0", "RPUSH other x"],
        ["MULTI\nRPUSH q gone\nDEL q\nRPUSH q x\nEXEC"],
        ["EVAL redis.call('RPUSH','q','x') 0"],
        ["SET q text PX 150", "ZADD z 1 a", "RPUSH q x"],
        ["ZADD q 1 a", "FLUSHALL", "RPUSH q x"],
    ],
    ids=lambda commands: commands[-1].split()[0] + str(len(commands)),
)
def test_any_command_that_adds_an_element_wakes_a_waiter(
    cluster: Cluster, commands: list[str]
) -> None:
    client = connect_blocked_client(cluster, "B", "BLPOP q 0")

    for lines in commands:
        cluster.connect("C", *lines.splitlines())
        cluster.run()

    assert client.read() == [["q", "x"]]


def test_a_snapshot_wakes_waiters(cluster: Cluster) -> None:
    lagging = cluster.followers[0]
    client = connect_blocked_client(cluster, lagging, "BLPOP q 0")
    cluster.cut_off.add(lagging)
    cluster.ask("RPUSH q x")
    cluster.ask("SET k v")
    cluster.discard_recent_links()

    cluster.cut_off.clear()
    cluster.run(3)

    assert client.read() == [["q", "x"]]
    assert len(cluster.links[lagging]) < len(cluster.links[cluster.master])


def test_the_waiters_of_a_server_are_served_in_order(cluster: Cluster) -> None:
    """A waiter that loses an element to another server keeps its queue position."""
    first, second = (
        connect_blocked_client(cluster, cluster.followers[0], "BLPOP q 0") for _ in range(2)
    )
    competitor = connect_blocked_client(cluster, cluster.master, "BLPOP q 0")

    for push in ("RPUSH q a", "RPUSH q b c"):
        cluster.ask(push)
        cluster.run()

    replies = [client.read() for client in (competitor, first, second)]
    assert replies == [[["q", element]] for element in "abc"]


def test_a_waiter_with_a_large_count_is_not_overtaken(cluster: Cluster) -> None:
    """Admission control treats the first pop as costly, and the second as cheap."""
    first, second = (
        connect_blocked_client(cluster, "B", f"BZMPOP 0 1 q MAX COUNT {count}") for count in (50, 1)
    )

    cluster.ask("ZADD q " + " ".join(f"{score} m{score}" for score in range(51)))
    cluster.run()

    assert (len(first.read()[0][1]), second.read()) == (50, [["q", [["m0", "0"]]]])


def test_a_waiter_on_two_keys_leaves_the_second_key_to_the_next_waiter(cluster: Cluster) -> None:
    both = connect_blocked_client(cluster, "A", "BLPOP a b 0")
    second_only = connect_blocked_client(cluster, "A", "BLPOP b 0")

    cluster.connect("B", "MULTI", "RPUSH a 1", "RPUSH b 2", "EXEC")
    cluster.run()

    assert (both.read(), second_only.read()) == ([["a", "1"]], [["b", "2"]])


def test_an_error_ends_one_wait_and_takes_nothing(cluster: Cluster) -> None:
    cluster.ask("SET text x")
    mover = connect_blocked_client(cluster, "B", "BRPOPLPUSH q text 0")
    next_waiter = connect_blocked_client(cluster, "B", "BLPOP q 0")

    assert cluster.ask("BLPOP q text 0", "C").startswith("-WRONGTYPE")
    cluster.ask("RPUSH q x")
    cluster.run()

    assert mover.read()[0].startswith("-WRONGTYPE")
    assert next_waiter.read() == [["q", "x"]]


def test_nothing_blocks_in_a_transaction_or_a_script(cluster: Cluster) -> None:
    client = cluster.connect("B")

    replies = client.ask_all(("MULTI",), *(tuple(pop.split()) for pop in POPS), ("EXEC",))

    assert replies[-1] == [None] * len(POPS)
    assert client.ask("EVAL", "return redis.call('BLPOP', 'q', 0) == false", "0") == 1


# ------------------------------------------------------------------------------------------- costs


@pytest.mark.slow
@pytest.mark.parametrize("uids, pops", [("B", 1), ("ABC", 3)])
def test_a_push_costs_one_pop_for_each_server_with_waiters(
    cluster: Cluster, uids: str, pops: int
) -> None:
    clients = [cluster.connect(uids[index % len(uids)], "BLPOP q 5") for index in range(1000)]
    cluster.run(1)
    assert cluster.applied_commands() == []

    cluster.ask("RPUSH q x")
    cluster.run(5)

    assert cluster.applied_commands() == ["RPUSH", *["BLPOP"] * pops]
    assert Counter(repr(client.read()) for client in clients) == {"[['q', 'x']]": 1, "[None]": 999}


def test_many_elements_go_to_many_waiters_in_order(cluster: Cluster) -> None:
    numbers = [*map(str, range(2 * POPS_IN_FLIGHT_MAX + 1))]
    clients = [cluster.connect(cluster.followers[0], "BLPOP q 0") for _ in numbers]

    cluster.ask(f"RPUSH q {' '.join(numbers)}")
    cluster.run()

    assert [client.read() for client in clients] == [[["q", number]] for number in numbers]


def test_pops_with_many_keys_are_spread_over_links(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A single link with all these keys would stall every server while it is applied."""
    monkeypatch.setattr(waiters, "KEYS_IN_FLIGHT_MAX", 6)
    clients = [connect_blocked_client(cluster, cluster.master, "BLPOP a b q 0") for _ in range(8)]

    cluster.ask("RPUSH q 0 1 2 3 4 5 6 7")
    cluster.run()

    assert [client.read() for client in clients] == [[["q", number]] for number in "01234567"]
    assert max(len(list(updates_in(link))) for link in cluster.links[cluster.master]) <= 2


# ---------------------------------------------------------------------------------------- timeouts


@pytest.mark.parametrize("version, nil", [("2", b"*-1\r\n"), ("3", b"_\r\n")])
def test_the_timeout_gives_a_null_array(cluster: Cluster, version: str, nil: bytes) -> None:
    client = cluster.connect("B")
    client.ask("HELLO", version)

    client.send(("BRPOPLPUSH", "q", "to", "0.25"))
    cluster.run(0.249)
    assert client.transport.take() == b""
    cluster.run(0.002)

    assert client.transport.take() == nil


@pytest.mark.slow
def test_waiters_and_subscribers_are_exempt_from_the_request_timeout(tmp_path: Path) -> None:
    with Cluster(tmp_path, has_master=False) as cluster:
        links = len(cluster.links["B"])
        client = connect_blocked_client(cluster, "B", "BLPOP q 0")
        subscriber = cluster.connect("B", "SUBSCRIBE news")

        cluster.run(ANSWER_SECONDS_MAX + 1)
        assert len(cluster.links["B"]) == links
        cluster.ask("RPUSH q x")
        cluster.run()

        assert client.read() == [["q", "x"]]
        assert subscriber.transport.is_open()


@pytest.mark.parametrize("has_master", [True, False])
def test_a_server_that_lags_does_not_answer_nil(tmp_path: Path, has_master: bool) -> None:
    with Cluster(tmp_path, has_master=has_master) as cluster:
        lagging = cluster.followers[-1]
        cluster.cut_off.add(lagging)
        cluster.ask("RPUSH q x")

        client = connect_blocked_client(cluster, lagging, "BLPOP q 0.01")
        cluster.cut_off.clear()
        cluster.run(3)

        assert client.read() == [["q", "x"]]


@pytest.mark.parametrize("has_master", [True, False])
def test_a_server_that_is_cut_off_answers_waiters_with_clusterdown(
    tmp_path: Path, has_master: bool
) -> None:
    with Cluster(tmp_path, has_master=has_master) as cluster:
        early = connect_blocked_client(cluster, "B", "BLPOP q 0")

        cluster.cut_off.add("B")
        cluster.run(15)

        assert early.read()[0].startswith("-CLUSTERDOWN")
        assert cluster.ask("BLPOP q 1", "B").startswith("-CLUSTERDOWN")


def test_a_server_that_was_removed_ends_all_waits(cluster: Cluster) -> None:
    """A removed server still receives messages from its peers, but learns no more links."""
    removed = cluster.followers[0]
    waiter = connect_blocked_client(cluster, removed, "BLPOP q 0")
    subscriber = cluster.connect(removed, "SUBSCRIBE a")

    # 0 is the expected version of the cluster's configuration.
    cluster.ask(f"MULTIPAXOS MEMBERS REMOVE 0 {removed}")
    cluster.run(10)

    assert waiter.read()[0].startswith("-CLUSTERDOWN")
    assert not subscriber.transport.is_open()


def test_a_pop_whose_outcome_is_unknown_outlasts_its_timeout(cluster: Cluster) -> None:
    follower = cluster.followers[0]
    cluster.ask("RPUSH q a b")
    cluster.run()
    cluster.cannot_receive.add(follower)

    client = connect_blocked_client(cluster, follower, "BLPOP q 0.01")
    cluster.run(3)
    assert client.read() == []
    cluster.cannot_receive.clear()
    cluster.run(3)

    assert client.read() == [["q", "a"]]
    assert cluster.ask("LRANGE q 0 -1") == ["b"]


@pytest.mark.parametrize("pop", ["BRPOP q 1", "RPOP q", "MULTI\nGET k\nLMOVE q to LEFT LEFT\nEXEC"])
def test_a_popped_element_reaches_its_client_after_a_snapshot_catch_up(
    cluster: Cluster, pop: str
) -> None:
    """Snapshots retain each client's last result, with a higher size limit for pops."""
    follower, task = cluster.followers[0], "x" * 10_000
    cluster.ask(f"RPUSH q {task} {task}")
    cluster.run()
    cluster.cannot_receive.add(follower)
    clients = [cluster.connect(follower, *pop.splitlines()) for _ in range(2)]
    cluster.run()
    cluster.ask("SET k v")
    cluster.discard_recent_links()

    cluster.cannot_receive.clear()
    cluster.run(3)

    assert [repr(client.read()).count(task) for client in clients] == [1, 1]
    assert len(cluster.links[follower]) < len(cluster.links[cluster.master])


@pytest.mark.parametrize(
    "task, is_kept", [("x" * 16_000, True), ("\1" * 3000, False)], ids=["plain", "escaped"]
)
def test_a_retry_gets_what_it_has_popped(cluster: Cluster, task: str, is_kept: bool) -> None:
    """The result is retained only if its encoded size is within the limit."""
    cluster.ask(f"ZADD z 1 {task}")

    first, again = (cluster.ask("MULTIPAXOS PROPOSE c 1 0 ZPOPMIN z") for _ in range(2))

    assert (again == first) is is_kept


def test_a_wait_survives_a_failover(cluster: Cluster) -> None:
    clients = [connect_blocked_client(cluster, uid, "BLPOP q 0") for uid in cluster.followers]

    cluster.cut_off.add(cluster.master)
    cluster.run(20)
    cluster.ask("RPUSH q a b")
    cluster.run()

    assert sorted(client.read() for client in clients) == [[["q", "a"]], [["q", "b"]]]


@pytest.mark.parametrize(
    "push, pop",
    [("RPUSH q x", "LPOP q"), ("RPUSH q x", "BLPOP q 0"), ("SET q x", "GETDEL q")],
)
def test_popping_what_was_pushed_after_watch_aborts_exec(
    cluster: Cluster, push: str, pop: str
) -> None:
    """The key is missing again, as it was at WATCH, but the client has seen it exist."""
    client = cluster.connect("B")
    client.ask("WATCH", "q")
    cluster.ask(push)

    assert "x" in client.ask(*pop.split())
    assert client.ask_all(("MULTI",), ("SET", "done", "1"), ("EXEC",))[-1] is None


@pytest.mark.parametrize("pop", ["LPOP q", "BLPOP q 0.1"])
def test_a_pop_that_finds_nothing_keeps_the_watch(cluster: Cluster, pop: str) -> None:
    client = cluster.connect("B")
    client.ask("WATCH", "q")

    assert client.ask(*pop.split()) is None
    assert client.ask_all(("MULTI",), ("SET", "done", "1"), ("EXEC",))[-1] == ["OK"]


# ----------------------------------------------------------------------------------- disconnecting


def test_a_waiter_that_has_disconnected_pops_nothing(cluster: Cluster) -> None:
    disconnected = connect_blocked_client(cluster, "B", "BLPOP q 0")
    connected = connect_blocked_client(cluster, "B", "BLPOP q 0")
    pipelining = cluster.connect("B", "RPUSH q a b", "BLPOP q 0")

    disconnected.half_close()
    pipelining.half_close()
    cluster.run()

    assert (disconnected.read(), pipelining.read(), connected.read()) == ([], [2], [["q", "a"]])
    assert cluster.applied_commands() == ["RPUSH", "BLPOP"]


@pytest.mark.parametrize("at_master", [False, True])
def test_a_pop_that_waits_for_a_new_master_is_withdrawn(cluster: Cluster, at_master: bool) -> None:
    old = cluster.master
    server_uid = old if at_master else cluster.followers[0]
    cluster.ask("RPUSH q x")
    cluster.run()
    client = cluster.connect(server_uid, "BLMOVE q to LEFT LEFT 0")
    if not at_master:
        cluster.run_until(lambda: has_queued_pop(cluster, server_uid))
    cluster.cut_off.add(old)
    cluster.run()
    assert has_queued_pop(cluster, old)

    client.half_close()
    cluster.run(10)
    cluster.cut_off.clear()
    cluster.run(10)

    assert cluster.ask("LRANGE q 0 -1") == ["x"]
    assert "BLMOVE" not in cluster.applied_commands()


@pytest.mark.parametrize("move", MOVES)
def test_a_moved_element_stays_for_the_worker_that_resumes_it(cluster: Cluster, move: str) -> None:
    """If the server moved the element back, a second worker would get it too."""
    server_uid = cluster.followers[0]
    cluster.ask("RPUSH q x")
    cluster.run()
    client = cluster.connect(server_uid, move)
    cluster.run_until(lambda: has_queued_pop(cluster, server_uid))
    cluster.cannot_receive.add(server_uid)
    cluster.run()
    client.half_close()
    resumed = cluster.ask("LRANGE to 0 -1")
    second = connect_blocked_client(cluster, cluster.master, "BLMOVE q other LEFT LEFT 0")

    cluster.cannot_receive.clear()
    cluster.run(5)

    assert (resumed, second.read(), cluster.ask("LRANGE to 0 -1")) == (["x"], [], ["x"])


@pytest.mark.parametrize("pop", [pop for pop in POPS if pop not in MOVES])
def test_an_element_popped_for_a_disconnected_client_is_pushed_back(
    cluster: Cluster, pop: str
) -> None:
    server_uid, (push, _) = cluster.followers[0], POPS[pop]
    cluster.ask(push)
    before = queue_contents(cluster, push)
    client = cluster.connect(server_uid, pop)
    cluster.run_until(lambda: has_queued_pop(cluster, server_uid))

    client.half_close()
    cluster.run()

    assert pop.split(maxsplit=1)[0] in cluster.applied_commands()
    assert (client.read(), queue_contents(cluster, push)) == ([], before)


@pytest.mark.parametrize("needs_snapshot", [False, True])
def test_a_pop_with_an_unknown_outcome_is_pushed_back_when_its_server_returns(
    cluster: Cluster, needs_snapshot: bool
) -> None:
    server_uid = cluster.followers[0]
    cluster.ask("RPUSH q x")
    cluster.run()
    client = cluster.connect(server_uid, "BLPOP q 1")
    cluster.run_until(lambda: has_queued_pop(cluster, server_uid))
    cluster.cannot_receive.add(server_uid)
    cluster.run(15)
    assert client.read()[0].startswith("-UNKNOWN")
    assert cluster.ask("DEL q") == 0
    if needs_snapshot:
        cluster.discard_recent_links()

    cluster.cannot_receive.clear()
    cluster.run(5)

    assert cluster.ask("LRANGE q 0 -1") == ["x"]


def test_a_server_that_stops_ends_the_waits(cluster: Cluster) -> None:
    idle = connect_blocked_client(cluster, "B", "BLPOP other 0")
    port = cluster.servers["B"].port
    cluster.ask("RPUSH q x")
    served = cluster.connect("B", "BLPOP q 0")
    cluster.run_until(lambda: has_queued_pop(cluster, "B"))
    assert "blocked_clients:2" in cluster.ask("INFO clients", "B")

    port.close_gracefully()
    cluster.run()

    assert (idle.read(), served.read(), len(port.back_end.blocked_clients)) == ([], [["q", "x"]], 0)
    assert idle.transport.closed == served.transport.closed == "after writing"


def test_a_server_that_stops_gives_no_nil_before_the_timeout(cluster: Cluster) -> None:
    """A pop in flight may find nothing, but a client without a timeout never expects nil."""
    cluster.ask("RPUSH q x")
    waiter = cluster.connect(cluster.followers[0], "BLPOP q 0")
    cluster.run_until(lambda: has_queued_pop(cluster, cluster.followers[0]))
    cluster.blocked = {(cluster.followers[0], cluster.master)}
    cluster.servers[cluster.master].replica.queue.clear()
    assert cluster.ask("DEL q") == 1

    cluster.servers[cluster.followers[0]].port.close_gracefully()
    cluster.blocked.clear()
    cluster.run_until(lambda: waiter.transport.closed)

    assert waiter.read() == []


def test_a_short_wait_at_a_key_of_another_type_fails(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The timeout may expire before the pop is proposed, but Redis would have failed at once."""
    monkeypatch.setattr(waiters, "POPS_IN_FLIGHT_MAX", 1)
    cluster.ask("SET q text")
    clients = [
        cluster.connect(uid, f"BLPOP q {milliseconds / 1000}")
        for uid in "ABC"
        for milliseconds in range(1, 8)
    ]

    cluster.run()

    assert {str(client.read()[0])[:10] for client in clients} == {"-WRONGTYPE"}


def check_under_faults(cluster: Cluster, rng: Random, steps: int) -> None:
    """Push, pop, disconnect and drop messages at random; then account for each element."""
    pushers: list[Client] = []
    clients: list[Client] = []
    for number in range(steps):
        uid = rng.choice("ABC")
        pushers.append(cluster.connect(uid, f"MULTIPAXOS PROPOSE c{number} 1 0 RPUSH q {number}"))
        clients.append(cluster.connect(rng.choice("ABC"), f"BLPOP q {rng.choice((0, 0.01, 1))}"))
        cluster.run(rng.choice((0, 0.001, 0.002, 0.003, 0.3)))
        if rng.random() < 0.4:
            rng.choice(clients[-3:]).half_close()
        if rng.random() < 0.1:
            cluster.cut_off, cluster.cannot_receive = rng.choice([({uid}, set()), (set(), {uid})])
        elif rng.random() < 0.1:
            cluster.cut_off = set()
            cluster.cannot_receive = set()
    cluster.cut_off = set()
    cluster.cannot_receive = set()
    cluster.run(10)

    assert all(isinstance(client.read()[0], list) for client in pushers)
    taken = [reply[1] for client in clients for reply in client.read() if isinstance(reply, list)]
    assert sorted(map(int, taken + cluster.ask("LRANGE q 0 -1"))) == [*range(steps)]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_under_faults_each_element_is_taken_once_or_stays(tmp_path: Path, seed: int) -> None:
    with Cluster(tmp_path, has_master=seed > 0, seed=seed) as cluster:

        def forget_links() -> None:
            cluster.discard_recent_links()
            cluster.reactor.callLater(0.05, forget_links)

        if seed % 2:
            forget_links()
        check_under_faults(cluster, Random(seed), 60)


@pytest.mark.slow
def test_the_traces_of_pops_under_faults_are_linearizable(tmp_path: Path) -> None:
    """``conform``, the trace checker, sees two commands under the id of each withdrawn pop."""
    with Cluster(tmp_path, seed=2, is_traced=True) as cluster:
        check_under_faults(cluster, Random(2), 20)
    traces = sorted(tmp_path.glob("*.trace"))

    verdict = CliRunner().invoke(main, ["conform", *map(str, traces)])

    assert any("withdrawn" in trace.read_text() for trace in traces)
    assert verdict.exit_code == 0, verdict.output


def test_info_counts_the_keys_that_expire(cluster: Cluster) -> None:
    """A collection counts as one key, even if it is stored in several entries."""
    for command in ("SET a 1 EX 100", "SET b 1", "RPUSH q x", "EXPIRE q 100"):
        cluster.ask(command)

    assert "db0:keys=3,expires=2,avg_ttl=0" in cluster.ask("INFO keyspace")


def test_the_keys_of_a_blocking_pop_count_against_the_memory_budget(cluster: Cluster) -> None:
    """Each key has a wait queue, which takes far more memory than the key's name."""
    budget = cluster.servers["A"].port.memory_budget
    waiter = cluster.connect("A", f"BLPOP {' '.join(map(str, range(1000)))} 0")
    cluster.run()
    used_bytes = budget.used_bytes

    cluster.ask("RPUSH 999 x")
    cluster.run()

    assert used_bytes > 500_000
    assert (waiter.read(), budget.used_bytes) == ([["999", "x"]], 0)


def test_the_idle_timeout_restarts_when_a_wait_ends(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a client would be closed as idle after a long wait, and lose its element."""
    monkeypatch.setattr("multipaxos.front_end.port.idle_timeout.IDLE_SECONDS_MAX", 1)
    waiter = cluster.connect()
    element = "x" * 2**20
    waiter.send(["BLPOP", "q", 0])
    waiter.connection.pauseProducing()
    cluster.run(1.7)

    cluster.connect().ask("RPUSH", "q", element)
    cluster.run(0.5)
    waiter.connection.resumeProducing()
    cluster.run(0.1)

    assert waiter.transport.is_open()
    assert waiter.read() == [["q", element]]
