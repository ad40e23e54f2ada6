"""
Tests of ``multipaxos lab --export``, which writes our Paxos visualizer as a static web site.

Readers can change the runs only if npm could fetch Pyodide, which runs Python in the browser.
"""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner
from tests.lab.pages import ParsedPage

from multipaxos.cli import main
from multipaxos.instruments.lab.gallery import scenarios
from multipaxos.instruments.lab.in_browser.pyodide import VERSION, PyodideError, fetch_pyodide
from multipaxos.instruments.lab.story import chapter_parser
from multipaxos.instruments.lab.story.chapter_json import load_chapter_json
from multipaxos.instruments.lab.story.static_site import write_site


def test_the_story_is_written_as_files_that_need_no_server(tmp_path: Path) -> None:
    count = write_site(tmp_path / "site")

    page = ParsedPage((tmp_path / "site/index.html").read_text(encoding="utf-8"))
    embedded_json = next(
        text for attributes, text in page.scripts if attributes.get("id") == "story"
    )
    chapters = [
        load_chapter_json(number) for number in range(1, len(chapter_parser.chapters()) + 1)
    ]
    assert json.loads(embedded_json) == chapters
    assert page.external_urls == []
    content_security_policy = page.policy
    assert "default-src 'none'" in content_security_policy
    runs = {
        f"{chapter['number']}-{run}.html"
        for chapter in chapters
        for run in range(len(chapter["runs"]))
    }
    runs |= {f"{scenario.name}.html" for scenario in scenarios()}
    assert {path.name for path in (tmp_path / "site/runs").iterdir()} == runs
    assert count == 2 + len(runs)


def test_without_npm_the_exported_site_is_read_only(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", "")

    result = CliRunner().invoke(main, ["lab", "--export", str(tmp_path)])

    assert result.output.endswith("Runs can be looked at, and not changed: there is no npm here.\n")
    assert 'name="worker"' not in (tmp_path / "lab.html").read_text(encoding="utf-8")


def test_a_package_with_the_wrong_hash_is_not_unpacked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    npm = tmp_path / "npm"
    npm.write_text(f"#!/bin/sh\necho other >pyodide-{VERSION}.tgz\n", encoding="utf-8")
    npm.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))

    with pytest.raises(PyodideError, match="is not what it was"):
        fetch_pyodide(tmp_path)


def test_npm_errors_are_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    npm = tmp_path / "npm"
    npm.write_text("#!/bin/sh\necho 'npm error no network' >&2\nexit 1\n", encoding="utf-8")
    npm.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))

    with pytest.raises(PyodideError, match="npm failed: npm error no network"):
        fetch_pyodide(tmp_path)
