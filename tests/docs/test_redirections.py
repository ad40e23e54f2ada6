"""A command of the manual that fails leaves the file that it would have replaced intact."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from tests.docs.documents import all_blocks

# Stands for docker, kubectl and the manual's function with_volume.
STUB_PROGRAM = """#!/bin/sh
case "$*" in
*"multipaxos backup -"* | *"cat /data/"*) printf %s "$OUTPUT"; exit "$EXIT_CODE" ;;
*"multipaxos inspect -"*) [ "$(cat)" = whole ] ;;
esac
"""
COMMANDS = [
    (block.location, command)
    for block in all_blocks()
    for command in re.findall(r"(?m)^\$ ((?:.*\\\n)*.*)", block.text)
]
DOWNLOADS = [
    pytest.param(command, id=location)
    for location, command in COMMANDS
    if re.search(r"multipaxos backup -\s|hall-backups .*cat ", command)
]


def test_output_is_redirected_only_to_temporary_files() -> None:
    """The shell empties the file before the command runs, unless ``set -C`` forbids that."""
    endangered = [
        (location, target)
        for location, command in COMMANDS
        for target in re.findall(r"\s(?:>|tee |-out |-keyout )\s*([^\s&>']+)", command)
        if not target.endswith(".partial") and "set -C" not in command
    ]

    assert endangered == []


@pytest.mark.skipif(sys.platform == "win32", reason="the commands are for a POSIX shell")
@pytest.mark.parametrize("command", DOWNLOADS)
@pytest.mark.parametrize(
    "output, exit_code, expected",
    [
        pytest.param("whole", "0", "whole", id="success"),
        pytest.param("", "1", "earlier", id="failure"),
        pytest.param("who", "0", "earlier", id="cut short without an error"),
    ],
)
def test_only_a_whole_backup_replaces_an_earlier_one(
    command: str, output: str, exit_code: str, expected: str, tmp_path: Path
) -> None:
    for name in ("docker", "kubectl", "with_volume"):
        (tmp_path / name).write_text(STUB_PROGRAM)
        (tmp_path / name).chmod(0o755)
    (tmp_path / "main").mkdir()
    (tmp_path / "main/admin.password").touch()
    backup = tmp_path / re.findall(r"\w+\.backup", command)[-1]
    backup.write_text("earlier")
    backup.chmod(0o600)
    path = f"{tmp_path}:{os.defpath}"
    variables = {"PATH": path, "HOME": str(tmp_path), "OUTPUT": output, "EXIT_CODE": exit_code}

    completed = subprocess.run(["/bin/sh", "-c", command], cwd=tmp_path, env=variables, check=False)

    assert backup.read_text() == expected
    assert backup.stat().st_mode & 0o777 == 0o600
    assert (completed.returncode == 0) == (expected == "whole")
