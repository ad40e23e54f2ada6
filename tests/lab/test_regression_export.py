"""Tests of exporting a simulator script as a pytest test, which fails if the run ever changes."""

from typing import Any

import pytest

from multipaxos.instruments.lab.regression_export import generate_test_source

SCRIPT_WITH_BUG = """\
# "Quotes" and \\ in a title; 3 servers
bug forgetful-acceptor
propose A x
propose B y
deliver A->C Prepare, B->C Prepare, C->A Promise, C->B Promise
deliver A->C Accept, B->C Accept
"""


def run_generated_test(source: str) -> None:
    """Run the one test in *source*."""
    namespace: dict[str, Any] = {}
    exec(compile(source, "made.py", "exec"), namespace)  # noqa: S102 - our own generated code
    (test,) = [value for name, value in namespace.items() if name.startswith("test_")]
    test()


def test_the_test_of_every_scenario_passes(scenario_files: list[str]) -> None:
    for script in scenario_files:
        run_generated_test(generate_test_source(script))


def test_a_run_with_a_bug_becomes_a_test_that_finds_it() -> None:
    source = generate_test_source(SCRIPT_WITH_BUG)

    assert "!!! I1 Agreement" in source
    assert "def test_quotes_and_in_a_title_3_servers()" in source
    run_generated_test(source)


def test_the_generated_test_fails_if_the_run_changes() -> None:
    source = generate_test_source(SCRIPT_WITH_BUG)

    with pytest.raises(AssertionError):
        run_generated_test(source.replace("'bug forgetful-acceptor'", "'seed 0'"))
