"""
Replaces values that no client observed with one placeholder, so that more states are equal.

A text that appears in one write, and in no result or condition, is interchangeable with any other
such text of the same length. The search then visits states that differ only in these texts once.
"""

import json
from collections.abc import Iterator, Sequence
from dataclasses import replace

from multipaxos.instruments.invariants.linearizability.interchange import asked
from multipaxos.instruments.invariants.linearizability.operation import Operation
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import inner
from multipaxos.machines.pipelines import EXPECT
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import StateMachine

SEPARATOR = "\n"
SCANNED_MAX = 5_000_000_000
"""Scanning more characters than this costs more time than it saves."""
REVEALING = frozenset({"GETRANGE", "SETRANGE", "FINGERPRINT", EXPECT})
"""With these, a client can observe a text that no result holds as a whole."""


def alike(operations: Sequence[Operation], machine: StateMachine) -> list[Operation]:
    """Return *operations* in order, with unobserved values replaced by a placeholder."""
    is_revealing = any(not REVEALING.isdisjoint(o.command) for o in operations)
    if is_revealing or not isinstance(inner(machine), Register | Dictionary):
        return list(operations)
    written = [_written(operation, machine) for operation in operations]
    told = SEPARATOR.join(text for o in operations for text in (*o.command, *_texts(o.result)))
    if len(written) * len(told) > SCANNED_MAX:
        return list(operations)
    stands_for: dict[tuple[int, int], str] = {}
    found = []
    for operation, text in zip(operations, written, strict=True):
        if text and told.count(text) == 1:
            one = stands_for.setdefault(_size(text), text)
            command = tuple(one if word == text else word for word in operation.command)
            found.append(replace(operation, command=command))
        else:
            found.append(operation)
    return found


def _written(operation: Operation, machine: StateMachine) -> str:
    """Return the text that *operation* writes, unless it may be a part of a number."""
    what = asked(operation.command, machine)
    is_text = what.function in ("write", "append") and isinstance(what.value, str)
    return str(what.value) if is_text and str(what.value).strip("-0123456789") else ""


def _texts(result: object) -> Iterator[str]:
    if isinstance(result, tuple):
        for one in result:
            yield from _texts(one)
    elif isinstance(result, str):
        yield result


def _size(text: str) -> tuple[int, int]:
    """Return how long *text* is for ``APPEND``: by itself, and in a message."""
    shown = json.dumps(text, ensure_ascii=False)
    return len(text.encode(errors="surrogatepass")), len(shown.encode(errors="surrogatepass"))
