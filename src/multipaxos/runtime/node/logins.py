"""Authenticates a server's clients by password or certificate, and revokes logins."""

import secrets
import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from hashlib import blake2b
from hmac import compare_digest

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.config import Config
from multipaxos.configuration.password import without_padding
from multipaxos.configuration.password_hash import verify_password
from multipaxos.configuration.users import DEFAULT_USER, User, Users, changes_between, users_digest
from multipaxos.front_end.login_throttle import (
    DELAY_SECONDS,
    FailedLoginLog,
    LoginThrottle,
    host_of,
)
from multipaxos.front_end.logins import (
    NO_AUTH_REQUIRED,
    UNAUTHENTICATED,
    AuthMethod,
    Login,
    LoginAttempt,
)
from multipaxos.front_end.rights import ALL_RIGHTS, NO_RIGHTS, Rights
from multipaxos.loop.reactor import Reactor, Timeout
from multipaxos.runtime.node.operator_log import OperatorLog

MISMATCHES_MAX = 4096
"""The maximum number of wrong passwords that are remembered, so as not to hash them again."""

SHARED_PASSWORD: AuthMethod = "client_password_file", ""
"""The credential of a client that has logged in with the password in ``client_password_file``."""


class Logins:
    """
    Checks passwords and certificates against the users' file (our ACL) and the shared password.

    Hashing a password is slow, so the result is cached. Only one password is hashed at a time. The
    waiting login attempts are queued by host and user, and the queues are served round-robin. So a
    flood of wrong passwords delays other logins only by the time of a few hashes.
    """

    def __init__(self, config: Config, reactor: Reactor, log: OperatorLog) -> None:
        """
        Start with no users loaded.

        Raises ConfigError if *config* sets ``client_user`` but no ``users_file``, because the
        server would then let every client in.
        """
        if config.client_user is not None and config.users_file is None:
            raise ConfigError("client_user names a user, so a server needs a users_file, too")
        password = config.client_password if config.client_user is None else None
        self.users: Users | None = None
        """The users; None if there is no users' file."""
        self.digest: str | None = None
        """A digest of the users, by which an operator can compare servers."""
        self.wrong_password_count = 0
        """How many wrong passwords were offered."""
        self.on_revoked: Callable[[], None] = lambda: None
        """Called after the users have changed, so that revoked connections can close."""
        self._shared_password = None if password is None else without_padding(password.encode())
        self._reactor = reactor
        self._log = log
        self._logins: dict[tuple[str, AuthMethod], Login] = {}
        """The logins handed out so far, by user name and credential. Connections share them."""
        self._digest_key = secrets.token_bytes(32)
        """A random key for the cheap keyed digests that are cached instead of passwords."""
        self._matched: dict[str, bytes] = {}
        """Maps each hash from the users' file to a cheap digest of the password that matched it."""
        self._mismatches: set[tuple[str, bytes]] = set()
        """Known mismatches, each as (hash from the users' file, cheap digest of a password)."""
        self._waiting: dict[tuple[str, str], deque[LoginAttempt]] = {}
        """The login attempts that are waiting to be hashed, in one queue per host and user."""
        self._throttle = LoginThrottle(reactor.seconds)
        self._delayed: dict[tuple[str, str], tuple[Timeout, dict[LoginAttempt, AuthMethod]]] = {}
        """
        The login attempts whose answers are held back, to slow down password guessing.

        There is one queue per host and user. Each queue has a timer that releases its next answer.
        """
        self._is_hashing = False
        self._refusal_log = FailedLoginLog(reactor, log.warning_event)

    def set_users(self, users: Users, *, is_from_chain: bool = False) -> None:
        """
        Switch to *users*. Revoke each login that has lost a right or its credential.

        *is_from_chain* means that they were replicated to this server, not read from its file.
        """
        changes = [] if self.users is None else changes_between(self.users, users)
        self.users = users
        self.digest = users_digest(users)
        source = " from the chain" if is_from_chain else ""
        text = "; ".join([f"loaded the users' file {self.digest}{source}", *changes])
        self._log.info_event("users", text, digest=self.digest)
        if self._shared_password is not None and DEFAULT_USER in users:
            warning = f"ignores the user {DEFAULT_USER} while it has a client_password_file"
            self._log.warning_event("users", warning, digest=self.digest)
        for key, login in tuple(self._logins.items()):
            old_rights = login.rights
            login.rights = self._look_up_rights(*key)
            # refusal_of_rights() returns an error if any of the old rights is missing now.
            if login.rights is NO_RIGHTS or login.rights.refusal_of_rights(old_rights):
                self._logins.pop(key).is_revoked = True
        self.on_revoked()

    def close(self) -> None:
        """Forget the attempts, and cancel the timers."""
        self._waiting.clear()
        while self._delayed:
            _, (timer, _) = self._delayed.popitem()
            timer.cancel()
        self._refusal_log.close()

    # -- logging in --------------------------------------------------------------------------------

    def initial_login(self, certificate: str | None = None) -> Login:
        """
        Return the login of a new connection.

        *certificate* is the common name in the client's TLS certificate, if it has one.
        """
        if certificate is not None:
            for name, user in (self.users or {}).items():
                if certificate in user.certificates:
                    return self._login(name, ("certificate", certificate)) or UNAUTHENTICATED
        return self._login(DEFAULT_USER, NO_AUTH_REQUIRED) or UNAUTHENTICATED

    def check(self, attempt: LoginAttempt) -> None:
        """
        Accept or reject the login *attempt*.

        The answer comes later if the password must be hashed first, or if the answer is held back
        to slow down guessing. Otherwise it comes at once.
        """
        if self._hash_to_compute(attempt) is None:
            self._decide(attempt)
        else:
            self._waiting.setdefault(_queue_key(attempt), deque()).append(attempt)
            self._hash_next()

    def withdraw(self, attempt: LoginAttempt) -> bool:
        """Cancel *attempt*; return whether it was still waiting for its reply."""
        key = _queue_key(attempt)
        if key in self._delayed:
            _, delayed_attempts = self._delayed[key]
            if delayed_attempts.pop(attempt, None):
                return True
        queue = self._waiting.get(key, deque())
        is_waiting = attempt in queue
        if is_waiting:
            queue.remove(attempt)
        return is_waiting

    def _login(self, name: str, credential: AuthMethod) -> Login | None:
        rights = self._look_up_rights(name, credential)
        if rights is NO_RIGHTS:
            return None
        return self._logins.setdefault((name, credential), Login(name, rights, credential))

    def _look_up_rights(self, name: str, credential: AuthMethod) -> Rights:
        has_shared_password = self._shared_password is not None
        needs_no_password = self.users is None and not has_shared_password
        if name == DEFAULT_USER and (needs_no_password or has_shared_password):
            required = NO_AUTH_REQUIRED if needs_no_password else SHARED_PASSWORD
            return ALL_RIGHTS if credential == required else NO_RIGHTS
        match credential, (self.users or {}).get(name):
            case ("hash", stored_hash), User() as user if stored_hash in user.passwords:
                return Rights.from_user(name, user)
            case ("certificate", common_name), User() as user if common_name in user.certificates:
                return Rights.from_user(name, user)
            case _:
                return NO_RIGHTS

    def _stored_hashes(self, attempt: LoginAttempt) -> tuple[str, ...]:
        user = (self.users or {}).get(attempt.user, User())
        return user.passwords[::-1]

    def _quick_digest(self, attempt: LoginAttempt) -> bytes:
        # scrypt ignores trailing zero bytes in a password, so strip them here as well. Otherwise
        # one stored hash could match passwords with different digests, and only one of those
        # digests would be remembered.
        return blake2b(attempt.password.rstrip(b"\0"), key=self._digest_key).digest()

    def _matching_credential(self, attempt: LoginAttempt) -> AuthMethod:
        """Return the credential that the password is known to match, or NO_AUTH_REQUIRED."""
        if (
            attempt.user == DEFAULT_USER
            and self._shared_password is not None
            and compare_digest(without_padding(attempt.password), self._shared_password)
        ):
            return SHARED_PASSWORD
        quick_digest = self._quick_digest(attempt)
        for stored_hash in self._stored_hashes(attempt):
            if compare_digest(self._matched.get(stored_hash, b""), quick_digest):
                return "hash", stored_hash
        return NO_AUTH_REQUIRED

    def _hash_to_compute(self, attempt: LoginAttempt) -> str | None:
        """Return a stored hash that the attempt's password must still be tested against, if any."""
        quick_digest = self._quick_digest(attempt)
        if self._matching_credential(attempt) != NO_AUTH_REQUIRED:
            return None
        for stored_hash in self._stored_hashes(attempt):
            if (
                stored_hash not in self._matched
                and (stored_hash, quick_digest) not in self._mismatches
            ):
                return stored_hash
        return None

    def _decide(self, attempt: LoginAttempt) -> None:
        # As in Redis, a server without any password accepts every password for the default user.
        credential = self._matching_credential(attempt)
        is_right = self._look_up_rights(attempt.user, credential) is not NO_RIGHTS
        if not is_right:
            self._count_wrong_password(attempt)
        if self._throttle.should_delay(host_of(attempt.address), attempt.user, is_correct=is_right):
            self._delay(attempt, credential)
        else:
            self._reply(attempt, credential)

    def _delay(self, attempt: LoginAttempt, credential: AuthMethod) -> None:
        key = _queue_key(attempt)
        if key not in self._delayed:
            timer = Timeout()
            self._delayed[key] = timer, {}
            timer.set(self._reactor, DELAY_SECONDS, partial(self._reply_to_next, key))
        _, attempts = self._delayed[key]
        attempts[attempt] = credential

    def _reply_to_next(self, key: tuple[str, str]) -> None:
        """Answer the oldest attempt in the queue *key*, and all others with the same password."""
        timer, attempts = self._delayed[key]
        oldest_password = next((attempt.password for attempt in attempts), b"")
        due = [attempt for attempt in attempts if compare_digest(attempt.password, oldest_password)]
        for attempt in due:
            if credential := attempts.pop(attempt, None):
                self._reply(attempt, credential)
        if attempts:
            timer.set(self._reactor, DELAY_SECONDS, partial(self._reply_to_next, key))
        else:
            self._delayed.pop(key, None)

    def _reply(self, attempt: LoginAttempt, credential: AuthMethod) -> None:
        login = self._login(attempt.user, credential)
        if login is not None:
            self._throttle.record_login(host_of(attempt.address), attempt.user)
        attempt.on_checked(login)

    # -- slow hashes -------------------------------------------------------------------------------

    def _hash_next(self) -> None:
        """Accept or reject the waiting attempts in turn, until one needs its password hashed."""
        while self._waiting and not self._is_hashing:
            queue_key = next(iter(self._waiting))
            queue = self._waiting.pop(queue_key)
            if not queue:
                continue
            self._waiting[queue_key] = queue  # Move it to the back, for round-robin order.
            oldest = queue[0]
            stored_hash = self._hash_to_compute(oldest)
            if stored_hash is None:
                self._decide(queue.popleft())
            else:
                threading.Thread(target=self._hash, args=(oldest, stored_hash), daemon=True).start()
                self._is_hashing = True

    def _hash(self, attempt: LoginAttempt, stored_hash: str) -> None:
        try:
            is_right = verify_password(attempt.password, stored_hash)
            callback = partial(self._cache_hash_result, attempt, stored_hash, is_right=is_right)
        except (ValueError, MemoryError) as error:
            callback = partial(self._on_hash_error, attempt, error)
        self._reactor.callFromThread(callback)

    def _cache_hash_result(
        self, attempt: LoginAttempt, stored_hash: str, *, is_right: bool
    ) -> None:
        quick_digest = self._quick_digest(attempt)
        if len(self._mismatches) >= MISMATCHES_MAX:
            self._mismatches.clear()
        if is_right:
            self._matched[stored_hash] = quick_digest
        else:
            self._mismatches.add((stored_hash, quick_digest))
        self._is_hashing = False
        self._hash_next()

    def _on_hash_error(self, attempt: LoginAttempt, error: Exception) -> None:
        """Refuse *attempt* after hashing has failed. Cache nothing: its password may be right."""
        if not self._refusal_log.is_throttled:
            self._log.warning_event(
                "wrong password", f"cannot compute a password's hash: {error!r}"
            )
        if self.withdraw(attempt):
            self._decide(attempt)
        self._is_hashing = False
        self._hash_next()

    def _count_wrong_password(self, attempt: LoginAttempt) -> None:
        self.wrong_password_count += 1
        is_known = attempt.user == DEFAULT_USER or attempt.user in (self.users or {})
        known_user = attempt.user if is_known else None
        self._refusal_log.record_failure(known_user, attempt.address)


def _queue_key(attempt: LoginAttempt) -> tuple[str, str]:
    return host_of(attempt.address), attempt.user
