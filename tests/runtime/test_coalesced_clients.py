"""One request with the commands of many callers: each has a result of its own."""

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
    """Return the request that asks for *commands* together, or for what *text* says."""
    arguments = ("MULTIPAXOS", "TOGETHER", json.dumps(commands) if text is None else text)
    return request("MULTIPAXOS", "PROPOSE", "c", "7", "3", *arguments)


def test_commands_of_many_callers_are_one_request_of_one_client() -> None:
    """They are a pipeline under the client's id; the reply has the link and all results."""
    service = ManualServer()
    connection, transport = service.connect()

    connection.dataReceived(batch_request(["SET", "a"], ["CAS", "a", "é"], ["GET"]))
    assert service.pending == [
        (RequestID("c", 7), ("PIPELINE", "2", "SET", "a", "3", "CAS", "a", "é", "1", "GET"))
    ]
    service.answer(Chosen(link=9, result=(True, False, "b")))

    assert transport.take() == b'*2\r\n:9\r\n$16\r\n[true,false,"b"]\r\n'
    assert service.port.statistics.calls == 3


def test_an_invalid_command_does_not_block_the_others() -> None:
    """A placeholder takes its position, so the results still line up."""
    service = ManualServer()
    connection, _ = service.connect()

    invalid: tuple[list[str], ...] = (
        ["SET"],
        ["SING"],
        ["CAS"],
        [],
        ["MULTIPAXOS", "MEMBERS"],
        ["get"],
    )
    connection.dataReceived(batch_request(["SET", "a"], *invalid))

    (command,) = service.pending_commands()
    assert command == ("PIPELINE", "2", "SET", "a", *("1", *PLACEHOLDER_COMMAND) * len(invalid))
    assert apply_safely(Register(), "x", PLACEHOLDER_COMMAND) == ("x", RESEND_ALONE)


class PermissiveMachine(Register):
    """A machine that finds fault with long commands only."""

    @override
    def refusal(self, command: Command) -> str | None:
        return "ERR too long" if len(command) > 2 else None


def test_coalescing_is_refused_if_the_machine_would_run_the_placeholder() -> None:
    """The callers then send their commands separately."""
    service = ManualServer()
    service.port.command_config = replace(service.port.command_config, machine=PermissiveMachine())
    connection, transport = service.connect()

    connection.dataReceived(batch_request(["SET", "a"], ["SET", "a", "b"]))

    assert transport.take() == b"-ERR these commands cannot be done together\r\n"


def test_coalesced_reads_are_one_read_with_a_bounded_reply() -> None:
    """A caller whose value would make the reply too long must ask alone."""
    service = ManualServer()
    connection, transport = service.connect()
    text = "x" * (BATCH_CHARACTERS_MAX // 2)

    connection.dataReceived(batch_request(["GET"], ["GET"], ["GET"]))
    assert service.pending_commands() == [("READS", "1", "GET", "1", "GET", "1", "GET")]
    service.answer(Chosen(link=9, result=(text,) * 3))
    _, _, _, results, _ = transport.take().split(b"\r\n")

    assert json.loads(results) == [text, text, {"error": RESEND_ALONE.text}]


def test_a_failure_of_the_whole_request_is_passed_on() -> None:
    """The chain may remember only that the commands ran."""
    service = ManualServer()
    connection, transport = service.connect()

    connection.dataReceived(batch_request(["GET"], ["GET"]))
    service.answer(Chosen(link=9, result=Failure("ERR gone")))

    assert transport.take().endswith(b'{"error":"ERR gone"}\r\n')


@pytest.mark.parametrize(
    "asked, reason",
    [
        (batch_request(text="["), b"ERR these are no commands: "),
        (batch_request(text='[["SET",1]]'), b"ERR these are no commands: "),
        (batch_request(text='[["SET","\\ud800"]]'), b"ERR these are no commands: "),
        (batch_request(text="[]"), b"ERR these commands cannot be done together"),
        (batch_request(["SING"], ["SET"]), b"ERR these commands cannot be done together"),
        (
            batch_request(["SET", "x" * 100]),
            b"ERR the commands must be one JSON text, no longer than a",
        ),
        (request("MULTIPAXOS", "PROPOSE", "c", "7", "3", "MULTIPAXOS", "TOGETHER"), b"ERR the com"),
        (
            batch_request(text="[" + ",".join(["[]"] * 129) + "]"),
            b"ERR at most 128 commands share a",
        ),
    ],
)
def test_a_malformed_request_is_refused_as_a_whole(asked: bytes, reason: bytes) -> None:
    """None of it runs."""
    service = ManualServer(value_bytes_max=100 if b"xxx" in asked else 10_000)
    connection, transport = service.connect()

    connection.dataReceived(asked)

    assert PIPELINE_COMMANDS_MAX == 128
    assert transport.take().startswith(b"-" + reason)
    assert service.pending == []


def test_strings_are_normalized_before_they_are_proposed() -> None:
    """Equal bytes become the same text in the chain."""
    service = ManualServer(value_bytes_max=1000)
    connection, _ = service.connect()

    connection.dataReceived(batch_request(["SET", "\U0010ffc3\U0010ffa9"], ["SET", "\U0010ffff"]))

    assert service.pending_commands() == [
        ("PIPELINE", "2", "SET", "é", "2", "SET", value_from_bytes(b"\xff"))
    ]
