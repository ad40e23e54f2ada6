"""
Notifies a service manager such as systemd of a server's readiness, status and liveness.

The protocol is sd_notify(3): NAME=value lines, sent as datagrams to the socket in NOTIFY_SOCKET.
"""

import socket
from collections.abc import Callable, Mapping
from threading import Thread
from time import sleep

from multipaxos.loop.reactor import Scheduler
from multipaxos.runtime.node.node import Node
from multipaxos.system.log_once import LogOnce
from multipaxos.trace import printable

CHECK_SECONDS = 1.0
"""The longest interval between status checks."""
CHECKS_PER_ALARM_REFRESH = 60
"""
The number of status checks between two refreshes of the warnings in the status line.

The warnings contain numbers that keep changing. They are refreshed rarely, so that the status line
does not change at every check.
"""
HEARTBEAT_SECONDS = 10.0
"""The longest interval between heartbeats."""
HEARTBEATS_PER_TIMEOUT = 4
"""The minimum number of heartbeats to send within the service manager's watchdog timeout."""
EXTEND_TIMEOUT = "EXTEND_TIMEOUT_USEC=60000000"
"""
The message that extends the manager's start-up timeout to a minute from now.

It is sent with each heartbeat until the server is ready.
"""


class ServiceManager:
    """
    Reports the server's status to the service manager, if there is one.

    The manager restarts a server that stops sending heartbeats. That should happen if the event
    loop hangs. It must not happen if the disk is merely slow, because the server would then have to
    reload its whole state from that disk.

    So a separate thread sends the heartbeats. It sends one in either of two cases:

    - The event loop has run since the previous heartbeat.
    - The server is waiting for its disk.
    """

    def __init__(
        self, environment: Mapping[str, str], pid: int, warn: Callable[[str], object]
    ) -> None:
        """Read the manager's settings for process *pid* from *environment*; send nothing yet."""
        self._address = environment.get("NOTIFY_SOCKET", "")
        self._warn = warn
        self.heartbeat_seconds = HEARTBEAT_SECONDS
        watchdog_timeout = environment.get("WATCHDOG_USEC", "").lstrip("0")
        if watchdog_timeout.isdecimal() and environment.get("WATCHDOG_PID", str(pid)) == str(pid):
            timeout_seconds = int(watchdog_timeout) / 1e6
            interval_seconds = timeout_seconds / HEARTBEATS_PER_TIMEOUT
            self.heartbeat_seconds = min(HEARTBEAT_SECONDS, interval_seconds)
        self._server: Node | None = None
        """The server; None while it is still loading its state."""
        self._loop_has_run = False
        """Whether the event loop has run a check since the last heartbeat."""
        self._is_ready = False
        """Whether the manager has been told that the server is ready."""
        self._status = ""
        """The status line that was last sent."""
        self._alarms = ""
        self._checks = 0
        """The number of consecutive status checks that have found the server ready."""
        self._failures = LogOnce()

    @property
    def is_present(self) -> bool:
        """Whether a service manager expects notifications."""
        return bool(self._address)

    def start_heartbeats(self) -> None:
        """Start sending heartbeats."""
        if self.is_present:
            self.set_status("Loading its state.")
            Thread(
                target=self._heartbeat_loop, daemon=True, name="tell the service manager"
            ).start()

    def monitor_server(self, server: Node, reactor: Scheduler) -> None:
        """Start reporting the status of *server*."""
        if self.is_present:
            self._server = server
            self._check(server, reactor)

    def monitor_proxy(self, why_not_ready: Callable[[], str | None], reactor: Scheduler) -> None:
        """
        Report the status of our Redis proxy (``multipaxos proxy``), now and periodically.

        A proxy counts as started as soon as it listens, because it queues commands until it can
        forward them.
        """
        if self.is_present:
            reason = why_not_ready()
            seconds = min(CHECK_SECONDS, self.heartbeat_seconds)
            self._notify("READY=1", "WATCHDOG=1")
            if reason is None:
                self.set_status("Serving.")
            else:
                self.set_status(f"Not ready: {reason}.")
            reactor.callLater(seconds, lambda: self.monitor_proxy(why_not_ready, reactor))

    def set_status(self, status: str) -> None:
        """Set the *status* line that the manager displays."""
        if status != self._status and self._notify(f"STATUS={printable(status)}"):
            self._status = status

    def stop(self) -> None:
        """Report that the server is stopping."""
        self._notify("STOPPING=1")

    def send_heartbeat(self) -> None:
        """Send a heartbeat, unless the server is hung."""
        is_waiting_for_disk = self._server is None or self._server.driver.is_saving
        if self._loop_has_run or is_waiting_for_disk:
            if self._is_ready:
                self._notify("WATCHDOG=1")
            else:
                self._notify("WATCHDOG=1", EXTEND_TIMEOUT)
        if self._server is not None and is_waiting_for_disk and not self._loop_has_run:
            self.set_status("Waiting for a slow disk.")
        self._loop_has_run = False

    def _heartbeat_loop(self) -> None:
        while True:
            sleep(self.heartbeat_seconds)
            self.send_heartbeat()

    def _check(self, server: Node, reactor: Scheduler) -> None:
        self._loop_has_run = True
        reason = server.why_not_ready()
        if reason is None and not self._is_ready:
            self._is_ready = self._notify("READY=1")
        if self._checks % CHECKS_PER_ALARM_REFRESH == 0:
            self._alarms = "".join(f" It {alarm}." for alarm in server.alarms().values())
        if reason is None:
            self._checks += 1
            self.set_status(_serving_status(server) + self._alarms)
        else:
            # Reset the count, so that the alarms are refreshed as soon as the server is ready.
            self._checks = 0
            self.set_status(f"Not ready: {reason}.")
        seconds = min(CHECK_SECONDS, self.heartbeat_seconds / 2)
        reactor.callLater(seconds, lambda: self._check(server, reactor))

    def _notify(self, *lines: str) -> bool:
        """Send *lines* without blocking; return whether they were sent."""
        if not self.is_present:
            return False
        # In Linux's abstract namespace, a leading @ stands for the NUL character.
        address = self._address
        if address.startswith("@"):
            address = "\0" + address.removeprefix("@")
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
                manager.sendto("\n".join(lines).encode(), socket.MSG_DONTWAIT, address)
        except BlockingIOError:
            return False
        except OSError as error:
            if self._failures.is_due():
                self._warn(
                    "cannot notify the service manager: "
                    f"NOTIFY_SOCKET is {self._address}, {error.strerror or error}"
                )
            return False
        return True


def _serving_status(server: Node) -> str:
    match server.replica.master:
        case None:
            return "Serving."
        case uid if uid == server.uid:
            return "Serving as the master."
        case uid:
            return f"Serving. The master is {uid}."
