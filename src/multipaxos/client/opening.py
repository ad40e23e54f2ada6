"""How a client opens its connections, with or without TLS."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, TypeAlias

from multipaxos.client.errors import BadArgumentError
from multipaxos.client.servers import asks_for_tls
from multipaxos.runtime.address import ConfigError
from multipaxos.runtime.tls.files import TlsFiles

if TYPE_CHECKING:
    from ssl import SSLContext

File: TypeAlias = Path | str | None


def tls_context(
    addresses: str | Sequence[str],
    *,
    ca_file: File,
    certificate_file: File,
    key_file: File,
    opens_itself: bool,
) -> "SSLContext | None":
    """
    Return the TLS context for connections to *addresses*; None if they do not use TLS.

    A ``rediss://`` address turns TLS on, and so does any file. Raises BadArgumentError if a file
    cannot be used, or if TLS is requested but the caller opens the connections itself.
    """
    files = [None if file is None else Path(file) for file in (ca_file, certificate_file, key_file)]
    is_wanted = asks_for_tls(addresses)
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
    from multipaxos.client.tls import context_of  # noqa: PLC0415 - most clients need no TLS

    try:
        return context_of(TlsFiles(ca_file=ca, certificate_file=certificate, key_file=key))
    except ConfigError as error:
        raise BadArgumentError(str(error)) from error
