"""Checks the arguments of ``join``, and completes them from the environment."""

import os
import re
import secrets
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import sha256
from importlib.metadata import version
from pathlib import Path
from typing import Any, Self, TypeAlias, TypeVar

from multipaxos.configuration.address import Address, ConfigError, parse_address
from multipaxos.configuration.advice import JOINED
from multipaxos.configuration.config import SERVERS_MAX, Config
from multipaxos.configuration.in_code import mistakes_in
from multipaxos.joining.directory import FINGERPRINT_BYTES
from multipaxos.joining.entries import (
    PEER_PORT_OFFSET,
    PROXY_PORT_OFFSET,
    Entry,
    named_like_this_host,
    read_entry,
)
from multipaxos.joining.program import is_frozen
from multipaxos.joining.tuning import read_tuning
from multipaxos.system.files import atomic_file
from multipaxos.text_file import user_path

T = TypeVar("T")

Texts: TypeAlias = str | Sequence[str]
"""Several texts, or one text with commas."""

CLUSTER = JOINED
"""The name of every joined cluster. Their secrets keep the clusters apart."""
PRIVATE_DIRECTORY = ".multipaxos"
SECRET_LENGTH_MIN = 32
HOW_TO_GENERATE = 'generate one with: python -c "import secrets; print(secrets.token_hex(32))"'
VARIABLES = {
    "peers": "MULTIPAXOS_PEERS",
    "me": "MULTIPAXOS_ME",
    "secret": "MULTIPAXOS_SECRET",
    "directory": "MULTIPAXOS_STATE_DIR",
    "metrics": "MULTIPAXOS_METRICS",
    "settings": "MULTIPAXOS_SETTINGS",
}
STOPPED_VARIABLE = "MULTIPAXOS_STOPPED"
ISOLATED_VARIABLE = "MULTIPAXOS_ISOLATED"
"""Holds the port and the directory of a test run's private cluster, with a space between them."""

_UNEXPANDED = re.compile(r"""(^|[/\\])['"“]|"$|\$[{(A-Z_]|\B\$[a-z]|%[A-Za-z_]\w{2,}%""")
"""Matches quotes, and the variables of shells, Kubernetes and Windows."""

isolated = os.environ.get(ISOLATED_VARIABLE, "")
"""That variable. This copy outlasts a test that clears the environment."""


@dataclass(frozen=True, kw_only=True)
class Settings:
    """What a process was told about its cluster."""

    entries: tuple[Entry, ...]
    """The voters, in alphabetical order."""
    me: Entry | None
    """This replica, if the program or the machine's name says which it is. It may be unlisted."""
    secrets: tuple[str, ...] = field(repr=False)
    """The first secret is used, and all are accepted."""
    directory: Path
    is_directory_unexpanded: bool = False
    """Whether the directory was given with quotes or a variable, which env files may pass on."""
    metrics: Address | None = None
    """Where the server serves its metrics and health pages."""
    tuning: Mapping[str, float | str] = field(default_factory=dict)
    """The argument *settings*."""
    is_stopped: bool = False
    """Whether the operator wants no server to run."""
    release: str = ""
    """The release of this package, as it was when the process joined."""

    @classmethod
    def from_order(cls, directory: Path, order: Mapping[str, Any]) -> Self:
        """Return the settings that ``launch`` has sent to a background process."""
        return cls(
            entries=tuple(Entry(*each) for each in order["entries"]),
            me=order["own"] and Entry(*order["own"]),
            secrets=tuple(order["secrets"]),
            directory=directory,
            # A process of release 0.10.0 sends neither, and may outlast an update of the package.
            metrics=Address(**order["metrics"]) if order.get("metrics") else None,
            tuning=order.get("tuning", {}),
        )

    @property
    def proxy_address(self) -> Address:
        """Where the proxy of ``redis_url`` listens. Raises ConfigError."""
        port = (self.me or self.entries[0]).port + PROXY_PORT_OFFSET
        return parse_address(f"127.0.0.1:{port}", f"the replica's port plus {PROXY_PORT_OFFSET}")

    @property
    def is_private(self) -> bool:
        """Whether this replica is the only voter, and only its own machine can reach it."""
        first, *others = self.entries
        return first.is_loopback and not others and self.me in (None, first)

    @property
    def fingerprint(self) -> int:
        """A number that is equal for all processes that would start the same server."""
        described = repr((self.release, self.entries, self.secrets, self.metrics, self.tuning))
        return int.from_bytes(sha256(described.encode()).digest()[:FINGERPRINT_BYTES])


def read_settings(
    peers: Texts | None = None,
    me: str | None = None,
    secret: Texts | None = None,
    directory: Path | str | None = None,
    *,
    metrics: str | None = None,
    settings: Mapping[str, float | str] | None = None,
) -> Settings:
    """Return the settings for these arguments of ``join``, or raise ConfigError or OSError."""
    if isolated:
        return _for_tests(*isolated.split(" ", 1))
    entries = _given("peers", peers, _read_entries)
    if entries is None:
        # With a default, a forgotten variable would give each replica a cluster of its own.
        raise ConfigError(
            f"the list of replicas is missing: pass peers, or set {VARIABLES['peers']}. For "
            'development, "localhost" gives a cluster of one'
        )
    own = _given("me", me, _read_me)
    if own is None and len(named := named_like_this_host(entries)) == 1:
        own = named[0]
    if is_frozen() and (own is None or own in entries):
        raise ConfigError(
            "a frozen program, as from PyInstaller, has no Python with which to start a server. "
            f"Run the voters with an ordinary Python. For a client, set {VARIABLES['me']} to a "
            "name that is not on the list"
        )
    address = _given("metrics", metrics, _read_metrics)
    if address is not None:
        _check_metrics_port(address.port, [own] if own in entries else entries)
    tuning = _given("settings", settings, read_tuning)
    keys = _given("secret", secret, _read_secrets)
    path = _given("directory", directory, _read_directory)
    if keys is None or path is None:
        keys, path = _for_loopback(entries, own, keys, path)
    written = str(directory or os.environ.get(VARIABLES["directory"], "")).strip()
    with suppress(OSError):  # The working directory may have any name.
        written = written.removeprefix(str(Path.cwd()))
    return Settings(
        entries=entries,
        me=own,
        secrets=keys,
        directory=path,
        is_directory_unexpanded=bool(_UNEXPANDED.search(written)),
        metrics=address,
        tuning=tuning or {},
        is_stopped=_is_stopped(),
        release="" if is_frozen() else version("multipaxos"),
    )


def _for_tests(port: str, directory: str) -> Settings:
    """Ignore all arguments and variables, because any of them may lead to production."""
    own, path = Entry("127.0.0.1", int(port)), Path(directory)
    return Settings(entries=(own,), me=own, secrets=_kept_secret(path), directory=path)


def _given(name: str, argument: object, read: Callable[[Any, str], T]) -> T | None:
    """Return the setting *name* from its *argument* or its variable, which must not differ."""
    variable = VARIABLES[name]
    passed = None if argument is None else read(argument, name)
    text = os.environ.get(variable, "").strip()
    inherited = read(text, variable) if text else None
    if None not in (passed, inherited) and passed != inherited:
        raise ConfigError(f"the argument {name} and the variable {variable} differ: remove either")
    return inherited if passed is None else passed


def _split(given: object, what: str) -> list[str]:
    texts = given.split(",") if isinstance(given, str) else given
    if not isinstance(texts, list | tuple):
        raise ConfigError(f"{what} must be a text or a list of texts, not {type(given).__name__}")
    if others := [type(text).__name__ for text in texts if not isinstance(text, str)]:
        raise ConfigError(f"each item of {what} must be a text, not {others[0]}")
    return [text.strip() for text in texts if text.strip()]


def _read_entries(given: object, what: str) -> tuple[Entry, ...]:
    words = re.findall(r"[^\s,;]+", " ".join(_split(given, what)))
    entries = sorted(read_entry(word, f"each entry of {what}") for word in words)
    servers = {entry.uid: entry.server for entry in entries}
    if len(servers) < len(entries):
        twice = next(entry for entry in entries if [e.uid for e in entries].count(entry.uid) > 1)
        raise ConfigError(f"{what} has {twice} twice: each voter needs a name or a port of its own")
    if not 1 <= len(entries) <= SERVERS_MAX:
        raise ConfigError(
            f"{what} must list 1 to {SERVERS_MAX} voters, not {len(entries)}. Any further replica "
            "is a client, and needs no entry"
        )
    if mistake := next(mistakes_in(Config(cluster=CLUSTER, servers=servers)), None):
        raise ConfigError(f"{what} gives an invalid configuration: {mistake}")
    return tuple(entries)


def _read_me(given: object, what: str) -> Entry:
    if not isinstance(given, str):
        raise ConfigError(f'{what} must be a text, such as "app-0", not {given!r}')
    return read_entry(given, what)


def _read_metrics(given: object, what: str) -> Address:
    if not isinstance(given, str):
        raise ConfigError(f'{what} must be a text, such as "0.0.0.0:9100", not {given!r}')
    return parse_address(given.strip(), what, may_be_all=True)


def _check_metrics_port(port: int, candidates: Sequence[Entry]) -> None:
    """Raise ConfigError if the server uses *port*, whichever of the *candidates* it is."""
    if all(port in (entry.port, entry.port + PEER_PORT_OFFSET) for entry in candidates):
        entry = candidates[0]
        raise ConfigError(
            f"metrics needs another port than {port}, because the server of {entry} uses "
            f"{entry.port} and {entry.port + PEER_PORT_OFFSET}"
        )


def _read_secrets(given: object, what: str) -> tuple[str, ...]:
    found = tuple(dict.fromkeys(_split(given, what)))
    # Anybody who can connect can test guesses offline, so a password will not do.
    if not found or min(map(len, found)) < SECRET_LENGTH_MIN:
        raise ConfigError(
            f"{what} must have at least {SECRET_LENGTH_MIN} characters, and no comma except "
            f"between secrets; {HOW_TO_GENERATE}"
        )
    return found


def _read_directory(given: object, what: str) -> Path:
    if not (isinstance(given, str | os.PathLike) and os.fspath(given)):
        raise ConfigError(f"{what} must be the path of a directory, not {given!r}")
    return Path(os.path.abspath(user_path(os.fspath(given))))  # noqa: PTH100 - links may change


def _for_loopback(
    entries: Sequence[Entry], me: Entry | None, keys: tuple[str, ...] | None, path: Path | None
) -> tuple[tuple[str, ...], Path]:
    """Supply the secret or the directory of a cluster that only this machine can reach."""
    if not all(entry.is_loopback for entry in entries):
        if keys is None:
            raise ConfigError(
                f"beyond loopback, the replicas need a secret: pass secret, or set "
                f"{VARIABLES['secret']}; {HOW_TO_GENERATE}"
            )
        raise ConfigError(
            "beyond loopback, each replica needs a directory that outlasts it: pass directory, "
            f"or set {VARIABLES['directory']}"
        )
    if len(entries) == 1:
        path = path or _private_directory()
        return keys or _kept_secret(path), path
    if me is None:
        raise ConfigError(f"all entries are on this machine: pass me, or set {VARIABLES['me']}")
    return keys or _kept_secret(_private_directory()), path or _private_directory() / me.uid


def _private_directory() -> Path:
    directory = Path.cwd() / PRIVATE_DIRECTORY
    directory.mkdir(mode=0o700, exist_ok=True)
    if not (ignored := directory / ".gitignore").exists():
        ignored.write_text("*\n", encoding="ascii")
    return directory


def _kept_secret(directory: Path) -> tuple[str, ...]:
    """Return the secret that is kept in *directory*; generate it if there is none."""
    path = directory / "secret"
    if not path.exists():
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with suppress(FileExistsError), atomic_file(path, replaces=False) as file:
            file.write(secrets.token_hex(32).encode())
    return _read_secrets(path.read_text(encoding="utf-8", errors="replace"), str(path))


def _is_stopped() -> bool:
    said = os.environ.get(STOPPED_VARIABLE, "").strip()
    if said.lower() not in ("", "0", "false", "no", "1", "true", "yes"):
        raise ConfigError(f"{STOPPED_VARIABLE} must be 1 or 0, not {said!r}")
    return said.lower() in ("1", "true", "yes")
