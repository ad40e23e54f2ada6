"""The commands that messages recommend work as they are printed."""

import re
import shlex
from pathlib import Path

from click.testing import CliRunner

from multipaxos.cli import main
from multipaxos.configuration.advice import with_options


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
