"""
Tests that the commands which our messages recommend work as they are printed.

The clusters of ``multipaxos.join`` need different advice.
"""

import re
import shlex
from pathlib import Path

from click.testing import CliRunner
from tests.statuses import typed

from multipaxos.cli import main
from multipaxos.cli.recover import _next_steps
from multipaxos.client import NotReachableError
from multipaxos.configuration.advice import add_options_to_commands
from multipaxos.configuration.config import load_config
from multipaxos.health.alarms import why_not_bootstrapped
from multipaxos.joining.generated_files import write_files
from multipaxos.joining.settings import read_settings


def suggested_arguments(message: str) -> list[str]:
    """Return the arguments of the first command that *message* recommends."""
    return shlex.split(re.findall("'multipaxos ([^']*)'", message)[0])


def test_suggested_command_quotes_a_path_with_spaces_and_quotes() -> None:
    path = 'my "main" cluster.toml'

    message = add_options_to_commands(
        "raise it with 'multipaxos rules set quota_mib'", {"--config": path}
    )

    assert suggested_arguments(message) == ["rules", "set", "quota_mib", "MIB", "--config", path]


def test_keygen_suggests_next_in_place_of_the_running_option(tmp_path: Path) -> None:
    """The two options cannot be combined."""
    result = CliRunner().invoke(main, ["keygen", "--running", str(tmp_path / "key")])

    assert "with --next in place of --running" in result.output


def test_recovery_advice_for_join_says_to_change_the_secret_not_run_keygen(tmp_path: Path) -> None:
    """
    The advice follows a forced recovery after quorum loss.

    The next start would overwrite a new encryption key with the key derived from the secret.
    """
    write_files(read_settings("localhost", directory=tmp_path), None)

    advice = _next_steps(load_config(tmp_path / "cluster.toml").cluster, "B")

    assert "change the secret" in advice
    assert "keygen" not in advice + (tmp_path / "cluster.key").read_text()
    assert "keygen" in _next_steps("main", "B")


def test_bootstrap_advice_for_join_mentions_the_replica_list() -> None:
    """Every cluster that ``join`` creates is named "joined". Others use ``multipaxos setup``."""
    unreachable = NotReachableError("no answer")

    assert "setup" in why_not_bootstrapped(typed({"A": {"cluster": "main"}, "B": unreachable}))
    assert "list of replicas" in why_not_bootstrapped(
        typed({"A": {"cluster": "joined"}, "B": unreachable})
    )
