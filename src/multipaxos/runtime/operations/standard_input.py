"""
Reads a server's standard input, which closes when the parent process exits.

In tests and experiments, each line of that input tells the server which network faults to simulate.
"""

import os
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from threading import Thread

from multipaxos.loop.reactor import Reactor
from multipaxos.runtime.peers.faults import LINE_BYTES_MAX, FaultLineError

BLOCK_BYTES = 65_536


def watch_stdin(
    reactor: Reactor,
    on_line: Callable[[bytes], None],
    warn: Callable[[str], object],
    on_eof: Callable[[], None],
) -> None:
    """
    Call *on_line* with each line of standard input, and *on_eof* when the input closes.

    If a line is invalid, call *warn* with an error message. These three callbacks run in the thread
    of *reactor*.

    A separate thread does the reading. Twisted's StandardIO is not used, because it would make the
    input (a terminal, for example) non-blocking for every process that shares it. StandardIO would
    also close standard output.
    """

    def read() -> None:
        # Do not read if the process began without standard input: descriptor 0 may then belong to
        # another file.
        if sys.stdin is not None:
            with suppress(OSError):  # An error, such as a terminal's hangup, ends the input.
                read_block = partial(os.read, sys.stdin.fileno(), BLOCK_BYTES)
                for line in split_lines(iter(read_block, b"")):
                    reactor.callFromThread(partial(handle_line, line, on_line, warn))
        reactor.callFromThread(on_eof)

    Thread(target=read, daemon=True, name="read the input").start()


def split_lines(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """
    Yield the complete lines in *chunks*, the consecutive chunks of a byte stream.

    Part of a line that is longer than LINE_BYTES_MAX may be dropped. What remains is still longer
    than that limit, so :func:`handle_line` will reject it.
    """
    rest = b""
    for chunk in chunks:
        *lines, rest = (rest[: LINE_BYTES_MAX + 1] + chunk).split(b"\n")
        yield from lines


def handle_line(
    line: bytes, on_line: Callable[[bytes], None], warn: Callable[[str], object]
) -> None:
    """
    Call *on_line* with *line*, which specifies the network faults to simulate.

    If the line is invalid, call *warn* with an error message.
    """
    if len(line) > LINE_BYTES_MAX:
        warn(f"the faults were not changed: a line may have at most {LINE_BYTES_MAX} bytes")
        return
    try:
        on_line(line)
    except FaultLineError as error:
        warn(f"the faults were not changed: {error}")
