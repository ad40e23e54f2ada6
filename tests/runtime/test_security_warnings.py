"""Tests the start-up warning of a server that is reachable over the network but not secured."""

from dataclasses import replace
from pathlib import Path

import pytest

from multipaxos.configuration.config import Address, Config, ServerConfig
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.runtime.operations.startup_warnings import security_warning
from multipaxos.runtime.options import ServerOptions

TLS = TlsFiles(certificate_file=Path("server.crt"))
MUTUAL_TLS = replace(TLS, client_ca_file=Path("ca.crt"))


def options(
    host: str = "10.0.0.1", *, listen: str | None = None, **config_fields: object
) -> ServerOptions:
    """Return the options of one of two servers at *host*. *listen* overrides its bind address."""
    servers = {
        uid: ServerConfig(
            uid=uid, peer=Address(host=host, port=port), client=Address(host=host, port=port + 1)
        )
        for uid, port in (("A", 7101), ("B", 7103))
    }
    config = Config(cluster="main", servers=servers, **config_fields)  # type: ignore[arg-type]
    return ServerOptions(config=config, uid="A", directory=Path(), listen=listen)


def test_an_unsecured_server_warns() -> None:
    assert security_warning(options()) == (
        "anybody in its network can pose as another server and read and change everything: set "
        "cluster_key_file and client_password_file in the configuration"
    )


@pytest.mark.parametrize(
    "config_fields, remedy",
    [
        ({"client_password": "x"}, "cluster_key_file and [tls]"),
        ({"client_password": "x", "tls": TLS}, "cluster_key_file"),
        ({"tls": TLS}, "cluster_key_file and client_password_file"),
        ({"tls": MUTUAL_TLS}, "cluster_key_file"),
        ({"cluster_key_file": Path("key")}, "client_password_file"),
    ],
)
def test_the_warning_names_only_the_missing_settings(
    config_fields: dict[str, object], remedy: str
) -> None:
    warning = security_warning(options(**config_fields))  # type: ignore[arg-type]

    assert warning is not None
    assert warning.endswith(f": set {remedy} in the configuration")


def test_a_secured_server_does_not_warn() -> None:
    key = Path("key")  # The shared secret that secures the traffic between servers.

    assert security_warning(options(cluster_key_file=key, client_password="x", tls=TLS)) is None
    assert security_warning(options(cluster_key_file=key, tls=MUTUAL_TLS)) is None
    assert security_warning(options("127.0.0.1")) is None
    assert security_warning(options("localhost")) is None
    assert security_warning(options("127.0.0.1", listen="10.0.0.1")) is not None
