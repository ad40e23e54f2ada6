"""Tests slow Lua scripts, and scripts that process large backlogs of job queues."""

from random import Random
from typing import Any

import pytest
from harness.virtual.clients import Client
from harness.virtual.cluster import UIDS, Cluster
from harness.virtual.scripts import InlineScriptThreads
from tests.scripting.test_replication import INCREMENT_SCRIPT, wait_for_sorted_replies

from multipaxos.chain.links import updates_in
from multipaxos.machines import script_keyspace
from multipaxos.machines.pipelines import commands_of
from multipaxos.runtime.scripting import runner

SLOW_INCREMENT = f"{INCREMENT_SCRIPT} -- slow"


RENEW_LOCK_SCRIPT = (
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('pexpire', KEYS[1], 300) end"
)


def test_a_slow_script_runs_once_and_blocks_writes_to_its_keys(cluster: Cluster) -> None:
    slow = cluster.connect(cluster.followers[0])
    reader = cluster.connect(cluster.master)
    writers = [cluster.connect(uid) for uid in UIDS]
    slow.send(["EVAL", SLOW_INCREMENT, 1, "k"])
    cluster.run(0.1)

    writes = ["INCR", "k"], ["FLUSHDB"], ["EVAL", "return redis.call('incr', 'k')", 0]
    for writer, write in zip(writers, writes, strict=True):
        writer.send(write)
        cluster.run(0.05)

    assert reader.ask("GET", "k") is None
    assert not any(client.read() for client in (slow, *writers))
    cluster.run(InlineScriptThreads.slow_seconds)
    assert [client.read() for client in (slow, *writers)] == [[1], [2], ["OK"], [1]]
    # The slow script has run once, and the quick script twice.
    assert cluster.script_threads[cluster.master].execution_count == 3


@pytest.mark.no_coverage
@pytest.mark.parametrize(
    "renewal", [("PEXPIRE", "lock", 300), ("EVAL", RENEW_LOCK_SCRIPT, 1, "lock", "me")]
)
def test_a_lock_outlasts_a_slow_script(cluster: Cluster, renewal: tuple[Any, ...]) -> None:
    slow, holder, producer = (cluster.connect(uid) for uid in UIDS)
    holder.ask("SET", "lock", "me", "PX", 300)
    slow.send(["EVAL", "return redis.call('rpush', 'q', 'a') -- slow", 0])
    cluster.run(0.05)
    producer.send(["RPUSH", "q", "b"])

    renewed = []
    while not slow.read():
        renewed.append(holder.ask(*renewal))
        cluster.run(0.1)

    assert renewed == [1] * len(renewed) > [1] * 3
    assert (slow.read(), producer.read()) == ([1], [2])
    renewal_scripts = len(renewed) if renewal[0] == "EVAL" else 0
    assert cluster.script_threads[cluster.master].execution_count == 1 + renewal_scripts


def renewals_during(cluster: Cluster, slow: Client, holder: Client) -> list[Any]:
    """Renew a lock until *slow* has its reply; return the replies to the renewals."""
    renewed = []
    while not slow.read():
        renewed.append(holder.ask("PEXPIRE", "lock", 300))
        cluster.run(0.1)
    return renewed


@pytest.mark.no_coverage
def test_a_lock_outlasts_a_slow_script_whose_key_expires(cluster: Cluster) -> None:
    slow = cluster.connect()
    holder = cluster.connect()
    holder.ask_all(["SET", "lock", "me", "PX", 300], ["SET", "k", 1, "PX", 200])
    slow.send(["EVAL", "return redis.call('exists', 'k') -- slow", 0])

    assert {*renewals_during(cluster, slow, holder)} == {1}
    assert (slow.read(), cluster.script_threads[cluster.master].execution_count) == ([0], 2)


@pytest.mark.no_coverage
def test_commands_before_a_lock_renewal_do_not_wait_for_a_slow_script(cluster: Cluster) -> None:
    """Many clients have one connection, and load a lock's script when they first need it."""
    slow = cluster.connect()
    holder = cluster.connect(cluster.followers[0])
    holder.ask("SET", "lock", "me", "PX", 300)
    slow.send(["EVAL", SLOW_INCREMENT, 1, "k"])
    cluster.run(0.05)

    assert (holder.ask("INCR", "jobs"), holder.ask("PUBLISH", "news", "x")) == (1, 0)
    digest = holder.ask("SCRIPT", "LOAD", RENEW_LOCK_SCRIPT)
    assert holder.ask("EVALSHA", digest, 1, "lock", "me") == 1
    assert holder.ask("EVAL", "return redis.call('pexpire', ARGV[1], 300)", 0, "lock") == 1
    assert not slow.read()


@pytest.mark.no_coverage
def test_a_script_invalidated_by_a_write_runs_again(cluster: Cluster) -> None:
    """Patching ``has_read`` simulates a write that arrives before the script reads the key."""
    slow, other, holder = (cluster.connect() for _ in range(3))
    holder.ask("SET", "lock", "me", "PX", 300)
    slow.send(["EVAL", SLOW_INCREMENT, 1, "k"])
    cluster.run(0.1)
    evaluator: Any = cluster.servers[cluster.master].replica.evaluator
    vars(vars(evaluator)["_slow_script"].execution.workspace).update(has_read=lambda _: False)

    assert other.ask("SET", "k", 10) == "OK"
    while cluster.script_threads[cluster.master].execution_count < 2:
        assert holder.ask("PEXPIRE", "lock", 300) == 1
        cluster.run(0.05)
    vars(vars(evaluator)["_slow_script"].execution.workspace).update(has_read=lambda _: False)
    other.send(["INCR", "k"])
    cluster.run(0.01)

    assert {*renewals_during(cluster, slow, holder)} == {1}
    assert slow.read() == [11]
    assert other.read()[-1] == 12
    assert cluster.script_threads[cluster.master].execution_count == 2


def test_no_write_overtakes_the_last_attempt_of_a_script(cluster: Cluster) -> None:
    """The script then always ends, even if all earlier attempts were invalidated."""
    slow = cluster.connect()
    other = cluster.connect()
    slow.send(["EVAL", SLOW_INCREMENT, 1, "k"])
    evaluator: Any = cluster.servers[cluster.master].replica.evaluator

    for _ in range(runner.ATTEMPTS_MAX - 1):
        cluster.run(0.1)
        running = vars(evaluator)["_slow_script"]
        running.execution.workspace.has_same_reads = lambda *_: False
        cluster.run_until(lambda running=running: vars(evaluator)["_slow_script"] is not running)

    assert not slow.read()
    assert (other.ask("INCR", "n"), slow.read()) == (1, [1])


def test_an_expiry_time_that_a_slow_script_has_observed_does_not_shift(cluster: Cluster) -> None:
    """Our FINGERPRINT command hashes a key with its expiry time, which a later link would move."""
    slow = cluster.connect()
    holder = cluster.connect()
    holder.ask("SET", "lock", "me", "EX", 99)
    script = "redis.call('setex', 'k', 99, 1) return redis.call('fingerprint', 'k') -- slow"
    slow.send(["EVAL", script, 0])
    cluster.run(0.1)

    holder.ask("EXPIRE", "lock", 99)
    cluster.run_until(slow.read)

    assert slow.read() == [holder.ask("FINGERPRINT", "k")]


def test_chain_time_catches_up_after_a_slow_script(cluster: Cluster) -> None:
    """The script's link has the time that the script saw, and the next link makes up the lag."""
    client = cluster.connect(cluster.master)
    client.ask("SET", "k", 1, "PX", 5000)

    ttl_ms = client.eval("return redis.call('pttl', 'k') -- slow")

    assert 550 < ttl_ms - client.eval("return redis.call('pttl', 'k')") < 650
    assert cluster.script_threads[cluster.master].execution_count == 2


def test_many_slow_scripts_do_not_starve_other_writes(cluster: Cluster) -> None:
    clients = [cluster.connect(uid) for uid in UIDS * 2]
    cluster.connect().ask_all(*(["SET", number, 0, "EX", 99] for number in range(len(clients))))
    for number, client in enumerate(clients):
        client.send(["EVAL", SLOW_INCREMENT, 1, number])
        cluster.run(0.01)

    assert cluster.connect().ask("INCR", 0) == 2
    assert sum(bool(client.read()) for client in clients) == 1

    cluster.run_until(lambda: all(client.read() for client in clients))
    assert [client.read() for client in clients] == [[1]] * len(clients)


def test_without_a_master_a_slow_script_is_refused_if_each_attempt_conflicts() -> None:
    cluster = Cluster(has_master=False)
    slow = cluster.connect("A")
    writer = cluster.connect("B")
    slow.send(["EVAL", "redis.call('set', 'copy', redis.call('get', 'k') or 0) -- slow", 0])

    while not slow.read():
        writer.ask("INCR", "k")
        cluster.run(0.2)

    assert slow.read()[0].startswith("-REFUSED other clients kept changing the script's keys")
    assert writer.ask("GET", "copy") is None


def test_scripts_pause_once_the_inline_time_budget_is_used_up(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The event loop waits briefly ("inline") for each script. These waits must not add up."""
    server = cluster.servers[cluster.master]
    client = cluster.connect(cluster.master)
    evaluator: Any = server.replica.evaluator
    evaluate, repeated = evaluator.evaluate, []

    def evaluate_twice(*arguments: Any) -> Any:
        done = evaluate(*arguments)
        repeated.append(len(evaluate(*arguments)))
        return done

    monkeypatch.setattr(evaluator, "evaluate", evaluate_twice)
    client.ask("EVAL", INCREMENT_SCRIPT, 1, "n")
    monkeypatch.setattr(runner, "INLINE_SECONDS_MAX", -1)

    assert [client.ask("EVAL", INCREMENT_SCRIPT, 1, "n") for _ in range(2)] == [2, 3]
    assert repeated == [1, 0, 0]


@pytest.mark.no_coverage
def test_a_slow_script_that_fills_the_queue_does_not_deadlock_with_key_expiry(
    cluster: Cluster,
) -> None:
    client = cluster.connect(cluster.master)
    client.ask_all(["SET", "brief", 1, "PX", 700], ["SET", "k", 1, "EX", 900])
    cluster.servers[cluster.master].replica.queue_max = 1

    reply = client.eval("return redis.call('ttl', 'k') -- slow")

    assert reply in range(890, 901)


@pytest.mark.no_coverage
def test_slow_scripts_run_in_sequence_and_survive_a_failover(cluster: Cluster) -> None:
    clients = [cluster.connect(cluster.followers[0]) for _ in range(3)]
    for client in clients:
        client.send(["EVAL", SLOW_INCREMENT, 1, "k"])
    cluster.run_until(lambda: any(client.read() for client in clients))

    cluster.cut_off = {cluster.master}

    assert wait_for_sorted_replies(cluster, clients) == [1, 2, 3]


# ----------------------------------------------------------------------------------------- backlogs


@pytest.mark.no_coverage
@pytest.mark.parametrize(
    "use, reply",
    [
        ("{#a, a[1], a[1500], a[0] or 0, a.x or 0, type(a)}", [1500, "1", "1500", 0, 0, "table"]),
        ("(function() local n = 0 for _, x in ipairs(a) do n = n + x end return n end)()", 1125750),
        ("{next(a)}", [1, "1"]),
        ("{unpack(a, 1499)}", ["1499", "1500"]),
        ("{table.remove(a), #a, #table.concat(a)}", ["1500", 1499, 4889]),
        ("(function() a[#a + 1] = 'x' return {#a, a[1501]} end)()", [1501, "x"]),
        ("#cjson.decode(cjson.encode({a}))[1] + #cmsgpack.unpack(cmsgpack.pack(a))", 3000),
        ("{a, table.insert(a, 'x')}", [[*map(str, range(1, 1501)), "x"]]),
        ("{#ARGV, ARGV[1500]}", [1500, "1500"]),
    ],
)
def test_a_long_array_is_a_table_like_any_other(client: Client, use: str, reply: object) -> None:
    """The elements of a long array stay in Python until Lua needs them."""
    fill = "redis.call('rpush', 'l', unpack(ARGV))"
    script = f"{fill} local a = redis.call('lrange', 'l', 0, -1) return {use}"

    assert client.ask("EVAL", script, 0, *range(1, 1501)) == reply


@pytest.mark.no_coverage
def test_a_script_may_have_many_arguments(client: Client) -> None:
    """A worker of the task queue Dramatiq requeues all its messages in one call."""
    arguments = ["x" * 200] * 17_000

    assert client.ask("EVAL", "return #ARGV", 0, *arguments) == len(arguments)


WRITES = (
    *("RPUSH {} 1", "RPUSH {} 2 3", "LPUSH {} 4", "RPOP {}", "SADD {} 1", "SADD {} 2", "SREM {} 1"),
    *("HSET {} f 1", "HSET {} f 2", "HDEL {} f", "DEL {}", "RENAME {} {}", "COPY {} {}", "FLUSHDB"),
)


READS = ("LRANGE {} 0 -1", "SMEMBERS {}", "HGETALL {}")


@pytest.mark.slow
def test_merged_writes_have_the_same_effect_as_separate_ones(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(script_keyspace, "UNMERGED_WRITES_MAX", 0)
    rng = Random(0)
    reads = [[*template.format(key).split()] for key in "ab" for template in READS]

    for _ in range(40):
        templates = rng.choices(rng.sample(WRITES, 5), k=12)
        commands = [template.format(*rng.sample("ab", 2)).split() for template in templates]
        script = " ".join(f"redis.pcall({str(arguments)[1:-1]})" for arguments in commands)
        expected = client.ask_all(["FLUSHDB"], *commands, *reads)[-len(reads) :]

        assert client.ask_all(["FLUSHDB"], ["EVAL", script, 0], *reads)[2:] == expected, commands


@pytest.mark.no_coverage
def test_many_writes_to_few_collections_are_merged_in_the_link(cluster: Cluster) -> None:
    """The task queue Dramatiq requeues messages like this."""
    script = "for n = 1, 600 do redis.call('srem', 's', n) redis.call('rpush', 'q', n) end"

    cluster.connect().eval(script)

    *_, update = updates_in(cluster.links["A"][-1])
    assert [command[:2] for command in commands_of(update.command)] == [
        ("SREM", "s"),
        ("RPUSH", "q"),
    ]


def test_a_slow_script_completes_after_the_master_strategy_was_disabled() -> None:
    """The chain still names the last master, but each server now proposes for itself."""
    cluster = Cluster()
    follower = cluster.followers[0]
    cluster.has_master = False
    cluster.restart_with_settings()
    client = cluster.connect(follower)

    assert client.eval(SLOW_INCREMENT, "n") == 1
    assert client.ask("INCR", "n") == 2
