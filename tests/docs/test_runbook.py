"""Runs the shell blocks of the operator's guides against stub programs that count their calls."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from tests.docs.documents import Block, all_blocks, blocks_in

STUB_PROGRAM = """#!/bin/sh
echo call >>calls
[ "$(wc -l <calls)" -ne "$FAILING" ]
"""
BLOCKS = [
    *blocks_in("docs/disasters.md"),
    *(block for block in blocks_in("docs/running.md") if "members" in block.text),
    *(block for block in blocks_in("docs/kubernetes.md") if "restore" in block.text),
    *(
        block
        for block in blocks_in("docs/operate.md")
        if re.search("multipaxos (restore|recover)", block.text)
    ),
]


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="the runbook is for a POSIX shell")
@pytest.mark.parametrize("block", [pytest.param(block, id=block.location) for block in BLOCKS])
def test_a_block_stops_at_its_first_failure(block: Block, tmp_path: Path) -> None:
    """Otherwise a mistyped backup would be followed by the start of an empty cluster."""
    # "with_volume" is a shell function that the guides define for Kubernetes.
    for name in ("multipaxos", "ssh", "docker", "kubectl", "with_volume", "cp", "rm", "sleep"):
        (tmp_path / name).write_text(STUB_PROGRAM)
        (tmp_path / name).chmod(0o755)
    for name in ("monday.backup", "reader.toml"):
        (tmp_path / name).touch()
    pasted = "\n".join(line.removeprefix("$ ") for line in block.text.splitlines())

    def count_calls(failing: int) -> int:
        (tmp_path / "calls").write_text("")
        path = f"{tmp_path}:{os.defpath}"
        variables = {"PATH": path, "HOME": str(tmp_path), "FAILING": str(failing)}
        subprocess.run(["/bin/sh", "-c", pasted], cwd=tmp_path, env=variables, check=False)
        return (tmp_path / "calls").read_text().count("call")

    numbers = range(1, count_calls(0) + 1)

    assert numbers
    assert [count_calls(number) for number in numbers] == [*numbers]


def test_a_pod_is_deleted_by_a_command_of_its_own() -> None:
    """
    Otherwise kubectl may wait forever, for a successor that has taken an object's name.

    See issue 135562 of Kubernetes.
    """
    manual = "\n".join(block.text for block in all_blocks())
    deletions = re.findall(r"kubectl delete ([\w /=-]*\w)", manual)
    of_pods = [arguments for arguments in deletions if re.search(r"\bpods?\b", arguments)]

    assert of_pods
    for arguments in of_pods:
        assert re.fullmatch(r"pod[ /][\w-]+", arguments)
