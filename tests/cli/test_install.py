"""``multipaxos install``, and its script. ``tools/hosts`` runs both under a real systemd."""

import os
import runpy
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from tests.cli.test_setup import THREE, files, in_a_folder, run  # noqa: F401 - a fixture

from multipaxos.cli import certificates, install
from multipaxos.cli.statuses import Found
from multipaxos.client import NotReachableError

# ---------------------------------------------------------------------------------------- the order


def statuses(members: str, serving: str, **more: object) -> Found:
    """Return what the *members* say, of which only some are *serving*."""
    chain = {"link": 1, "rules": {}, "members": [{"uid": uid, "votes": True} for uid in members]}
    status: dict[str, Any] = {**chain, "phase": "serving", **more}
    return {uid: status if uid in serving else NotReachableError("silent") for uid in members}


@pytest.mark.parametrize(
    "words, found, codes, order, said",
    [
        ("", statuses("ABC", "ABC"), {}, "abcABC", ""),
        ("", statuses("ABC", "ABC"), {"b": 0}, "abcAC", ""),
        ("", statuses("ABC", "ABC"), {"B": 2}, "abcAB", "Not up to date: B, C"),
        ("", statuses("ABC", "ABC"), {"a": 2}, "abc", "Not up to date: A, B, C"),
        ("", statuses("ABC", "AC"), {"b": 255}, "abc", "without it and B, nothing"),
        ("--force", statuses("ABC", "AC"), {"b": 255}, "abcAC", "Not up to date: B."),
        ("", statuses("ABC", ""), {}, "abc", "no server can be asked (silent)"),
        ("", statuses("A", "A"), {}, "aA", ""),
        ("", statuses("ABCD", "ABCD"), {}, "", "lacks the member D"),
        ("A", statuses("ABCDE", "ABCD"), {}, "aA", ""),
        ("A", statuses("ABCDE", "ABC"), {}, "a", "without it and D, E, nothing"),
        ("", statuses("ABC", "ABC", cluster_keys=["other"]), {}, "", "has none of the keys"),
        ("C", statuses("ABC", "AB", cluster_keys=["other"]), {}, "", "has none of the keys"),
        ("--force", statuses("ABC", "ABC", cluster_keys=["other"]), {}, "abcABC", ""),
        ("C", statuses("ABC", "C", cluster_keys=["other"], phase="cut off"), {}, "cC", ""),
    ],
)
def test_servers_restart_last_and_only_if_they_can_be_spared(
    words: str, found: Found, codes: dict[str, int], order: str, said: str
) -> None:
    """A small letter is a visit to a member that keeps running, and a capital one a restart."""
    run(f"setup main {THREE}")
    visits: list[str] = []

    def update(_: object, uid: str, *options: str) -> int:
        visits.append(uid.lower() if "--keep-running" in options else uid)
        return codes.get(visits[-1], install.EXIT_NEEDS_RESTART if options else 0)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(install.Hosts, "statuses", lambda _: found)
        patch.setattr(install.Hosts, "update", update)
        patch.setattr(install, "RELOAD_SECONDS", 0)
        result = run(f"install main {words}")

    assert "".join(visits) == order
    assert said in result.output
    assert result.exit_code == bool(said)


@pytest.mark.parametrize(
    "source, said",
    [("main/A", "not valid for '10.0.0.2'"), ("other/B", "issuer"), ("old/B", "expired")],
)
def test_a_certificate_that_clients_would_refuse_reaches_no_host(
    source: str, said: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All servers would load theirs at once, and no client could connect."""
    run(f"setup main {THREE}")
    run(f"setup other {THREE}")
    with monkeypatch.context() as patch:
        patch.setattr(certificates, "SERVER_DAYS", -0.5)
        run(f"setup {shutil.copytree('main', 'old')} --renew")
    for path in Path(source).glob("server.*"):
        shutil.copy(path, "main/B")
    monkeypatch.setattr(install.Hosts, "statuses", lambda _: statuses("ABC", "ABC"))
    monkeypatch.setattr(install.Hosts, "update", lambda *_: pytest.fail("a host was changed"))

    result = run("install main --force")

    assert result.exit_code == 2
    assert said in result.stderr
    assert said in run("setup main").stderr
    assert not run("setup main --renew").stderr


def test_the_play_finds_its_commands_in_the_manual() -> None:
    """It is not part of these tests, so a renamed heading would break it unnoticed."""
    assert runpy.run_module("tools.hosts.steps")["INSTALL"] == ["multipaxos install ~/main"]


# --------------------------------------------------------------------------------------- the script

PROGRAMS = {
    "bin/id": "echo 0",
    "bin/sleep": "",
    "bin/sync": "",
    "bin/journalctl": "",
    "bin/logger": "grep ' info ' >>$HOME/journal",
    "bin/systemctl": """case $* in
        *SubState*) cat $HOME/state ;;
        *ActiveState*) sed s/running/active/ $HOME/state ;;
        *ExecMainStatus*) echo 5 ;;
        *InvocationID*) echo 4f1c ;;
        stop*) echo dead >$HOME/state ;;
        enable*) echo running >$HOME/state ;;
    esac""",
    "opt/multipaxos/.venv/bin/multipaxos": "",
    "opt/multipaxos/.venv/bin/python": "",
}


@pytest.fixture
def host(tmp_path: Path) -> Path:
    """Return the root of a host on which A is installed, with stand-ins for the system."""
    if sys.platform != "linux":
        pytest.skip("hosts run Linux")
    root = tmp_path / "host"
    for name, text in PROGRAMS.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"#!/bin/sh\n{text}\n")
        (root / name).chmod(0o755)
    for name in ("etc/systemd/system/multi-user.target.wants", "usr/local/bin"):
        (root / name).mkdir(parents=True)
    (root / "state").write_text("dead\n")
    run(f"setup main {THREE}")
    assert script(root)[0] == 0
    return root


def script(root: Path, *options: str, folder: str = "main/A") -> tuple[int, str]:
    """Bring the host at *root* its *folder* and run the script; return exit code and output."""
    run("setup main")
    path = Path(shutil.copytree(folder, root / "copy"), "install.sh")
    text = path.read_text().replace(" -g multipaxos", "").replace("_max=1800", "_max=3")
    for top in ("/etc/", "/opt/", "/usr/local/"):
        text = text.replace(top, f"{root}{top}")
    path.write_text(text)
    variables = {"HOME": str(root), "PATH": f"{root}/bin:{os.defpath}"}
    ended = subprocess.run(
        ["/bin/sh", path, *options], env=variables, capture_output=True, text=True, check=False
    )
    assert not path.parent.exists(), "the copy is deleted, whatever the outcome"
    return ended.returncode, ended.stdout + ended.stderr


def test_only_a_new_configuration_restarts_the_server(host: Path) -> None:
    """The users arrive even while that restart must wait."""
    assert script(host) == (0, "A: is up to date\n")
    run("setup main --renew")
    assert script(host) == (0, "A: updated server.crt server.key\n")
    run("users main/users.toml remove app")
    run("setup main D=10.0.0.4")

    waiting, (code, said) = script(host, "--keep-running"), script(host)

    assert waiting == (install.EXIT_NEEDS_RESTART, "A: updated users.toml\n")
    assert code == 0
    assert said.index("stops") < said.index("+[servers.D]") < said.index("starts")
    assert files()["host/etc/multipaxos/users.toml"] == files()["main/users.toml"]
    assert "Installer on A: updated users.toml" in (host / "journal").read_text()


def test_what_an_earlier_installation_left_behind_is_deleted(host: Path) -> None:
    """Release 0.5.0 kept its copy, and a second scp put another inside it."""
    for copy in ("multipaxos-A", "multipaxos-A/A"):
        shutil.copy("main/admin.password", shutil.copytree("main/A", host / copy))
    shutil.copy("main/admin.password", host / "etc/multipaxos")
    (host / "multipaxos-A/notes").touch()

    script(host)

    assert not [*host.rglob("admin.password")]
    assert [path.name for path in (host / "multipaxos-A").iterdir()] == ["notes"]


def test_the_host_of_another_server_or_cluster_is_left_alone(host: Path) -> None:
    """A mistyped address must not cost a server."""
    run(f"setup other {THREE}")
    (host / "etc/systemd/system/multi-user.target.wants/multipaxos@A.service").symlink_to("unit")
    before = files()

    assert "another ca.crt" in script(host, folder="other/A")[1]
    assert "has another server" in script(host, folder="main/B")[1]
    assert files() == before


@pytest.mark.parametrize("name", ["users.toml", "cluster.toml"])
def test_a_file_that_the_host_s_release_refuses_is_not_installed(host: Path, name: str) -> None:
    """The server would go on with the old one, and then fail at its next start."""
    (host / "opt/multipaxos/.venv/bin/python").write_text(f'exec "{sys.executable}" "$@"')
    path = Path(shutil.copytree("main/A", "later"), name)
    path.write_text(path.read_text() + "colour = 1\n")
    before = files()

    code, said = script(host, folder="later")

    assert (code, files()) == (2, before)
    assert "colour" in said


@pytest.mark.parametrize("signal", ["HUP", "PIPE"])
def test_a_lost_connection_does_not_leave_the_server_stopped(host: Path, signal: str) -> None:
    """The script goes on until it has started the server again."""
    systemctl = host / "bin/systemctl"
    systemctl.write_text(systemctl.read_text().replace("stop*)", f"stop*) kill -{signal} $PPID;"))
    run("setup main D=10.0.0.4")

    script(host)

    assert (host / "state").read_text() == "running\n"


def test_a_new_state_directory_needs_the_state(host: Path) -> None:
    """A server that is alone would begin again with no data, and a copy may lack votes."""
    config, old = Path("main/cluster.toml"), host / "old"
    config.write_text(config.read_text().replace("/var/lib/multipaxos", str(old)))
    script(host)
    old.mkdir()
    (old / "A.state").touch()
    config.write_text(config.read_text().replace(str(old), str(host / "new")))

    assert f"its state is in {old}" in script(host)[1]
    shutil.copytree(old, host / "new")
    assert f"its state is in {old}" in script(host)[1]
    (old / "A.state").unlink()
    assert "starts the server" in script(host)[1]


def test_a_halted_server_is_not_started_as_it_is(host: Path) -> None:
    """Its state may differ from the others'."""
    (host / "state").write_text("failed\n")

    assert script(host)[0] == 2
    assert (host / "state").read_text() == "failed\n"


def test_a_new_configuration_does_not_start_a_halted_server(host: Path) -> None:
    """It is installed, since it may be the remedy. But only the operator can know that."""
    (host / "state").write_text("failed\n")
    run("setup main D=10.0.0.4")

    code, said = script(host)

    assert (code, "updated cluster.toml" in said) == (2, True)
    assert (host / "state").read_text() == "failed\n"


@pytest.mark.parametrize("state, why", [("failed", "does not start"), ("start", "is not ready")])
def test_an_installation_that_fails_can_be_taken_back(host: Path, state: str, why: str) -> None:
    """It does not wait for ever, and the next one starts the server again."""
    systemctl = host / "bin/systemctl"
    usual = systemctl.read_text()
    systemctl.write_text(usual.replace("echo running", f"echo {state}"))
    run("setup main D=10.0.0.4")
    assert why in script(host)[1]

    systemctl.write_text(usual.replace("s/running/active/", "s/start/activating/"))
    run("setup main --remove D")

    assert script(host)[0] == 0
    assert (host / "state").read_text() == "running\n"
