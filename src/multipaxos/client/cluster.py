"""Turns the arguments of ``connect`` into a cluster: its servers, its password, and TLS."""

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, TypeAlias

from multipaxos.client.addresses import read_addresses
from multipaxos.client.errors import BadArgumentError
from multipaxos.client.pool import Pool, S
from multipaxos.client.servers import Identity, Servers, check_name
from multipaxos.client.steps import Endpoint
from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.config import Config, load_config
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.text_file import user_path

if TYPE_CHECKING:
    from multipaxos.client.tls import RenewedContext

File: TypeAlias = Path | str | None
Where: TypeAlias = str | Sequence[str] | Path | Config
"""The servers' addresses, their configuration, or the path of its file."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Cluster:
    """All that a client needs to reach the servers."""

    endpoints: tuple[Endpoint, ...]
    identities: Mapping[Endpoint, Identity] | None
    password: str | None = field(repr=False)
    tls: "RenewedContext | None"

    def pool(self, name: str, make_shell: Callable[[], S]) -> Pool[S]:
        """Return a pool of connections for the client *name*; none is open yet."""
        return Pool(
            name=check_name(name),
            servers=Servers(self.endpoints),
            password=self.password,
            seconds=time.monotonic,
            make_shell=make_shell,
            identities=self.identities,
        )


def find_cluster(
    where: Where,
    *,
    password: str | None,
    identities: Mapping[Endpoint, Identity] | None,
    tls_files: tuple[File, File, File],
    opens_itself: bool,
) -> Cluster:
    """Return the cluster at *where*, or raise BadArgumentError. Other arguments override it."""
    ca_file, certificate_file, key_file = tls_files
    config = _config_at(where, reads_password=password is None)
    if config is None:
        given = read_addresses(where)  # type: ignore[arg-type]
        endpoints, own_password, uses_tls = given.endpoints(), given.password, given.uses_tls
    else:
        expected = {
            (server.client.host, server.client.port): Identity(config.cluster, uid)
            for uid, server in config.servers.items()
        }
        endpoints, identities = tuple(expected), {**expected, **(identities or {})}
        own_password, uses_tls = config.client_password, True if config.tls else None
        if config.tls is not None:
            ca_file = ca_file or config.tls.ca_file
            if certificate_file is None and key_file is None:
                certificate_file, key_file = config.tls.certificate_file, config.tls.key_file
    return Cluster(
        endpoints=endpoints,
        identities=identities,
        password=own_password if password is None else password,
        tls=tls_context(
            is_wanted=uses_tls,
            ca_file=ca_file,
            certificate_file=certificate_file,
            key_file=key_file,
            opens_itself=opens_itself,
        ),
    )


def _config_at(where: Where, *, reads_password: bool) -> Config | None:
    """Return the configuration that *where* is or names; None if it holds addresses."""
    # A URL's password may end in .toml, and no error must show it.
    is_name = isinstance(where, str) and where.lower().endswith(".toml") and "://" not in where
    if not (is_name or isinstance(where, Path)):
        return where if isinstance(where, Config) else None
    try:
        return load_config(str(where), reads_password=reads_password)
    except ConfigError as error:
        raise BadArgumentError(str(error)) from error


def tls_context(
    *,
    is_wanted: bool | None,
    ca_file: File,
    certificate_file: File,
    key_file: File,
    opens_itself: bool,
) -> "RenewedContext | None":
    """
    Return the TLS context for a client's connections; None if they do not use TLS.

    *is_wanted* is what the addresses say, if anything. Any file also turns TLS on. Raises
    BadArgumentError if a file cannot be used, or if TLS is requested but the caller opens the
    connections itself.
    """
    files = [
        None if file is None else user_path(file) for file in (ca_file, certificate_file, key_file)
    ]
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
