"""A path in which a backslash has become a control character is refused, wherever it is given."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from multipaxos import ConfigError, ReplicatedValue
from multipaxos.cli import main
from multipaxos.configuration.config import Config, built_in_config, load_config
from multipaxos.configuration.patroni import parse_section

ODD = "data\node1"


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def load_with(line: str) -> Config:
    server = 'servers.A = {peer = "127.0.0.1:7101", client = "127.0.0.1:7001"}'
    Path("cluster.toml").write_text(f'cluster = "main"\n{server}\n{line}')
    return load_config("cluster.toml")


@pytest.mark.parametrize(
    "key, use",
    [
        ("options.state_dir", lambda: load_with(r'options.state_dir = "data\node1"')),
        ("audit_file", lambda: load_with(r'audit_file = "logs\today/audit.jsonl"')),
        ("audit_file", lambda: load_with(r'audit_file = "\u0000"')),
        ("audit_file", lambda: ReplicatedValue("A", replace(built_in_config(), audit_file=ODD))),  # type: ignore[arg-type]
        ("directory", lambda: ReplicatedValue("A", directory=ODD)),
        ("trace", lambda: ReplicatedValue("A", trace=Path(ODD))),
        ("data_dir", lambda: parse_section({"config": "cluster.toml", "data_dir": ODD})),
    ],
)
def test_the_error_names_the_setting_and_the_cure(key: str, use: Callable[[], object]) -> None:
    with pytest.raises(ConfigError, match=f"{key} has a control character.*write slashes"):
        use()


def test_a_command_refuses_such_a_path() -> None:
    result = CliRunner().invoke(main, ["keygen", "cluster.key\r"])

    assert (result.exit_code, [*Path().iterdir()]) == (2, [])
    assert r"has a control character: 'cluster.key\r'" in result.output


def test_a_folder_that_has_such_a_name_already_is_still_used() -> None:
    Path(ODD).mkdir()

    config = load_with(r'options.state_dir = "data\node1/A"')

    assert str(config.options.state_dir).endswith(f"{ODD}/A")
