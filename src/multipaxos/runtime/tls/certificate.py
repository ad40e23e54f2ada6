"""A server's certificate: loaded, checked, and reloaded when its files change."""

import os
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

from OpenSSL.SSL import (
    MODE_RELEASE_BUFFERS,
    OP_NO_COMPRESSION,
    OP_NO_RENEGOTIATION,
    OP_NO_TICKET,
    SESS_CACHE_OFF,
    TLS1_2_VERSION,
    TLS_SERVER_METHOD,
    VERIFY_FAIL_IF_NO_PEER_CERT,
    VERIFY_NONE,
    VERIFY_PEER,
    Connection,
    Context,
    Error,
)
from twisted.internet.interfaces import IOpenSSLServerConnectionCreator
from zope.interface import implementer  # type: ignore[import-untyped]

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.pem import read_certificate_and_key, read_certificates
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.loop.reactor import Scheduler, Timeout
from multipaxos.system.log_once import LogOnce

CIPHERS = b"ECDHE+AESGCM:ECDHE+CHACHA20"
"""The ciphers for TLS 1.2: only those with forward secrecy."""
CHECK_SECONDS = 10
"""The interval at which the certificate's files are checked for changes."""
EXPIRY_WARNING_PERIOD = timedelta(days=30)
"""The server warns of a certificate that expires within this time."""


@implementer(IOpenSSLServerConnectionCreator)
class ServerCertificate:
    """The certificate that new connections get."""

    def __init__(
        self,
        files: TlsFiles,
        *,
        warn: Callable[[str], None],
        now: Callable[[], datetime] = lambda: datetime.now(UTC),
    ) -> None:
        """Load *files*, or raise ConfigError. Later problems are reported through *warn*."""
        self._files = files
        self._warn = warn
        self._now = now
        self._files_version = files.file_signatures()
        """Identifies the version of the files that was last read."""
        self._context, self.expires_at = _load(files)
        """The OpenSSL context with the newest usable certificate, and that certificate's expiry."""
        self.reload_error = ""
        """Why the newest files are not in use; empty if they are."""
        self._expiry_warnings = LogOnce()
        self._next_check = Timeout()

    def start(self, clock: Scheduler) -> None:
        """Check the files now and periodically, so that warnings appear even if nobody connects."""
        self.check_files()
        self._next_check.set(clock, CHECK_SECONDS, lambda: self.start(clock))

    def stop(self) -> None:
        """Stop the periodic checks."""
        self._next_check.cancel()

    def serverConnectionForTLS(self, protocol: Any) -> Connection:  # noqa: N802 - Twisted's name
        """Return the server side of a new TLS connection for *protocol*."""
        self.check_files()
        connection = Connection(self._context)
        if protocol.factory.skips_client_auth:
            connection.set_verify(VERIFY_NONE)
        return connection

    def check_files(self) -> None:
        """
        Reload the files if they changed; keep the current certificate if they are unusable.

        Report the reload or its failure through *warn*, and warn once a day if the certificate
        expires soon.
        """
        files_version = self._files.file_signatures()
        if files_version != self._files_version:
            self._files_version = files_version
            self._reload()
        days_left = (self.expires_at - self._now()).days
        if self.expires_at - self._now() > EXPIRY_WARNING_PERIOD:
            self._expiry_warnings.forget()
        elif self._expiry_warnings.is_due(days_left):
            self._warn(f"{_describe_expiry(self.expires_at, self._now())}: renew it")

    def _reload(self) -> None:
        try:
            self._context, self.expires_at = _load(self._files)
        except ConfigError as error:
            if str(error) != self.reload_error:
                self.reload_error = str(error)
                self._warn(f"clients still get the old certificate: {error}")
            return
        self.reload_error = ""
        self._warn(
            f"new clients get the new certificate, valid until {_format_date(self.expires_at)}"
        )


def _describe_expiry(expires_at: datetime, now: datetime) -> str:
    date = _format_date(expires_at)
    if expires_at <= now:
        return f"the certificate for clients expired on {date}, and they refuse it"
    return f"the certificate for clients expires on {date}"


def _format_date(moment: datetime) -> str:
    return f"{moment:%Y-%m-%d}"


# --------------------------------------------------------------------------------------- the files


def _load(files: TlsFiles) -> tuple[Context, datetime]:
    """Return an OpenSSL context for the certificate in *files*, and the certificate's expiry."""
    if files.certificate_file is None:
        raise ConfigError(
            "tls.certificate_file is missing: a server needs a certificate, as in "
            'certificate_file = "server.crt" below [tls]'
        )
    key_file = files.key_file or files.certificate_file
    certificates, _ = read_certificate_and_key(files.certificate_file, key_file)
    # Both CAs sign client certificates, but only client_ca_file makes a certificate mandatory.
    client_cas = [path for path in (files.client_ca_file, files.user_ca_file) if path is not None]
    for path in client_cas:
        read_certificates(path)
    context = Context(TLS_SERVER_METHOD)
    context.set_min_proto_version(TLS1_2_VERSION)
    context.set_cipher_list(CIPHERS)
    # No session resumption: it would admit a client that has no certificate, or whose certificate
    # is no longer trusted.
    context.set_session_cache_mode(SESS_CACHE_OFF)
    context.set_options(OP_NO_COMPRESSION | OP_NO_RENEGOTIATION | OP_NO_TICKET)
    context.set_mode(MODE_RELEASE_BUFFERS)
    try:
        # pyOpenSSL cannot encode a name that is not valid in the locale.
        context.use_certificate_chain_file(os.fsencode(files.certificate_file))
        context.use_privatekey_file(os.fsencode(key_file))
        context.check_privatekey()
        for path in client_cas:
            context.load_verify_locations(os.fsencode(path))
            context.set_verify(VERIFY_PEER)
        if files.client_ca_file is not None:
            context.set_verify(VERIFY_PEER | VERIFY_FAIL_IF_NO_PEER_CERT)
    except (Error, ValueError) as error:
        raise ConfigError(
            f"the file {files.certificate_file} cannot be used for TLS: {error}"
        ) from error
    return context, certificates[0].not_valid_after_utc
