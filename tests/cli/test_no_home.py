"""Tests starting servers without a home directory, as in a service or a container."""

import pwd

import pytest
from click.testing import CliRunner

from multipaxos.cli import main


@pytest.mark.parametrize("command", [["server", "A"], ["cluster"], ["cluster", "--servers", "1"]])
def test_a_user_without_a_home_is_asked_for_a_directory(
    command: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_: int) -> None:
        raise KeyError

    monkeypatch.setattr(pwd, "getpwuid", fail)
    monkeypatch.delenv("HOME", raising=False)
    monkeypatch.delenv("XDG_STATE_HOME", raising=False)

    result = CliRunner().invoke(main, command)

    assert result.exit_code == 2
    assert "this user has none: name a directory with --state-dir" in result.stderr
