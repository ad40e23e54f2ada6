"""Tests when the command line finds its cluster through the environment variables of ``join``."""

import os
from pathlib import Path

import click
import pytest
from click.testing import CliRunner, Result

from multipaxos.cli.cluster_access.connections import socket_opener
from multipaxos.cli.cluster_access.failures import add_cluster_options
from multipaxos.cli.cluster_access.targets import TargetServers, client_options

VARIABLES = {
    "MULTIPAXOS_PEERS": "app-0, app-1",
    "MULTIPAXOS_SECRET": "s" * 32,
    "MULTIPAXOS_STATE_DIR": "state",
}
OTHER_CLUSTER_TOML = (
    'cluster = "other"\n[servers.X]\npeer = "127.0.0.1:2"\nclient = "127.0.0.1:1"\n'
)


@click.command()
@client_options
def show(targets: TargetServers) -> None:
    """Print the servers that a command would contact, and advice on which command to run next."""
    socket_opener(targets.config)  # This loads the TLS keys.
    click.echo(",".join(targets.servers))
    click.echo(add_cluster_options("Run 'multipaxos status'."))


def run(*arguments: str, **variables: str) -> Result:
    """Run ``show`` in the environment of a replica."""
    return CliRunner().invoke(show, arguments, env=VARIABLES | variables)


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("other.toml").write_text(OTHER_CLUSTER_TOML, encoding="utf-8")


@pytest.mark.parametrize("config", ["", "state/cluster.toml"])
def test_the_variables_stand_in_for_a_missing_file(config: str) -> None:
    """The advice must not name that file, because --config would insist on it."""
    assert run(MULTIPAXOS_CONFIG=config).output == "app-0,app-1\nRun 'multipaxos status'.\n"


def test_a_file_or_a_server_wins_over_the_variables() -> None:
    """A replica may also be the client of another cluster."""
    assert run(MULTIPAXOS_CONFIG="other.toml").output.startswith("X\n")
    assert run("--config", "other.toml").output.startswith("X\n")
    assert run("--via", "A").output.startswith("A\n")


def test_a_missing_config_file_does_not_fall_back_to_the_variables() -> None:
    """The command may have been meant for another cluster."""
    result = run("--config", "missing.toml")

    assert "missing.toml" in f"{result.output} {result.exception}"
    assert result.exit_code != 0


def test_a_missing_variable_is_named() -> None:
    result = run(MULTIPAXOS_SECRET="")

    assert "MULTIPAXOS_SECRET" in result.output
    assert result.exit_code == 2


def test_temporary_key_files_are_deleted_on_a_system_without_memfd(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The keys grant full access to the cluster."""
    monkeypatch.delattr(os, "memfd_create", raising=False)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))

    assert run().exit_code == 0
    assert [path.name for path in tmp_path.iterdir()] == ["other.toml"]
