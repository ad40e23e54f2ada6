"""Runs the programs of the last release's guides, which come from git, on today's code."""

import shutil
import subprocess
from dataclasses import replace
from itertools import pairwise

import pytest
from tests.docs.commands import ConsoleCommand, parse_console_block
from tests.docs.documents import ROOT, blocks_in, files_defined_before, read
from tests.live.join_harness import machine
from tests.live.joining import test_join_guide as join_guide
from tests.live.manual.test_docs_sessions import output_matches, session
from tools.surroundings.releases import LAST_RELEASE

__all__ = ["machine", "session"]

pytestmark = pytest.mark.live

GUIDES = [
    "README.md",
    "docs/checking.md",
    "docs/locking.md",
    "docs/objects.md",
    "docs/own-strategy.md",
    "docs/schedules.md",
    "docs/tutorial.md",
    "docs/reference/clients.md",
    "docs/reference/embedding.md",
    "docs/reference/lab.md",
    "docs/reference/recipes.md",
    "docs/reference/state-machines.md",
]
ASSIGNMENT = "Outside an atomic function, `d[key] = value` raises"
BREAKS = [("docs/testing.md", 'stock["lamp"] = 1', 'stock.set("lamp", 1)', ASSIGNMENT)]
"""What no longer works in a guide, its cure, and the words of the upgrade notes that name it."""


@pytest.fixture
def released(tmp_path_factory):
    """Return a function that copies a guide of the last release with the cures, to a new path."""

    def copy(guide):
        command = [shutil.which("git") or "git", "show", f"{LAST_RELEASE}:{guide}"]
        shown = subprocess.run(
            command, cwd=ROOT, capture_output=True, encoding="utf-8", check=False
        )
        if shown.returncode:
            pytest.skip("needs the history of the project: clone it with git, and whole")
        text = shown.stdout
        for broken_guide, broken, cured, note in BREAKS:
            if broken_guide == guide:
                assert broken in text
                assert note in read("docs/upgrading.md")
                text = text.replace(broken, cured)
        path = tmp_path_factory.mktemp("guide") / "guide.md"
        path.write_text(text, encoding="utf-8")
        return str(path)

    return copy


def run_block(block, following, session, machine):
    """Run *block* if it is a program, and compare its output with the *following* block."""
    for name, text in files_defined_before(block).items():
        (session.directory / name).write_text(text, encoding="utf-8")
    if block.kind == "console live":
        for step in parse_console_block(block):
            session.type(step)
    elif block.kind == "python join":
        peers = f'"localhost:{machine.free_port()}", timeout_seconds=100'
        printed = machine.start("-c", block.text.replace('"localhost"', peers)).finish()
        assert printed.splitlines()[-1] == block.text.rpartition("# ")[2].strip()
    elif block.kind in ("python", "python live", "python embedded"):
        if block.kind == "python live" and not session.terminals:
            session.type(ConsoleCommand(command="multipaxos cluster --state-dir state"))
        printed = session.execute(with_earlier_definitions(block))
        if following.kind.startswith("text output"):
            assert output_matches(printed, ["...", *following.text.splitlines()]), printed


def with_earlier_definitions(block):
    """Return *block* as a whole program. A guide's plain Python blocks share a namespace."""
    if block.kind != "python":
        return block
    earlier = (other for other in blocks_in(block.document) if other.line <= block.line)
    return replace(block, text="".join(other.text for other in earlier if other.kind == "python"))


@pytest.mark.parametrize("guide", GUIDES)
def test_its_programs_run_after_the_steps_of_the_upgrade_notes(guide, released, session, machine):
    blocks = blocks_in(released(guide))

    for block, following in pairwise([*blocks, blocks[-1]]):
        run_block(block, following, session, machine)


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(
    "check",
    [
        join_guide.test_the_fastapi_application_works_as_documented,
        join_guide.test_the_django_project_works_as_documented,
        join_guide.test_the_tests_of_the_guide_to_testing_pass,
    ],
)
def test_its_applications_run(check, released, machine, monkeypatch):
    for name in ("JOIN_GUIDE", "DJANGO_GUIDE", "TESTING_GUIDE"):
        monkeypatch.setattr(join_guide, name, released(getattr(join_guide, name)))

    check(machine)
