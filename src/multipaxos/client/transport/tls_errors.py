"""
Readable messages for a client's TLS errors, usable without importing the TLS code.

In the messages, "it" is the server. "join" is ``multipaxos.join``, with which an application's
replicas form a cluster and derive their certificates from a shared secret.
"""

from collections.abc import Mapping

from multipaxos.client.errors import NoReplyError, NotReachableError

NAME_MISMATCH_CODES = (62, 64)
"""OpenSSL's error codes for a certificate that does not match the host name or the IP address."""

CERTIFICATE_MESSAGES: Mapping[int, str] = {
    9: "its certificate is not valid yet: compare the clocks",
    10: "its certificate has expired",
    **dict.fromkeys(
        (18, 19, 20, 21),
        "its certificate is from an unknown CA: name the file with that CA's certificate (ca_file "
        "below [tls], --tls-ca-file, or tls_ca_file in Python). With join, this means that the "
        "replicas' secrets differ, or that another project uses the port",
    ),
}
"""What is wrong with a server's certificate, by OpenSSL's code."""

NO_TLS = "it does not speak TLS"
CLIENT_CERTIFICATE_REQUIRED = (
    "it asks for a client certificate (certificate_file below [tls], --tls-certificate-file, or "
    "tls_certificate_file in Python)"
)
CLIENT_CERTIFICATE_REJECTED = "it does not accept this client's certificate"

HANDSHAKE_MESSAGES: Mapping[str, str] = {
    "HTTP_REQUEST": NO_TLS,
    "PACKET_LENGTH_TOO_LONG": NO_TLS,
    "RECORD_LAYER_FAILURE": NO_TLS,
    "WRONG_VERSION_NUMBER": NO_TLS,
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": CLIENT_CERTIFICATE_REQUIRED,
    # This is all that a TLS 1.2 server says about a missing certificate.
    "SSLV3_ALERT_HANDSHAKE_FAILURE": CLIENT_CERTIFICATE_REQUIRED,
    "SSLV3_ALERT_BAD_CERTIFICATE": CLIENT_CERTIFICATE_REJECTED,
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": CLIENT_CERTIFICATE_REJECTED,
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": CLIENT_CERTIFICATE_REJECTED,
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": f"{CLIENT_CERTIFICATE_REJECTED}: it has expired",
    "TLSV1_ALERT_UNKNOWN_CA": f"{CLIENT_CERTIFICATE_REJECTED}: it is from another CA",
    "TLSV1_ALERT_PROTOCOL_VERSION": "it speaks no version of TLS that is accepted here",
    "UNEXPECTED_EOF_WHILE_READING": "it closed the connection",
    "UNSUPPORTED_PROTOCOL": "it speaks no version of TLS that is accepted here",
}
"""The causes of a failed handshake, by OpenSSL's reason code."""


def describe_tls_error(error: Exception) -> str | None:
    """Describe why a TLS connection failed; return None if *error* gives no TLS reason."""
    if type(error).__module__ != "ssl":
        return None
    code = getattr(error, "verify_code", None)
    if code in NAME_MISMATCH_CODES:
        return f"its certificate is for another server: {getattr(error, 'verify_message', '')}"
    if code is not None:
        message = getattr(error, "verify_message", "")
        return CERTIFICATE_MESSAGES.get(code, f"its certificate is not accepted: {message}")
    reason = getattr(error, "reason", None)
    if reason is None:
        return None
    return HANDSHAKE_MESSAGES.get(reason, f"TLS fails: {reason}")


def is_tls_failure(error: object) -> bool:
    """Return whether *error* shows that a server is running, but that TLS with it fails."""
    if isinstance(error, NotReachableError):
        return error.is_about_tls
    if isinstance(error, NoReplyError):
        # With TLS 1.3, a server rejects a client's certificate only after the handshake.
        error = error.__cause__
    return isinstance(error, Exception) and describe_tls_error(error) is not None
