"""``setup`` and ``install`` for the hosts of a Valkey."""
# ruff: noqa: F811 - fixtures

import re
from pathlib import Path

import pytest
from tests.cli.test_install import host, play, script, statuses  # noqa: F401 - a fixture
from tests.cli.test_setup import THREE, files, in_a_folder, run, shake_hands  # noqa: F401

from multipaxos.configuration.config import load_config
from multipaxos.configuration.password_hash import matches
from multipaxos.configuration.users import read_users

HOSTS = "--valkey V=10.0.0.1,v.example.org --valkey W=10.0.0.2 --forwarder F=10.0.0.7"


def test_valkey_gets_a_login_for_its_own_keys_only() -> None:
    """Each host has its certificate. The application's host gets none of Valkey's secrets."""
    run(f"setup main {THREE} {HOSTS}")
    before = files()

    user = read_users(Path("main/A/users.toml"))["valkey"]

    assert (user.write, user.read, user.admin) == (("valkey/",), (), False)
    assert matches(before["main/V/valkey.password"].strip(), user.passwords[0])
    assert "main/V/app.password" not in before
    # An installation loads this file, with the password that it names.
    config = load_config(Path("main/V/cluster.toml"))
    assert config.client_user == "valkey"
    assert load_config(Path("main/F/cluster.toml")).client_user == "app"
    assert not [name for name in before if re.match(r"main/F/(valkey|server)\.", name)]
    assert b"--forward-only" in before["main/F/multipaxos-valkey.service"]
    shake_hands("V", "v.example.org")
    run(f"setup main {HOSTS}")
    assert files() == before


def test_operators_own_settings_are_kept() -> None:
    """A valkey.conf that is in the folder already goes to the hosts."""
    run(f"setup main {THREE}")
    Path("main/valkey.conf").write_text("maxmemory 1gb\n")

    run(f"setup main {HOSTS}")

    assert files()["main/W/valkey.conf"] == b"maxmemory 1gb\n"


def test_host_has_one_role() -> None:
    """Both would want the same ports."""
    run(f"setup main {THREE} --proxy P=10.0.0.7")

    assert "has a proxy already" in run("setup main --valkey P=10.0.0.7").output


@pytest.mark.parametrize("codes, order", [({}, "abcABCVWF"), ({"V": 2}, "abcABCVwF")])
def test_valkeys_restart_one_at_a_time(codes: dict[str, int], order: str) -> None:
    """If one does not come back, the next keeps running."""
    run(f"setup main {THREE} {HOSTS}")

    assert play("", lambda _: statuses("ABC", "ABC"), codes)[0] == order


def test_only_new_settings_restart_valkey(host: Path) -> None:
    """It shares its host with a server, and takes a new certificate while it runs."""
    run(f"setup main {HOSTS}")
    (host / "opt/multipaxos-proxy").rename(host / "opt/multipaxos-valkey")
    (host / "etc/systemd/system/multi-user.target.wants/multipaxos@A.service").symlink_to("unit")
    (host / "status").write_text("Serving.")
    assert script(host, folder="main/V")[1].endswith("starts the valkey\nV: Serving.\n")

    run("setup main --renew")
    assert script(host, folder="main/V") == (0, "V: updated server.crt server.key\n")
    Path("main/valkey.conf").write_text("maxmemory 1gb\n")

    assert "stops the valkey" in script(host, folder="main/V")[1]
