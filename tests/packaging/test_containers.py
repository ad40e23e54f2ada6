"""
The Containerfile, the Compose files and their cluster configuration are valid and consistent.

No container engine is needed.
"""

import json
import re
import shlex
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import yaml
from tests.docs.commands import assert_valid_command_line
from tests.docs.documents import ROOT, all_blocks

from multipaxos.configuration.config import ServerConfig, load_config

CONTAINER = ROOT / "packaging/container"
PORTS = {7101, 7001, 9101}  # For peers, clients and metrics.


def ports_of(server: ServerConfig) -> set[int]:
    assert server.metrics is not None, "its health is asked for there"
    return {server.peer.port, server.client.port, server.metrics.port}


def hosts_of(server: ServerConfig) -> set[str]:
    assert server.metrics is not None
    return {server.peer.host, server.client.host, server.metrics.host}


def test_the_image_copies_existing_files_and_exposes_the_right_ports() -> None:
    text = (CONTAINER / "Containerfile").read_text(encoding="utf-8")

    copied = [
        name
        for line in re.findall(r"^COPY (?!--from)(.+) \S+$", text, re.MULTILINE)
        for name in line.split()
    ]
    installed = re.findall(r"--requirement (\S+)", text)

    assert {"pyproject.toml", "src", "requirements"} <= {*copied}
    assert all(any(ROOT.glob(name)) for name in (*copied, *installed))
    assert {int(port) for port in re.findall(r"(\d+)/tcp", text)} == PORTS


def test_each_service_of_the_compose_file_runs_its_server() -> None:
    servers = load_config(CONTAINER / "cluster.toml").servers
    compose: Any = yaml.safe_load((CONTAINER / "compose.yaml").read_text(encoding="utf-8"))
    image = (CONTAINER / compose["x-server"]["build"]["context"]).resolve()

    assert (image / compose["x-server"]["build"]["dockerfile"]).exists()
    assert {name.upper() for name in compose["services"]} == {*servers}
    for name, service in compose["services"].items():
        _, uid, *_ = arguments = shlex.split(service["command"])
        config, state = (volume.split(":") for volume in service["volumes"])
        health = service["healthcheck"]["test"]
        assert_valid_command_line(f"multipaxos {service['command']}")
        assert_valid_command_line(shlex.join(health[1:]))
        assert health[:4] == ["CMD", "multipaxos", "status", uid]
        assert (hosts_of(servers[uid]), ports_of(servers[uid])) == ({name}, PORTS)
        assert (CONTAINER / config[0]).exists()
        assert arguments[arguments.index("--config") + 1] == health[-1] == config[1]
        assert state == [f"state-{name}", arguments[arguments.index("--state-dir") + 1]]
        assert state[0] in compose["volumes"]
        assert "image" not in service, "three builds would race for one tag"


def compose_command() -> list[str]:
    """Return the command of Compose 2 or newer, or skip the test."""
    for command in (["docker", "compose"], ["docker-compose"]):
        with suppress(OSError, subprocess.CalledProcessError):
            version = subprocess.run(
                [*command, "version", "--short"], capture_output=True, check=True
            )
            if not version.stdout.startswith(b"1."):
                return command
    pytest.skip("needs Docker Compose 2: install docker-compose from Debian 13 or conda-forge")


def test_compose_accepts_each_of_our_files(tmp_path: Path) -> None:
    compose = compose_command()
    files = [*ROOT.glob("packaging/**/compose.yaml")]
    (tmp_path / "secret.env").touch()
    for block in all_blocks():
        if block.kind == "yaml compose":
            files.append(tmp_path / f"{Path(block.document).stem}-{block.line}.yaml")
            files[-1].write_text(block.text, encoding="utf-8")

    assert len(files) >= 2
    for file in files:
        config_json = subprocess.check_output(
            [*compose, "--file", file, "config", "--format", "json"]
        )
        for service in json.loads(config_json)["services"].values():
            # Compose takes "a:/data" for a Windows path, which only the engine refuses.
            assert all(mount["target"].startswith("/") for mount in service.get("volumes", ()))
