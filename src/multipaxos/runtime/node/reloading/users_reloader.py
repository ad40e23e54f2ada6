"""
Reloads a server's file of user accounts, and replicates the newest version through the chain.

The chain's charter holds a copy of the users' file. A server whose local file is newer uses it at
once, even without a majority, and proposes it. So all servers end up with the newest file that any
of them has.
"""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from typing_extensions import override

from multipaxos.chain.messages import OLDEST_PEER_RELEASE
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.configuration.config import Config
from multipaxos.configuration.user_editions import Edition, edition_of
from multipaxos.configuration.users import parse_users, read_text_and_users
from multipaxos.loop.reactor import Scheduler, Timeout
from multipaxos.machines.charter import Charter, UsersFile, users_command
from multipaxos.machines.version_gates import SinceVersion
from multipaxos.runtime.node.logins import Logins
from multipaxos.runtime.node.reloading.file_reloader import FileReloader
from multipaxos.runtime.node.requests.submission import InternalClient, ServerRequests


class UsersReloader(FileReloader[Logins]):
    """
    Polls the users' file, passes the newest users to :class:`Logins`, and replicates them.

    A change takes effect only when two polls in a row find the same text. Otherwise a half-copied
    file that happens to be valid would revoke the users in its missing half.

    A server without a users' file ignores the chain's users, so that logins can be switched off.
    """

    setting = "users_file"
    description = "users"
    poll_seconds = 0.75

    def __init__(
        self,
        config: Config,
        logins: Logins,
        scheduler: Scheduler,
        warn: Callable[[str], None],
        *,
        replica: BaseReplicatedValue,
        requests: ServerRequests,
    ) -> None:
        """Load the file that *config* names, or raise ConfigError."""
        self._replica = replica
        self._client = InternalClient("users", requests, scheduler)
        self._local_users: Edition | None = None
        """The local file, with the version information that orders it against other copies."""
        self._loaded_text: str | None = None
        """The text of *_local_users*."""
        self._last_polled_text: str | None = None
        """The text that the previous poll has found."""
        self._active_digest = ""
        """The digest of the users that were last passed to :class:`Logins`."""
        self._ignored_digest = ""
        """The local file's digest, once a warning has reported that the file is outdated."""
        self._cancel_proposal: Callable[[], None] | None = None
        self._reconcile_timer = Timeout()
        super().__init__(config, logins, scheduler, warn)

    @property
    def local_digest(self) -> str | None:
        """The digest of this server's own file, whether or not that is in use."""
        return None if self._local_users is None else self._local_users.file.digest

    def cluster_config_changed(self) -> None:
        """Check the replicated users as soon as the protocol has handled its current event."""
        if self._local_users is not None:
            self._reconcile_timer.set(self._scheduler, 0, self._reconcile)

    @override
    def stop(self) -> None:
        super().stop()
        self._reconcile_timer.cancel()

    @override
    def _poll(self) -> None:
        super()._poll()
        self._reconcile()

    @override
    def _load(self, path: Path | None, *, is_first: bool) -> None:
        previous_text = self._last_polled_text
        self._last_polled_text = None
        if path is None:
            return
        text, _ = read_text_and_users(path, self.setting)
        self._last_polled_text = text
        if text != self._loaded_text and (is_first or text == previous_text):
            modified_at = max(0, path.stat().st_mtime_ns // 10**6)
            local = edition_of(text, modified_at)
            if (
                self._local_users
                and self._replicated_users
                and local.file.digest != self.local_digest
            ):
                # The file has just changed, so it is newer even if this host's clock is behind.
                local = edition_of(text, max(modified_at, self._replicated_users.changed_at + 1))
            elif self._local_users:
                # A new comment does not make old users newer.
                local = edition_of(text, self._local_users.file.changed_at)
                local = replace(local, written_at=self._local_users.written_at)
            self._local_users = local
            self._loaded_text = text
            self._withdraw_proposal()
            self._use_newest(local)

    @property
    def _replicated_users(self) -> UsersFile | None:
        charter = self._replica.snapshot.charter
        return None if charter is None else charter.users

    def _reconcile(self) -> None:
        """Use the newest users, and propose them if the chain lacks them."""
        local = self._local_users
        charter = self._replica.snapshot.charter
        if local is None or charter is None:
            return
        if charter.users is not None and charter.users.digest == local.file.digest:
            # Zero marks these users as replicated.
            local = self._local_users = replace(local, written_at=0)
        self._use_newest(local)
        if not local.is_newer_than(charter.users):
            self._withdraw_proposal()
        elif self._cancel_proposal is None and self._may_replicate(charter):
            command = users_command(charter, local.superseding(charter.users))
            self._cancel_proposal = self._client.submit(
                command, lambda _: self._withdraw_proposal()
            )

    def _use_newest(self, local: Edition) -> None:
        replicated = self._replicated_users
        newest = local.file
        if replicated is not None and not local.is_newer_than(replicated):
            newest = replicated
        is_ignored = newest.digest != local.file.digest
        if newest.digest != self._active_digest:
            self._active_digest = newest.digest
            self._consumer.set_users(parse_users(newest.text), is_from_chain=is_ignored)
        if is_ignored and self._ignored_digest != local.file.digest:
            self._warn(
                f"ignores its users' file {local.file.digest}, which is older than the cluster's, "
                f"{newest.digest}, or was made from an older one. Replace it, or make it the "
                "newest with 'multipaxos users FILE touch'"
            )
        self._ignored_digest = local.file.digest if is_ignored else ""

    def _withdraw_proposal(self) -> None:
        """Cancel the pending proposal. The next poll proposes again if necessary."""
        cancel = self._cancel_proposal
        self._cancel_proposal = None
        if cancel is not None:
            cancel()

    def _may_replicate(self, charter: Charter) -> bool:
        """Return whether all members support replicated users, and none may be downgraded."""
        replica = self._replica
        if not replica.is_member:
            return False
        if replica.machine.is_built_in:
            return charter.rules.machine_version >= SinceVersion.SHARED_USERS
        # A user-defined state machine's version implies nothing about the servers' releases, so
        # check the release in each peer's last status message.
        statuses = [
            replica.whereabouts.get(member.uid)
            for member in charter.members
            if member.uid != replica.uid
        ]
        are_upgraded = all(
            status is not None and status.release >= OLDEST_PEER_RELEASE for status in statuses
        )
        may_be_downgraded = replica.holds_version  # The operator has pinned the version.
        return charter.users is not None or (are_upgraded and not may_be_downgraded)
