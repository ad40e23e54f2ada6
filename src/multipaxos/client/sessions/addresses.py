"""
Parses a client's server addresses: ``host:port``, or URLs like ``rediss://ann:secret@host:7001``.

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
class ParsedAddresses:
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

    def endpoints(self, description: str = "each of the addresses") -> tuple[Endpoint, ...]:
        """
        Return each server's host and port.

        Raises BadArgumentError for an invalid address, which the message calls *description*.
        """
        try:
            return tuple(parse_address(server, description).endpoint for server in self.servers)
        except ConfigError as error:
            raise BadArgumentError(str(error)) from error


def parse_addresses(addresses: str | Sequence[str]) -> ParsedAddresses:
    """
    Parse *addresses*: several strings, or one string with commas.

    Raises BadArgumentError if a URL is invalid, or if two of them contradict each other.

    >>> parse_addresses("rediss://10.0.0.1:7001/0, [::1]:7002")
    ParsedAddresses(servers=('10.0.0.1:7001', '[::1]:7002'), uses_tls=True, database=0)
    """
    entries = [_parse_entry(address.strip()) for address in _split_addresses(addresses)]
    return ParsedAddresses(
        servers=tuple(server for entry in entries for server in entry.servers),
        uses_tls=_common_value(
            (entry.uses_tls for entry in entries),
            "some addresses begin with redis:// and others with rediss://: use TLS for all servers "
            "or for none",
        ),
        database=_common_value(
            (entry.database for entry in entries), "the addresses name different databases"
        ),
        user=_common_value((entry.user for entry in entries), "the addresses have different users"),
        password=_common_value(
            (entry.password for entry in entries),
            "the addresses have different passwords, but a client has only one",
        ),
    )


def check_database(database: int) -> int:
    """Return *database*. Raises BadArgumentError unless it is a valid database number."""
    if type(database) is not int or database not in DATABASES:
        raise BadArgumentError(f"database must be a number from 0 to 15, not {database!r}")
    return database


def _split_addresses(addresses: object) -> list[str]:
    if isinstance(addresses, str):
        address_list = []
        for part in re.split(rf",\s*(?={_SCHEME})", addresses):
            # A comma before the @ belongs to the password.
            login, at_sign, rest = part.rpartition("@")
            first, *others = rest.split(",")
            address_list += [login + at_sign + first, *others]
        return address_list
    address_list = list(addresses) if isinstance(addresses, Iterable) else [addresses]
    if not address_list:
        raise BadArgumentError("addresses must name at least one server")
    for address in address_list:
        if not isinstance(address, str):
            raise BadArgumentError(
                f'addresses must be strings such as "host:port", not {type(address).__name__}'
            )
    return address_list


def _parse_entry(address: str) -> ParsedAddresses:
    if not re.search("://|[@?]", address):
        # A plain host:port may also end with a database number. For example, splitting
        # "redis://a:7001,b:7001/2" at the comma leaves the entry "b:7001/2".
        database_match = re.fullmatch(r"(.+)/([0-9]{,9})", address)
        if database_match is None:
            return ParsedAddresses(servers=(address,))
        server, number = database_match.groups()
        database = int(number) if number else None
        return ParsedAddresses(servers=(server,), database=database)
    scheme, _, rest = address.partition("://")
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
    server, database = _parse_location(location)
    user_name = None
    if user not in {"", DEFAULT_USER}:
        user_name = unquote(user)
    return ParsedAddresses(
        servers=(server,),
        database=database,
        uses_tls=scheme.lower() == "rediss",
        user=user_name,
        password=unquote(password) or None,
    )


def _parse_location(location: str) -> tuple[str, int | None]:
    """Return ``host:port`` and the database from the part of a URL that follows the password."""
    if "?" in location:
        raise BadArgumentError("addresses take no options: leave out the ? and what follows it")
    match = _LOCATION.fullmatch(location)
    if match is None:
        raise BadArgumentError("addresses that are URLs must look like redis://HOST:PORT/0")
    database = int(match["database"]) if match["database"] else None
    return f"{match['host']}:{match['port'] or URL_PORT_DEFAULT}", database


def _common_value(values: Iterable[T | None], conflict_message: str) -> T | None:
    """
    Return the value that all *values* share, ignoring each None. If all are None, return None.

    Raises BadArgumentError with the message *conflict_message* if they differ.
    """
    distinct = {value for value in values if value is not None}
    if len(distinct) > 1:
        raise BadArgumentError(conflict_message)
    return next(iter(distinct), None)
