"""
Reads the servers' addresses: ``host:port``, or Redis URLs such as ``rediss://ann:secret@host:7001``.

No error message contains a URL's password.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import TypeVar
from urllib.parse import unquote

from multipaxos.client.errors import BadArgumentError
from multipaxos.client.servers import Endpoint
from multipaxos.configuration.address import ConfigError, parse_address
from multipaxos.configuration.users import DEFAULT_USER, is_user_name
from multipaxos.machines.keyspace.databases import DATABASES

T = TypeVar("T")

URL_PORT_DEFAULT = 6379
"""The port of a Redis URL that names none."""

_SCHEME = r"[A-Za-z][A-Za-z0-9+.-]*://"
_LOCATION = re.compile(
    r"(?P<host>\[[^\]]*\]|[^:/]+)(?::(?P<port>[0-9]+))?(?:/(?P<database>[0-9]{,9})/?)?"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Addresses:
    """
    A parsed list of addresses.

    A scheme, login or database that is given in any one URL applies to all the servers. If no URL
    gives one of these settings, its field is None.
    """

    servers: tuple[str, ...]
    """The addresses, with each URL reduced to ``host:port``."""
    uses_tls: bool | None = None
    database: int | None = None
    user: str | None = field(default=None, repr=False)
    password: str | None = field(default=None, repr=False)

    def endpoints(self, what: str = "each of the addresses") -> tuple[Endpoint, ...]:
        """
        Return each server's host and port.

        Raises BadArgumentError for an invalid address. The argument *what* is the phrase by which
        the error message refers to the address.
        """
        try:
            return tuple(parse_address(server, what).endpoint for server in self.servers)
        except ConfigError as error:
            raise BadArgumentError(str(error)) from error


def read_addresses(addresses: str | Sequence[str]) -> Addresses:
    """
    Parse *addresses*: several strings, or one string with commas.

    Raises BadArgumentError if a URL is invalid, or if two of them contradict each other.

    >>> read_addresses("rediss://10.0.0.1:7001/0, [::1]:7002")
    Addresses(servers=('10.0.0.1:7001', '[::1]:7002'), uses_tls=True, database=0)
    """
    entries = [_read_entry(text.strip()) for text in _split(addresses)]
    return Addresses(
        servers=tuple(server for entry in entries for server in entry.servers),
        uses_tls=_only(
            (entry.uses_tls for entry in entries),
            "some addresses begin with redis:// and others with rediss://: use TLS for all servers "
            "or for none",
        ),
        database=_only(
            (entry.database for entry in entries), "the addresses name different databases"
        ),
        user=_only((entry.user for entry in entries), "the addresses have different users"),
        password=_only(
            (entry.password for entry in entries),
            "the addresses have different passwords, but a client has only one",
        ),
    )


def check_database(database: int) -> int:
    """Return *database*. Raises BadArgumentError unless it is a valid database number."""
    if type(database) is not int or database not in DATABASES:
        raise BadArgumentError(f"database must be a number from 0 to 15, not {database!r}")
    return database


def _split(addresses: object) -> list[str]:
    if isinstance(addresses, str):
        texts = []
        for part in re.split(rf",\s*(?={_SCHEME})", addresses):
            # A comma before the @ belongs to the password.
            login, at, rest = part.rpartition("@")
            first, *others = rest.split(",")
            texts += [login + at + first, *others]
        return texts
    texts = list(addresses) if isinstance(addresses, Iterable) else [addresses]
    if not texts:
        raise BadArgumentError("addresses must name at least one server")
    for text in texts:
        if not isinstance(text, str):
            raise BadArgumentError(
                f'addresses must be texts such as "host:port", not {type(text).__name__}'
            )
    return texts


def _read_entry(text: str) -> Addresses:
    if not re.search("://|[@?]", text):
        # A plain host:port may also end with a database number. For example, splitting
        # "redis://a:7001,b:7001/2" at the comma leaves the entry "b:7001/2".
        ending = re.fullmatch(r"(.+)/([0-9]{,9})", text)
        server, number = ending.groups() if ending else (text, "")
        return Addresses(servers=(server,), database=int(number) if number else None)
    scheme, _, rest = text.partition("://")
    if scheme.lower() not in {"redis", "rediss"}:
        raise BadArgumentError("addresses that are URLs must begin with redis:// or rediss://")
    # Unlike urlsplit, this accepts a password whose "/", "#" or "@" was not escaped.
    login, _, location = rest.rpartition("@")
    user, colon, password = login.partition(":")
    # In "redis://word@host", the word may be a password rather than a user name. Refuse this form,
    # so that a password is never sent to a server as a user name. The word "default" is allowed.
    if user not in {"", DEFAULT_USER} and not (colon and is_user_name(unquote(user))):
        raise BadArgumentError(
            "addresses with a login must look like redis://USER:PASSWORD@HOST:PORT, where USER may "
            "be empty"
        )
    server, database = _read_location(location)
    return Addresses(
        servers=(server,),
        database=database,
        uses_tls=scheme.lower() == "rediss",
        user=None if user in {"", DEFAULT_USER} else unquote(user),
        password=unquote(password) or None,
    )


def _read_location(location: str) -> tuple[str, int | None]:
    """Return ``host:port`` and the database from the part of a URL that follows the password."""
    if "?" in location:
        raise BadArgumentError("addresses take no options: leave out the ? and what follows it")
    match = _LOCATION.fullmatch(location)
    if match is None:
        raise BadArgumentError("addresses that are URLs must look like redis://HOST:PORT/0")
    database = int(match["database"]) if match["database"] else None
    return f"{match['host']}:{match['port'] or URL_PORT_DEFAULT}", database


def _only(values: Iterable[T | None], conflict: str) -> T | None:
    """
    Return the value that all *values* share, ignoring each None. If all are None, return None.

    Raises BadArgumentError with the message *conflict* if they differ.
    """
    found = {value for value in values if value is not None}
    if len(found) > 1:
        raise BadArgumentError(conflict)
    return next(iter(found), None)
