"""How a client opens its connections, with or without TLS."""

from pathlib import Path
from typing import TYPE_CHECKING, TypeAlias

from multipaxos.client.errors import BadArgumentError
from multipaxos.runtime.address import ConfigError
from multipaxos.runtime.tls.files import TlsFiles
from multipaxos.text_file import user_path

if TYPE_CHECKING:
    from multipaxos.client.tls import RenewedContext

File: TypeAlias = Path | str | None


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
