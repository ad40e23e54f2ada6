"""Log output never blocks the server: if the reader is slow, the oldest lines are dropped."""

import os
import re
from collections.abc import Iterator

import pytest

from multipaxos.runtime.operations.log_output import LogOutput

LINE_COUNT = 40_000
"""More lines than the pipe and the output buffer hold together."""


@pytest.fixture
def pipe() -> Iterator[tuple[int, int]]:
    """Yield the read and write ends of a pipe. The test must close the write end."""
    reader, writer = os.pipe()
    yield reader, writer
    os.close(reader)


def test_the_oldest_lines_are_dropped_and_counted_while_nobody_reads(
    pipe: tuple[int, int],
) -> None:
    reader, writer = pipe
    output = LogOutput(writer, buffered_bytes_max=4096)
    for number in range(LINE_COUNT):
        output.write(b"line %d\n" % number)

    with open(reader, encoding="utf-8", closefd=False) as lines:
        lines_read = [lines.readline()]
        while lines_read[-1] != f"line {LINE_COUNT - 1}\n":
            lines_read.append(lines.readline())

    assert output.drain(60.0)
    os.close(writer)
    notices = [(index, line) for index, line in enumerate(lines_read) if "missing" in line]
    assert notices
    for index, notice in notices:
        match = re.fullmatch(r"\.\.\. ([\d,]+) lines are missing here: (.*)\n", notice)
        assert match is not None
        assert match[2] == "nobody read them in time"
        before = int(lines_read[index - 1].split()[1]) if index > 0 else -1
        after = int(lines_read[index + 1].split()[1])
        assert after - before - 1 == int(match[1].replace(",", ""))


def test_a_closed_pipe_does_not_block_the_writer() -> None:
    reader, writer = os.pipe()
    os.close(reader)
    errors: list[OSError] = []
    output = LogOutput(writer, on_error=errors.append)

    output.write(b"one\n")
    output.write(b"two\n")

    assert not output.drain(60.0)
    assert [type(error) for error in errors] == [BrokenPipeError]
    os.close(writer)
