"""The output of a server, as one who reads late finds it."""

import os
import re
from collections.abc import Iterator

import pytest

from multipaxos.runtime.operations.log_output import LogOutput

LINES = 40_000
"""More than a pipe and the output take together."""


@pytest.fixture
def pipe() -> Iterator[tuple[int, int]]:
    """Yield its two ends; the second is closed by the test."""
    reader, writer = os.pipe()
    yield reader, writer
    os.close(reader)


def test_the_oldest_lines_are_dropped_and_counted_while_nobody_reads(
    pipe: tuple[int, int],
) -> None:
    """A reader that returns gets the newest lines, and a note about those dropped."""
    reader, writer = pipe
    output = LogOutput(writer, waiting_bytes_max=4096)
    for number in range(LINES):
        output.write(b"line %d\n" % number)

    with open(reader, encoding="utf-8", closefd=False) as lines:
        found = [lines.readline()]
        while found[-1] != f"line {LINES - 1}\n":
            found.append(lines.readline())

    assert output.finish(60.0)
    os.close(writer)
    notes = [(at, line) for at, line in enumerate(found) if "missing" in line]
    assert notes
    for at, note in notes:
        told = re.fullmatch(r"\.\.\. ([\d,]+) lines are missing here: (.*)\n", note)
        assert told is not None
        assert told[2] == "nobody read them in time"
        before = int(found[at - 1].split()[1]) if at > 0 else -1
        after = int(found[at + 1].split()[1])
        assert after - before - 1 == int(told[1].replace(",", ""))


def test_a_closed_pipe_does_not_block_the_writer() -> None:
    """The error is reported once, and unwritten lines are dropped at exit."""
    reader, writer = os.pipe()
    os.close(reader)
    errors: list[OSError] = []
    output = LogOutput(writer, on_error=errors.append)

    output.write(b"one\n")
    output.write(b"two\n")

    assert not output.finish(60.0)
    assert [type(error) for error in errors] == [BrokenPipeError]
    os.close(writer)
