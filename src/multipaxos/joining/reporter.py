"""Tells the program and its operator how the replica's server is doing."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import zip_longest
from pathlib import Path
from typing import Any

from multipaxos.configuration.advice import with_options
from multipaxos.joining.directory import (
    CONFIG,
    OWNER,
    STOPPED_SUFFIX,
    ServerStatus,
    write_file,
    write_status,
)
from multipaxos.joining.entries import Entry, listed
from multipaxos.machines.charter import Charter
from multipaxos.runtime.node.status import WAITS_TO_BE_ADDED
from multipaxos.runtime.operations.restore import beginning_path
from multipaxos.runtime.ports import NotStartedError
from multipaxos.runtime.server import Server
from multipaxos.system.native import native

LOOK_SECONDS = 1.0
FIRST_REMINDER_LOOKS = 10
"""By then, a server that was started together with the others has its vote."""
REMINDER_LOOKS = 60
RETIREMENT_LOOKS = 5
"""A removed server stays this long, because the others need it until they decide one more link."""


class StatusReporter:
    """Keeps the status of the server *own* up to date, and logs what its operator has to do."""

    def __init__(
        self, directory: Path, own: Entry, entries: Sequence[Entry], status: ServerStatus
    ) -> None:
        """Begin with a server that has not started yet."""
        self._directory, self._own, self._entries = directory, own, entries
        self._status = status
        self._looks = 0
        self._needless_looks = 0
        """How many looks in a row have found that the server is neither listed nor a member."""

    def check(self, server: Server) -> None:
        """
        Raise NotStartedError if the list names neither the *server* nor any of its members.

        The list is then that of another cluster. If the server was restored from a backup of that
        cluster, its first message would make all servers there stop.
        """
        charter = server.replica.snapshot.charter
        members = {self._own.uid, *(member.uid for member in (charter.members if charter else ()))}
        if members.isdisjoint(entry.uid for entry in self._entries):
            self._tell(is_retired=True)
            raise NotStartedError(
                f"neither it nor any member of its cluster is among {listed(self._entries)}, so "
                "that list belongs to another cluster"
            )

    def follow(self, server: Server) -> None:
        """Look at the *server* from now on."""
        # Not earlier: a user whose port is taken must be able to choose another.
        write_file(self._directory / OWNER, f"{self._own}\n".encode())
        if (
            server.replica.memoryless
            and self._entries == (self._own,)
            and not self._own.is_loopback
            and not beginning_path(self._directory, self._own.uid).exists()
        ):
            text = (
                f"founds a new cluster, with {self._own} as its only voter. If other replicas do "
                "the same, each of them has data of its own"
            )
            server.log.alert("founding alone", text)
        self._look(server)

    def failed(self, reason: str, *, is_for_good: bool) -> None:
        """Tell all the program's processes the *reason*. Keep them from restarting it in vain."""
        if is_for_good:
            with suppress(OSError):
                write_file(self._directory / f"{self._own.uid}{STOPPED_SUFFIX}", reason.encode())
        self._tell(failure=reason, has_ended=True)

    def ended(self) -> None:
        """Note that the server has ended, unless that is noted with a reason."""
        if not self._status.has_ended:
            self._tell(trouble="", has_ended=True)

    def _tell(self, **changes: Any) -> None:
        before, self._status = self._status, self._status._replace(**changes)
        if self._status != before:
            write_status(self._directory, self._status)

    def _look(self, server: Server) -> None:
        if self._status.has_ended:
            return
        server.reactor.callLater(LOOK_SECONDS, lambda: self._look(server))
        why_not = server.why_not_ready()
        if why_not:
            why_not += server.firewall_advice(*server.contact.peers_gone())
        trouble = self._completed(f"does not take part: {why_not}") if why_not else ""
        self._tell(trouble=trouble, failure="")
        self._looks += 1
        if self._looks % REMINDER_LOOKS == FIRST_REMINDER_LOOKS:
            for text in filter(None, (trouble, *self._advice(server))):
                server.log.alert("reminder", text)
        is_needed = server.replica.chain_id and not server.replica.is_outsider
        is_needless = not (is_needed or self._own in self._entries)
        self._needless_looks = self._needless_looks + 1 if is_needless else 0
        if self._needless_looks == RETIREMENT_LOOKS:
            self._tell(is_retired=True)
            native.terminate_self()

    def _advice(self, server: Server) -> Iterator[str]:
        charter = server.replica.snapshot.charter
        if server.phase in (WAITS_TO_BE_ADDED, "removed") and self._own in self._entries:
            yield self._completed(f"is on the list: run 'multipaxos members add {self._own.uid}'")
        if charter is None or server.replica.is_outsider:
            return
        if commands := list(changes_of_members(charter, self._entries)):
            yield self._completed(
                f"the list of replicas differs from the members, {', '.join(charter.voters)}. If "
                f"the list is right, run {', then '.join(commands)}"
            )
        if charter.rules.machine_version < server.replica.newest_machine.version:
            yield self._completed(
                "keeps the cluster at its old version, so that the program can be rolled back. "
                "When that is no longer needed, run 'multipaxos upgrade finish'"
            )

    def _completed(self, text: str) -> str:
        return with_options(text, {"--config": self._directory / CONFIG})


def changes_of_members(charter: Charter, entries: Sequence[Entry]) -> Iterator[str]:
    """Yield the commands that would make the members in *charter* equal to the *entries*."""
    new = [entry.uid for entry in entries if charter.member(entry.uid) is None]
    wanted = {entry.uid for entry in entries}
    leaving = {member.replaces for member in charter.members}
    old = [m.uid for m in charter.members if m.uid not in wanted and m.uid not in leaving]
    for before, after in zip_longest(old, new):
        if before and after:
            yield f"'multipaxos members replace {before} {after}'"
        else:
            yield f"'multipaxos members {'add' if after else 'remove'} {after or before}'"
