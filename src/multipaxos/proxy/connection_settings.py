"""
The addresses, password and certificates with which our Redis proxy reaches the servers.

The proxy rereads the files with these settings every second, so that a change needs no restart.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from multipaxos.client.servers import Servers
from multipaxos.client.transport.tls import ReloadingTlsConnector, TlsConnector
from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.front_end.log import Log
from multipaxos.proxy.proxy import Proxy
from multipaxos.proxy.server_connection import Credentials

REREAD_SECONDS = 1.0


@dataclass(frozen=True, kw_only=True)
class ConnectionSettings:
    """The settings from the proxy's configuration and the files that it names."""

    servers: Servers
    tls: TlsFiles | TlsConnector | None
    own_credentials: Credentials = field(repr=False)
    """
    The proxy's own user and password. The proxy uses them only to check the servers' health, never
    for a client's commands.
    """


class SettingsReloader:
    """Applies changed configuration files to a running proxy, and ignores unusable ones."""

    def __init__(
        self, initial: ConnectionSettings, reread: Callable[[], ConnectionSettings], log: Log
    ) -> None:
        """
        Begin with the settings in *initial*; raise ConfigError if its TLS files are unusable.

        *reread* returns the settings that are in the files now, or raises ConfigError.
        """
        self._settings = initial
        self._reread = reread
        self._log = log
        self._servers = initial.servers
        self.tls = _tls_context(initial)
        """The TLS context for new connections; None if they are not encrypted."""
        self.reload_error = ""
        """Why the newest files are not in use; empty if they are."""
        self._last_error = ""
        """The error from the previous time that the files were read; empty if there was none."""

    def reload(self, proxy: Proxy) -> None:
        """Read the files, and let *proxy* use what has changed."""
        if self._servers.chain_record is not None:
            # This file has the id of the current replicated log. A disaster recovery changes it.
            self._servers.chain_record.reload()
        try:
            self._apply(self._reread(), proxy)
            error = ""
        except ConfigError as refusal:
            error = str(refusal)
        # A file may be read while it is being copied, so report only an error that occurs twice.
        if error == self._last_error and error != self.reload_error:
            self.reload_error = error
            if error:
                self._log.warning_event("files refused", f"keeps its previous settings: {error}")
        self._last_error = error

    def _apply(self, settings: ConnectionSettings, proxy: Proxy) -> None:
        previous = self._settings
        if settings.tls != previous.tls:
            self.tls = _tls_context(settings)
        if settings.own_credentials != previous.own_credentials:
            proxy.set_own_credentials(settings.own_credentials)
            self._log.info_event("reloaded", "has reloaded its own login")
        self._settings = settings
        if settings.servers.configured != self._servers.configured:
            self._servers.replace_configured(settings.servers)
            self._log.info_event("reloaded", "has reloaded the servers' addresses")
        if isinstance(self.tls, ReloadingTlsConnector) and self.tls.reload():
            self._log.info_event("reloaded", "has reloaded its files for TLS")


def _tls_context(settings: ConnectionSettings) -> TlsConnector | None:
    if isinstance(settings.tls, TlsFiles):
        return ReloadingTlsConnector(settings.tls)
    return settings.tls
