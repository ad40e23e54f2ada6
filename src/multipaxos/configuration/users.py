"""
The users' file, which says who may log in and what each user may do. It is TOML.

    [users.billing]
    passwords = ["$scrypt$ln=15,r=8,p=1$..."]   # hashes; several while a password is changed
    certificates = ["billing.example.org"]      # common names of client certificates
    read = ["shared/*"]                         # key prefixes; "*" stands for all keys
    write = ["billing/*"]                       # these keys may be read, too
    databases = [0, 1]                          # where the rights apply; "*" for all; default: [0]
    admin = false                               # may change members, settings and the master
"""

import json
import re
import tomllib
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from functools import lru_cache
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Any, Literal, TypeAlias

from msgspec import Meta

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.password_hash import is_hash
from multipaxos.configuration.private_file import read_secret_file
from multipaxos.configuration.toml_values import Flag, Table, read_table
from multipaxos.machines.keyspace.databases import DATABASES
from multipaxos.text_file import TextFileError, decode_text

DEFAULT_USER = "default"
"""The user of a client that names none."""
FILE_BYTES_MAX = 2**20
DIGEST_CHARACTERS = 8
HEADING = "# Who may use the cluster. Each server needs a copy; see 'multipaxos users --help'.\n"

_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@-]{0,63}")


@dataclass(frozen=True, slots=True, kw_only=True)
class User:
    """
    How a user logs in, and the user's rights.

    *passwords* are hashes, the newest last, and *certificates* are common names. *read* and *write*
    are key prefixes; the empty prefix covers all keys. They apply in the *databases*.
    """

    passwords: tuple[str, ...] = field(default=(), repr=False)
    certificates: tuple[str, ...] = ()
    read: tuple[str, ...] = ()
    write: tuple[str, ...] = ()
    databases: tuple[int, ...] = (0,)
    admin: bool = False


Users: TypeAlias = Mapping[str, User]
"""Users by name."""

_Strings = Annotated[tuple[str, ...], Meta(description='a list of strings, as in ["..."]')]
_Databases = Annotated[
    Literal["*"] | tuple[Literal["*"] | Annotated[int, Meta(ge=0, lt=len(DATABASES))], ...],
    Meta(description='a list of numbers from 0 to 15, as in [0, 1], or "*" for all'),
]


class _UsersFile(Table):
    users: Any = None


class _UserTable(Table):
    passwords: _Strings = ()
    certificates: _Strings = ()
    read: _Strings = ()
    write: _Strings = ()
    databases: _Databases = (0,)
    admin: Flag = False


def is_user_name(text: str) -> bool:
    """Return whether *text* can name a user."""
    return _NAME.fullmatch(text) is not None


def check_user_name(name: object, key: str) -> str:
    """Return *name* if it can name a user; otherwise raise a ConfigError for the setting *key*."""
    if not (isinstance(name, str) and is_user_name(name)):
        raise ConfigError(
            f"{key} must be a user's name: 1 to 64 letters, digits, '_', '-', '.' or '@' that "
            f"begin with a letter, a digit or '_', not {name!r}"
        )
    return name


def parse_prefix(text: str, key: str) -> str:
    """
    Return the prefix that *text* stands for, with or without a star at its end.

    >>> parse_prefix("jobs/*", "read"), parse_prefix("jobs/", "read"), parse_prefix("*", "read")
    ('jobs/', 'jobs/', '')
    """
    if not text:  # A shell variable that is not set must not grant all keys.
        raise ConfigError(f'{key} has an empty prefix: write "*" for all keys')
    return text.removesuffix("*")


def users_digest(users: Users) -> str:
    """Return a fingerprint of *users* that ignores their order and the file's layout."""
    canonical_text = format_users_file(dict(sorted(users.items())))
    return sha256(canonical_text.encode()).hexdigest()[:DIGEST_CHARACTERS]


def changes_between(old: Users, new: Users) -> list[str]:
    """
    Describe which users and fields have changed, without revealing a hash or a prefix.

    >>> changes_between({"ann": User(), "bob": User()}, {"bob": User(admin=True), "cy": User()})
    ['ann was removed', 'bob has changed: admin', 'cy was added']
    >>> changes_between({"ann": User()}, {"ann": User(passwords=("a hash",))})
    ['ann has changed: passwords (now 1)']
    """
    changes = [f"{name} was removed" for name in old if name not in new]
    for name, user in new.items():
        if name not in old:
            changes.append(f"{name} was added")
        elif user != old[name]:
            before = asdict(old[name])
            keys = [key for key, value in asdict(user).items() if value != before[key]]
            if "passwords" in keys:
                keys[keys.index("passwords")] += f" (now {len(user.passwords)})"
            changes.append(f"{name} has changed: {', '.join(keys)}")
    return changes


# ------------------------------------------------------------------------------------------ reading


def read_users(path: Path, key: str = "users_file") -> Users:
    """Return the users in the file *path*, or raise a ConfigError that names the setting *key*."""
    _, users = read_text_and_users(path, key)
    return users


def read_text_and_users(path: Path, key: str) -> tuple[str, Users]:
    """Return the text of the file *path*, and its users; errors never show a password."""
    content = read_secret_file(path, key, bytes_max=FILE_BYTES_MAX + 1)
    if len(content) > FILE_BYTES_MAX:
        raise ConfigError(f"{key}: {path} has more than {FILE_BYTES_MAX} bytes")
    text = decode_users_file(content, f"{key}: {path}")
    try:
        return text, parse_users(text)
    except ConfigError as error:
        raise ConfigError(f"{key}: in {path}: {error}") from error


def decode_users_file(content: bytes, name: str) -> str:
    """Return the text in *content*, or raise a ConfigError about the file *name*."""
    try:
        return decode_text(content)
    except TextFileError:
        raise ConfigError(f"{name} is not UTF-8, or is cut off") from None


@lru_cache(maxsize=1)  # Servers read the same file again and again.
def parse_users(text: str) -> Users:
    """Return the users in *text*, or raise ConfigError."""
    try:
        tables = read_table(tomllib.loads(text), "", _UsersFile).users
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"this is not TOML: {error}") from error
    if not isinstance(tables, dict):
        # A file is empty for a moment while it is copied, and must not revoke everybody then.
        raise ConfigError("there is no table [users.NAME]: add one with 'multipaxos users'")
    users = {
        check_user_name(name, "NAME"): _read_user(name, table) for name, table in tables.items()
    }
    owners: dict[str, str] = {}
    for name, user in users.items():
        for certificate in user.certificates:
            owner = owners.setdefault(certificate, name)
            if owner != name:
                raise ConfigError(f"{owner} and {name} both have the certificate {certificate!r}")
    return users


def _read_user(name: str, value: object) -> User:
    key = f"users.{name}"
    table = read_table(value, key, _UserTable, has_secrets=True)
    if not all(map(is_hash, table.passwords)):
        raise ConfigError(f"{key}.passwords must hold hashes that 'multipaxos users' has made")
    if "*" in table.databases and len(table.databases) > 1:
        raise ConfigError(f'{key}.databases must be either numbers or "*"')
    return User(
        passwords=table.passwords,
        certificates=table.certificates,
        read=tuple(parse_prefix(item, f"{key}.read") for item in table.read),
        write=tuple(parse_prefix(item, f"{key}.write") for item in table.write),
        databases=tuple(n for n in DATABASES if "*" in table.databases or n in table.databases),
        admin=table.admin,
    )


# ------------------------------------------------------------------------------------------ writing


def format_users_file(users: Users) -> str:
    """Return the content of a file with *users*. Never change the format: digests depend on it."""
    tables = [_format_user_table(name, user) for name, user in users.items()]
    return "\n".join([HEADING, *(tables or ["[users]\n"])])


def user_to_table(user: User) -> dict[str, object]:
    """Return the keys and values that describe *user* in the file."""
    values: dict[str, Any] = {}
    for key, value in asdict(user).items():
        values[key] = list(value) if type(value) is tuple else value
    for key in ("read", "write"):
        values[key] = [f"{prefix}*" for prefix in values[key]]
    if user.databases == tuple(DATABASES):
        values["databases"] = "*"
    defaults = asdict(User())  # Earlier releases refuse a file that names databases.
    return {key: value for key, value in values.items() if getattr(user, key) != defaults[key]}


def _format_user_table(name: str, user: User) -> str:
    values = user_to_table(user)
    # TOML reads these values as JSON writes them, except for the character DEL.
    lines = [f"{key} = {json.dumps(value, ensure_ascii=False)}" for key, value in values.items()]
    needs_quotes = "." in name or "@" in name
    heading = f'[users."{name}"]' if needs_quotes else f"[users.{name}]"
    return "\n".join([heading, *lines, ""]).replace("\x7f", r"\u007f")
