"""The page on security says how to make certificates: whoever types that gets ones that work."""

import shlex
import shutil
import ssl
import subprocess
from pathlib import Path

import pytest
from tests.docs.documents import blocks_in
from tests.runtime.clients import request
from tests.tls.memory import Port

from multipaxos.client.tls import context_of
from multipaxos.configuration.config import load_config


@pytest.mark.skipif(shutil.which("openssl") is None, reason="needs openssl 3")
def test_the_commands_in_the_manual_make_certificates(tmp_path: Path) -> None:
    """With the configuration that stands below them, also for the strictest clients."""
    blocks = blocks_in("docs/security.md")
    lines = [line for block in blocks for line in block.text.replace("\\\n", " ").splitlines()]
    for line in lines:
        if line.startswith("$ openssl "):
            command = shlex.split(line.removeprefix("$ "))
            subprocess.run(command, cwd=tmp_path, capture_output=True, check=True)
    (config,) = [block.text for block in blocks if "[tls]" in block.text]
    (tmp_path / "password").chmod(0o600)
    (tmp_path / "cluster.toml").write_text(config, encoding="utf-8")

    files = load_config(tmp_path / "cluster.toml").tls
    assert files is not None
    context = context_of(files)
    context.verify_flags |= ssl.VERIFY_X509_STRICT

    for host in ("a.example.org", "10.0.0.1"):
        assert Port(files).connect(context, host).ask(request("PING")) == b"+PONG\r\n"
