"""
The addresses, password and certificates with which a proxy reaches the servers.

The proxy rereads the files with these settings every second, so that a change needs no restart.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from multipaxos.client.servers import Servers
from multipaxos.client.tls import Context, RenewedContext
from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.front_end.log import Log
from multipaxos.proxy.proxy import Proxy
from multipaxos.proxy.server_connection import Credentials

REREAD_SECONDS = 1.0


@dataclass(frozen=True, kw_only=True)
class Access:
    """What the proxy's configuration and its files say."""

    servers: Servers
    tls: TlsFiles | Context | None
    own: Credentials = field(repr=False)
    """
    The proxy's own user and password. The proxy uses them only to check the servers' health, never
    for a client's commands.
    """


class AccessWatch:
    """Applies changed configuration files to a running proxy, and ignores unusable ones."""

    def __init__(self, first: Access, reread: Callable[[], Access], log: Log) -> None:
        """
        Begin with the settings in *first*; raise ConfigError if its TLS files are unusable.

        *reread* returns what the files say now, or raises ConfigError.
        """
        self._access, self._reread, self._log = first, reread, log
        self._servers = first.servers
        self.tls = _context_of(first)
        """The TLS context for new connections; None if they are not encrypted."""
        self.trouble = ""
        """Why the newest files are not in use; empty if they are."""
        self._last_error = ""
        """The error from the previous time that the files were read; empty if there was none."""

    def reload(self, proxy: Proxy) -> None:
        """Read the files, and let *proxy* use what has changed."""
        if self._servers.record is not None:
            self._servers.record.reload()
        try:
            self._take(self._reread(), proxy)
            error = ""
        except ConfigError as refusal:
            error = str(refusal)
        # A file may be read while it is being copied, so report only an error that occurs twice.
        if error == self._last_error != self.trouble:
            self.trouble = error
            if error:
                self._log.alert("files refused", f"keeps what it has loaded before: {error}")
        self._last_error = error

    def _take(self, access: Access, proxy: Proxy) -> None:
        before = self._access
        if access.tls != before.tls:
            self.tls = _context_of(access)
        if access.own != before.own:
            proxy.take_login(access.own)
            self._log.note("reloaded", "has reloaded its own login")
        self._access = access
        if access.servers.given != self._servers.given:
            self._servers.replace_given(access.servers)
            self._log.note("reloaded", "has reloaded the servers' addresses")
        if isinstance(self.tls, RenewedContext) and self.tls.reload():
            self._log.note("reloaded", "has reloaded its files for TLS")


def _context_of(access: Access) -> Context | None:
    return RenewedContext(access.tls) if isinstance(access.tls, TlsFiles) else access.tls
