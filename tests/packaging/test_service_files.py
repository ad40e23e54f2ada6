"""The files with which a server runs as a service: what they name exists."""

import shutil
import subprocess
import sys
from configparser import ConfigParser
from pathlib import Path

import pytest
from tests.docs.commands import check_command
from tests.docs.documents import ROOT

from multipaxos.runtime.process import EXIT_HALTED_FOR_GOOD

SYSTEMD = shutil.which("systemd-analyze")
UNIT = ROOT / "packaging/systemd/multipaxos@.service"
PROXY_UNIT = ROOT / "packaging/systemd/multipaxos-proxy.service"


def test_the_other_unit_starts_a_proxy() -> None:
    """Its command line is valid."""
    check_command(PROXY_UNIT.read_text(encoding="utf-8").partition("/bin/")[2].splitlines()[0])


def test_the_systemd_unit_starts_a_server_and_heeds_its_exit_codes() -> None:
    """Its command line is valid, and a server that halted for good stays down."""
    unit = ConfigParser(interpolation=None, strict=False)
    unit.read_string(UNIT.read_text(encoding="utf-8"))
    service = unit["Service"]

    program, _, arguments = service["ExecStart"].replace("%i", "A").partition(" ")

    check_command(f"{Path(program).name} {arguments}")
    assert service["RestartPreventExitStatus"] == str(EXIT_HALTED_FOR_GOOD)
    assert f"/var/lib/{service['StateDirectory']}" in arguments


@pytest.mark.skipif(SYSTEMD is None, reason="there is no systemd here")
@pytest.mark.parametrize("unit", [UNIT, PROXY_UNIT], ids=["server", "proxy"])
def test_systemd_understands_its_unit(tmp_path: Path, unit: Path) -> None:
    """It finds no mistake, and no great exposure."""
    path = tmp_path / unit.name.replace("@", "@A")
    text = unit.read_text(encoding="utf-8")
    path.write_text(text.replace("/opt/multipaxos/.venv/bin/multipaxos", sys.executable))

    verified = subprocess.run(
        [str(SYSTEMD), "verify", path], capture_output=True, text=True, check=False
    )
    exposed = subprocess.run(
        [str(SYSTEMD), "security", "--offline=true", "--threshold=20", path],
        capture_output=True,
        text=True,
        check=False,
    )

    assert (verified.returncode, verified.stderr) == (0, "")
    assert exposed.returncode == 0, exposed.stdout


def test_the_keeper_is_confined_like_the_proxy() -> None:
    """A restriction that is added to one unit is not forgotten in the other."""
    keeper = ROOT / "src/multipaxos/cli/deployment/templates/multipaxos-valkey.service"
    texts = [unit.read_text(encoding="utf-8") for unit in (keeper, PROXY_UNIT)]

    of_keeper, of_proxy = (text[text.index("CapabilityBoundingSet=") :] for text in texts)

    assert of_keeper == of_proxy
