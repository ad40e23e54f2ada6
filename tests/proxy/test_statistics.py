"""Tests of INFO, SLOWLOG and the logging of refused commands, at a server and through a proxy."""

from collections.abc import Callable
from typing import NamedTuple

import pytest
from harness.virtual.clients import Client
from harness.virtual.cluster import Cluster
from harness.virtual.proxy import ProxyHarness, RecordingLog

from multipaxos.front_end.commands.actions import ConnectionState, LocalCommand
from multipaxos.front_end.commands.slow_log import SlowLog
from multipaxos.front_end.log import PERIOD_SECONDS, SUBJECTS_MAX
from multipaxos.front_end.logins import Login
from multipaxos.front_end.port.info import parse_info
from multipaxos.front_end.rights import ALL_RIGHTS, Rights


class Endpoint(NamedTuple):
    """Where clients connect, and the log of that process."""

    connect: Callable[[], Client]
    log: RecordingLog

    def refusals(self) -> list[str]:
        """Return the log lines about refused commands."""
        return [line for line in self.log if line.startswith("refused")]


@pytest.fixture(params=["server", "proxy"])
def endpoint(request: pytest.FixtureRequest, cluster: Cluster) -> Endpoint:
    """Return the master, or a proxy."""
    if request.param == "proxy":
        harness: ProxyHarness = request.getfixturevalue("harness")
        return Endpoint(harness.connect, harness.log)
    return master_endpoint(cluster)


def master_endpoint(cluster: Cluster) -> Endpoint:
    """Return the master's endpoint, and start recording its warnings."""
    log = RecordingLog()
    vars(cluster.servers[cluster.master].log).update(warning_event=log.warning_event)
    return Endpoint(lambda: cluster.connect(cluster.master), log)


def info_section(client: Client, title: str) -> dict[str, str]:
    """Return the fields of one section of INFO."""
    (fields,) = parse_info(client.ask("INFO", title)).values()
    return {name: str(value) for name, value in fields.items()}


def command_stats(client: Client) -> dict[str, tuple[int, ...]]:
    """Return the calls, the rejected calls and the failed calls of each command."""
    stats = {}
    for name, text in info_section(client, "commandstats").items():
        fields = dict(pair.split("=") for pair in text.split(","))
        counters = (fields[field] for field in ("calls", "rejected_calls", "failed_calls"))
        stats[name.removeprefix("cmdstat_")] = tuple(map(int, counters))
    return stats


def test_each_command_is_counted_once_on_every_request_path(endpoint: Endpoint) -> None:
    client = endpoint.connect()
    client.ask("set", "k", "v")
    client.ask_all(
        ("GET", "k"), ("LPUSH", "k", "x"), ("GET", "k", "l"), ("SING",), ("client", "id")
    )
    client.ask_all(("MULTI",), ("SET", "k", "w"), ("INCR", "k"), ("PING",), ("EXEC",))
    client.ask_all(("EVAL", "return 1", 0), ("EVALSHA", "0" * 40, 0), ("SCRIPT", "LOAD", "return"))
    client.ask_all(("XGROUP", "create", "s", "g", "$", "MKSTREAM"), ("BLPOP", "none", "0.1"))
    client.ask_all(("WATCH", "k"), ("CLIENT", "KILL", "nobody:1"))

    once = ("client|id", "multi", "ping", "exec", "eval", "script|load", "xgroup|create", "blpop")
    assert command_stats(client) == {
        **dict.fromkeys((*once, "watch", "info"), (1, 0, 0)),
        **dict.fromkeys(("lpush", "incr", "evalsha", "client|kill"), (1, 0, 1)),
        "set": (2, 0, 0),
        "get": (1, 1, 0),
    }
    assert info_section(client, "errorstats") == {
        "errorstat_ERR": "count=4",
        "errorstat_NOSCRIPT": "count=1",
        "errorstat_WRONGTYPE": "count=1",
    }
    assert "cmdstat" not in client.ask("INFO")
    assert "cmdstat" in client.ask("INFO", "ALL")


def test_a_proxy_counts_its_own_clients_and_keeps_its_run_id(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    """Nchan, an nginx module, refuses to work if two connections see different run ids."""
    cluster.ask("SET other client")
    client = harness.connect()
    harness.connect("SUBSCRIBE news")
    client.ask("INCR", "n")
    run_id = info_section(client, "server")["run_id"]

    assert command_stats(cluster.connect(cluster.master))["incr"] == (1, 0, 0)
    harness.kill(harness.current_server)
    cluster.run(1)

    assert len(run_id) == 40
    assert info_section(harness.connect(), "server")["run_id"] == run_id
    assert info_section(cluster.connect(), "server")["run_id"] != run_id
    assert info_section(client, "clients")["connected_clients"] == "3"
    assert info_section(client, "stats")["pubsub_channels"] == "1"
    assert command_stats(client).keys() == {"incr", "info", "subscribe"}


@pytest.mark.slow
def test_refusals_are_logged_with_the_command_and_the_user(endpoint: Endpoint) -> None:
    client = endpoint.connect()

    client.ask_all(("FCALL", "secret"), ("CLIENT", "TRACKING", "on"), ("HGET",))
    client.ask("CLIENT", "MAINT_NOTIFICATIONS", "ON")
    client.ask("SET", "secret", "x" * (16 * 2**20 + 1))
    client.ask_all(("MULTI",), ("GET", "secret" * 1000), ("EXEC",))
    client.ask("SETRANGE", "secret", 16 * 2**20, "x")
    client.eval("return redis.call('dump', 'secret')")

    lines = endpoint.refusals()
    names = [line.split("refused ")[-1].partition(" of user default at ")[0] for line in lines]
    assert names == ["FCALL", "CLIENT TRACKING", "SET", "GET", "SETRANGE", "DUMP"]
    assert ["limits.value_bytes_max" in line for line in lines[2:5]] == [True, False, True]
    assert "secret" not in str(lines)
    stats = info_section(client, "stats")
    assert (stats["refused_for_limits"], stats["refused_as_unknown"]) == ("3", "3")


def test_a_pipeline_that_is_split_is_not_counted_as_refused(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    """The pipeline's estimated CPU time is too high, so the proxy resends it in smaller batches."""
    master = master_endpoint(cluster)
    client = harness.connect()
    client.ask("SETBIT", "bits", 8_000_000, 1)

    replies = client.ask_all(*[("SETBIT", "bits", 8_000_000, 1)] * 100)

    assert replies == [1] * 100
    assert master.refusals() == []
    assert info_section(master.connect(), "stats")["refused_for_limits"] == "0"


def test_an_unknown_command_that_a_script_ignores_is_logged(cluster: Cluster) -> None:
    """The client never sees the error, so the server that runs the script logs it."""
    master = master_endpoint(cluster)

    assert cluster.connect(cluster.followers[0]).eval("redis.pcall('dump', 'k') return 1") == 1

    expected = "DUMP of user default: unknown command in a script"
    assert [expected in line for line in master.log] == [True]


def test_the_log_of_refusals_is_bounded_and_loses_no_count(cluster: Cluster) -> None:
    """In each period, only ``SUBJECTS_MAX`` distinct warnings get a line of their own."""
    master = master_endpoint(cluster)
    client = master.connect()

    client.ask_all(*[("SING",)] * 100, *[(f"DANCE{number}",) for number in range(100)])
    assert len(master.log) == SUBJECTS_MAX
    cluster.run(PERIOD_SECONDS)

    repeats, others = master.refusals()[SUBJECTS_MAX:]
    assert "SING" in repeats
    assert "(99 more times" in repeats
    assert f"({101 - SUBJECTS_MAX} more of various kinds" in others


def test_slow_commands_are_kept_newest_first(cluster: Cluster, endpoint: Endpoint) -> None:
    """Long commands are shortened as in Redis, and a blocking command's wait does not count."""
    client = endpoint.connect()
    client.ask_all(("CLIENT", "SETNAME", "app"), ("SET", "quick", "1"), ("BLPOP", "none", "0.2"))
    cluster.hop_seconds = 0.04  # The network delay between servers.
    client.ask("SET", "k", b"\xff" * 200)
    client.ask("SADD", "s", *range(40))
    client.ask("EVAL", "return 1", 1, "key")

    script, added, first = client.ask("SLOWLOG", "GET")

    assert [script[0], added[0], first[0]] == [2, 1, 0]
    assert first[2] >= 80_000
    assert first[3:] == [
        ["SET", "k", "\\xff" * 128 + "... (72 more bytes)"],
        "10.0.0.5:50000",
        "app",
    ]
    assert added[3][-2:] == ["28", "... (11 more arguments)"]
    assert script[3] == ["EVAL", "return 1", "1", "key"]
    assert client.ask("SLOWLOG", "GET", 1) == [script]
    assert client.ask("SLOWLOG", "GET", -2).startswith("-ERR count")
    assert client.ask_all(("SLOWLOG", "LEN"), ("SLOWLOG", "RESET"), ("SLOWLOG", "LEN")) == [
        3,
        "OK",
        0,
    ]


@pytest.mark.parametrize("prefix, is_shown", [("a", True), ("b", False)])
def test_the_slow_log_shows_only_what_its_reader_may_read(prefix: str, is_shown: bool) -> None:
    """Admin permission does not imply read permission."""
    log = SlowLog()
    writer = Rights("app", read=("a",), write=("a",))  # Permissions are key prefixes.
    log.add(ConnectionState(login=Login("app", writer)), [b"SET", b"a", b"secret"], 1.0)

    def shown_to(rights: Rights) -> bytes:
        return log.answer(LocalCommand("SLOWLOG|GET", ()), ConnectionState(login=Login("", rights)))

    reply = shown_to(Rights("operator", read=(prefix,), admin=True))

    assert (b"SET" in reply, b"secret" in reply) == (True, is_shown)
    assert b"secret" in shown_to(ALL_RIGHTS)
