"""Builds a pool of sessions from the arguments of ``connect``: servers, login and TLS."""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, TypeAlias

from multipaxos.client.discovery.chain_record import ChainRecord
from multipaxos.client.errors import BadArgumentError
from multipaxos.client.servers import Endpoint, Identity, Servers, check_name
from multipaxos.client.sessions.addresses import check_database, parse_addresses
from multipaxos.client.sessions.master_route import MasterRoute
from multipaxos.client.sessions.pool import SessionPool
from multipaxos.client.transport.backend import IOBackend
from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.config import Config, load_config
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.configuration.users import is_user_name
from multipaxos.text_file import user_path

if TYPE_CHECKING:
    from multipaxos.client.transport.tls import ReloadingTlsConnector

OptionalPath: TypeAlias = Path | str | None
AddressesOrConfig: TypeAlias = str | Sequence[str] | Path | Config
"""Where to connect: the servers' addresses, a Config, or the path of a configuration file."""


def build_pool(  # noqa: PLR0913 - it takes the arguments of connect
    cluster: AddressesOrConfig,
    make_backend: Callable[["ReloadingTlsConnector | None"], IOBackend],
    *,
    name: str,
    password: str | None,
    user: str | None = None,
    database: int | None = None,
    tls_files: tuple[OptionalPath, OptionalPath, OptionalPath],
    identities: Mapping[Endpoint, Identity] | None = None,
    has_custom_connect: bool = False,
    record: ChainRecord | None = None,
    routes_to_master: bool = False,
) -> SessionPool:
    """
    Return a pool that is not connected yet, or raise BadArgumentError.

    *cluster* gives the servers, as addresses or as a configuration. It may also give a login, a
    database or TLS settings, but explicit arguments take precedence over those.

    *make_backend* creates the object that does the I/O of one session.

    *identities* gives the cluster name and server id that are expected at each endpoint.

    *record* remembers in a file whether the cluster was re-formed after quorum loss, or restored
    from a backup. By default, the file is chosen by the configuration's path or by the addresses.

    *has_custom_connect* is true if the caller has supplied its own function to open connections.

    With *routes_to_master*, commands go to the master, if *cluster* has its address.
    """
    if user is not None and not (type(user) is str and is_user_name(user)):
        raise BadArgumentError(f"user must be the name of a user, not {user!r}")
    ca_file, certificate_file, key_file = tls_files
    config = _resolve_config(cluster, reads_password=password is None)
    if config is None:
        parsed = parse_addresses(cluster)  # type: ignore[arg-type]
        endpoints = parsed.endpoints()
        default_password = parsed.password
        uses_tls = parsed.uses_tls
        user = user or parsed.user
        if database is None:
            database = parsed.database
    else:
        expected = {
            server.client.endpoint: Identity(config.cluster, uid)
            for uid, server in config.servers.items()
        }
        endpoints = tuple(expected)
        identities = {**expected, **(identities or {})}
        default_password = config.client_password
        uses_tls = True if config.tls else None
        user = user or config.client_user
        if config.tls is not None:
            ca_file = ca_file or config.tls.ca_file
            if certificate_file is None and key_file is None:
                # A server's configuration may name an optional certificate that clients cannot
                # read, which is skipped. In a file that is only for clients, that is an error.
                is_for_servers = config.cluster_key_file or config.users_file
                client_tls = config.tls.for_local_client() if is_for_servers else config.tls
                certificate_file = client_tls.certificate_file
                key_file = client_tls.key_file
    files = (ca_file, certificate_file, key_file)
    tls = _tls_context(files, uses_tls=uses_tls, has_custom_connect=has_custom_connect)
    config_path = None if config is None else config.path
    record = record or ChainRecord(config_path, endpoints)
    if password is None:
        password = default_password
    if database is None:
        database = 0
    master_candidates = endpoints if routes_to_master else ()
    return SessionPool(
        name=check_name(name),
        servers=Servers(endpoints, identities, record, uses_dns=not has_custom_connect),
        password=password,
        user=user,
        database=check_database(database),
        route=MasterRoute(master_candidates),
        make_backend=lambda: make_backend(tls),
    )


def _resolve_config(cluster: AddressesOrConfig, *, reads_password: bool) -> Config | None:
    """
    Return the configuration given by *cluster*, loading it from a file if necessary.

    Return None if *cluster* holds server addresses rather than a configuration.
    """
    # Never treat a URL as a file name, even if it ends in .toml (as a password might). The error
    # about the missing file would reveal the password.
    is_file_name = (
        isinstance(cluster, str) and cluster.lower().endswith(".toml") and "://" not in cluster
    )
    if not (is_file_name or isinstance(cluster, Path)):
        return cluster if isinstance(cluster, Config) else None
    try:
        return load_config(str(cluster), reads_password=reads_password)
    except ConfigError as error:
        raise BadArgumentError(str(error)) from error


def _tls_context(
    paths: Sequence[OptionalPath], *, uses_tls: bool | None, has_custom_connect: bool
) -> "ReloadingTlsConnector | None":
    """
    Return the TLS context for a client's connections; None if they do not use TLS.

    *paths* holds the files of the CA, the certificate and the key; giving any of them turns TLS on.
    *uses_tls* is true for ``rediss://``, false for ``redis://``, and None if the addresses do not
    say.

    Raises BadArgumentError if a file cannot be used. Also raises it if TLS is requested although
    the caller opens the connections itself (*has_custom_connect*).
    """
    files = [None if file is None else user_path(file) for file in paths]
    if uses_tls is False and any(files):
        raise BadArgumentError("redis:// addresses do not use TLS: write rediss://")
    if not (uses_tls or any(files)):
        return None
    if has_custom_connect:
        raise BadArgumentError(
            "your connection function must set up TLS itself: leave out rediss:// and tls_..."
        )
    ca, certificate, key = files
    if key is not None and certificate is None:
        raise BadArgumentError("tls_key_file requires tls_certificate_file")
    # Imported late, because most clients need no TLS.
    from multipaxos.client.transport.tls import ReloadingTlsConnector  # noqa: PLC0415

    try:
        return ReloadingTlsConnector(
            TlsFiles(ca_file=ca, certificate_file=certificate, key_file=key)
        )
    except ConfigError as error:
        raise BadArgumentError(str(error)) from error
