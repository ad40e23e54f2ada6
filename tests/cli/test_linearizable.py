"""Tests ``multipaxos linearizable``, which checks a recorded history of client operations."""

import gzip
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from multipaxos.cli import main

WRITE_EVENTS = (
    "{:process 0, :type :invoke, :f :write, :value 1}\n{:process 0, :type :ok, :f :write}\n"
)
READ_EVENTS = (
    "{:process 1, :type :invoke, :f :read}\n{:process 1, :type :ok, :f :read, :value %s}\n"
)


def check_history(path: Path, text: str, *options: str) -> Result:
    """Run the command on *text*."""
    path.write_text(text, encoding="utf-8")
    return CliRunner().invoke(main, ["linearizable", str(path), *options])


def test_a_linearizable_history_gives_yes(tmp_path: Path) -> None:
    result = check_history(tmp_path / "history.edn", WRITE_EVENTS + READ_EVENTS % 1)
    compressed = gzip.compress((WRITE_EVENTS + READ_EVENTS % 1).encode())
    piped = CliRunner().invoke(main, ["linearizable", "-"], input=compressed)

    assert result.exit_code == piped.exit_code == 0
    assert result.output == piped.output
    assert result.output.startswith("yes: atomic steps in some order explain")


def test_a_violation_gives_no(tmp_path: Path) -> None:
    result = check_history(tmp_path / "history.edn", WRITE_EVENTS + READ_EVENTS % 2)

    assert result.exit_code == 1
    # "1/2" names the read: its process, and the position of its invocation in the history.
    assert result.output.startswith('no: 1/2 GET -> "2"')
    assert "nobody ever wrote that" in result.output


@pytest.mark.usefixtures("search_gives_up")
def test_an_undecided_search_gives_unknown(tmp_path: Path) -> None:
    result = check_history(tmp_path / "history.edn", WRITE_EVENTS + READ_EVENTS % 1)

    assert result.exit_code == 4
    assert result.output.startswith("unknown: cannot tell whether an order of single steps")


def test_an_invalid_history_gets_a_clear_error(tmp_path: Path) -> None:
    result = check_history(tmp_path / "history.edn", "hello")
    absent = CliRunner().invoke(main, ["linearizable", str(tmp_path / "none")])

    assert result.exit_code == absent.exit_code == 2
    assert "history.edn, line 1 is not an operation" in result.output
    assert "cannot be read: No such file" in absent.output


@pytest.mark.parametrize(
    "fields, cause",
    [
        ('"called_at": NaN, "returned_at": 5', "must be finite"),
        ('"called_at": 4, "returned_at": "nan"', "must be finite"),
        ('"called_at": Infinity', "must be finite"),
        ('"called_at": 1e999', "must be finite"),
        ('"returned_at": -Infinity', "must be finite"),
        (f'"called_at": {10**400}', "too large"),
        ('"called_at": 5, "returned_at": 4', "returned before it was called"),
        ('"calledAt": 4, "returned_at": 5', "'calledAt', but no 'called_at'"),
        ('"called_at": 4, "returned_at": 5, "link": NaN', "link must be a whole number"),
    ],
    ids=lambda text: text[:30],
)
def test_invalid_times_are_refused(tmp_path: Path, fields: str, cause: str) -> None:
    """A stale read must not pass because nobody can tell when it happened."""
    read = f'{{"name": "a/1", "command": ["GET"], "status": "ok", "result": null, {fields}}}'

    result = check_history(tmp_path / "history.jsonl", read)

    assert result.exit_code == 2
    assert cause in result.output
