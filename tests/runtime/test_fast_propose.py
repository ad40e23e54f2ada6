"""The fast path for ``MULTIPAXOS PROPOSE`` gives the same answers as the full path."""

from collections.abc import Sequence
from random import Random
from typing import Any

import pytest
from harness.virtual.clients import request
from harness.virtual.cluster import Cluster

from multipaxos.front_end.commands import interpreter, multipaxos_commands, resp
from multipaxos.front_end.commands.actions import CommandConfig, ConnectionState, Propose
from multipaxos.front_end.commands.interpreter import _fast_path_propose, interpret
from multipaxos.front_end.logins import PASSWORDLESS_LOGIN, UNAUTHENTICATED, Login
from multipaxos.front_end.rights import Rights
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.pipelines import supports_databases
from multipaxos.machines.register import Register

REQUEST_COUNT = 3000
HEADER_WORDS = (
    ([b"MULTIPAXOS"], [b"multipaxos", b"MULTIPAXOS PROPOSE", b""]),
    ([b"PROPOSE"], [b"propose", b"STALE", b"PROPOSE a", b""]),
    (
        [b"client-1", b"A_b.c:d", b"x" * 40, b"user:ann"],
        [b"", b"x" * 41, b"/proxy", b"a b", b"a 1", b"a\n", b"\xc3\xa9", b"a\0"],
    ),
    (
        [b"1", b"27", b"9" * 15],
        [b"0", b"01", b"-1", b"+1", b"1_0", b"1 0", b"", b"%d" % (2**53 - 1), b"9" * 16],
    ),
    ([b"0", b"5", b"007"], [b"-1", b"", b"1\n", b"1.0", b"0" * 17, b"9" * 16, b"\xd9\xa1"]),
)
"""For each word before the command: its usual values, and its unusual or invalid values."""
ARGUMENTS = [b"k", b"ann/k", b"1", b"0", b"EX", b"NOW", b"", b"\xff\0", b"\xc3\xa9", b"x" * 2000]
OTHER_COMMANDS = [
    [b"TRANSACTION", b"2", b"WATCHED", b"k", b"3", b"SET", b"k", b"v"],
    [b"MULTIPAXOS", b"TOGETHER", b'[["GET","k"],["SET","ann/k","v"]]'],
    [b"MULTIPAXOS", b"RULES", b"SET", b"0", b"quota_mib", b"9"],
    [b"SET", b"k", b"v", b"EX", b"9"],
    [b"SET", b"k", b"v", b"EXAT", b"9"],
    [b"SET", b"k", b"v", b"EXAT", b"9", b"NOW", b"5"],
    [b"EXPIRETIME", b"k", b"5"],
    [b"APPEND", b"k", b"v", b"5"],
    [b"XADD", b"k", b"*", b"field", b"value"],
    [b"ACQUIRE", b"lock", b"lock#line", b"lock#line/1", b"me", b"1000"],
    [b"get", b"k"],
    [b"Get", b"k"],
    [b"PING"],
    [b"NONSENSE"],
    [],
]
LIMITED_LOGINS = [
    UNAUTHENTICATED,
    Login("ann", Rights("ann", read=("",), write=("ann/",))),
    Login("default", Rights("default", read=("",), write=("",), databases=(0, 3))),
]
CONFIGS = {
    "dictionary": CommandConfig(machine=Dictionary(), value_bytes_max=10**6),
    "register": CommandConfig(machine=Register(), value_bytes_max=10**6),
    "limits": CommandConfig(
        machine=Dictionary(), value_bytes_max=1000, forbidden_commands={"GET": "ERR not here"}
    ),
}


def random_request(rng: Random, config: CommandConfig) -> list[bytes]:
    header = [rng.choice(usual if rng.random() < 0.93 else odd) for usual, odd in HEADER_WORDS]
    if rng.random() < 0.05:
        del header[rng.randrange(1, len(header))]
    if rng.random() < 0.2:
        return header + rng.choice(OTHER_COMMANDS)
    name, form = rng.choice([*config.machine.forms.items()])
    count = max(0, form.arguments_min + rng.choice([-1, 0, 0, 0, 0, 1, 2]))
    return [*header, name.encode(), *rng.choices(ARGUMENTS, k=count)]


def random_state(rng: Random, config: CommandConfig) -> ConnectionState:
    state = ConnectionState(
        login=PASSWORDLESS_LOGIN if rng.random() < 0.7 else rng.choice(LIMITED_LOGINS),
        database=rng.choice([0, 0, 3, 15]) if supports_databases(config.machine) else 0,
        accepts_base64=rng.random() < 0.5,
        encoding=resp.Encoding(version=rng.choice([2, 3])),
        channel_count=int(rng.random() < 0.1),
    )
    return state._replace(queued=()) if rng.random() < 0.1 else state


def close_fast_path(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(interpreter, "_fast_path_propose", lambda *_: None)


@pytest.fixture(autouse=True)
def _fixed_time_and_seed(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (interpreter, multipaxos_commands):
        monkeypatch.setattr(module, "wall_milliseconds", lambda: 1_000_000)
    monkeypatch.setattr("secrets.randbits", lambda _: 7)


@pytest.mark.parametrize("name", CONFIGS)
def test_both_paths_give_the_same_action(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    config = CONFIGS[name]
    rng = Random(name)
    cases = [(random_request(rng, config), random_state(rng, config)) for _ in range(REQUEST_COUNT)]
    fast_count = sum(bool(_fast_path_propose(*case, config)) for case in cases)

    actions = [interpret(words, client_state=state, config=config) for words, state in cases]
    close_fast_path(monkeypatch)

    for (words, state), action in zip(cases, actions, strict=True):
        assert action == interpret(words, client_state=state, config=config), (words, state)
    assert fast_count > REQUEST_COUNT / 20


def test_a_usual_request_takes_the_fast_path() -> None:
    words = b"MULTIPAXOS PROPOSE client-1 2 3 GET k".split()

    action = _fast_path_propose(words, ConnectionState(), CONFIGS["dictionary"])

    assert isinstance(action, Propose)


def replies_and_statistics(requests: Sequence[Sequence[bytes]]) -> Any:
    cluster = Cluster(uids="A", has_master=False, options={"state": "dictionary"})
    client = cluster.connect()
    replies = [client.ask(*words) for words in requests]
    statistics = cluster.server.port.statistics
    return replies, statistics.commands, statistics.errors


def test_both_paths_give_the_same_replies_and_statistics(monkeypatch: pytest.MonkeyPatch) -> None:
    rng = Random(1)
    requests = []
    for sequence in range(1, 400):
        words = random_request(rng, CONFIGS["dictionary"])
        words[3] = b"%d" % sequence
        requests.append(words)
        if rng.random() < 0.1:
            requests.append(rng.choice([b"MULTI", b"EXEC", b"EXEC", b"SELECT 3"]).split())

    with_fast_path = replies_and_statistics(requests)
    close_fast_path(monkeypatch)

    assert with_fast_path == replies_and_statistics(requests)


def test_a_request_is_counted_under_its_command_and_listed_as_propose() -> None:
    cluster = Cluster(uids="A", has_master=False)
    client = cluster.connect()

    client.send_bytes(request("MULTIPAXOS", "PROPOSE", "client-1", 1, 0, "SET", "k", "v"))
    cluster.run_until(client.read)

    commands = cluster.server.port.statistics.commands
    assert {name: counts.calls for name, counts in commands.items()} == {"SET": 1}
    assert client.connection.client_list_fields()["cmd"] == "multipaxos|propose"
