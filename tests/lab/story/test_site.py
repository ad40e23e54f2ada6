"""The story as plain files."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner
from tests.lab.pages import Parsed

from multipaxos.cli import main
from multipaxos.instruments.lab.gallery import scenarios
from multipaxos.instruments.lab.in_browser.pyodide import VERSION, PyodideError, fetch_pyodide
from multipaxos.instruments.lab.story import reading
from multipaxos.instruments.lab.story.site import write_site
from multipaxos.instruments.lab.story.telling import told


def test_the_story_is_written_as_files_that_need_no_server(tmp_path: Path) -> None:
    """The first one holds all chapters, and fetches nothing; each run has a page of its own."""
    count = write_site(tmp_path / "site")

    page = Parsed((tmp_path / "site/index.html").read_text(encoding="utf-8"))
    held = next(text for attributes, text in page.scripts if attributes.get("id") == "story")
    chapters = [told(number) for number in range(1, len(reading.chapters()) + 1)]
    assert json.loads(held) == chapters
    assert page.fetched == []
    assert "default-src 'none'" in page.policy
    runs = {f"{one['number']}-{run}.html" for one in chapters for run in range(len(one["runs"]))}
    runs |= {f"{story.name}.html" for story in scenarios()}
    assert {path.name for path in (tmp_path / "site/runs").iterdir()} == runs
    assert count == 2 + len(runs)


def test_without_npm_the_site_can_be_looked_at(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """And the command says so."""
    monkeypatch.setenv("PATH", "")

    result = CliRunner().invoke(main, ["lab", "--export", str(tmp_path)])

    assert result.output.endswith("Runs can be looked at, and not changed: there is no npm here.\n")
    assert 'name="worker"' not in (tmp_path / "lab.html").read_text(encoding="utf-8")


def test_a_changed_package_is_not_unpacked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Whatever npm gives is held against the hash that is known."""
    npm = tmp_path / "npm"
    npm.write_text(f"#!/bin/sh\necho other >pyodide-{VERSION}.tgz\n", encoding="utf-8")
    npm.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))

    with pytest.raises(PyodideError, match="is not what it was"):
        fetch_pyodide(tmp_path)


def test_npm_errors_are_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Such as that there is no network."""
    npm = tmp_path / "npm"
    npm.write_text("#!/bin/sh\necho 'npm error no network' >&2\nexit 1\n", encoding="utf-8")
    npm.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))

    with pytest.raises(PyodideError, match="npm failed: npm error no network"):
        fetch_pyodide(tmp_path)
