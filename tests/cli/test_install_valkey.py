"""
Tests ``multipaxos setup`` and ``install`` for hosts that run a Valkey replicated by our cluster.

A, B and C are the servers, P runs their proxy, and V runs a Valkey.
"""
# ruff: noqa: F811 - fixtures

import re
import shutil
from pathlib import Path

import pytest
from tests.cli.test_install import fake_statuses, host, run_install_script, simulate_install  # noqa: F401 - a fixture
from tests.cli.test_setup import THREE_HOSTS, in_a_folder, read_all_files, run_cli, tls_handshake  # noqa: F401

from multipaxos.configuration.config import load_config
from multipaxos.configuration.password_hash import verify_password
from multipaxos.configuration.users import read_users
from multipaxos.valkey.settings import read_settings

HOSTS = "--valkey V=10.0.0.1,v.example.org --valkey W=10.0.0.2 --forwarder F=10.0.0.7"


@pytest.mark.slow
def test_valkey_gets_a_login_for_its_own_keys_only() -> None:
    run_cli(f"setup main {THREE_HOSTS} {HOSTS}")
    before = read_all_files()

    user = read_users(Path("main/A/users.toml"))["valkey"]

    assert (user.write, user.read, user.admin) == (("valkey/",), (), False)
    assert verify_password(before["main/V/valkey.password"].strip(), user.passwords[0])
    assert "main/V/app.password" not in before
    # An installation loads this file, with the password that it names.
    config = load_config(Path("main/V/cluster.toml"))
    assert config.client_user == "valkey"
    assert load_config(Path("main/F/cluster.toml")).client_user == "app"
    assert not [name for name in before if re.match(r"main/F/(valkey|server)\.", name)]
    assert b"--forward-only" in before["main/F/multipaxos-valkey.service"]
    tls_handshake("V", "v.example.org")
    run_cli(f"setup main {HOSTS}")
    assert read_all_files() == before


@pytest.mark.slow
def test_only_a_keeper_whose_entry_asks_for_lease_reads_gets_them() -> None:
    """The setup of release 0.15.0 wrote such entries by itself."""
    run_cli(f"setup main {THREE_HOSTS} --valkey V=10.0.0.1")
    assert b"lease" not in read_all_files()["main/proxies.toml"]
    with Path("main/proxies.toml").open("a") as entries:
        entries.write('reads = "lease"\n')

    run_cli(f"setup main {HOSTS}")

    units = {name: Path(f"main/{name}/multipaxos-valkey.service").read_text() for name in "VWF"}
    assert [name for name, unit in units.items() if "--lease-reads" in unit] == ["V"]


@pytest.mark.slow
def test_operators_own_settings_are_kept() -> None:
    run_cli(f"setup main {THREE_HOSTS}")
    Path("main/valkey.conf").write_text("maxmemory 1gb\n")

    run_cli(f"setup main {HOSTS}")

    assert read_all_files()["main/W/valkey.conf"] == b"maxmemory 1gb\n"


def test_a_host_cannot_run_both_a_proxy_and_valkey() -> None:
    """Both would want the same ports."""
    run_cli(f"setup main {THREE_HOSTS} --proxy P=10.0.0.7")

    assert "has a proxy already" in run_cli("setup main --valkey P=10.0.0.7").output


@pytest.mark.slow
@pytest.mark.parametrize("exit_codes, expected_steps", [({}, "abcABCVWF"), ({"V": 2}, "abcABCVwF")])
def test_valkeys_restart_one_at_a_time(exit_codes: dict[str, int], expected_steps: str) -> None:
    """If a Valkey does not come back, the next Valkey keeps running."""
    run_cli(f"setup main {THREE_HOSTS} {HOSTS}")

    assert (
        simulate_install("", lambda _: fake_statuses("ABC", "ABC"), exit_codes)[0] == expected_steps
    )


@pytest.mark.slow
def test_only_new_settings_restart_valkey(host: Path) -> None:
    run_cli(f"setup main {HOSTS}")
    (host / "opt/multipaxos-proxy").rename(host / "opt/multipaxos-valkey")
    (host / "etc/systemd/system/multi-user.target.wants/multipaxos@A.service").symlink_to("unit")
    (host / "status").write_text("Serving.")
    assert run_install_script(host, folder="main/V")[1].endswith("starts the valkey\nV: Serving.\n")

    run_cli("setup main --renew")  # Renews the TLS certificates.
    assert run_install_script(host, folder="main/V") == (0, "V: updated server.crt server.key\n")
    Path("main/valkey.conf").write_text("maxmemory 1gb\n")

    assert "stops the valkey" in run_install_script(host, folder="main/V")[1]


@pytest.mark.slow
@pytest.mark.parametrize(
    "arguments, expected_steps", [("V W", "Wv"), ("V", "v"), ("V --force", "V")]
)
def test_the_last_serving_valkey_host_is_stopped_only_by_force(
    arguments: str, expected_steps: str
) -> None:
    """Valkey is down on W, so W is installed first."""
    run_cli(f"setup main {THREE_HOSTS} {HOSTS}")

    assert (
        simulate_install(arguments, lambda _: fake_statuses("ABC", "ABC"), {"?w": 5})[0]
        == expected_steps
    )


@pytest.mark.slow
def test_hosts_get_the_files_that_the_settings_name() -> None:
    run_cli(f"setup main {THREE_HOSTS} {HOSTS}")
    Path("main/conf.d").mkdir()
    Path("main/conf.d/my own.conf").write_text("\nmaxmemory 1gb\naclfile users.acl\n")
    Path("main/users.acl").write_text("user ann on >it's\"\n")
    Path("main/valkey.conf").write_text("dir /var/lib/valkey\ninclude conf.d/*.conf\n")

    run_cli("setup main")

    assert read_settings(Path("main/V/valkey.conf")).effective_directives == [
        ("conf.d/my own.conf, line 2", "maxmemory", ("1gb",)),
        ("users.acl, line 1", "user", ("ann", "on", ">it's\"")),
    ]


@pytest.mark.slow
def test_a_relative_dir_hides_no_included_file() -> None:
    """The hosts would otherwise have no password."""
    run_cli(f"setup main {THREE_HOSTS} {HOSTS}")
    Path("main/data/auth").mkdir(parents=True)
    Path("main/data/auth/pw.conf").write_text("requirepass secret\n")
    Path("main/valkey.conf").write_text("dir data\ninclude auth/*.conf\n")

    run_cli("setup main")

    assert read_settings(Path("main/V/valkey.conf")).last_directive("requirepass").value == "secret"


def test_removing_a_valkey_host_prints_how_to_disable_its_service() -> None:
    """Otherwise that Valkey would keep running, and could become the primary."""
    run_cli(f"setup main {THREE_HOSTS} {HOSTS}")

    assert (
        "root@10.0.0.2 'systemctl disable --now multipaxos-valkey"
        in run_cli("setup main --remove W").output
    )


@pytest.mark.sampled(every=6)
@pytest.mark.slow
@pytest.mark.parametrize("name", ["V", "F", "P"])
@pytest.mark.parametrize(
    "first_options", [["--origin=9c"], []], ids=["known", "installed by 0.8.0"]
)
def test_a_host_moves_to_another_cluster_only_by_force(
    host: Path, name: str, first_options: list[str]
) -> None:
    """
    The origin is the id prefix that a chain keeps through restores.

    The folder "drill" describes a clone for a practice restore, which has a new origin.
    """
    run_cli(f"setup main {HOSTS} --proxy P=10.0.0.8")
    shutil.copytree(host / "opt/multipaxos-proxy", host / "opt/multipaxos-valkey")
    (host / "status").write_text("Serving.")
    run_install_script(host, *first_options, folder=f"main/{name}")
    run_cli(f"setup {shutil.copytree('main', 'drill')} D=10.0.0.4 --remove A --remove B --remove C")
    Path("drill/cluster.chain").write_text(
        '{"chain_id": "copy-1.3", "succeeds": "copy-1.2", "link": 5}'
    )
    run_cli("setup drill")

    for options in (["--origin=copy-1"], ["--origin=unknown"], []):
        assert (
            "nothing was changed" in run_install_script(host, *options, folder=f"drill/{name}")[1]
        )

    assert run_install_script(host, "--origin=copy-1", "--force", folder=f"drill/{name}")[0] == 0
