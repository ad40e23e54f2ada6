"""The commands that messages recommend work as they are printed."""

import re
import shlex
from pathlib import Path

from click.testing import CliRunner

from multipaxos.cli import main
from multipaxos.cli.alarms import why_not_founded
from multipaxos.cli.recover import _next_steps
from multipaxos.client import NotReachableError
from multipaxos.configuration.advice import with_options
from multipaxos.configuration.config import load_config
from multipaxos.joining.files import write_files
from multipaxos.joining.settings import read_settings


def advice_in(message: str) -> list[str]:
    """Return the arguments of the first command that *message* recommends."""
    return shlex.split(re.findall("'multipaxos ([^']*)'", message)[0])


def test_a_path_with_blanks_and_quotes_stays_one_word() -> None:
    """And the advice at the quota shows that a number is needed."""
    path = 'my "main" cluster.toml'

    said = with_options("raise it with 'multipaxos rules set quota_mib'", {"--config": path})

    assert advice_in(said) == ["rules", "set", "quota_mib", "MIB", "--config", path]


def test_the_next_step_of_a_first_key_leaves_out_running(tmp_path: Path) -> None:
    """The first command with --next added would be refused."""
    first = CliRunner().invoke(main, ["keygen", "--running", str(tmp_path / "key")])

    assert "with --next in place of --running" in first.output


def test_a_user_of_join_is_not_sent_to_keygen(tmp_path: Path) -> None:
    """The next start would replace the key with the one that follows from the secret."""
    write_files(read_settings("localhost", directory=tmp_path), None)

    advice = _next_steps(load_config(tmp_path / "cluster.toml").cluster, "B")

    assert "change the secret" in advice
    assert "keygen" not in advice + (tmp_path / "cluster.key").read_text()
    assert "keygen" in _next_steps("main", "B")


def test_a_user_of_join_is_not_sent_to_setup() -> None:
    """Its list of replicas takes the place of a set-up."""
    gone = NotReachableError("no answer")

    assert "setup" in why_not_founded({"A": {"cluster": "main"}, "B": gone})
    assert "list of replicas" in why_not_founded({"A": {"cluster": "joined"}, "B": gone})
