"""Tests of the pytest plugin in time_limit.py, which fails a test that hangs."""

import subprocess
import sys
from pathlib import Path

import pytest

HANGING_TESTS = """
import threading, time_machine, pytest

wait = threading.Event().wait

@pytest.fixture
def stuck_at_the_end():
    yield
    wait()

def test_stuck(stuck_at_the_end):
    with time_machine.travel(0, tick=False):
        try:
            wait()
        finally:
            wait()

def test_next():
    pass
"""


@pytest.mark.slow
def test_a_test_that_hangs_is_named_and_the_run_goes_on(tmp_path: Path) -> None:
    """The sample test freezes the clock, and hangs again in its cleanup and its teardown."""
    (tmp_path / "test_hanging.py").write_text(HANGING_TESTS)
    (tmp_path / "pytest.ini").write_text("[pytest]\ntime_limit = 0.3")

    process = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "time_limit", "--verbose"],
        cwd=tmp_path,
        env={"PYTHONPATH": str(Path(__file__).parent), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        check=False,
    )

    assert process.returncode == 1
    assert "test_hanging.py::test_stuck did not end within 0.3 s." in process.stdout
    assert "::test_next" in process.stdout
