"""
A cluster's servers, addresses and settings: built in, or read from a TOML file.

    cluster = "main"
    client_password_file = "password"   # optional: the password that clients must send
    users_file = "users.toml"           # optional: named users; see configuration.users
    cluster_key_file = "cluster.key"    # optional: servers encrypt their messages with it

    [servers.A]
    peer = "10.0.0.1:7101"      # UDP and TCP, for the other servers
    client = "10.0.0.1:7001"    # TCP, for clients
    metrics = "10.0.0.1:9101"   # optional: HTTP, for Prometheus and for checks of its health

    [options]                   # optional: see configuration.server_defaults
    state_dir = "/var/lib/multipaxos"

    [settings]                  # optional: any of multipaxos.chain.settings.Settings
    lease_seconds = 2.0

    [history]                   # optional: links kept for ``multipaxos history``
    links_max = 10000

    [limits]                    # optional
    value_bytes_max = 16777216

    [tls]                       # optional: TLS for clients; see configuration.tls_files
    certificate_file = "server.crt"
    key_file = "server.key"
    ca_file = "ca.crt"
"""

import tomllib
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, fields, replace
from functools import partial
from ipaddress import ip_address
from pathlib import Path

from multipaxos.chain.settings import Membership, Settings
from multipaxos.configuration.address import Address, ConfigError, parse_address
from multipaxos.configuration.limits import (
    HISTORY_MAX,
    TOP_LEVEL_CONFIG_KEYS,
    VALUE_BYTES_MAX,
    is_cluster_name,
    is_uid,
)
from multipaxos.configuration.password import read_password
from multipaxos.configuration.patroni import (
    PatroniSection,
    is_yaml,
    read_yaml_directory,
    section_from_yaml,
)
from multipaxos.configuration.server_defaults import ServerDefaults, read_defaults
from multipaxos.configuration.tls_files import TlsFiles, read_tls
from multipaxos.configuration.toml_values import (
    read_boolean,
    read_integer,
    read_path,
    read_rate_error,
    read_seconds,
    read_table,
)
from multipaxos.configuration.users import check_user_name
from multipaxos.machines.texts.sizes import VALUE_LIMIT_DEFAULT
from multipaxos.text_file import TextFileError, read_text, user_path

__all__ = ["Address", "Config", "ConfigError", "ServerConfig", "built_in_config", "load_config"]

SERVERS_MAX = 9


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerConfig:
    """
    One server's addresses: *peer* for other servers, *client* for clients.

    The optional *metrics* address serves metrics and health checks over HTTP.
    """

    uid: str
    peer: Address
    client: Address
    metrics: Address | None = None

    @property
    def addresses(self) -> dict[str, Address]:
        """The configured addresses, by their TOML keys."""
        by_key = {"peer": self.peer, "client": self.client, "metrics": self.metrics}
        return {key: address for key, address in by_key.items() if address is not None}


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """
    A cluster's configuration, which all its servers and clients should share.

    Servers record each write of their clients in *audit_file*, if there is one.

    Clients must know *client_password*, unless it is None. *value_bytes_max* limits a value's size,
    in the bytes that the client sends. Servers encrypt their messages with the keys in
    *cluster_key_file*, which clients do not need. Clients use TLS if *tls* is set.

    Servers also admit the users in *users_file*. With a *client_user*, the password is that user's,
    and servers ignore it. *path* is the configuration file, if any. If that is the YAML file of
    Patroni (PostgreSQL's failover manager), *patroni* is its ``multipaxos`` section. With
    *hold_version*, the chain switches to a new state machine version only at an operator's command.
    *options* are the defaults of ``multipaxos server``.
    """

    cluster: str
    servers: Mapping[str, ServerConfig]
    settings: Settings = field(default_factory=Settings)
    history_max: int = HISTORY_MAX
    client_password: str | None = field(default=None, repr=False)
    value_bytes_max: int = VALUE_LIMIT_DEFAULT
    audit_file: Path | None = None
    cluster_key_file: Path | None = None
    tls: TlsFiles | None = None
    users_file: Path | None = None
    client_user: str | None = None
    hold_version: bool = False
    options: ServerDefaults = field(default_factory=ServerDefaults)
    path: Path | None = field(default=None, compare=False)
    patroni: PatroniSection | None = field(default=None, compare=False, repr=False)

    def server(self, uid: str) -> ServerConfig:
        """Return the server *uid*, or raise a ConfigError that lists the known servers."""
        try:
            return self.servers[uid]
        except KeyError:
            uids = ", ".join(self.servers)
            raise ConfigError(f"the cluster has no server {uid!r}, only {uids}") from None

    def membership(self, uid: str) -> Membership:
        """Return the cluster as its server *uid* sees it."""
        self.server(uid)  # Raises ConfigError if there is no such server.
        return Membership(cluster=self.cluster, uid=uid, servers=tuple(self.servers))


def built_in_config(
    servers: int = 3,
    *,
    cluster: str = "main",
    peer_port: int = 7101,
    client_port: int = 7001,
    settings: Settings | None = None,
) -> Config:
    """
    Return a cluster of *servers* on this machine: A, B, C ... on loopback.

    Their ports count up from *peer_port* and *client_port*. The cluster is for learning, so its
    servers print their traffic.
    """
    if not 1 <= servers <= SERVERS_MAX:
        raise ConfigError(f"a cluster has 1 to {SERVERS_MAX} servers, not {servers}")
    return Config(
        cluster=cluster,
        servers={
            uid: ServerConfig(
                uid=uid,
                peer=Address(host="127.0.0.1", port=peer_port + index),
                client=Address(host="127.0.0.1", port=client_port + index),
            )
            for index, uid in enumerate("ABCDEFGHI"[:servers])
        },
        settings=settings or Settings(),
        options=ServerDefaults(quiet=False),
    )


def load_config(path: Path | str, *, reads_password: bool = True) -> Config:
    """
    Return the cluster that the TOML file *path* describes; ConfigError says what is wrong.

    *path* may also be Patroni's YAML. If *reads_password* is false, the password file need not
    exist.
    """
    config = load_servers_or_hosts(path, reads_password=reads_password)
    if not config.servers:
        raise ConfigError(f"in {path}: hosts is not enough here: name the servers' configuration")
    return config


def load_servers_or_hosts(path: Path | str, *, reads_password: bool) -> Config:
    """Like :func:`load_config`, but Patroni's YAML may give only client addresses (``hosts``)."""
    file = user_path(path)
    with _errors_with_path(path):
        contents = read_yaml_directory(file)
        if not contents:
            contents = [read_text(file)]
            try:
                return read_config(tomllib.loads(contents[0]), file, reads_password=reads_password)
            except tomllib.TOMLDecodeError:
                if not is_yaml(file, contents[0]):
                    raise
        section = section_from_yaml(*contents)
        return config_from_patroni(section, file, reads_password=reads_password)


def config_from_patroni(
    section: PatroniSection, path: Path | None, *, reads_password: bool
) -> Config:
    """Return the cluster that *section* of the file *path* describes; no servers for *hosts*."""
    reads_password_file = reads_password and section.password is None
    if section.hosts is not None:
        config = Config(cluster="patroni", servers={}, path=path)
    elif section.config_file is not None:
        file = user_path(section.config_file)
        with _errors_with_path(section.config_file):
            document = tomllib.loads(read_text(file))
            config = read_config(document, file, reads_password=reads_password_file)
    else:
        config = read_config(
            section.document, Path.cwd() / "patroni.yml", reads_password=reads_password_file
        )
        config = replace(config, path=path)
    password = section.password or config.client_password
    user = section.user or config.client_user
    return replace(config, client_user=user, client_password=password, patroni=section)


@contextmanager
def _errors_with_path(path: Path | str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from error
    except TextFileError as error:
        raise ConfigError(f"the file {path} is not text: {error}") from error
    except (ValueError, RecursionError) as error:
        # This includes integers with more digits than Python will parse.
        raise ConfigError(f"the file {path} is not TOML: {error}") from error
    except ConfigError as error:
        raise ConfigError(f"in {path}: {error}") from error


# ----------------------------------------------------------------------------------------- the file


def read_config(document: Mapping[str, object], path: Path, *, reads_password: bool) -> Config:
    """Return the cluster that *document*, the content of the file *path*, describes."""
    read_table(document, "", TOP_LEVEL_CONFIG_KEYS)
    history = read_table(document.get("history", {}), "history", ["links_max"])
    limits = read_table(document.get("limits", {}), "limits", ["value_bytes_max"])
    user = document.get("client_user")
    return Config(
        cluster=_read_cluster(document),
        servers=_read_servers(document),
        settings=read_settings_table(document.get("settings", {})),
        history_max=read_integer(
            history.get("links_max", HISTORY_MAX), "history.links_max", minimum=0
        ),
        client_password=_read_password(document, path.parent, reads_password_file=reads_password),
        value_bytes_max=read_integer(
            limits.get("value_bytes_max", VALUE_LIMIT_DEFAULT),
            "limits.value_bytes_max",
            minimum=1,
            maximum=VALUE_BYTES_MAX,
        ),
        audit_file=read_path(document, "audit_file", path.parent, example="audit.jsonl"),
        cluster_key_file=read_path(
            document, "cluster_key_file", path.parent, example="cluster.key"
        ),
        tls=read_tls(document, path.parent),
        users_file=read_path(document, "users_file", path.parent, example="users.toml"),
        client_user=None if user is None else check_user_name(user, "client_user"),
        hold_version=read_boolean(document.get("hold_version", False), "hold_version"),
        options=read_defaults(document, path.parent),
        path=path,
    )


def format_server_tables(servers: Iterable[ServerConfig]) -> str:
    """Return the tables that list *servers* in a configuration."""
    lines = []
    for server in servers:
        lines.append(f"\n[servers.{server.uid}]\n")
        lines += [f'{key} = "{address}"\n' for key, address in server.addresses.items()]
    return "".join(lines)


def _read_password(
    document: Mapping[str, object], directory: Path, *, reads_password_file: bool
) -> str | None:
    key = "client_password_file"
    path = read_path(document, key, directory, example="password")
    if path is None or not reads_password_file:
        return None
    return read_password(path, key)


def _read_cluster(document: Mapping[str, object]) -> str:
    if "cluster" not in document:
        raise ConfigError('cluster is missing: name the cluster, as in cluster = "main"')
    cluster = document["cluster"]
    if not isinstance(cluster, str) or not is_cluster_name(cluster):
        raise ConfigError(
            f"cluster must be 1 to 32 letters, digits, '_', '-' or '.', not {cluster!r}"
        )
    return cluster


def _read_servers(document: Mapping[str, object]) -> Mapping[str, ServerConfig]:
    tables = read_table(document.get("servers", {}), "servers")
    if not 1 <= len(tables) <= SERVERS_MAX:
        raise ConfigError(
            f"[servers] must list 1 to {SERVERS_MAX} servers, not {len(tables)}: "
            "write one table [servers.A] for each"
        )
    servers = {uid: _read_server(uid, table) for uid, table in tables.items()}
    _refuse_duplicate_addresses(servers)
    _refuse_mixed_ip_versions(servers)
    return servers


def _read_server(uid: str, value: object) -> ServerConfig:
    if not is_uid(uid):
        raise ConfigError(
            f"servers.{uid!r} is not a valid server name: use 1 to 16 letters, digits, '_' or '-'"
        )
    table = read_table(value, f"servers.{uid}", ["peer", "client", "metrics"])
    peer = _read_address(table, "peer", uid)
    client = _read_address(table, "client", uid)
    metrics = None
    if "metrics" in table:
        metrics = _read_address(table, "metrics", uid)
    return ServerConfig(uid=uid, peer=peer, client=client, metrics=metrics)


def _read_address(table: Mapping[str, object], name: str, uid: str) -> Address:
    key = f"servers.{uid}.{name}"
    if name not in table:
        raise ConfigError(f'{key} is missing: write {name} = "host:port" below [servers.{uid}]')
    text = table[name]
    if not isinstance(text, str):
        raise ConfigError(f'{key} must be a string "host:port", not {text!r}')
    return parse_address(text, key)


def _refuse_mixed_ip_versions(servers: Mapping[str, ServerConfig]) -> None:
    versions: dict[int, str] = {}
    for uid, server in servers.items():
        with suppress(ValueError):  # A host name may have addresses of both versions.
            versions.setdefault(ip_address(server.peer.host).version, uid)
    if len(versions) > 1:
        raise ConfigError(
            f"servers.{versions[4]}.peer is an IPv4 address and servers.{versions[6]}.peer an "
            "IPv6 address: use the same kind for all"
        )


def _refuse_duplicate_addresses(servers: Mapping[str, ServerConfig]) -> None:
    # A peer address also accepts TCP, so it cannot double as a client address.
    key_by_address: dict[Address, str] = {}
    for uid, server in servers.items():
        for key, address in server.addresses.items():
            full_key = f"servers.{uid}.{key}"
            if key_by_address.setdefault(address, full_key) != full_key:
                raise ConfigError(
                    f"{key_by_address[address]} and {full_key} are both {address}: every address "
                    "may be used only once"
                )


# ------------------------------------------------------------------------------------- the settings


def read_settings_table(table: object) -> Settings:
    """Return the settings in the table ``[settings]``, or raise ConfigError."""
    field_types = {setting.name: setting.type for setting in fields(Settings)}
    numbers = {}
    for name, value in read_table(table, "settings", tuple(field_types)).items():
        parse = _setting_parser(field_types[name], name)
        numbers[name] = parse(value, f"settings.{name}")
    settings = Settings(**numbers)  # type: ignore[arg-type]
    _check_settings(settings)
    return settings


def _setting_parser(kind: object, name: str) -> Callable[[object, str], float]:
    """Return the parser for the setting *name*, whose type is *kind*."""
    if kind is int:
        return partial(read_integer, minimum=1)
    return read_rate_error if name == "clock_rate_error" else read_seconds


def _check_settings(settings: Settings) -> None:
    """Refuse settings that are valid separately but conflict with each other."""
    if settings.backoff_seconds_min > settings.backoff_seconds_max:
        raise ConfigError(
            "settings.backoff_seconds_min must not be above settings.backoff_seconds_max, "
            f"which is {settings.backoff_seconds_max:g}"
        )
    # The chain remembers the last results of sessions_max clients, to recognize their retries.
    if settings.queue_max >= settings.sessions_max:
        raise ConfigError(
            f"settings.queue_max, {settings.queue_max}, must be below settings.sessions_max, "
            f"{settings.sessions_max}: otherwise more requests could wait than the chain remembers"
        )
    # The head start is how long before its lease ends a master renews it.
    if settings.renewal_head_start_seconds >= settings.held_lease_seconds:
        raise ConfigError(
            "settings.renewal_head_start_seconds must be below the "
            f"{settings.held_lease_seconds:g} seconds that a master may trust its lease "
            "(settings.lease_seconds minus the clock error)"
        )
