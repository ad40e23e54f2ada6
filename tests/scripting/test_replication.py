"""Scripts are atomic and linearizable, and their effects reach all servers."""

from random import Random

import pytest
from tests.scripting.servers import UIDS, Client, Cluster

from multipaxos.runtime.redis.scripting import lane
from multipaxos.runtime.redis.scripting.turns import TURN_SECONDS

ADD = "local n = (redis.call('get', KEYS[1]) or 0) + 1 redis.call('set', KEYS[1], n) return n"
"""Loses counts unless it is atomic."""
GET = "return redis.call('get', KEYS[1])"


def stop_all(cluster: Cluster, clients: list[Client]) -> list[int]:
    """Let *clients* finish their last requests; return all their replies in ascending order."""
    for client in clients:
        client.again = None
    cluster.run_until(lambda: all(each.connection.proposals.pending is None for each in clients))
    return sorted(reply for client in clients for reply in client.replies)


# ---------------------------------------------------------------------------------------- effects

COMMANDS = (
    *("SET {} v", "SET {} 7 EX 100", "SET {} 8 KEEPTTL", "SET {} 9 NX", "SET {} 1 EXAT 4000000000"),
    *("INCR {}", "APPEND {} 1", "SETRANGE {} 1 2", "GETSET {} 3", "GETDEL {}", "DEL {} {}"),
    *("EXPIRE {} 200", "EXPIRE {} 50 LT", "EXPIRE {} 0", "PERSIST {}", "GETEX {} EX 300"),
    *("RENAME {} {}", "MSETNX {} 4 {} 5", "MGET {} {}", "TTL {}", "TYPE {}", "FLUSHALL"),
    *("KEYS [ab]", "DBSIZE", "SCAN 0"),
)


@pytest.mark.parametrize("seed", range(4))
def test_a_script_has_the_effects_of_its_commands(cluster: Cluster, seed: int) -> None:
    """It gets the replies, and leaves the state, that the same commands do in a transaction."""
    rng, client, other = Random(seed), cluster.connect("A"), cluster.connect("B")
    look = [(name, key) for name in ("GET", "TTL") for key in "abc"]

    def draw() -> list[list[str]]:
        forms = rng.choices(COMMANDS, k=5)
        return [form.format(*rng.choices("abc", k=2)).split() for form in forms]

    def rounded(replies: list[object]) -> list[object]:
        """Hide what is left until an absolute time, which follows the real clock."""
        return ["far" if isinstance(each, int) and each > 10**8 else each for each in replies]

    for _ in range(15):
        before, commands = [["FLUSHALL"], *draw()], draw()
        calls = ", ".join(f"redis.pcall({str(words)[1:-1]})" for words in commands)
        client.ask_all(*before)
        wanted = [*client.ask_all(["MULTI"], *commands, ["EXEC"])[-1], *other.ask_all(*look)]
        client.ask_all(*before)

        found = [*client.eval(f"return {{{calls}}}"), *other.ask_all(*look)]

        assert rounded(found) == rounded(wanted), (before, commands)


def test_an_absolute_expiry_is_kept_exactly(client: Client) -> None:
    """PEXPIRETIME returns what the script set."""
    client.eval("redis.call('set', 'k', 1) redis.call('pexpireat', 'k', 4000000000123)")

    assert client.ask("PEXPIRETIME", "k") == 4000000000123


def test_writing_back_a_time_to_live_does_not_prolong_a_key(cluster: Cluster) -> None:
    """Otherwise each call would add the time that its link takes."""
    client = cluster.connect(cluster.follower)
    client.ask("SET", "k", 0, "PX", 1000)
    script = "local t = redis.call('pttl', 'k') redis.call('set', 'k', ARGV[1], 'px', t) return t"
    began = cluster.clock.seconds()

    left = [client.ask("EVAL", script, 0, number) for number in range(1, 50)]

    assert left[-1] == pytest.approx(1000 - 1000 * (cluster.clock.seconds() - began), abs=20)


@pytest.mark.parametrize(
    "script, reply", [(GET, "1"), ("return redis.call('dbsize')", 1), (ADD, 2)]
)
def test_a_script_at_a_stale_server_sees_the_newest_write(
    cluster: Cluster, script: str, reply: object
) -> None:
    """Even one that only reads must not trust its server's own copy."""
    stale = cluster.follower
    cluster.cut_off = {stale}
    cluster.connect(cluster.master).ask("SET", "k", 1)
    cluster.cut_off = set()

    assert cluster.connect(stale).eval(script, "k") == reply


def test_a_lock_that_expires_while_its_script_runs_is_not_extended(cluster: Cluster) -> None:
    """The condition is checked at the time of the link."""
    uid = cluster.follower
    holder, other = cluster.connect(uid), cluster.connect(cluster.master)
    extend = "return redis.call('get', 'lock') == 'me' and redis.call('pexpire', 'lock', 9000) or 0"
    holder.ask("SET", "lock", "me", "PX", 50)
    holder.replies, cluster.cut_off = [], {uid}

    holder.send(["EVAL", extend, 0])
    cluster.run(0.1)
    assert other.ask("SET", "lock", "you", "NX") == "OK"
    cluster.cut_off = set()
    cluster.run_until(lambda: bool(holder.replies))

    assert (holder.replies, other.ask("TTL", "lock")) == ([0], -1)


def test_a_new_key_spoils_a_script_that_has_listed_the_keys(cluster: Cluster) -> None:
    """It runs again, and sees that key."""
    script, writer = cluster.connect(cluster.follower), cluster.connect(cluster.master)

    script.send(["EVAL", "redis.call('set', 'count', #redis.call('keys', 'k*'))", 0])
    writer.ask("SET", "k1", 1)
    cluster.run_until(lambda: bool(script.replies))

    assert writer.ask("GET", "count") == "1"


def test_a_script_cannot_list_very_many_keys(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All servers would stall while they check that list."""
    monkeypatch.setattr(lane, "LISTED_KEYS_MAX", 1)
    client.ask("MSET", "a", 1, "b", 2)

    assert client.eval("redis.call('del', 'a') redis.pcall('keys', '*')").startswith(
        "-REFUSED a script cannot look at all"
    )
    assert client.eval("return redis.call('dbsize')") == 2


def test_a_script_that_writes_too_much_writes_nothing(client: Client) -> None:
    """Its effects must fit into one link."""
    script = "local v = ('x'):rep(2e6) for n = 1, 17 do redis.call('set', n, v) end"

    assert client.eval(script).startswith("-REFUSED the script reads, writes and returns more")
    assert client.ask("DBSIZE") == 0


def test_at_the_quota_one_script_is_refused_and_another_deletes(cluster: Cluster) -> None:
    """Running in the same batch does not make them share their fate."""
    cluster.set_rules(quota_mib=1)
    grower, trimmer = cluster.connect(), cluster.connect()
    trimmer.ask("SET", "old", 1)

    grower.send(["EVAL", "redis.call('set', 'new', ('x'):rep(2e6))", 0])

    assert trimmer.eval("return redis.call('del', 'old')") == 1
    assert grower.replies[0].startswith("-OOM")
    assert trimmer.ask("DBSIZE") == 0


def test_scripts_run_while_a_cluster_is_being_upgraded(cluster: Cluster) -> None:
    """Their conditions then compare values, which older servers can check."""
    cluster.cut_off = {"C"}
    cluster.set_rules(machine_version=2)
    clients = [cluster.connect(uid) for uid in "AB"]
    for client in clients:
        client.repeat("EVAL", ADD, 1, "k")
    cluster.run_until(lambda: all(len(client.replies) > 5 for client in clients))

    counts = stop_all(cluster, clients)

    assert cluster.servers["A"].replica.machine.version == 2
    assert counts == list(range(1, len(counts) + 1))
    assert "until all servers are upgraded" in clients[0].eval("return redis.call('dbsize')")


# --------------------------------------------------------------------- transactions and pipelines


def test_a_transaction_holds_scripts_and_commands(client: Client) -> None:
    """Each sees the effects of those before it."""
    steps = (["SET", "k", 1], ["EVAL", ADD, 1, "k"], ["PING"], ["SET", "bare"], ["INCR", "k"])

    *_, replies = client.ask_all(["MULTI"], *steps, ["EXEC"])

    assert replies == ["OK", 2, "PONG", "OK", 3]
    assert client.ask("GET") == "bare"


def test_a_changed_key_aborts_a_transaction_with_a_script(cluster: Cluster) -> None:
    """WATCH works as it does for commands."""
    client, other = cluster.connect("A"), cluster.connect("B")
    client.ask("WATCH", "watched")
    other.ask("SET", "watched", 1)

    assert client.ask_all(["MULTI"], ["EVAL", ADD, 1, "k"], ["EXEC"])[-1] is None
    assert other.ask("GET", "k") is None


def test_a_script_that_sees_a_watched_key_changed_aborts_the_transaction(cluster: Cluster) -> None:
    """Even if the old value is back by then."""
    client, other = cluster.connect("A"), cluster.connect("B")
    client.ask("WATCH", "k")
    other.ask("SET", "k", "briefly")
    assert client.eval(GET, "k") == "briefly"
    other.ask("DEL", "k")

    assert client.ask_all(["MULTI"], ["SET", "k", 1], ["EXEC"])[-1] is None


def test_pipelined_scripts_share_a_link(cluster: Cluster) -> None:
    """Their replies keep their order."""
    client, server = cluster.connect(cluster.master), cluster.servers[cluster.master]
    before = server.instance

    replies = client.ask_all(*[["EVAL", ADD, 1, "k"]] * 20)

    assert (replies, server.instance) == (list(range(1, 21)), before + 1)


def test_a_slow_script_keeps_its_place_in_a_pipeline(client: Client) -> None:
    """One that is refused does not fail the others."""
    quick, slow = ["EVAL", ADD, 1, "k"], ["EVAL", f"{ADD} -- slow", 1, "k"]
    greedy = ["EVAL", "return ('x'):rep(2^30)", 0]

    replies = client.ask_all(quick, slow, greedy, quick, ["INCR", "k"])

    assert replies.pop(2).startswith("-REFUSED the script needs more than 128 MiB")
    assert replies == [1, 2, 3, 4]


# ---------------------------------------------------------------------------------------- the cache


def test_a_loaded_script_outlives_its_server(cluster: Cluster) -> None:
    """SCRIPT LOAD reaches all servers that run."""
    loader, other = cluster.master, cluster.follower
    digest = cluster.connect(loader).ask("SCRIPT", "LOAD", ADD)

    cluster.cut_off = {loader}

    assert cluster.connect(other).ask("EVALSHA", digest.upper(), 1, "k") == 1


def test_a_flushed_script_is_unknown(client: Client) -> None:
    """The error makes clients load it again."""
    digest = client.ask("SCRIPT", "LOAD", GET)
    assert client.ask("SCRIPT", "EXISTS", digest, "other") == [1, 0]
    assert client.ask("EVALSHA_RO", digest, 1, "k") is None

    client.ask("SCRIPT", "FLUSH")

    assert client.ask("EVALSHA", digest, 1, "k").startswith("-NOSCRIPT")


@pytest.mark.parametrize(
    "command, error",
    [
        (["EVAL", GET, "x"], "ERR value is not an integer"),
        (["EVAL", GET, -1], "ERR Number of keys can't be negative"),
        (["EVAL", GET, 2, "k"], "ERR Number of keys can't be greater"),
        (["EVAL_RO", ADD, 1, "k"], "ERR Write commands are not allowed"),
        (["EVAL", " " * (2**21 + 1), 0], "REFUSED"),
        (["SCRIPT", "LOAD", "return ("], "ERR Error compiling script"),
        (["SCRIPT", "FLUSH", "LATER"], "ERR SCRIPT FLUSH only"),
        (["SCRIPT", "KILL"], "NOTBUSY"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_an_invalid_request_gets_an_error(client: Client, command: list[str], error: str) -> None:
    """The error is Redis' where it has one."""
    assert client.ask(*command).startswith(f"-{error}")


# ----------------------------------------------------------------------------------------- hot keys


@pytest.mark.parametrize("has_master", [True, False])
def test_scripts_on_a_hot_key_lose_nothing_and_get_equal_shares(has_master: bool) -> None:
    """The master's clients are no better off than the others."""
    cluster = Cluster(has_master=has_master)
    clients = [cluster.connect(uid) for uid in UIDS * 4]
    for client in clients:
        client.repeat("EVAL", ADD, 1, "hot")
    cluster.run_until(lambda: any(len(client.replies) >= 30 for client in clients))

    counts = stop_all(cluster, clients)

    assert counts == list(range(1, len(counts) + 1))
    assert min(len(client.replies) for client in clients) >= 25


def test_servers_that_take_turns_waste_few_links(cluster: Cluster) -> None:
    """Nearly each link carries the scripts of all clients of one server."""
    clients, before = [cluster.connect(uid) for uid in UIDS * 4], cluster.servers["A"].instance
    for client in clients:
        client.repeat("EVAL", ADD, 1, "hot")

    cluster.run_until(lambda: cluster.servers["A"].instance >= before + 100)

    assert sum(len(client.replies) for client in clients) >= 4 * 90


@pytest.mark.parametrize("is_declared", [True, False])
def test_plain_writes_and_scripts_do_not_starve_each_other(
    cluster: Cluster, is_declared: bool
) -> None:
    """Without turns, a write to the key would be under way whenever the script has read it."""
    script = cluster.connect(cluster.follower)
    clients = [script, *(cluster.connect(uid) for uid in UIDS)]
    script.repeat("EVAL", ADD.replace("KEYS[1]", "'hot'"), int(is_declared), "hot")
    for client in clients[1:]:
        client.repeat("INCR", "hot")
    cluster.run_until(lambda: any(len(client.replies) >= 60 for client in clients))

    counts = stop_all(cluster, clients)

    assert counts == list(range(1, len(counts) + 1))
    assert min(len(client.replies) for client in clients) >= 15


def test_a_server_that_vanishes_in_its_turn_delays_the_others_once(cluster: Cluster) -> None:
    """Its ticket is dropped."""
    gone = cluster.follower
    clients = {uid: cluster.connect(uid) for uid in UIDS}
    for client in clients.values():
        client.repeat("EVAL", ADD, 1, "hot")
    cluster.run(0.1)
    cluster.cut_off = {gone}
    cluster.run(2 * TURN_SECONDS)
    before = len(clients[cluster.master].replies)

    cluster.run(0.1)

    assert len(clients[cluster.master].replies) >= before + 5


def test_a_slow_script_on_a_hot_key_is_refused(cluster: Cluster) -> None:
    """It may not hold back other clients' plain writes for as long as it runs."""
    for uid in UIDS:
        cluster.connect(uid).repeat("INCR", "hot")

    reply = cluster.connect(cluster.follower).eval(f"{ADD} -- slow, for long", "hot")

    assert reply.startswith("-REFUSED other clients kept changing the script's keys")


@pytest.mark.parametrize("looks", ["", "redis.call('KEYS', 'h*')"])
def test_a_slow_script_gets_its_turn_among_quick_ones(cluster: Cluster, looks: str) -> None:
    """Dramatiq's maintenance is one, while each poll of its workers writes a heartbeat."""
    clients = [cluster.connect(uid) for uid in UIDS]
    for client in clients:
        client.repeat("EVAL", ADD, 1, "hot")

    count = cluster.connect(cluster.follower).eval(f"{looks} {ADD} -- slow, for long", "hot")
    cluster.run(0.05)

    counts = sorted([count, *stop_all(cluster, clients)], key=int)
    assert counts == list(range(1, len(counts) + 1))
    assert all(max(client.replies) > count for client in clients)


def test_a_slow_script_without_a_conflict_delays_nobody(cluster: Cluster) -> None:
    """It might never end."""
    clients = [cluster.connect(uid) for uid in UIDS]
    for client in clients:
        client.repeat("EVAL", ADD, 1, "hot")
    cluster.connect().send(["EVAL", f"{ADD} -- slow, for long", 1, "hot"])
    cluster.run(0.1)
    before = [len(client.replies) for client in clients]

    cluster.run(0.1)

    assert all(len(client.replies) > count for client, count in zip(clients, before, strict=True))


def test_a_script_whose_client_has_left_does_not_run(cluster: Cluster) -> None:
    """If it has not begun."""
    leaving, staying = cluster.connect(), cluster.connect()
    leaving.send(["EVAL", ADD, 1, "k"])

    leaving.connection.connectionLost()

    assert staying.eval(ADD, "k") == 1


def test_a_script_at_an_idle_master_reads_its_clock(cluster: Cluster) -> None:
    """The time of the server's last event would be stale."""
    client = cluster.connect(cluster.master)
    client.ask("SET", "k", "v", "PX", 100_000)
    cluster.run(0.3)

    left = client.eval("return redis.call('pttl', 'k')")

    assert 0 <= left - client.ask("PTTL", "k") < 10
