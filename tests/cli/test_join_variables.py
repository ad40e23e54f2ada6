"""When the commands take their cluster from the variables of ``join``."""

import os
from pathlib import Path

import click
import pytest
from click.testing import CliRunner, Result

from multipaxos.cli.connections import opener
from multipaxos.cli.failures import completed
from multipaxos.cli.targets import Targets, client_options

VARIABLES = {
    "MULTIPAXOS_PEERS": "app-0, app-1",
    "MULTIPAXOS_SECRET": "s" * 32,
    "MULTIPAXOS_STATE_DIR": "state",
}
OTHER = 'cluster = "other"\n[servers.X]\npeer = "127.0.0.1:2"\nclient = "127.0.0.1:1"\n'


@click.command()
@client_options
def show(targets: Targets) -> None:
    """Print the servers that a command would ask, and a piece of advice."""
    opener(targets.config)  # This loads the keys.
    click.echo(",".join(targets.servers))
    click.echo(completed("Run 'multipaxos status'."))


def run(*words: str, **variables: str) -> Result:
    """Run that command with the variables of a replica."""
    return CliRunner().invoke(show, words, env=VARIABLES | variables)


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("other.toml").write_text(OTHER, encoding="utf-8")


@pytest.mark.parametrize("config", ["", "state/cluster.toml"])
def test_the_variables_stand_in_for_a_missing_file(config: str) -> None:
    """The advice must not name that file, because --config would insist on it."""
    assert run(MULTIPAXOS_CONFIG=config).output == "app-0,app-1\nRun 'multipaxos status'.\n"


def test_a_file_or_a_server_wins_over_the_variables() -> None:
    """A replica may also be the client of another cluster."""
    assert run(MULTIPAXOS_CONFIG="other.toml").output.startswith("X\n")
    assert run("--config", "other.toml").output.startswith("X\n")
    assert run("--via", "A").output.startswith("A\n")


def test_a_mistyped_option_does_not_lead_to_the_joined_cluster() -> None:
    """The command may have been meant for another cluster."""
    result = run("--config", "missing.toml")

    assert "missing.toml" in f"{result.output} {result.exception}"
    assert result.exit_code != 0


def test_a_missing_variable_is_named() -> None:
    """The command does not fall back to the built-in cluster."""
    result = run(MULTIPAXOS_SECRET="")

    assert "MULTIPAXOS_SECRET" in result.output
    assert result.exit_code == 2


def test_the_keys_are_deleted_on_a_system_without_files_in_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They give all rights in the cluster."""
    monkeypatch.delattr(os, "memfd_create", raising=False)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))

    assert run().exit_code == 0
    assert [path.name for path in tmp_path.iterdir()] == ["other.toml"]
