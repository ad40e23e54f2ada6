"""The TLS settings of a configuration: the paths of its files."""

import os
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import Any, Self


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsFiles:
    """
    The identity of one end of a connection, and whom it trusts. All files are PEM.

    *certificate_file* holds this machine's certificate, then any intermediates; *key_file* holds
    its key, unless that is in the same file. Clients trust the CA in *ca_file*, or the system's
    CAs. With a *client_ca_file*, servers require a client certificate from that CA. They also
    accept those from the CA in *user_ca_file*, which by itself requires none. With *https*, the
    metrics port also uses TLS, without client certificates.
    """

    certificate_file: Path | None = None
    key_file: Path | None = None
    ca_file: Path | None = None
    client_ca_file: Path | None = None
    user_ca_file: Path | None = None
    https: bool = False

    def absolute(self) -> Self:
        """Return the same files with absolute paths."""
        paths: dict[str, Any] = {key: path.absolute() for key, path in self._paths().items()}
        return replace(self, **paths)

    def for_local_client(self) -> Self:
        """Adapt a server's files for a client: drop the certificate if optional and unreadable."""
        if self.client_ca_file is not None:
            return self
        identity_files = filter(None, (self.certificate_file, self.key_file))
        if all(os.access(path, os.R_OK) for path in identity_files):
            return self
        return replace(self, certificate_file=None, key_file=None)

    def file_signatures(self) -> tuple[tuple[int, ...] | None, ...]:
        """Return metadata of the files that reveals a change without reading them."""
        return tuple(_file_signature(path) for path in self._paths().values())

    def _paths(self) -> dict[str, Path]:
        values = {field.name: getattr(self, field.name) for field in fields(self)}
        return {key: value for key, value in values.items() if isinstance(value, Path)}


def _file_signature(path: Path) -> tuple[int, ...] | None:
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_mtime_ns, status.st_ctime_ns, status.st_size, status.st_ino
