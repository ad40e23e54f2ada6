"""The identity and access rights of a Redis client, and its attempts to log in."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TypeAlias

from multipaxos.configuration.users import DEFAULT_USER
from multipaxos.front_end.rights import ALL_RIGHTS, NO_RIGHTS, Rights

AuthMethod: TypeAlias = tuple[str, str]
"""
A pair that says how a user has logged in. The first item is the method, such as a password. The
second is the password hash or the certificate name that matched.
"""
NO_AUTH_REQUIRED: AuthMethod = "none", ""
"""The authentication method of all clients of a server that has no password."""


@dataclass(slots=True, eq=False)
class Login:
    """The state shared by all connections that logged in as the same user with one credential."""

    user: str
    rights: Rights
    """The user's current rights. They are updated when the file that defines the users changes."""
    auth_method: AuthMethod = field(default=NO_AUTH_REQUIRED, repr=False)
    is_revoked: bool = False
    """
    Whether this login is no longer valid, for example because its password was removed or the user
    has lost a right. If so, the connections that use this login must close.
    """


UNAUTHENTICATED = Login("", NO_RIGHTS, ("stranger", ""))
"""The login of a client that has yet to authenticate. Its method, "stranger", is a placeholder."""
PASSWORDLESS_LOGIN = Login(DEFAULT_USER, ALL_RIGHTS)
"""The login of every client of a server that has no password."""


@dataclass(slots=True, eq=False)
class LoginAttempt:
    """A login attempt that is waiting for its password to be checked."""

    user: str
    password: bytes = field(repr=False)
    address: str
    on_checked: Callable[[Login | None], None]
    """Called with the result of the password check: a Login on success, or None on failure."""
