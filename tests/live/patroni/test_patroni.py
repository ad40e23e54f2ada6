"""Patroni uses real multipaxos servers in place of etcd."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner
from harness.certificates import CertificateAuthority

from multipaxos import BlockingReplicatedValue
from multipaxos.cli import main
from multipaxos.instruments.cli import server_harness
from multipaxos.patroni.config_section import read_section

pytestmark = pytest.mark.live

ROOT = Path(__file__).parents[3]
EXIT_MISSING_DEPENDENCY = 3

# The transaction runs only if the key still names the killed primary.
FAILOVER_PROGRAM = """
import yaml
from tools.patroni import failover, hosts
from multipaxos.patroni.config_section import read_section

def kill(primary):
    hosts.kill(primary)
    section = yaml.safe_load((primary.directory / "patroni.yml").read_text())["multipaxos"]
    with read_section(section).connect(timeout_seconds=60) as store:
        key = "/service/main/leader"
        store.transaction({key: primary.name}, ("PEXPIRE", key, 1000, "XX", "LT"))

failover.kill = kill
failover.main()
"""
"""Runs ``make failover``, but expires the leader key sooner than Patroni's minimum TTL of 20 s."""


@pytest.mark.release
def test_postgresql_fails_over_and_loses_no_committed_row() -> None:
    # Make the subprocess pick its ports from the same range as this test process.
    program = (
        "from multipaxos.instruments.cli import server_harness; "
        f"server_harness.PORTS = {server_harness.PORTS}"
    )
    result = subprocess.run(
        [sys.executable, "-c", program + FAILOVER_PROGRAM],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )

    if result.returncode == EXIT_MISSING_DEPENDENCY:
        pytest.skip(result.stderr.splitlines()[0])
    assert result.returncode == 0, result.stdout + result.stderr
    assert "and 0 of them are lost" in result.stdout


def test_patronictl_and_our_commands_reach_a_secured_server(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    authority.issue("server")
    subprocess.run([sys.executable, "-m", "multipaxos", "keygen", tmp_path / "key"], check=True)
    server_config = server_harness.loopback_servers(["pg1"])["pg1"]
    certificate = str(tmp_path / "server.crt")
    key = str(tmp_path / "server.key")
    ca = str(authority.file)
    embedded = {
        "servers": {"pg1": {"peer": str(server_config.peer), "client": str(server_config.client)}},
        "password": "secret",
        "cluster_key_file": str(tmp_path / "key"),
        "tls": {"certificate_file": certificate, "key_file": key, "ca_file": ca},
        "settings": {"founding_grace_seconds": 0.01, "rejoin_seconds": 0.01},
    }
    external = {"hosts": [str(server_config.client)], "password": "secret", "cacert": ca}
    section = read_section(embedded)

    def patronictl_list(multipaxos: object) -> subprocess.CompletedProcess[str]:
        (tmp_path / "ctl.yml").write_text(yaml.safe_dump({"scope": "s", "multipaxos": multipaxos}))
        program = Path(sys.executable).with_name("patronictl")
        command = [str(program), "-c", "ctl.yml", "list", "--format", "json"]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    with BlockingReplicatedValue("pg1", section.config, directory=tmp_path) as server:
        server.set("/service/s/members/pg1", '{"conn_url": "postgres://127.0.0.1:1/postgres"}')
        for variant in (embedded, external):
            assert [row["Member"] for row in json.loads(patronictl_list(variant).stdout)] == ["pg1"]
            get_command = ["get", "/service/s/members/pg1", "--config", str(tmp_path / "ctl.yml")]
            assert "conn_url" in CliRunner().invoke(main, get_command).output
        refused = patronictl_list({**external, "password": "wrong"})

    assert refused.returncode == 1
    assert refused.stderr.startswith("Error: "), refused.stderr
    assert "refuses the password" in refused.stderr
