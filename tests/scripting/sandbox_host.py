"""Runs Lua scripts in the sandbox without a server."""

from collections.abc import Callable
from math import inf

from multipaxos.front_end.commands.script_protocol import AbortReason
from multipaxos.machines.declaring.reply_shapes import PLAIN, ReplyShape
from multipaxos.machines.state_machine import Result
from multipaxos.runtime.scripting.sandbox import Sandbox


class FakeSandboxHost:
    """
    Stands in for the server, and answers each command of a script by calling *result*.

    A script times out after the sandbox has called :meth:`must_stop` *stop_checks_max* times.
    """

    def __init__(
        self, result: Callable[[], Result] = lambda: None, stop_checks_max: float = inf
    ) -> None:
        self.abort_reason: AbortReason | None = None
        self._result = result
        self.stop_checks_left = stop_checks_max
        self.shape = PLAIN  # A reply's RESP type follows from the result's Python type.
        self.sandbox = Sandbox(self)

    def run(self, script: str, version: int = 2) -> bytes:
        """Return the reply of *script* in that *version* of RESP."""
        digest = script  # Any unique name will do.
        assert self.sandbox.compile(digest, script.encode()) is None
        return self.sandbox.run(digest, [], [], version)  # KEYS and ARGV are empty.

    def run_command(self, arguments: list[bytes]) -> tuple[Result, ReplyShape]:  # noqa: ARG002
        return self._result(), self.shape

    def stop(self, reason: AbortReason) -> None:
        """Keep the first *reason*."""
        self.abort_reason = self.abort_reason or reason

    def must_stop(self) -> bool:
        """Count this check, and return whether the script must stop."""
        self.stop_checks_left -= 1
        if self.stop_checks_left < 0:
            self.stop(AbortReason.TIME)
        return self.abort_reason is not None
