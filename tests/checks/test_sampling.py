"""CI runs a sample of the cases of a slow test, and the release check runs the others."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from tools.checks.parts import ROOT

pytestmark = pytest.mark.slow

TESTS = """
from pytest import mark

@mark.sampled(every=3)
@mark.parametrize("case", "abcde")
def test_one(case): pass

@mark.sampled(every=2)
@mark.parametrize("case", "fg")
def test_two(case): pass

@mark.parametrize("case", "hi")
def test_all(case): pass
"""


@pytest.mark.parametrize("markers, expected", [("not release", "adfhi"), ("release", "bceg")])
def test_each_case_runs_in_one_tier(tmp_path: Path, markers: str, expected: str) -> None:
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = sampled\n  release\n")
    (tmp_path / "test_it.py").write_text(TESTS)
    options = ["-p", "tests.sampling", "--collect-only", "--quiet", "-m", markers]

    listing = subprocess.check_output(
        [sys.executable, "-m", "pytest", *options, tmp_path], cwd=ROOT, text=True
    )

    assert re.findall(r"\[(\w)\]", listing) == [*expected]
