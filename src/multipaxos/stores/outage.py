"""
Finds out that the cluster is out, so that requests fail at once instead of occupying web workers.

A *silence* begins with a call that times out, if no call was answered in its second half. (A master
that has lost its majority still answers reads for a moment.) Any answer ends the silence, and
threads keep asking for one. After five seconds, the silence counts as an outage. A failover is
shorter, and a slow cluster answers some calls.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from math import inf

from multipaxos.client.errors import NotReachableError
from multipaxos.system.clock import boot_seconds
from multipaxos.system.forking import check_for_fork, reset_after_fork
from multipaxos.system.threads import gevent_safe_sleep_function, start_daemon

OUTAGE_SECONDS = 5.0
PROBE_TIMEOUTS_SECONDS = (1.5, 5.0)
"""One thread soon moves on from a frozen server. The other can still reach a slow cluster."""
RETRY_SECONDS = 0.1


@dataclass(eq=False)
class _Silence:
    began_at: float
    reason: str


class Outage:
    """What one process knows of an outage. *probe* takes a timeout, and raises unless answered."""

    def __init__(self, probe: Callable[[float], object]) -> None:
        """Begin without an outage."""
        self._probe = probe
        self._answered_at = -inf
        self._silence: _Silence | None = None
        reset_after_fork(self)

    def after_fork(self) -> None:
        """Forget the silence, because the threads that would end it run only in the parent."""
        self._silence = None

    def raise_if_out(self) -> None:
        """Raise NotReachableError during an outage."""
        check_for_fork()
        if silence := self._silence:
            seconds = boot_seconds() - silence.began_at
            if seconds >= OUTAGE_SECONDS:
                raise NotReachableError(
                    f"the cluster has not answered for {seconds:.0f} s: {silence.reason}"
                )

    def record_answer(self) -> None:
        """Record that the cluster has answered a call."""
        self._answered_at = boot_seconds()
        self._silence = None

    def record_timeout(self, seconds: float, reason: str) -> None:
        """Record that a call with a timeout of *seconds* has got no answer."""
        now = boot_seconds()
        if self._answered_at > now - seconds / 2:
            return
        if silence := self._silence:
            silence.began_at = min(silence.began_at, now - seconds)
            return
        # If two threads get here at once, the probes of the replaced silence end by themselves.
        self._silence = silence = _Silence(now - seconds, reason)
        sleep = gevent_safe_sleep_function()
        try:
            for timeout_seconds in PROBE_TIMEOUTS_SECONDS:
                start_daemon(partial(self._await_answer, silence, timeout_seconds, sleep))
        except RuntimeError:  # Without a thread, nothing would end the silence.
            self._silence = None

    def _await_answer(
        self, silence: _Silence, timeout_seconds: float, sleep: Callable[[float], object]
    ) -> None:
        while self._silence is silence:
            try:
                self._probe(timeout_seconds)
            except Exception as error:  # noqa: BLE001 - the process may also lack descriptors
                silence.reason = str(error)
                sleep(RETRY_SECONDS)
            else:
                self.record_answer()
