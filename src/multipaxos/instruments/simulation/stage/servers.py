"""The scenario commands that inject server faults."""

from composable_paxos import PeerID
from multipaxos.instruments.simulation.disks.disk import CrashPoint
from multipaxos.instruments.simulation.stage.base import BadCommandError, StageBase

CLOCK_READINGS_MAX = 1000


class ServerCommands(StageBase):
    """Crashes, starts, pauses and stalls servers; fills and changes their disks."""

    def crash(self, rest: str) -> None:
        """
        ``crash B``, ``crash B before save``, ``crash B after save``: kill server B's process.

        The first form kills it now. The other two wait until the server next saves its state to
        disk, and kill it just before or just after that save.
        """
        uid, _, when = rest.partition(" ")
        self._parse_uid(uid)
        if not when:
            self.cluster.crash(uid)
        elif when in (crash_point.value for crash_point in CrashPoint):
            self.cluster.cut_at_save(uid, CrashPoint(when))  # Schedules the crash.
        else:
            raise BadCommandError("write: crash B, crash B before save, or: ... after save")

    def restart(self, rest: str) -> None:
        """``restart B``: start server B again, with the state that is saved on its disk."""
        self.cluster.restart(self._parse_uid(rest))

    def wipe(self, rest: str) -> None:
        """``wipe B``: delete the state file of server B, which must be down."""
        self.cluster.wipe(self._require_down(self._parse_uid(rest)))

    def backup(self, rest: str) -> None:
        """``backup B``: keep a copy of the state file of server B, for a later ``restore B``."""
        uid = self._parse_uid(rest)
        recent = self.cluster.servers[uid].disk.recent_images
        if not recent:
            raise BadCommandError(f"{uid} has no state file")
        self._disk_images[uid] = recent[-1]

    def restore(self, rest: str) -> None:
        """``restore B``: put the file from ``backup B`` back on server B, which must be down."""
        uid = self._parse_uid(rest)
        if uid not in self._disk_images:
            raise BadCommandError(f"there is no copy of the state file of {uid}: back it up first")
        self.cluster.put_back(self._require_down(uid), *self._disk_images[uid])

    def pause(self, rest: str) -> None:
        """``pause A``: freeze server A, whose events wait. ``pause A and its clock`` stops both."""
        uid = rest.removesuffix(" and its clock")
        self.cluster.pause(self._parse_uid(uid), stops_clock=uid != rest)

    def resume(self, rest: str) -> None:
        """``resume A``: let the paused server A continue, starting with its queued events."""
        self.cluster.resume(self._parse_uid(rest))

    def stall(self, rest: str) -> None:
        """
        ``stall A 12s at reading 2``: pause server A for 12 s the second time it reads its clock.

        The readings are counted from now. The pause can begin in the middle of an event.
        """
        match rest.split():
            case [uid, duration, "at", "reading", count]:
                self._parse_uid(uid)
                number = self._parse_int(
                    count,
                    minimum=1,
                    maximum=CLOCK_READINGS_MAX,
                    description="the number of a reading",
                )
                self.cluster.stall_at_reading(uid, number, self._parse_seconds(duration))
            case _:
                raise BadCommandError("write: stall SERVER 12s at reading 2")

    def disk_full(self, rest: str) -> None:
        """``disk-full A``: fill the disk of server A, so that its next save fails."""
        self.cluster.fill_disk(self._parse_uid(rest))

    def disk_ok(self, rest: str) -> None:
        """``disk-ok A``: clear the faults of server A's disk, so that saves succeed again."""
        self.cluster.mend_disk(self._parse_uid(rest))

    def _require_down(self, uid: PeerID) -> PeerID:
        if self.cluster.servers[uid].up:
            raise BadCommandError(f"{uid} is running: crash it first")
        return uid
