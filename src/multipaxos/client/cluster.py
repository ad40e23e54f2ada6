"""Builds a pool of sessions from the arguments of ``connect``: servers, login and TLS."""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, TypeAlias

from multipaxos.client.addresses import check_database, read_addresses
from multipaxos.client.chain_record import ChainRecord
from multipaxos.client.errors import BadArgumentError
from multipaxos.client.master_route import MasterRoute
from multipaxos.client.pool import Pool
from multipaxos.client.servers import Endpoint, Identity, Servers, check_name
from multipaxos.client.shell import Shell
from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.config import Config, load_config
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.configuration.users import is_user_name
from multipaxos.text_file import user_path

if TYPE_CHECKING:
    from multipaxos.client.tls import RenewedContext

File: TypeAlias = Path | str | None
Where: TypeAlias = str | Sequence[str] | Path | Config
"""Where to connect: the servers' addresses, a Config, or the path of a configuration file."""


def pool_for(  # noqa: PLR0913 - it takes the arguments of connect
    where: Where,
    make_shell: Callable[["RenewedContext | None"], Shell],
    *,
    name: str,
    password: str | None,
    user: str | None = None,
    database: int | None = None,
    tls_files: tuple[File, File, File],
    identities: Mapping[Endpoint, Identity] | None = None,
    opens_itself: bool = False,
    record: ChainRecord | None = None,
    seeks_master: bool = False,
) -> Pool:
    """
    Return a pool that is not connected yet, or raise BadArgumentError.

    *where* gives the servers, as addresses or as a configuration. It may also give a login, a
    database or TLS settings, but explicit arguments take precedence over those.

    *make_shell* creates the object that does the I/O of one session.

    *record* remembers in a file whether the cluster was recovered or restored. By default, the file
    is chosen by the configuration's path or by the addresses.

    *opens_itself* is true if the caller has supplied its own function to open connections.

    With *seeks_master*, commands go to the master, if *where* has its address.
    """
    if user is not None and not (type(user) is str and is_user_name(user)):
        raise BadArgumentError(f"user must be the name of a user, not {user!r}")
    ca_file, certificate_file, key_file = tls_files
    config = _config_at(where, reads_password=password is None)
    if config is None:
        given = read_addresses(where)  # type: ignore[arg-type]
        endpoints, own_password, uses_tls = given.endpoints(), given.password, given.uses_tls
        user = user or given.user
        database = given.database if database is None else database
    else:
        expected = {
            server.client.endpoint: Identity(config.cluster, uid)
            for uid, server in config.servers.items()
        }
        endpoints, identities = tuple(expected), {**expected, **(identities or {})}
        own_password, uses_tls = config.client_password, True if config.tls else None
        user = user or config.client_user
        if config.tls is not None:
            ca_file = ca_file or config.tls.ca_file
            if certificate_file is None and key_file is None:
                # In a file that is only for clients, an unreadable certificate is an error.
                is_for_servers = config.cluster_key_file or config.users_file
                own = config.tls.of_server_for_client() if is_for_servers else config.tls
                certificate_file, key_file = own.certificate_file, own.key_file
    files = (ca_file, certificate_file, key_file)
    tls = _tls_context(files, is_wanted=uses_tls, opens_itself=opens_itself)
    record = record or ChainRecord(None if config is None else config.path, endpoints)
    return Pool(
        name=check_name(name),
        servers=Servers(endpoints, identities, record, uses_dns=not opens_itself),
        password=own_password if password is None else password,
        user=user,
        database=check_database(0 if database is None else database),
        route=MasterRoute(endpoints if seeks_master else ()),
        make_shell=lambda: make_shell(tls),
    )


def _config_at(where: Where, *, reads_password: bool) -> Config | None:
    """
    Return the configuration given by *where*, loading it from a file if necessary.

    Return None if *where* holds server addresses rather than a configuration.
    """
    # Never treat a URL as a file name, even if it ends in .toml (as a password might). The error
    # about the missing file would reveal the password.
    is_name = isinstance(where, str) and where.lower().endswith(".toml") and "://" not in where
    if not (is_name or isinstance(where, Path)):
        return where if isinstance(where, Config) else None
    try:
        return load_config(str(where), reads_password=reads_password)
    except ConfigError as error:
        raise BadArgumentError(str(error)) from error


def _tls_context(
    named: Sequence[File], *, is_wanted: bool | None, opens_itself: bool
) -> "RenewedContext | None":
    """
    Return the TLS context for a client's connections; None if they do not use TLS.

    *named* holds the files of the CA, the certificate and the key; giving any of them turns TLS on.
    *is_wanted* is true for ``rediss://``, false for ``redis://``, and None if the addresses do not
    say.

    Raises BadArgumentError if a file cannot be used. Also raises it if TLS is requested although
    the caller opens the connections itself (*opens_itself*).
    """
    files = [None if file is None else user_path(file) for file in named]
    if is_wanted is False and any(files):
        raise BadArgumentError("redis:// addresses do not use TLS: write rediss://")
    if not (is_wanted or any(files)):
        return None
    if opens_itself:
        raise BadArgumentError(
            "your connection function must set up TLS itself: leave out rediss:// and tls_..."
        )
    ca, certificate, key = files
    if key is not None and certificate is None:
        raise BadArgumentError("tls_key_file requires tls_certificate_file")
    from multipaxos.client.tls import RenewedContext  # noqa: PLC0415 - most clients need no TLS

    try:
        return RenewedContext(TlsFiles(ca_file=ca, certificate_file=certificate, key_file=key))
    except ConfigError as error:
        raise BadArgumentError(str(error)) from error
