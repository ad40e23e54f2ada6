"""Our section of Patroni's YAML, and how Patroni comes to know it."""

import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from tests.docs.documents import all_blocks

from multipaxos import ConfigError
from multipaxos.patroni.section import read_section

SERVERS = "servers: {pg1: {peer: '127.0.0.1:1', client: '127.0.0.1:2'}}"


@pytest.mark.parametrize(
    "text, reason",
    [
        ("", "exactly one of hosts, servers, config"),
        ("{hosts: 'a:1', config: x.toml}", "exactly one of"),
        ("{hosts: 'a:1', pasword: x}", "pasword"),
        ("{hosts: 'a:1', cluster_key_file: x}", "cluster_key_file"),
        ("{hosts: 'a:1', password: 0123}", "password must be a text"),
        ("{hosts: 'a:1', data_dir: x}", "needs servers or config"),
        ("{hosts: 'a:1', cacert: missing.crt}", "missing.crt"),
        ("{hosts: null}", "hosts must be"),
        ("{hosts: [a:b]}", "a:b"),
        ("{config: missing.toml}", "cannot read missing.toml"),
        ("{servers: [a, b]}", "servers"),
        ("{servers: {1: {peer: 'a:1'}}}", "servers.1.client is missing"),
        (f"{{{SERVERS}, server: pg1}}", "server needs data_dir"),
        (f"{{{SERVERS}, data_dir: x, name: pg2}}", "no server 'pg2', only pg1"),
    ],
)
def test_a_mistake_is_named(text: str, reason: str) -> None:
    """No key is ignored, least of all one that was to secure the servers."""
    with pytest.raises(ConfigError, match=reason):
        read_section(yaml.safe_load(text))


def test_patronictl_needs_no_server_of_its_own() -> None:
    """It reads the same file, with any name."""
    text = f"{{{SERVERS}, data_dir: x, name: main, patronictl: true, password: secret}}"

    config = read_section(yaml.safe_load(text)).config

    assert config is not None
    assert (config.cluster, config.client_password) == ("patroni", "secret")


def test_patronis_validator_checks_the_section(tmp_path: Path) -> None:
    """Installing is enough. It accepts the manual's file, but for this machine's addresses."""
    block = next(block for block in all_blocks() if block.kind == "yaml patroni")
    settings = yaml.safe_load(block.text)
    for part in ("restapi", "postgresql"):
        settings[part]["listen"] = "127.0.0.1:1"

    def complaints() -> list[str]:
        (tmp_path / "patroni.yml").write_text(yaml.safe_dump(settings))
        command = [sys.executable, "-m", "patroni", "--validate-config", "-i", "patroni.yml"]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        return [line for line in done.stderr.splitlines() if not line.startswith("postgresql.")]

    del settings["multipaxos"]["cluster_key_file"]
    assert complaints() == []
    settings["multipaxos"]["sever"] = "pg1"
    (complaint,) = complaints()
    assert "sever" in complaint


def test_other_programs_do_not_notice() -> None:
    """Python imports nothing of ours at its start, unless it runs Patroni itself."""
    program = "import sys; assert 'multipaxos' not in sys.modules"
    subprocess.run([sys.executable, "-c", program, "patroni.yml"], check=True)
