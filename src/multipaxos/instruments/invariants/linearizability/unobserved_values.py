"""
Speeds up the linearizability search by replacing unobserved values with a placeholder.

A string that appears in one write, and in no result or condition, is interchangeable with any other
such string of the same length. States that differ only in these strings are then visited once.
"""

import json
from collections.abc import Iterator, Sequence
from dataclasses import replace

from multipaxos.instruments.invariants.linearizability.jepsen_model import to_invocation
from multipaxos.instruments.invariants.linearizability.operation import Operation
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import unwrap_machine
from multipaxos.machines.pipelines import EXPECT
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import StateMachine

SEPARATOR = "\n"
SCANNED_CHARACTERS_MAX = 5_000_000_000
"""Scanning more characters than this costs more time than it saves."""
PARTIALLY_OBSERVING_COMMANDS = frozenset({"GETRANGE", "SETRANGE", "FINGERPRINT", EXPECT})
"""
Commands that let a client observe a string without receiving all of it.

FINGERPRINT returns a hash of a value. EXPECT is a transaction's condition on the result of a read.
"""


def merge_unobserved_values(
    operations: Sequence[Operation], machine: StateMachine
) -> list[Operation]:
    """Return *operations* in order, with unobserved values replaced by a placeholder."""
    has_partial_reads = any(
        not PARTIALLY_OBSERVING_COMMANDS.isdisjoint(op.command) for op in operations
    )
    is_built_in_machine = isinstance(unwrap_machine(machine), Register | Dictionary)
    if has_partial_reads or not is_built_in_machine:
        return list(operations)
    written = [_written_string(operation, machine) for operation in operations]
    all_strings = SEPARATOR.join(
        string for op in operations for string in (*op.command, *_result_strings(op.result))
    )
    if len(written) * len(all_strings) > SCANNED_CHARACTERS_MAX:
        return list(operations)
    placeholder_by_size: dict[tuple[int, int], str] = {}
    rewritten = []
    for operation, string in zip(operations, written, strict=True):
        if string and all_strings.count(string) == 1:
            placeholder = placeholder_by_size.setdefault(_raw_and_json_size(string), string)
            command = tuple(
                placeholder if argument == string else argument for argument in operation.command
            )
            rewritten.append(replace(operation, command=command))
        else:
            rewritten.append(operation)
    return rewritten


def _written_string(operation: Operation, machine: StateMachine) -> str:
    """Return the string that *operation* writes; "" if none, or if it may be part of a number."""
    invocation = to_invocation(operation.command, machine)
    value = invocation.value
    if invocation.function not in ("write", "append") or not isinstance(value, str):
        return ""
    return value if value.strip("-0123456789") else ""


def _result_strings(result: object) -> Iterator[str]:
    if isinstance(result, tuple):
        for item in result:
            yield from _result_strings(item)
    elif isinstance(result, str):
        yield result


def _raw_and_json_size(string: str) -> tuple[int, int]:
    """Return the sizes that ``APPEND`` depends on: in UTF-8, and as JSON in a message."""
    encoded = json.dumps(string, ensure_ascii=False)
    return len(string.encode(errors="surrogatepass")), len(encoded.encode(errors="surrogatepass"))
