"""Requests that Redis accepts, or refuses with another error, keep their errors here."""

import shlex

import pytest

from multipaxos.front_end.commands.actions import CommandConfig, ConnectionState
from multipaxos.front_end.commands.interpreter import interpret
from multipaxos.machines.dictionary import Dictionary


@pytest.mark.parametrize(
    "line, error",
    [
        ("CLIENT TRACKING ON", "ERR unknown subcommand"),
        ("HEXPIRE hash 9 FIELDS 1 a", "ERR unknown command"),
        ("DUMP key", "ERR unknown command"),
        ("SET key a NX NX", "ERR syntax error"),
        ("ZPOPMIN key 1 2", "ERR wrong number of arguments"),
        ("ZADD key 0x10 a", "ERR value is not a valid float"),
        ("XDEL key +1", "ERR Invalid stream ID"),
        ("SCAN -1", "ERR invalid cursor"),
        ("BLPOP key -0.001", "ERR timeout is negative"),
        ("XPENDING key group - + 9 me more", "ERR syntax error"),
        ("LCS a b", "ERR unknown command"),
        ("FUNCTION LIST", "ERR unknown command"),
        ('CONFIG SET save ""', "ERR unknown subcommand"),
        ("GETEX missing EX 0", "ERR invalid expire time"),
        ("PEXPIRE key -9223372036854775808", "ERR invalid expire time"),
        ("MEMORY DOCTOR", "ERR wrong number of arguments"),
    ],
)
def test_a_request_is_refused(line: str, error: str) -> None:
    config = CommandConfig(machine=Dictionary(), value_bytes_max=100)
    arguments = [word.encode() for word in shlex.split(line)]

    reply = interpret(arguments, client_state=ConnectionState(), config=config)

    assert isinstance(reply, bytes)
    assert reply.decode().startswith(f"-{error}")
