"""A slow script holds up later writes to its keys but no locks, and backlogs drain."""

from random import Random
from typing import Any

import pytest
from tests.scripting.test_replication import ADD, stop_all
from tests.servers.clients import Client
from tests.servers.cluster import UIDS, Cluster
from tests.servers.scripts import LocalThreads

from multipaxos.chain.links import updates_in
from multipaxos.machines import workspace
from multipaxos.machines.keyspace import allowances
from multipaxos.machines.pipelines import commands_of
from multipaxos.runtime.scripting import runner

SLOW_ADD = f"{ADD} -- slow"


RENEW = (
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('pexpire', KEYS[1], 300) end"
)


def test_a_slow_script_runs_once_and_holds_up_writes_to_its_keys(cluster: Cluster) -> None:
    """They are applied after it, even if they do not name the key. Reads go on."""
    slow, reader = cluster.connect(cluster.followers[0]), cluster.connect(cluster.master)
    writers = [cluster.connect(uid) for uid in UIDS]
    slow.send(["EVAL", SLOW_ADD, 1, "k"])
    cluster.run(0.1)

    writes = ["INCR", "k"], ["FLUSHDB"], ["EVAL", "return redis.call('incr', 'k')", 0]
    for writer, write in zip(writers, writes, strict=True):
        writer.send(write)
        cluster.run(0.05)

    assert reader.ask("GET", "k") is None
    assert not any(client.read() for client in (slow, *writers))
    cluster.run(LocalThreads.slow_seconds)
    assert [one.read() for one in (slow, *writers)] == [[1], [2], ["OK"], [1]]
    assert cluster.threads[cluster.master].runs == 3  # The quick script has run twice.


@pytest.mark.uncounted
@pytest.mark.parametrize("renewal", [("PEXPIRE", "lock", 300), ("EVAL", RENEW, 1, "lock", "me")])
def test_a_lock_outlasts_a_slow_script(cluster: Cluster, renewal: tuple[Any, ...]) -> None:
    """Its renewals pass the script, which still runs only once. A producer waits."""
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
    assert cluster.threads[cluster.master].runs == 1 + len(renewed) * (renewal[0] == "EVAL")


def renewals_during(cluster: Cluster, slow: Client, holder: Client) -> list[Any]:
    """Renew a lock until *slow* has its reply; return the replies to the renewals."""
    renewed = []
    while not slow.read():
        renewed.append(holder.ask("PEXPIRE", "lock", 300))
        cluster.run(0.1)
    return renewed


@pytest.mark.uncounted
def test_a_lock_outlasts_a_slow_script_whose_key_expires(cluster: Cluster) -> None:
    """The script runs again, and renewals pass that run too."""
    slow, holder = cluster.connect(), cluster.connect()
    holder.ask_all(["SET", "lock", "me", "PX", 300], ["SET", "k", 1, "PX", 200])
    slow.send(["EVAL", "return redis.call('exists', 'k') -- slow", 0])

    assert {*renewals_during(cluster, slow, holder)} == {1}
    assert (slow.read(), cluster.threads[cluster.master].runs) == ([0], 2)


@pytest.mark.uncounted
def test_what_precedes_a_renewal_on_its_connection_does_not_wait(cluster: Cluster) -> None:
    """Many clients have one connection, and load a lock's script when they first need it."""
    slow, holder = cluster.connect(), cluster.connect(cluster.followers[0])
    holder.ask("SET", "lock", "me", "PX", 300)
    slow.send(["EVAL", SLOW_ADD, 1, "k"])
    cluster.run(0.05)

    assert (holder.ask("INCR", "jobs"), holder.ask("PUBLISH", "news", "x")) == (1, 0)
    assert holder.ask("EVALSHA", holder.ask("SCRIPT", "LOAD", RENEW), 1, "lock", "me") == 1
    assert holder.ask("EVAL", "return redis.call('pexpire', ARGV[1], 300)", 0, "lock") == 1
    assert not slow.read()


@pytest.mark.uncounted
def test_a_script_that_a_write_has_outdated_runs_again(cluster: Cluster) -> None:
    """The write had passed it before it reached that key. Then writes to that key wait."""
    slow, other, holder = (cluster.connect() for _ in range(3))
    holder.ask("SET", "lock", "me", "PX", 300)
    slow.send(["EVAL", SLOW_ADD, 1, "k"])
    cluster.run(0.1)
    evaluator: Any = cluster.servers[cluster.master].replica.evaluator
    vars(vars(evaluator)["_slow"].run.workspace).update(has_read=lambda _: False)

    assert other.ask("SET", "k", 10) == "OK"
    while cluster.threads[cluster.master].runs < 2:
        assert holder.ask("PEXPIRE", "lock", 300) == 1
        cluster.run(0.05)
    vars(vars(evaluator)["_slow"].run.workspace).update(has_read=lambda _: False)
    other.send(["INCR", "k"])
    cluster.run(0.01)

    assert {*renewals_during(cluster, slow, holder)} == {1}
    assert (slow.read(), other.read()[-1], cluster.threads[cluster.master].runs) == ([11], 12, 2)


def test_no_write_passes_the_last_run_of_a_script(cluster: Cluster) -> None:
    """So it ends, even if all earlier runs were outdated."""
    slow, other = cluster.connect(), cluster.connect()
    slow.send(["EVAL", SLOW_ADD, 1, "k"])
    evaluator: Any = cluster.servers[cluster.master].replica.evaluator

    for _ in range(runner.RUNS_MAX - 1):
        cluster.run(0.1)
        (running := vars(evaluator)["_slow"]).run.workspace.would_do_the_same = lambda *_: False
        cluster.run_until(lambda running=running: vars(evaluator)["_slow"] is not running)

    assert not slow.read()
    assert (other.ask("INCR", "n"), slow.read()) == (1, [1])


def test_a_script_that_has_seen_its_own_expiry_keeps_its_time(cluster: Cluster) -> None:
    """A fingerprint covers the instant of the expiry, which a later link would move."""
    slow, holder = cluster.connect(), cluster.connect()
    holder.ask("SET", "lock", "me", "EX", 99)
    script = "redis.call('setex', 'k', 99, 1) return redis.call('fingerprint', 'k') -- slow"
    slow.send(["EVAL", script, 0])
    cluster.run(0.1)

    holder.ask("EXPIRE", "lock", 99)
    cluster.run_until(slow.read)

    assert slow.read() == [holder.ask("FINGERPRINT", "k")]


def test_no_time_is_lost_while_a_slow_script_runs(cluster: Cluster) -> None:
    """Its link has the time that it has seen, and the next link makes up for that."""
    client = cluster.connect(cluster.master)
    client.ask("SET", "k", 1, "PX", 5000)

    seen = client.eval("return redis.call('pttl', 'k') -- slow")

    assert 550 < seen - client.eval("return redis.call('pttl', 'k')") < 650
    assert cluster.threads[cluster.master].runs == 2


def test_a_crowd_of_slow_scripts_lets_other_writes_in_between(cluster: Cluster) -> None:
    """None is refused, although each tries to pass the one that runs."""
    clients = [cluster.connect(uid) for uid in UIDS * 2]
    cluster.connect().ask_all(*(["SET", number, 0, "EX", 99] for number in range(len(clients))))
    for number, client in enumerate(clients):
        client.send(["EVAL", SLOW_ADD, 1, number])
        cluster.run(0.01)

    assert cluster.connect().ask("INCR", 0) == 2
    assert sum(bool(client.read()) for client in clients) == 1

    cluster.run_until(lambda: all(client.read() for client in clients))
    assert [client.read() for client in clients] == [[1]] * len(clients)


def test_without_a_master_a_slow_script_is_refused_if_each_run_is_outdated() -> None:
    """Other servers propose for themselves, and know nothing of it."""
    cluster = Cluster(has_master=False)
    slow, writer = cluster.connect("A"), cluster.connect("B")
    slow.send(["EVAL", "redis.call('set', 'copy', redis.call('get', 'k') or 0) -- slow", 0])

    while not slow.read():
        writer.ask("INCR", "k")
        cluster.run(0.2)

    assert slow.read()[0].startswith("-REFUSED other clients kept changing the script's keys")
    assert writer.ask("GET", "copy") is None


def test_scripts_pause_once_the_server_has_waited_for_them(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its waits would add up if many requests arrive in one turn of the reactor."""
    server, client = cluster.servers[cluster.master], cluster.connect(cluster.master)
    evaluator: Any = server.replica.evaluator
    evaluate, repeated = evaluator.evaluate, []

    def evaluate_twice(*arguments: Any) -> Any:
        done = evaluate(*arguments)
        repeated.append(len(evaluate(*arguments)))
        return done

    monkeypatch.setattr(evaluator, "evaluate", evaluate_twice)
    client.ask("EVAL", ADD, 1, "n")
    monkeypatch.setattr(runner, "PATIENCE_SECONDS", -1)

    assert [client.ask("EVAL", ADD, 1, "n") for _ in range(2)] == [2, 3]
    assert repeated == [1, 0, 0]


@pytest.mark.uncounted
def test_a_slow_script_does_not_wait_for_a_removal_that_it_keeps_out(cluster: Cluster) -> None:
    """A key expires meanwhile, and the script has the only place in the master's queue."""
    client = cluster.connect(cluster.master)
    client.ask_all(["SET", "brief", 1, "PX", 700], ["SET", "k", 1, "EX", 900])
    cluster.servers[cluster.master].replica.queue_max = 1

    reply = client.eval("return redis.call('ttl', 'k') -- slow")

    assert reply in range(890, 901)


@pytest.mark.uncounted
def test_slow_scripts_follow_each_other_and_outlive_their_master(cluster: Cluster) -> None:
    """The next master runs those that the old one had begun."""
    clients = [cluster.connect(cluster.followers[0]) for _ in range(3)]
    for client in clients:
        client.send(["EVAL", SLOW_ADD, 1, "k"])
    cluster.run_until(lambda: any(client.read() for client in clients))

    cluster.cut_off = {cluster.master}

    assert stop_all(cluster, clients) == [1, 2, 3]


# ----------------------------------------------------------------------------------------- backlogs


@pytest.mark.uncounted
def test_a_script_takes_more_elements_than_a_command_of_version_8_may() -> None:
    """The scheduler of huey takes all due tasks like this. All servers remove them."""
    script = """
        local due = redis.call('zrangebyscore', KEYS[1], '-inf', 1199)
        if redis.call('zremrangebyscore', KEYS[1], '-inf', 1199) == #due then return due end
    """
    client = Cluster(version=8).connect()
    client.ask("ZADD", "z", *(word for n in range(2000) for word in (n, f"task{n}")))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(allowances, "CHARGE_MAX", 100_000)
        assert client.ask("ZRANGE", "z", 0, 1199).startswith("-REFUSED")
        assert client.eval(script, "z") == [f"task{n}" for n in range(1200)]

    assert client.ask("ZCARD", "z") == 800


@pytest.mark.uncounted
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
    """Although its elements stay in Python for as long as they can."""
    fill = "redis.call('rpush', 'l', unpack(ARGV))"
    script = f"{fill} local a = redis.call('lrange', 'l', 0, -1) return {use}"

    assert client.ask("EVAL", script, 0, *range(1, 1501)) == reply


@pytest.mark.uncounted
def test_a_script_may_have_many_arguments(client: Client) -> None:
    """A worker of Dramatiq gives its messages back in one call."""
    words = ["x" * 200] * 17_000

    assert client.ask("EVAL", "return #ARGV", 0, *words) == len(words)


WRITES = (
    *("RPUSH {} 1", "RPUSH {} 2 3", "LPUSH {} 4", "RPOP {}", "SADD {} 1", "SADD {} 2", "SREM {} 1"),
    *("HSET {} f 1", "HSET {} f 2", "HDEL {} f", "DEL {}", "RENAME {} {}", "COPY {} {}", "FLUSHDB"),
)


LOOKS = ("LRANGE {} 0 -1", "SMEMBERS {}", "HGETALL {}")


@pytest.mark.slow
def test_joined_writes_have_the_effect_of_single_ones(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They are joined across those to other keys, but not across any that could see them."""
    monkeypatch.setattr(workspace, "WRITES_MAX", 0)
    rng = Random(0)
    look = [[*form.format(key).split()] for key in "ab" for form in LOOKS]

    for _ in range(40):
        forms = rng.choices(rng.sample(WRITES, 5), k=12)
        commands = [form.format(*rng.sample("ab", 2)).split() for form in forms]
        script = " ".join(f"redis.pcall({str(words)[1:-1]})" for words in commands)
        wanted = client.ask_all(["FLUSHDB"], *commands, *look)[-len(look) :]

        assert client.ask_all(["FLUSHDB"], ["EVAL", script, 0], *look)[2:] == wanted, commands


@pytest.mark.uncounted
def test_many_writes_to_few_collections_travel_as_few(cluster: Cluster) -> None:
    """Dramatiq gives messages back like this."""
    script = "for n = 1, 600 do redis.call('srem', 's', n) redis.call('rpush', 'q', n) end"

    cluster.connect().eval(script)

    *_, update = updates_in(cluster.links["A"][-1])
    assert [one[:2] for one in commands_of(update.command)] == [("SREM", "s"), ("RPUSH", "q")]


def test_a_slow_script_ends_after_the_master_was_switched_off() -> None:
    """The chain still names the last master, but each server now proposes for itself."""
    cluster = Cluster()
    follower, cluster.has_master = cluster.followers[0], False
    cluster.set_rules()
    client = cluster.connect(follower)

    assert client.eval(SLOW_ADD, "n") == 1
    assert client.ask("INCR", "n") == 2
