"""The page on security says how to make a client's certificate: whoever types that gets in."""

import shlex
import shutil
import ssl
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner
from tests.docs.documents import blocks_in
from tests.servers.clients import request
from tests.tls.memory import Port

from multipaxos.cli import main
from multipaxos.client.tls import context_of
from multipaxos.configuration.config import load_config


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("openssl") is None, reason="needs openssl 3")
def test_the_command_in_the_manual_makes_a_client_s_certificate(tmp_path: Path) -> None:
    """With the files of a set-up, also for the strictest clients."""
    CliRunner().invoke(main, ["setup", str(tmp_path), "A=10.0.0.1,a.example.org"])
    (block,) = (each for each in blocks_in("docs/security.md") if "openssl" in each.text)
    command = shlex.split(block.text.replace("\\\n", " ").removeprefix("$ "))
    subprocess.run(command, cwd=tmp_path, capture_output=True, check=True)

    files = load_config(tmp_path / "A/cluster.toml").tls
    assert files is not None
    port = Port(replace(files, user_ca_file=files.ca_file))
    own = replace(
        files, certificate_file=tmp_path / "billing.crt", key_file=tmp_path / "billing.key"
    )
    context = context_of(own)
    context.verify_flags |= ssl.VERIFY_X509_STRICT

    for host in ("a.example.org", "10.0.0.1"):
        assert port.connect(context, host).ask(request("PING")) == b"+PONG\r\n"
