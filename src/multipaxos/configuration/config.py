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
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from ipaddress import ip_address
from pathlib import Path

from msgspec import UNSET
from msgspec.structs import asdict

from multipaxos.chain.settings import Membership, Settings
from multipaxos.configuration import schema
from multipaxos.configuration.address import Address, ConfigError, parse_address
from multipaxos.configuration.limits import HISTORY_MAX, is_uid
from multipaxos.configuration.password import read_password
from multipaxos.configuration.paths import optional_path
from multipaxos.configuration.patroni import (
    SUFFIXES,
    PatroniSection,
    read_yaml_files,
    section_from_yaml,
)
from multipaxos.configuration.server_defaults import ServerDefaults
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.configuration.toml_values import read_table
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

    A *path* that ends in ``.yml`` or ``.yaml`` is Patroni's YAML, and so is a directory of such
    files. If *reads_password* is false, the password file need not exist.
    """
    config = load_servers_or_hosts(path, reads_password=reads_password)
    if not config.servers:
        raise ConfigError(f"in {path}: hosts is not enough here: name the servers' configuration")
    return config


def load_servers_or_hosts(path: Path | str, *, reads_password: bool) -> Config:
    """Like :func:`load_config`, but Patroni's YAML may give only client addresses (``hosts``)."""
    file = user_path(path)
    with _errors_with_path(path):
        if contents := read_yaml_files(file):
            section = section_from_yaml(*contents)
            return config_from_patroni(section, file, reads_password=reads_password)
        return read_config(tomllib.loads(read_text(file)), file, reads_password=reads_password)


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
        advice = (
            ""
            if Path(path).suffix.lower() in (".toml", *SUFFIXES)
            else ". The name of a YAML file must end in .yml"
        )
        raise ConfigError(f"the file {path} is not TOML: {error}{advice}") from error
    except ConfigError as error:
        raise ConfigError(f"in {path}: {error}") from error


# ----------------------------------------------------------------------------------------- the file


def read_config(document: Mapping[str, object], path: Path, *, reads_password: bool) -> Config:
    """Return the cluster that *document*, the content of the file *path*, describes."""
    top = read_table(document, "", schema.Document)
    directory = path.parent
    password_file = optional_path(top.client_password_file, "client_password_file", directory)
    password = None
    if password_file and reads_password:
        password = read_password(password_file, "client_password_file")
    user = top.client_user
    return Config(
        cluster=top.cluster,
        servers=_read_servers(top.servers),
        settings=read_settings_table(top.settings),
        history_max=read_table(top.history, "history", schema.HistoryTable).links_max,
        client_password=password,
        value_bytes_max=read_table(top.limits, "limits", schema.LimitsTable).value_bytes_max,
        audit_file=optional_path(top.audit_file, "audit_file", directory),
        cluster_key_file=optional_path(top.cluster_key_file, "cluster_key_file", directory),
        tls=None if top.tls is UNSET else _read_tls(top.tls, directory),
        users_file=optional_path(top.users_file, "users_file", directory),
        client_user=None if user is None else check_user_name(user, "client_user"),
        hold_version=top.hold_version,
        options=_read_options(top.options, directory),
        path=path,
    )


def format_server_tables(servers: Iterable[ServerConfig]) -> str:
    """Return the tables that list *servers* in a configuration."""
    lines = []
    for server in servers:
        lines.append(f"\n[servers.{server.uid}]\n")
        lines += [f'{key} = "{address}"\n' for key, address in server.addresses.items()]
    return "".join(lines)


def _read_tls(value: object, directory: Path) -> TlsFiles:
    names = asdict(read_table(value, "tls", schema.TlsTable))
    is_https = names.pop("https")
    paths = {key: optional_path(name, f"tls.{key}", directory) for key, name in names.items()}
    return TlsFiles(**paths, https=is_https)


def _read_options(value: object, directory: Path) -> ServerDefaults:
    options = asdict(read_table(value, "options", schema.OptionsTable))
    options["state_dir"] = optional_path(options["state_dir"], "options.state_dir", directory)
    if (host := options["listen"]) is not None:
        try:
            options["listen"] = str(ip_address(host))
        except ValueError:
            raise ConfigError(
                f"options.listen must be a numeric address, or 0.0.0.0 for all, not {host!r}"
            ) from None
    return ServerDefaults(**options)


def _read_servers(tables: Mapping[str, object]) -> Mapping[str, ServerConfig]:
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
    table = asdict(read_table(value, f"servers.{uid}", schema.ServerTable))
    addresses = {
        key: parse_address(text, f"servers.{uid}.{key}") for key, text in table.items() if text
    }
    return ServerConfig(uid=uid, **addresses)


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
    settings = Settings(**asdict(read_table(table, "settings", schema.SettingsTable)))
    _check_settings(settings)
    return settings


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
    if settings.renewal_head_start_seconds >= settings.lease_seconds:
        raise ConfigError(
            "settings.renewal_head_start_seconds must be below settings.lease_seconds, "
            f"which is {settings.lease_seconds:g}"
        )
