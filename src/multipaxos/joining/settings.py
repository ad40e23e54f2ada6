"""Validates the arguments of ``join``, and fills in missing values from environment variables."""

import os
import re
import secrets
import sys
from collections.abc import Callable, Hashable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import sha256
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any, Self, TypeAlias, TypeVar

from multipaxos.configuration import new_cluster
from multipaxos.configuration.address import Address, ConfigError, parse_address
from multipaxos.configuration.advice import JOIN_CLUSTER_NAME, two_voters_warning
from multipaxos.configuration.config import SERVERS_MAX, Config
from multipaxos.configuration.paths import checked_path
from multipaxos.configuration.placeholders import PLACEHOLDER_KINDS, is_placeholder
from multipaxos.configuration.validation import config_problems
from multipaxos.errors import as_sentence
from multipaxos.joining.directory import DEFAULT_LOCAL_DIRECTORY, FINGERPRINT_BYTES
from multipaxos.joining.peer_list import (
    PEER_PORT_OFFSET,
    PROXY_PORT_OFFSET,
    Entry,
    entries_matching_hostname,
    parse_entry,
)
from multipaxos.joining.ports import load_or_reserve_port
from multipaxos.joining.python_environment import is_frozen
from multipaxos.joining.tuning import read_tuning
from multipaxos.system.files import atomic_file

T = TypeVar("T")

StringOrList: TypeAlias = str | Sequence[str]
"""Several strings, or one comma-separated string."""

CLUSTER_NAME = JOIN_CLUSTER_NAME
"""The name of every joined cluster. Their secrets keep the clusters apart."""
SECRET_LENGTH_MIN = 32
GENERATE_SECRET_HINT = 'generate one with: python -c "import secrets; print(secrets.token_hex(32))"'  # noqa: S105
ENVIRONMENT_VARIABLES = {
    "peers": "MULTIPAXOS_PEERS",
    "me": "MULTIPAXOS_ME",
    "secret": "MULTIPAXOS_SECRET",
    "directory": "MULTIPAXOS_STATE_DIR",
    "metrics": "MULTIPAXOS_METRICS",
    "settings": "MULTIPAXOS_SETTINGS",
}
DISABLE_SERVER_VARIABLE = "MULTIPAXOS_STOPPED"
ISOLATED_VARIABLE = "MULTIPAXOS_ISOLATED"
"""Holds the directory of a test run's private cluster. It is created by the first ``join``."""
NOT_ISOLATED = "0"
"""With this value instead, unittest reaches the cluster that ``join`` names."""
TESTS_ENDED = "ended"
"""Its value once the tests are over, in their process and in the subprocesses that follow."""
TESTS_ENDED_MESSAGE = (
    "the tests have ended, and their private cluster is deleted when their process exits. To use "
    "the real cluster afterwards, run the tests in a process of their own"
)

_UNEXPANDED = re.compile(r"""(^|[/\\])['"“]|"$|\$[{(A-Z_]|\B\$[a-z]|%[A-Za-z_]\w{2,}%""")
"""Matches quotes, and the variables of shells, Kubernetes and Windows."""


def pytest_directory() -> str:
    """Return the directory that our pytest plugin has chosen in this process; empty if none."""
    return getattr(sys.modules.get("pytest_multipaxos"), "isolated_directory", "")


def _inherited_directory() -> str:
    value = os.environ.get(ISOLATED_VARIABLE, "")
    return "" if value == NOT_ISOLATED else value


isolated_directory = pytest_directory() or _inherited_directory()
"""The value of ISOLATED_VARIABLE, even if a test clears the environment."""


@dataclass(frozen=True, kw_only=True)
class JoinSettings:
    """The validated arguments of ``join``."""

    entries: tuple[Entry, ...]
    """The voters, in alphabetical order."""
    me: Entry | None
    """This replica, if an argument or the host name identifies it. It need not be a voter."""
    secrets: tuple[str, ...] = field(repr=False)
    """The first secret is used, and all are accepted."""
    directory: Path
    is_directory_unexpanded: bool = False
    """Whether the directory was given with quotes or a variable, which env files may pass on."""
    metrics: Address | None = None
    """Where the server serves its metrics and health pages."""
    tuning: Mapping[str, float | str] = field(default_factory=dict)
    """Server settings such as timeouts, from the argument *settings* of ``join``."""
    founding_permission: str = ""
    """The value of MULTIPAXOS_NEW_CLUSTER."""
    is_server_disabled: bool = False
    """Whether the operator wants no server to run."""
    release: str = ""
    """The release of this package, as it was when the process joined."""

    @classmethod
    def from_launch_config(cls, directory: Path, launch_config: Mapping[str, Any]) -> Self:
        """Return the settings that the application has sent to its background process."""
        metrics = None
        if launch_config["metrics"]:
            metrics = Address(**launch_config["metrics"])
        return cls(
            entries=tuple(Entry(*fields) for fields in launch_config["entries"]),
            me=launch_config["own"] and Entry(*launch_config["own"]),
            secrets=tuple(launch_config["secrets"]),
            directory=directory,
            metrics=metrics,
            tuning=launch_config["tuning"],
            # A process of 0.15.0 does not send this, and may still run after an upgrade.
            founding_permission=launch_config.get("new_cluster", ""),
        )

    @property
    def proxy_address(self) -> Address:
        """Where this replica's local proxy for Redis clients listens. Raises ConfigError."""
        port = (self.me or self.entries[0]).port + PROXY_PORT_OFFSET
        return parse_address(f"127.0.0.1:{port}", f"the replica's port plus {PROXY_PORT_OFFSET}")

    @property
    def is_local_only(self) -> bool:
        """Whether this replica is the only voter, and only its own machine can reach it."""
        first, *others = self.entries
        return first.is_loopback and not others and self.me in (None, first)

    def why_not_to_found(self) -> str:
        """Return why the voters may not found an empty cluster today; empty if they may."""
        if all(entry.is_loopback for entry in self.entries):
            return ""
        return new_cluster.why_voter_may_not_found(self.founding_permission)

    @property
    def fingerprint(self) -> int:
        """A number that is equal for all processes that would start the same server."""
        cluster = self.entries, self.secrets, self.founding_permission
        described = repr((self.release, cluster, self.metrics, self.tuning))
        return int.from_bytes(sha256(described.encode()).digest()[:FINGERPRINT_BYTES])


def read_settings(
    peers: StringOrList | None = None,
    me: str | None = None,
    secret: StringOrList | None = None,
    directory: Path | str | None = None,
    *,
    metrics: str | None = None,
    settings: Mapping[str, float | str] | None = None,
) -> JoinSettings:
    """Return the settings for these arguments of ``join``, or raise ConfigError or OSError."""
    if isolated_directory == TESTS_ENDED:
        raise ConfigError(TESTS_ENDED_MESSAGE)
    if isolated_directory:
        return _isolated_settings(Path(isolated_directory))
    entries = _argument_or_variable("peers", peers, read_entries)
    if entries is None:
        # With a default, a forgotten variable would give each replica a cluster of its own.
        raise ConfigError(
            "the list of replicas is missing: pass peers, or set "
            f"{ENVIRONMENT_VARIABLES['peers']}. For "
            'development, "localhost" gives a cluster of one'
        )
    local_entry = _argument_or_variable("me", me, _read_me)
    if local_entry is None:
        matching = entries_matching_hostname(entries)
        if len(matching) == 1:
            local_entry = matching[0]
    if is_frozen() and (local_entry is None or local_entry in entries):
        raise ConfigError(
            "a frozen program, as from PyInstaller, has no Python with which to start a server. "
            "Run the voters with an ordinary Python. For a client, set "
            f"{ENVIRONMENT_VARIABLES['me']} to a name that is not on the list"
        )
    address = _argument_or_variable("metrics", metrics, _read_metrics)
    if address is not None:
        candidates = [local_entry] if local_entry in entries else entries
        _check_metrics_port(address.port, candidates)
    tuning = _argument_or_variable("settings", settings, read_tuning)
    secret_values = _argument_or_variable("secret", secret, _read_secrets)
    path = _argument_or_variable("directory", directory, _read_directory)
    if secret_values is None or path is None:
        secret_values, path = _loopback_defaults(entries, local_entry, secret_values, path)
    raw_directory = str(directory or os.environ.get(ENVIRONMENT_VARIABLES["directory"], "")).strip()
    with suppress(OSError):  # The working directory may have any name.
        raw_directory = raw_directory.removeprefix(str(Path.cwd()))
    return JoinSettings(
        entries=entries,
        me=local_entry,
        secrets=secret_values,
        directory=path,
        is_directory_unexpanded=bool(_UNEXPANDED.search(raw_directory)),
        metrics=address,
        tuning=tuning or {},
        founding_permission=new_cluster.read_variable(),
        is_server_disabled=_is_stopped(),
        release=_installed_release(),
    )


def cluster_addresses(entries: Sequence[Entry] = ()) -> Sequence[Hashable]:
    """
    Return what identifies the cluster of *entries*, or else of the variables, without joining it.

    A private cluster has no port before it is joined, and a project may be imported without its
    variables. A text then stands for the addresses.
    """
    if isolated_directory:
        return [isolated_directory]
    with suppress(ConfigError):
        entries = entries or _argument_or_variable("peers", None, read_entries) or ()
    return [(entry.host, entry.port) for entry in entries] or ["not configured"]


def peer_list_warning() -> str:
    """Say what is wrong with the voters in the environment; empty if nothing is."""
    try:
        entries = _argument_or_variable("peers", None, read_entries) or ()
    except ConfigError as error:
        return as_sentence(error)
    if len(entries) == 2:  # noqa: PLR2004 - as the warning says
        return as_sentence(two_voters_warning(CLUSTER_NAME))
    return ""


def _installed_release() -> str:
    """Return "" for a package without its metadata, as in a frozen program or a plain copy."""
    try:
        return version("multipaxos")
    except PackageNotFoundError:
        return ""


def is_isolated() -> bool:
    """Return whether this process belongs to a test run that has a private cluster."""
    return bool(isolated_directory)


def _isolated_settings(directory: Path) -> JoinSettings:
    """Return a test run's settings. Arguments and variables could point to a production cluster."""
    secret_values = _load_or_create_secret(directory)  # This creates the directory.
    local_entry = Entry("127.0.0.1", load_or_reserve_port(directory))
    return JoinSettings(
        entries=(local_entry,), me=local_entry, secrets=secret_values, directory=directory
    )


def _argument_or_variable(name: str, argument: object, read: Callable[[Any, str], T]) -> T | None:
    """Return the setting *name* from its *argument* or its variable, which must not differ."""
    variable = ENVIRONMENT_VARIABLES[name]
    from_argument = None if argument is None else read(argument, name)
    text = os.environ.get(variable, "").strip()
    from_environment = read(text, variable) if text else None
    if None not in (from_argument, from_environment) and from_argument != from_environment:
        raise ConfigError(f"the argument {name} and the variable {variable} differ: remove either")
    return from_environment if from_argument is None else from_argument


def _split(value: object, source_name: str) -> list[str]:
    items = value.split(",") if isinstance(value, str) else value
    if not isinstance(items, list | tuple):
        raise ConfigError(
            f"{source_name} must be a string or a list of strings, not {type(value).__name__}"
        )
    for item in items:
        if not isinstance(item, str):
            type_name = type(item).__name__
            raise ConfigError(f"each item of {source_name} must be a string, not {type_name}")
    return [text.strip() for text in items if text.strip()]


def read_entries(value: object, source_name: str) -> tuple[Entry, ...]:
    """Return the voters in *value*, which messages call *source_name*. Raises ConfigError."""
    addresses = re.findall(r"[^\s,;]+", " ".join(_split(value, source_name)))
    entries = sorted(parse_entry(address, f"each entry of {source_name}") for address in addresses)
    servers = {entry.uid: entry.server for entry in entries}
    if len(servers) < len(entries):
        uids = [entry.uid for entry in entries]
        duplicate = next(entry for entry in entries if uids.count(entry.uid) > 1)
        raise ConfigError(
            f"{source_name} has {duplicate} twice: each voter needs a name or a port of its own"
        )
    if not 1 <= len(entries) <= SERVERS_MAX:
        raise ConfigError(
            f"{source_name} must list 1 to {SERVERS_MAX} voters, not {len(entries)}. Any further "
            "replica is a client, and needs no entry"
        )
    config = Config(cluster=CLUSTER_NAME, servers=servers)
    if problem := next(config_problems(config), None):
        raise ConfigError(f"{source_name} gives an invalid configuration: {problem}")
    return tuple(entries)


def _read_me(value: object, source_name: str) -> Entry:
    if not isinstance(value, str):
        raise ConfigError(f'{source_name} must be a string, such as "app-0", not {value!r}')
    return parse_entry(value, source_name)


def _read_metrics(value: object, source_name: str) -> Address:
    if not isinstance(value, str):
        raise ConfigError(f'{source_name} must be a string, such as "0.0.0.0:9100", not {value!r}')
    return parse_address(value.strip(), source_name, allows_wildcard=True)


def _check_metrics_port(port: int, candidates: Sequence[Entry]) -> None:
    """Raise ConfigError if the server uses *port*, whichever of the *candidates* it is."""
    if all(port in (entry.port, entry.port + PEER_PORT_OFFSET) for entry in candidates):
        entry = candidates[0]
        raise ConfigError(
            f"metrics needs another port than {port}, because the server of {entry} uses "
            f"{entry.port} and {entry.port + PEER_PORT_OFFSET}"
        )


def _read_secrets(value: object, source_name: str) -> tuple[str, ...]:
    unique_secrets = tuple(dict.fromkeys(_split(value, source_name)))
    if _are_all_placeholders(unique_secrets):
        raise ConfigError(
            f"{source_name} is {PLACEHOLDER_KINDS}. "
            f"Write the secret itself; {GENERATE_SECRET_HINT}. If a cluster already runs with this "
            "text, change its secret in three deployments: TEXT,NEW then NEW,TEXT then NEW"
        )
    # Anybody who can connect can test guesses offline, so a password will not do.
    if not unique_secrets or min(map(len, unique_secrets)) < SECRET_LENGTH_MIN:
        raise ConfigError(
            f"{source_name} must have at least {SECRET_LENGTH_MIN} characters, and no comma except "
            f"between secrets; {GENERATE_SECRET_HINT}"
        )
    return unique_secrets


def _are_all_placeholders(texts: Sequence[str]) -> bool:
    if any(map(is_placeholder, texts)):
        # Beside a real secret it is accepted, so that a running cluster can change to the real one.
        return all(map(is_placeholder, texts))
    return is_placeholder(",".join(texts))  # A command or a template may contain commas.


def _read_directory(value: object, source_name: str) -> Path:
    if not (isinstance(value, str | os.PathLike) and os.fspath(value)):
        raise ConfigError(f"{source_name} must be the path of a directory, not {value!r}")
    path = checked_path(os.fspath(value), source_name)
    return Path(os.path.abspath(path))  # noqa: PTH100 - symlinks may change


def _loopback_defaults(
    entries: Sequence[Entry],
    me: Entry | None,
    secret_values: tuple[str, ...] | None,
    path: Path | None,
) -> tuple[tuple[str, ...], Path]:
    """Supply the secret or the directory of a cluster that only this machine can reach."""
    if not all(entry.is_loopback for entry in entries):
        if secret_values is None:
            raise ConfigError(
                f"beyond loopback, the replicas need a secret: pass secret, or set "
                f"{ENVIRONMENT_VARIABLES['secret']}; {GENERATE_SECRET_HINT}"
            )
        raise ConfigError(
            "beyond loopback, each replica needs a persistent directory: pass directory, "
            f"or set {ENVIRONMENT_VARIABLES['directory']}"
        )
    if len(entries) == 1:
        path = path or _default_local_directory()
        return secret_values or _load_or_create_secret(path), path
    if me is None:
        raise ConfigError(
            f"all entries are on this machine: pass me, or set {ENVIRONMENT_VARIABLES['me']}"
        )
    secret_values = secret_values or _load_or_create_secret(_default_local_directory())
    path = path or _default_local_directory() / me.uid
    return secret_values, path


def _default_local_directory() -> Path:
    directory = Path.cwd() / DEFAULT_LOCAL_DIRECTORY
    directory.mkdir(mode=0o700, exist_ok=True)
    gitignore = directory / ".gitignore"
    if not gitignore.exists():
        gitignore.write_text("*\n", encoding="ascii")
    return directory


def _load_or_create_secret(directory: Path) -> tuple[str, ...]:
    """Return the secret that is kept in *directory*; generate it if there is none."""
    path = directory / "secret"
    if not path.exists():
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with suppress(FileExistsError), atomic_file(path, replaces=False) as file:
            file.write(secrets.token_hex(32).encode())
    return _read_secrets(path.read_text(encoding="utf-8", errors="replace"), str(path))


def _is_stopped() -> bool:
    value = os.environ.get(DISABLE_SERVER_VARIABLE, "").strip()
    if value.lower() not in ("", "0", "false", "no", "1", "true", "yes"):
        raise ConfigError(f"{DISABLE_SERVER_VARIABLE} must be 1 or 0, not {value!r}")
    return value.lower() in ("1", "true", "yes")
