"""The openssl command in docs/security.md makes a client certificate that a server accepts."""

import shutil
import ssl
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner
from harness.virtual.clients import request
from harness.virtual.tls import TlsPort
from tests.docs.documents import blocks_in

from multipaxos.cli import main
from multipaxos.client.transport.tls import load_ssl_context
from multipaxos.configuration.config import load_config


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("openssl") is None, reason="needs openssl 3")
def test_the_command_in_the_manual_makes_a_client_s_certificate(tmp_path: Path) -> None:
    CliRunner().invoke(main, ["setup", str(tmp_path), "A=10.0.0.1,a.example.org"])
    (block,) = (
        candidate for candidate in blocks_in("docs/security.md") if "openssl" in candidate.text
    )
    command = ["sh", "-c", block.text.removeprefix("$ ")]
    subprocess.run(command, cwd=tmp_path, capture_output=True, check=True)
    # A renewal that fails must leave the certificate and its key usable.
    (tmp_path / "ca.key").unlink()
    assert subprocess.run(command, cwd=tmp_path, capture_output=True, check=False).returncode

    files = load_config(tmp_path / "A/cluster.toml").tls
    assert files is not None
    port = TlsPort(replace(files, user_ca_file=files.ca_file))
    client_files = replace(
        files, certificate_file=tmp_path / "billing.crt", key_file=tmp_path / "billing.key"
    )
    context = load_ssl_context(client_files)
    context.verify_flags |= ssl.VERIFY_X509_STRICT

    for host in ("a.example.org", "10.0.0.1"):
        assert port.connect(context, host).exchange(request("PING")) == b"+PONG\r\n"
