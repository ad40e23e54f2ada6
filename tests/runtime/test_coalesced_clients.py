"""
``MULTIPAXOS TOGETHER``: a client library batches the commands of many callers in one request.

The server proposes them as one PIPELINE command (READS if all are reads), in which each command is
preceded by its length.

The state machine, ``Register``, holds one value, so the commands here have no key.
"""

import json
from dataclasses import replace

import pytest
from harness.virtual.clients import request
from harness.virtual.manual_server import ManualServer
from typing_extensions import override

from multipaxos.chain.links import Chosen, RequestID
from multipaxos.front_end.commands.multipaxos_commands import BATCH_CHARACTERS_MAX
from multipaxos.machines.pipelines import PIPELINE_COMMANDS_MAX, PLACEHOLDER_COMMAND, RESEND_ALONE
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command, Failure, apply_safely
from multipaxos.machines.texts import value_from_bytes


def batch_request(*commands: object, text: str | None = None) -> bytes:
    """Encode a batch of *commands*, or use *text* in place of their JSON."""
    arguments = ("MULTIPAXOS", "TOGETHER", json.dumps(commands) if text is None else text)
    client_id = "c"
    sequence = "7"
    earliest_link = "3"
    return request("MULTIPAXOS", "PROPOSE", client_id, sequence, earliest_link, *arguments)


def test_commands_of_many_callers_are_one_request_of_one_client() -> None:
    server = ManualServer()
    connection, transport = server.connect()

    connection.dataReceived(batch_request(["SET", "", "a"], ["CAS", "", "a", "é"], ["GET"]))
    assert server.pending == [
        (RequestID("c", 7), ("PIPELINE", "3", "SET", "", "a", "4", "CAS", "", "a", "é", "1", "GET"))
    ]
    server.answer(Chosen(link=9, result=(True, False, "b")))

    assert transport.take() == b'*2\r\n:9\r\n$16\r\n[true,false,"b"]\r\n'
    assert server.port.statistics.calls == 3


def test_an_invalid_command_does_not_block_the_others() -> None:
    """A placeholder takes its position, so the results still line up."""
    server = ManualServer(value_bytes_max=1000)
    connection, _ = server.connect()

    invalid: tuple[list[str], ...] = (
        ["SET"],
        ["SET", "colour"],
        ["SING"],
        ["CAS"],
        [],
        ["MULTIPAXOS", "MEMBERS"],
        ["get"],
    )
    connection.dataReceived(batch_request(["SET", "", "a"], *invalid))

    (command,) = server.pending_commands()
    assert command == ("PIPELINE", "3", "SET", "", "a", *("1", *PLACEHOLDER_COMMAND) * len(invalid))
    assert apply_safely(Register(), "x", PLACEHOLDER_COMMAND) == ("x", RESEND_ALONE)


class PermissiveMachine(Register):
    """A state machine that refuses only commands with more than one argument."""

    @override
    def refusal(self, command: Command) -> str | None:
        return "ERR too long" if len(command) > 2 else None


def test_coalescing_is_refused_if_the_machine_would_run_the_placeholder() -> None:
    server = ManualServer()
    server.port.command_config = replace(server.port.command_config, machine=PermissiveMachine())
    connection, transport = server.connect()

    connection.dataReceived(batch_request(["SET", "", "a"], ["SET", "a", "b"]))

    assert transport.take() == b"-ERR these commands cannot be done together\r\n"


def test_coalesced_reads_are_one_read_with_a_bounded_reply() -> None:
    server = ManualServer()
    connection, transport = server.connect()
    text = "x" * (BATCH_CHARACTERS_MAX // 2)

    connection.dataReceived(batch_request(["GET"], ["GET"], ["GET"]))
    assert server.pending_commands() == [("READS", "1", "GET", "1", "GET", "1", "GET")]
    server.answer(Chosen(link=9, result=(text,) * 3))
    _, _, _, results, _ = transport.take().split(b"\r\n")

    assert json.loads(results) == [text, text, {"error": RESEND_ALONE.text}]


def test_short_results_of_coalesced_reads_are_all_sent() -> None:
    server = ManualServer()
    connection, transport = server.connect()

    connection.dataReceived(batch_request(["GET", "a"], ["GET", "b"]))
    server.answer(Chosen(link=9, result=("x", None)))

    assert transport.take() == b'*2\r\n:9\r\n$10\r\n["x",null]\r\n'


def test_a_failure_of_the_whole_request_is_passed_on() -> None:
    """For a retried request, the server may remember only that its commands ran."""
    server = ManualServer()
    connection, transport = server.connect()

    connection.dataReceived(batch_request(["GET"], ["GET"]))
    server.answer(Chosen(link=9, result=Failure("ERR gone")))

    assert transport.take().endswith(b'{"error":"ERR gone"}\r\n')


@pytest.mark.parametrize(
    "malformed, reason",
    [
        (batch_request(text="["), b"ERR these are not valid commands: "),
        (batch_request(text='[["SET",1]]'), b"ERR these are not valid commands: "),
        (batch_request(text='[["SET","\\ud800"]]'), b"ERR these are not valid commands: "),
        (batch_request(text="[]"), b"ERR these commands cannot be done together"),
        (batch_request(["SING"], ["SET"]), b"ERR these commands cannot be done together"),
        (
            batch_request(["SET", "", "x" * 100]),
            b"ERR the commands must be one JSON text, no longer than a",
        ),
        (request("MULTIPAXOS", "PROPOSE", "c", "7", "3", "MULTIPAXOS", "TOGETHER"), b"ERR the com"),
        (
            batch_request(text="[" + ",".join(["[]"] * 129) + "]"),
            b"ERR at most 128 commands share a",
        ),
    ],
)
def test_a_malformed_request_is_refused_as_a_whole(malformed: bytes, reason: bytes) -> None:
    server = ManualServer(value_bytes_max=100 if b"xxx" in malformed else 10_000)
    connection, transport = server.connect()

    connection.dataReceived(malformed)

    assert PIPELINE_COMMANDS_MAX == 128
    assert transport.take().startswith(b"-" + reason)
    assert server.pending == []


def test_strings_are_normalized_before_they_are_proposed() -> None:
    """Equal bytes must become equal strings. U+10FFxx is the escape for the raw byte xx."""
    server = ManualServer(value_bytes_max=1000)
    connection, _ = server.connect()

    connection.dataReceived(
        batch_request(["SET", "", "\U0010ffc3\U0010ffa9"], ["SET", "", "\U0010ffff"])
    )

    assert server.pending_commands() == [
        ("PIPELINE", "3", "SET", "", "é", "3", "SET", "", value_from_bytes(b"\xff"))
    ]
