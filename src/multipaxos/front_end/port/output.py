"""
Writes a connection's replies. A long one is encoded only as fast as the client reads it.

A long reply comes from a generator that yields it in *pieces*, which are chunks of encoded bytes.
"""

from collections.abc import Callable

from multipaxos.front_end.commands import resp
from multipaxos.loop.reactor import TcpTransport, send
from multipaxos.loop.slices import Slices
from multipaxos.machines.keyspace.steps import Steps


class Output:
    """Writes replies to one client."""

    def __init__(
        self,
        tcp: TcpTransport,
        slices: Slices,
        on_end: Callable[[], None],
        on_error: Callable[[Exception], None],
    ) -> None:
        """
        Write to *tcp*. The scheduler *slices* is used to write a long reply bit by bit.

        *on_end* is called when such a reply has been written completely. *on_error* gets any
        exception that is raised while it is encoded.
        """
        self.is_full = False
        """Whether the transport's buffer is full, because the client is not reading."""
        self.kept = bytearray()
        """Replies that are held back, to be sent with the next write."""
        self._tcp = tcp
        self._slices = slices
        self._on_end, self._on_error = on_end, on_error
        self._has_ended = False
        """Whether a fatal error has occurred, after which nothing more is written."""
        self._is_half_written = False
        """Whether a part of a long reply has been sent, so that nothing else may be written yet."""
        self._rest: resp.Pieces | None = None
        """The pieces of a long reply that have yet to be encoded."""
        self._cancel: Callable[[], None] | None = None
        """Cancels the scheduled encoding of the long reply; None if none is scheduled."""
        self._last_bytes = 0
        """
        How many bytes were written since the transport's buffer became full, including the write
        that filled it. While the buffer is not full, this is the size of the last write.
        """

    @property
    def is_writing(self) -> bool:
        """Whether a reply is under way, so that no other may begin."""
        return self._rest is not None

    @property
    def held_bytes(self) -> int:
        """About how many bytes wait in the transport's buffer; 0 unless that buffer is full."""
        return self._last_bytes if self.is_full else 0

    def send(self, reply: resp.Reply | resp.Pieces) -> None:
        """Write *reply*. If it comes in pieces, write the first ones now and the rest later."""
        if self._has_ended:
            return
        if isinstance(reply, bytes):
            if self.kept:
                reply, self.kept = b"".join((self.kept, reply)), bytearray()
            self._last_bytes = self.held_bytes + len(reply)
            send(self._tcp, reply)
            return
        self._rest = reply
        self._write_some()
        self._go_on()

    def flush(self) -> None:
        """Write the replies that were held back, if any."""
        if self.kept:
            self.send(b"")

    def end_with(self, error: resp.Reply) -> None:
        """Write *error* as the last reply, unless it would land in the middle of a long reply."""
        if not self._is_half_written:
            self.send(error)
        self._rest, self._has_ended = None, True

    def pause(self) -> None:
        """Stop encoding the long reply, because the client is not reading."""
        self.is_full = True

    def resume(self) -> None:
        """Continue with any long reply, because the transport's buffer has drained."""
        self.is_full = False
        self._go_on()

    def stop(self) -> None:
        """Drop the rest of the reply."""
        if self._cancel is not None:
            self._cancel()
        self._rest = self._cancel = None

    def _write_some(self) -> None:
        """
        Join the next pieces of the long reply, and write them.

        Stop after about PIECE_CHARACTERS bytes, or at an empty piece, which asks for a pause.
        """
        assert self._rest is not None, "a reply is under way"
        together, size = list[bytes](), 0
        for piece in self._rest:
            together += (piece,) if piece else ()
            # Stop one piece late. If the piece that reached the size limit was the last one, the
            # loop can then finish the reply now, which frees the memory of a long value at once.
            was_enough, size = size >= resp.PIECE_CHARACTERS, size + len(piece)
            if not piece or was_enough:
                break
        else:
            self._rest = None
        self._is_half_written = self.is_writing and (self._is_half_written or size > 0)
        if size:
            self.send(b"".join(together))

    def _go_on(self) -> None:
        if self.is_writing and not self.is_full and self._cancel is None:
            self._cancel = self._slices.begin(self._steps(), self._end_steps)

    def _steps(self) -> Steps[None]:
        while self.is_writing and not self.is_full:
            try:
                self._write_some()
            except Exception as error:  # noqa: BLE001 - the connection contains it
                self._on_error(error)
            if self._rest is not None:
                yield

    def _end_steps(self, _: None) -> None:
        self._cancel = None
        if not self.is_writing:
            self._on_end()
