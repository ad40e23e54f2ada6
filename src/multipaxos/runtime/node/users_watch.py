"""
Gives a server the newest users: those of its own file, or those that the chain has.

The *chain* is the replicated log, and its *charter* holds the members, the rules and the users. A
server whose file is newer than the chain's uses it at once, even without a majority, and proposes
it. So all servers end up with the newest file that any of them has.
"""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from typing_extensions import override

from multipaxos.chain.messages import USERS_RELEASE
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.configuration.config import Config
from multipaxos.configuration.user_editions import Edition, edition_of
from multipaxos.configuration.users import parse_users, read_text_and_users
from multipaxos.loop.reactor import Scheduler, Timeout
from multipaxos.machines.charter import Charter, UsersFile, users_command
from multipaxos.machines.version_gates import Since
from multipaxos.runtime.node.file_watch import FileWatch
from multipaxos.runtime.node.logins import Logins
from multipaxos.runtime.node.requests import ServerRequests, Submitter


class UsersWatch(FileWatch[Logins]):
    """
    Polls the users' file, passes the newest users to :class:`Logins`, and shares them.

    A change takes effect only when two polls in a row find the same text. Otherwise a half-copied
    file that happens to be valid would revoke the users in its missing half.

    A server without a users' file ignores the chain's users, so that logins can be switched off.
    """

    setting, what, seconds = "users_file", "users", 0.75

    def __init__(
        self,
        config: Config,
        logins: Logins,
        scheduler: Scheduler,
        tell: Callable[[str], None],
        *,
        replica: BaseReplicatedValue,
        requests: ServerRequests,
    ) -> None:
        """Load the file that *config* names, or raise ConfigError."""
        self._replica, self._submitter = replica, Submitter("users", requests, scheduler)
        self._own: Edition | None = None
        self._text: str | None = None
        """The text of *_own*."""
        self._seen: str | None = None
        """The text that the previous poll has found."""
        self._in_use = ""
        """The digest of the users that it has passed on last."""
        self._ignored = ""
        """The digest of the own file, if the log has said that it is older than the chain's."""
        self._cancel_proposal: Callable[[], None] | None = None
        self._soon = Timeout()
        super().__init__(config, logins, scheduler, tell)

    @property
    def own_digest(self) -> str | None:
        """The digest of this server's own file, whether or not that is in use."""
        return None if self._own is None else self._own.file.digest

    def charter_changed(self) -> None:
        """Look at the chain's users as soon as the protocol has finished its event."""
        if self._own is not None:
            self._soon.set(self._scheduler, 0, self._follow)

    @override
    def stop(self) -> None:
        super().stop()
        self._soon.cancel()

    @override
    def _poll(self) -> None:
        super()._poll()
        self._follow()

    @override
    def _load(self, path: Path | None, *, is_first: bool) -> None:
        before, self._seen = self._seen, None
        if path is None:
            return
        text = self._seen = read_text_and_users(path, self.setting)[0]
        if text != self._text and (is_first or text == before):
            modified_at = max(0, path.stat().st_mtime_ns // 10**6)
            own = edition_of(text, modified_at)
            if self._own and self._shared and own.file.digest != self.own_digest:
                # It has changed just now, whatever the clock of its host says.
                own = edition_of(text, max(modified_at, self._shared.changed_at + 1))
            elif self._own:
                # A new comment does not make old users newer.
                own = edition_of(text, self._own.file.changed_at)
                own = replace(own, written_at=self._own.written_at)
            self._own, self._text = own, text
            self._withdraw()
            self._take_newest(own)

    @property
    def _shared(self) -> UsersFile | None:
        charter = self._replica.snapshot.charter
        return None if charter is None else charter.users

    def _follow(self) -> None:
        """Use the newest users, and propose them if the chain lacks them."""
        own, charter = self._own, self._replica.snapshot.charter
        if own is None or charter is None:
            return
        if charter.users is not None and charter.users.digest == own.file.digest:
            own = self._own = replace(own, written_at=0)
        self._take_newest(own)
        if not own.is_newer_than(charter.users):
            self._withdraw()
        elif self._cancel_proposal is None and self._may_share(charter):
            command = users_command(charter, own.in_place_of(charter.users))
            self._cancel_proposal = self._submitter.submit(command, lambda _: self._withdraw())

    def _take_newest(self, own: Edition) -> None:
        shared = self._shared
        newest = own.file if shared is None or own.is_newer_than(shared) else shared
        is_ignored = newest.digest != own.file.digest
        if newest.digest != self._in_use:
            self._in_use = newest.digest
            self._taker.take(parse_users(newest.text), is_from_chain=is_ignored)
        if is_ignored and self._ignored != own.file.digest:
            self._tell(
                f"ignores its users' file {own.file.digest}, which is older than the cluster's, "
                f"{newest.digest}. Replace it, or make it the newest with 'multipaxos users FILE "
                "touch'"
            )
        self._ignored = own.file.digest if is_ignored else ""

    def _withdraw(self) -> None:
        """Forget the proposal. The next poll makes another one if need be."""
        cancel, self._cancel_proposal = self._cancel_proposal, None
        if cancel is not None:
            cancel()

    def _may_share(self, charter: Charter) -> bool:
        """Tell whether all members can read users in the chain, and none may go back."""
        replica = self._replica
        if not replica.is_member:
            return False
        if replica.machine.is_built_in:
            return charter.rules.machine_version >= Since.SHARED_USERS
        # The version of a user's own machine says nothing about the servers' releases.
        told = [replica.whereabouts.get(m.uid) for m in charter.members if m.uid != replica.uid]
        are_upgraded = all(at is not None and at.release >= USERS_RELEASE for at in told)
        return charter.users is not None or (are_upgraded and not replica.holds_version)
