"""Tests the systemd units for a server, our Redis proxy, and our process that replicates Valkey."""

import shutil
import subprocess
import sys
from configparser import ConfigParser
from pathlib import Path

import pytest
from tests.docs.commands import assert_valid_command_line
from tests.docs.documents import ROOT

from multipaxos.runtime.process import EXIT_HALTED_PERMANENTLY

SYSTEMD_ANALYZE = shutil.which("systemd-analyze")
SERVER_UNIT = ROOT / "packaging/systemd/multipaxos@.service"
PROXY_UNIT = ROOT / "packaging/systemd/multipaxos-proxy.service"


def test_the_proxy_unit_has_a_valid_command() -> None:
    assert_valid_command_line(
        PROXY_UNIT.read_text(encoding="utf-8").partition("/bin/")[2].splitlines()[0]
    )


def test_the_server_unit_is_valid_and_stays_down_after_a_permanent_halt() -> None:
    unit = ConfigParser(interpolation=None, strict=False)
    unit.read_string(SERVER_UNIT.read_text(encoding="utf-8"))
    service = unit["Service"]

    program, _, arguments = service["ExecStart"].replace("%i", "A").partition(" ")

    assert_valid_command_line(f"{Path(program).name} {arguments}")
    assert service["RestartPreventExitStatus"] == str(EXIT_HALTED_PERMANENTLY)
    assert f"/var/lib/{service['StateDirectory']}" in arguments


@pytest.mark.skipif(SYSTEMD_ANALYZE is None, reason="there is no systemd here")
@pytest.mark.parametrize("unit", [SERVER_UNIT, PROXY_UNIT], ids=["server", "proxy"])
def test_systemd_understands_its_unit(tmp_path: Path, unit: Path) -> None:
    path = tmp_path / unit.name.replace("@", "@A")
    text = unit.read_text(encoding="utf-8")
    path.write_text(text.replace("/opt/multipaxos/.venv/bin/multipaxos", sys.executable))

    verified = subprocess.run(
        [str(SYSTEMD_ANALYZE), "verify", path], capture_output=True, text=True, check=False
    )
    security = subprocess.run(
        [str(SYSTEMD_ANALYZE), "security", "--offline=true", "--threshold=20", path],
        capture_output=True,
        text=True,
        check=False,
    )

    assert (verified.returncode, verified.stderr) == (0, "")
    assert security.returncode == 0, security.stdout


def test_the_valkey_unit_is_sandboxed_like_the_proxy() -> None:
    """A restriction that is added to one unit must also be added to the other."""
    valkey_unit = ROOT / "src/multipaxos/cli/deployment/templates/multipaxos-valkey.service"
    texts = [unit.read_text(encoding="utf-8") for unit in (valkey_unit, PROXY_UNIT)]

    valkey_sandbox, proxy_sandbox = (text[text.index("CapabilityBoundingSet=") :] for text in texts)

    assert valkey_sandbox == proxy_sandbox
