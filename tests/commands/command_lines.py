"""Test helpers that run Redis commands, written as strings, directly on a state machine."""

from typing import Any

from harness.virtual.request_paths import normalize_reply
from harness.workloads.cost_search import decode_and_timestamp

from multipaxos.instruments.simulation.workloads.redis.command_generator import RawCommand
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.state_machine import StateMachine


def parse_commands(lines: str) -> list[RawCommand]:
    """Return the commands between the semicolons. Each character stands for one byte."""
    return [tuple(line.encode("latin-1").split(b" ")) for line in lines.split("; ")]


def replies_to(*parts: str | RawCommand, machine: StateMachine | None = None) -> list[Any]:
    """Return the replies of an empty *machine*, by default the key-value store, to *parts*."""
    machine = machine or Dictionary()
    groups = (parse_commands(part) if isinstance(part, str) else [part] for part in parts)
    commands = [decode_and_timestamp(raw_command) for group in groups for raw_command in group]
    replies: list[Any] = normalize_reply(machine.apply_all(machine.initial(), commands)[1])
    return replies
