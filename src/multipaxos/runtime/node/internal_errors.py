"""Counts and logs internal errors: bugs of ours that fail one request, but not the process."""

from collections.abc import Callable
from math import inf
from threading import Lock
from traceback import walk_tb

from multipaxos.machines import internal_errors
from multipaxos.machines.guard import format_traceback
from multipaxos.system.fork_safe_log import log
from multipaxos.system.log_once import LogOnce

ALARM_SECONDS = 900
"""How long after the newest internal error the operator is still alerted to it."""
REPEAT_SECONDS = 60
"""Errors that are raised at the same place are logged at most once in this time."""
LINE_CHARACTERS_MAX = 300
"""
The maximum length of a line in a logged traceback.

Longer lines are cut, because an exception's message may quote an entire stored value.
"""


class InternalErrors:
    """Observes the internal errors of this process, from :meth:`start` until :meth:`stop`."""

    def __init__(self, uid: str | None, now: Callable[[], float]) -> None:
        """Log on behalf of the server *uid*, or of our Redis proxy if *uid* is None."""
        self.count = 0
        """
        The number of internal errors so far.

        A request may count twice if the server first does a dry run to estimate its cost.
        """
        self._uid = uid
        self._now = now
        self._last_error_at = -inf
        self._logged = LogOnce(REPEAT_SECONDS, now)
        self._lock = Lock()

    @property
    def are_recent(self) -> bool:
        """Whether there was an internal error in the last ALARM_SECONDS."""
        return self._now() - self._last_error_at < ALARM_SECONDS

    def start(self) -> None:
        """Begin to count and log."""
        internal_errors.observers.append(self._report)

    def stop(self) -> None:
        """Stop counting and logging."""
        if self._report in internal_errors.observers:
            internal_errors.observers.remove(self._report)

    def _report(self, error: Exception) -> None:
        lines = [(frame.f_code, line) for frame, line in walk_tb(error.__traceback__)]
        origin = type(error), *lines[-1:]
        with self._lock:
            self.count += 1
            self._last_error_at = self._now()
            if not self._logged.is_due(origin):
                return
        traceback_lines = format_traceback(error).splitlines()
        traceback = "\n".join(line[:LINE_CHARACTERS_MAX] for line in traceback_lines)
        text = "has failed a request because of a bug in multipaxos; please report it"
        fields = {"traceback": traceback}
        extra = {"server": self._uid, "event": "internal error", "text": text, "fields": fields}
        subject = "proxy" if self._uid is None else f"server {self._uid}"
        log.error("%s: %s:\n%s", subject, text, traceback, extra=extra)
