"""
Writes replies to a Redis client's connection.

A long reply comes from a generator of chunks, so it is encoded only as fast as the client reads it.
"""

from collections.abc import Callable

from multipaxos.front_end.commands import resp
from multipaxos.loop.reactor import TcpTransport, send
from multipaxos.loop.time_slices import TimeSlicer
from multipaxos.machines.keyspace.incremental_scan import Steps


class Output:
    """Writes replies to one client."""

    def __init__(
        self,
        tcp: TcpTransport,
        scheduler: TimeSlicer,
        on_end: Callable[[], None],
        on_error: Callable[[Exception], None],
    ) -> None:
        """
        Write to *tcp*. *scheduler* spreads the writing of a long reply over several time slices.

        *on_end* is called when such a reply has been written completely. *on_error* gets any
        exception that is raised while it is encoded.
        """
        self.is_full = False
        """Whether the transport's buffer is full, because the client is not reading."""
        self.buffered_replies = bytearray()
        """Replies that are held back, to be sent with the next write."""
        self._tcp = tcp
        self._scheduler = scheduler
        self._on_end = on_end
        self._on_error = on_error
        self._has_failed = False
        """Whether a fatal error has occurred, after which nothing more is written."""
        self._is_half_written = False
        """Whether a part of a long reply has been sent, so that nothing else may be written yet."""
        self._remaining_chunks: resp.Chunks | None = None
        """The chunks of a long reply that have yet to be encoded."""
        self._cancel_writing: Callable[[], None] | None = None
        """Cancels the scheduled encoding of the long reply; None if none is scheduled."""
        self._unsent_bytes = 0
        """
        How many bytes were written since the transport's buffer became full, including the write
        that filled it. While the buffer is not full, this is the size of the last write.
        """

    @property
    def is_writing(self) -> bool:
        """Whether a long reply is being written, so that no other reply may begin."""
        return self._remaining_chunks is not None

    @property
    def memory_bytes(self) -> int:
        """About how many bytes wait in the transport's buffer; 0 unless that buffer is full."""
        return self._unsent_bytes if self.is_full else 0

    def send(self, reply: resp.Reply | resp.Chunks) -> None:
        """Write *reply*. If it is chunked, write the first chunks now and the rest later."""
        if self._has_failed:
            return
        if isinstance(reply, bytes):
            if self.buffered_replies:
                reply = b"".join((self.buffered_replies, reply))
                self.buffered_replies = bytearray()
            self._unsent_bytes = self.memory_bytes + len(reply)
            send(self._tcp, reply)
            return
        self._remaining_chunks = reply
        self._write_next_chunks()
        self._schedule_writing()

    def flush(self) -> None:
        """Write the replies that were held back, if any."""
        if self.buffered_replies:
            self.send(b"")

    def send_final_error(self, error: resp.Reply) -> None:
        """Write *error* as the last reply, unless it would land in the middle of a long reply."""
        if not self._is_half_written:
            self.send(error)
        self._remaining_chunks = None
        self._has_failed = True

    def pause(self) -> None:
        """Stop encoding the long reply, because the client is not reading."""
        self.is_full = True

    def resume(self) -> None:
        """Continue with any long reply, because the transport's buffer has drained."""
        self.is_full = False
        self._schedule_writing()

    def stop(self) -> None:
        """Drop the rest of the reply."""
        if self._cancel_writing is not None:
            self._cancel_writing()
        self._remaining_chunks = self._cancel_writing = None

    def _write_next_chunks(self) -> None:
        """
        Join the next chunks of the long reply, and write them.

        Stop after about CHUNK_CHARACTERS bytes, or at an empty chunk, which requests a pause.
        """
        assert self._remaining_chunks is not None, "a reply is in progress"
        chunks: list[bytes] = []
        size = 0
        for chunk in self._remaining_chunks:
            if chunk:
                chunks.append(chunk)
            # Stop one chunk late. If the chunk that reached the size limit was the last one, the
            # loop can then finish the reply now, which frees the memory of a long value at once.
            was_full = size >= resp.CHUNK_CHARACTERS
            size += len(chunk)
            if not chunk or was_full:
                break
        else:
            self._remaining_chunks = None
        self._is_half_written = self.is_writing and (self._is_half_written or size > 0)
        if size:
            self.send(b"".join(chunks))

    def _schedule_writing(self) -> None:
        if self.is_writing and not self.is_full and self._cancel_writing is None:
            self._cancel_writing = self._scheduler.begin(
                self._write_incrementally(), self._on_writing_stopped
            )

    def _write_incrementally(self) -> Steps[None]:
        """Write the long reply, and yield between writes so that other clients are served."""
        while self.is_writing and not self.is_full:
            try:
                self._write_next_chunks()
            except Exception as error:  # noqa: BLE001 - only this connection fails
                self._on_error(error)
            if self._remaining_chunks is not None:
                yield

    def _on_writing_stopped(self, _: None) -> None:
        self._cancel_writing = None
        if not self.is_writing:
            self._on_end()
