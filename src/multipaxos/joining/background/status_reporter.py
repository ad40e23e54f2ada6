"""
Reports the health of the background server that an application starts with ``multipaxos.join``.

The application reads the status file, and the operator reads the log. The reporter also compares
the entries of the application's peer list with the charter, and retires, that is stops, a server
that is in neither.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import zip_longest
from pathlib import Path
from typing import Any

from multipaxos.configuration.advice import add_options_to_commands
from multipaxos.joining.background.inviter import Inviter
from multipaxos.joining.directory import (
    CONFIG_FILE,
    OWNER_FILE,
    STOPPED_SUFFIX,
    ProcessStatus,
    write_file,
    write_status,
)
from multipaxos.joining.invitation import Invitation
from multipaxos.joining.peer_list import Entry, format_entries
from multipaxos.machines.charter import Charter
from multipaxos.runtime.node.health.status import WAITS_TO_BE_ADDED
from multipaxos.runtime.operations.restore import backup_path
from multipaxos.runtime.operations.startup_warnings import slow_map_warning
from multipaxos.runtime.ports import NotStartedError
from multipaxos.runtime.server import Server
from multipaxos.system.native import native

POLL_SECONDS = 1.0
FIRST_REMINDER_POLLS = 10
"""After this many polls, a server that was started together with the others should be voting."""
POLLS_PER_REMINDER = 60
POLLS_BEFORE_RETIREMENT = 5
"""A removed server stays this long, because the others need it until they decide one more link."""


class ReplicaStatusReporter:
    """Updates the status file of the local server, and logs what its operator has to do."""

    def __init__(
        self, directory: Path, local_entry: Entry, entries: Sequence[Entry], status: ProcessStatus
    ) -> None:
        self._directory = directory
        self._local_entry = local_entry
        self._entries = entries
        self._status = status
        self._poll_count = 0
        self._polls_while_unneeded = 0
        """How many polls in a row have found that the server is neither listed nor a member."""

    def check_before_start(self, server: Server) -> None:
        """
        Raise NotStartedError if the peer list names neither *server* nor any member of its cluster.

        The list is then that of another cluster. If the server was restored from a backup of that
        cluster, its first message would make all servers there stop.
        """
        membership = server.replica.snapshot.charter
        members = {self._local_entry.uid}
        if membership is not None:
            members.update(member.uid for member in membership.members)
        if members.isdisjoint(entry.uid for entry in self._entries):
            self._update_status(is_retired=True)
            raise NotStartedError(
                "neither it nor any member of its cluster is among "
                f"{format_entries(self._entries)}, so that list belongs to another cluster"
            )

    def on_started(self, server: Server) -> None:
        """Record that the directory belongs to *server*, and start polling the server."""
        # Only now, so that a user whose port turns out to be taken can still choose another port.
        write_file(self._directory / OWNER_FILE, f"{self._local_entry}\n".encode())
        if (
            server.replica.memoryless  # It has no saved state.
            and self._entries == (self._local_entry,)
            and not self._local_entry.is_loopback
            and not backup_path(self._directory, self._local_entry.uid).exists()
            and not server.options.why_not_to_found()
        ):
            text = (
                f"founds a new cluster, with {self._local_entry} as its only voter. If other "
                "replicas do the same, each of them has data of its own"
            )
            server.log.warning_event("founding alone", text)
        if warning := slow_map_warning():  # The application sees only warnings, not the banner.
            server.log.warning_event("slow map", warning)
        if invitation := Invitation.create(self._directory):
            Inviter(server, invitation.renew).poll()
        self._poll(server)

    def on_failed(self, reason: str, *, is_permanent: bool) -> None:
        """Record why the server failed. If the failure is permanent, prevent automatic restarts."""
        if is_permanent:
            stop_marker = self._directory / f"{self._local_entry.uid}{STOPPED_SUFFIX}"
            with suppress(OSError):
                write_file(stop_marker, reason.encode())
        self._update_status(failure=reason, has_ended=True)

    def record_exit(self) -> None:
        """Record that the server has exited, unless a failure is recorded already."""
        if not self._status.has_ended:
            self._update_status(trouble="", has_ended=True)

    def _update_status(self, **changes: Any) -> None:
        before = self._status
        self._status = before._replace(**changes)
        if self._status != before:
            write_status(self._directory, self._status)

    def _poll(self, server: Server) -> None:
        if self._status.has_ended:
            return
        server.reactor.callLater(POLL_SECONDS, lambda: self._poll(server))
        problem = ""
        not_ready_reason = server.why_not_ready()
        if not_ready_reason:
            not_ready_reason += server.connection_advice(*server.connectivity.unresponsive_peers())
            problem = self._with_config_option(f"does not take part: {not_ready_reason}")
        self._update_status(trouble=problem, failure="")
        self._poll_count += 1
        if self._poll_count % POLLS_PER_REMINDER == FIRST_REMINDER_POLLS:
            for text in filter(None, (problem, *self._operator_hints(server))):
                server.log.warning_event("reminder", text)
        # The chain id is empty until the server knows its cluster.
        is_member = server.replica.chain_id and not server.replica.is_outsider
        if is_member or self._local_entry in self._entries:
            self._polls_while_unneeded = 0
        else:
            self._polls_while_unneeded += 1
        if self._polls_while_unneeded == POLLS_BEFORE_RETIREMENT:
            self._update_status(is_retired=True)
            native.terminate_self()

    def _operator_hints(self, server: Server) -> Iterator[str]:
        membership = server.replica.snapshot.charter
        if server.phase in (WAITS_TO_BE_ADDED, "removed") and self._local_entry in self._entries:
            yield self._with_config_option(
                f"is on the list: run 'multipaxos members add {self._local_entry.uid}'"
            )
        if membership is None or server.replica.is_outsider:
            return
        if commands := list(membership_commands(membership, self._entries)):
            yield self._with_config_option(
                f"the list of replicas differs from the members, {', '.join(membership.voters)}. "
                f"If the list is right, run {', then '.join(commands)}"
            )
        replicated_settings = membership.rules
        if replicated_settings.machine_version < server.replica.newest_machine.version:
            yield self._with_config_option(
                "keeps the cluster at its old version, so that the program can be rolled back. "
                "When that is no longer needed, run 'multipaxos upgrade finish'"
            )

    def _with_config_option(self, text: str) -> str:
        return add_options_to_commands(text, {"--config": self._directory / CONFIG_FILE})


def membership_commands(membership: Charter, entries: Sequence[Entry]) -> Iterator[str]:
    """
    Yield the commands that would make the members in *membership* equal to the *entries*.

    Only the operator runs them, because rolling back a deployment could bring back an old list.
    """
    to_add = [entry.uid for entry in entries if membership.member(entry.uid) is None]
    listed_uids = {entry.uid for entry in entries}
    being_replaced = {member.replaces for member in membership.members}
    to_remove = [
        member.uid
        for member in membership.members
        if member.uid not in listed_uids and member.uid not in being_replaced
    ]
    for old_uid, new_uid in zip_longest(to_remove, to_add):
        if old_uid and new_uid:
            yield f"'multipaxos members replace {old_uid} {new_uid}'"
        elif new_uid:
            yield f"'multipaxos members add {new_uid}'"
        else:
            yield f"'multipaxos members remove {old_uid}'"
