"""Tests of the ``multipaxos`` section in Patroni's YAML file, and of our hooks into Patroni."""

import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from tests.docs.documents import all_blocks

from multipaxos import ConfigError
from multipaxos.configuration.config import load_config
from multipaxos.patroni.config_section import check_host, read_section

SERVERS = "servers: {pg1: {peer: '127.0.0.1:1', client: '127.0.0.1:2'}}"


@pytest.mark.parametrize(
    "text, reason",
    [
        ("", "exactly one of hosts, servers, config"),
        ("{hosts: 'a:1', config: x.toml}", "exactly one of"),
        ("{hosts: 'a:1', pasword: x}", "pasword"),
        ("{hosts: 'a:1', cluster_key_file: x}", "cluster_key_file"),
        ("{hosts: 'a:1', password: 0123}", "password must be a string"),
        ("{hosts: 'a:1', user: a b}", "user must be a user's name"),
        ("{hosts: 'a:1', data_dir: x}", "needs servers or config"),
        ("{hosts: 'a:1', cacert: missing.crt}", "missing.crt"),
        ("{hosts: null}", "hosts must be"),
        ("{hosts: [a:b]}", "a:b"),
        ("{config: missing.toml}", "cannot read missing.toml"),
        ("{servers: [a, b]}", "servers"),
        ("{servers: {1: {peer: 'a:1'}}}", "servers.1.client is missing"),
        (f"{{{SERVERS}, server: pg1}}", "server needs data_dir"),
        (f"{{{SERVERS}, data_dir: x, name: pg2}}", "no server 'pg2', only pg1"),
    ],
)
def test_an_invalid_section_is_refused_with_the_reason(text: str, reason: str) -> None:
    """No key may be ignored, because it might have been meant to secure the servers."""
    with pytest.raises(ConfigError, match=reason):
        read_section(yaml.safe_load(text))


def test_patronictl_needs_no_server_of_its_own() -> None:
    text = f"{{{SERVERS}, data_dir: x, name: main, patronictl: true, password: secret}}"

    config = read_section(yaml.safe_load(text)).config

    assert (config.cluster, config.client_password) == ("patroni", "secret")


def test_the_section_names_a_user() -> None:
    section = read_section(yaml.safe_load(f"{{{SERVERS}, user: patroni, password: secret}}"))

    assert section.config.client_user == "patroni"
    assert section.connect.keywords["user"] == "patroni"  # type: ignore[attr-defined]


@pytest.mark.slow
def test_patronis_validator_checks_the_section(tmp_path: Path) -> None:
    """The file is the manual's example, adapted to this machine."""
    block = next(block for block in all_blocks() if block.kind == "yaml patroni")
    settings = yaml.safe_load(block.text)
    for part in ("restapi", "postgresql"):
        settings[part]["listen"] = "127.0.0.1:1"

    def validation_errors() -> list[str]:
        (tmp_path / "patroni.yml").write_text(yaml.safe_dump(settings))
        command = [sys.executable, "-m", "patroni", "--validate-config", "-i", "patroni.yml"]
        process = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        return [line for line in process.stderr.splitlines() if not line.startswith("postgresql.")]

    del settings["multipaxos"]["cluster_key_file"]
    settings["multipaxos"]["data_dir"] = "state"
    assert validation_errors() == []
    settings["name"] = "pg4"
    (error,) = validation_errors()
    assert "no server 'pg4', only pg1, pg2, pg3. List it" in error
    assert settings["multipaxos"]["password"] not in error


@pytest.mark.parametrize(
    "keys, reason",
    [
        ("data_dir: state, cluster_key_file: missing.key", "missing.key"),
        ("data_dir: file/state", "cannot create files in .*file"),
        ("data_dir: public", "chmod go-w"),
        ("data_dir: postgresql/state", "outside postgresql.data_dir"),
    ],
)
def test_the_validator_names_what_the_host_lacks(
    keys: str, reason: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A file that passes validation must not make Patroni exit at startup."""
    monkeypatch.chdir(tmp_path)
    Path("file").touch()
    Path("public").mkdir()
    Path("public").chmod(0o777)

    with pytest.raises(ConfigError, match=reason):
        check_host(read_section(yaml.safe_load(f"{{{SERVERS}, {keys}}}")), "postgresql")


@pytest.mark.parametrize("name", ["patroni.yml", "Other.YAML", "."])
def test_patronis_yaml_is_a_configuration(name: str, tmp_path: Path) -> None:
    """Patroni accepts one file, or a directory in which later files override earlier ones."""
    text = f"scope: main\nmultipaxos:\n  {SERVERS}\n  password: secret\n"
    for file_name in ("patroni.yml", "Other.YAML"):
        (tmp_path / file_name).write_text(text)
    (tmp_path / "00.yaml").write_text("multipaxos: {password: old, data_dir: x}")

    config = load_config(tmp_path / name)

    assert (list(config.servers), config.client_password) == (["pg1"], "secret")
    assert config.path == tmp_path / name


def test_a_file_without_a_suffix_of_yaml_is_read_as_toml(tmp_path: Path) -> None:
    (tmp_path / "patroni.conf").write_text(f"multipaxos:\n  {SERVERS}\n")

    with pytest.raises(ConfigError, match=r"patroni\.conf is not TOML: .* must end in \.yml"):
        load_config(tmp_path / "patroni.conf")


@pytest.mark.parametrize("key", ["cluster_key_file", "users_file", "tls"])
def test_a_key_that_secures_the_servers_may_not_be_left_empty(key: str) -> None:
    with pytest.raises(ConfigError, match=f"{key}.? must be .*, not None"):
        read_section(yaml.safe_load(f"{{{SERVERS}, {key}: }}"))


@pytest.mark.parametrize(
    "text, reason",
    [
        ("etcd3: {hosts: a}", "needs a section multipaxos"),
        ("a: 1\npassword: secret: x", "patroni.yml: it is not valid YAML at line 2$"),
        ("multipaxos: {hosts: 'a:1'}", "hosts is not enough here"),
        ("multipaxos: {config: patroni.yml}", "patroni.yml is not TOML"),
    ],
)
def test_a_yaml_that_describes_no_cluster_is_refused(
    text: str, reason: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The error must not quote the file, which contains passwords."""
    monkeypatch.chdir(tmp_path)
    Path("patroni.yml").write_text(text)

    with pytest.raises(ConfigError, match=reason):
        load_config("patroni.yml")


def test_other_python_programs_do_not_import_multipaxos_at_startup() -> None:
    program = "import sys; assert 'multipaxos' not in sys.modules"
    subprocess.run([sys.executable, "-c", program, "patroni.yml"], check=True)


def test_the_store_is_notified_when_patroni_shuts_down() -> None:
    program = """
import multipaxos.patroni, unittest.mock
multipaxos.patroni.register()
from patroni.daemon import AbstractPatroniDaemon
for method in (AbstractPatroniDaemon.api_sigterm, AbstractPatroniDaemon.shutdown):
    daemon = unittest.mock.MagicMock()
    method(daemon)
    assert "dcs.prepare_for_shutdown" in [call[0] for call in daemon.mock_calls[:2]]
"""
    subprocess.run([sys.executable, "-c", program], check=True)
