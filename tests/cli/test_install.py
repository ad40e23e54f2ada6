"""
Tests ``multipaxos install``, which deploys a folder made by ``multipaxos setup`` to the hosts.

The first part checks the order of restarts. The second runs a host's ``install.sh`` against fake
system programs; ``tools/hosts`` uses a real systemd.
"""

import json
import os
import runpy
import shutil
import subprocess
import sys
from base64 import b64encode
from collections.abc import Callable, Mapping
from datetime import date
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import pytest
import yaml
from click.testing import Result
from tests.cli.test_setup import THREE_HOSTS, in_a_folder, read_all_files, run_cli  # noqa: F401 - a fixture
from tests.statuses import typed

from multipaxos.cli.deployment import checks, install
from multipaxos.client import NotReachableError
from multipaxos.configuration import certificates, new_cluster
from multipaxos.health.statuses import StatusResponses
from multipaxos.machines.version_gates import NEWEST_VERSION
from multipaxos.runtime.node.operator_log import release

# -- order of restarts -----------------------------------------------------------------------------


def fake_statuses(members: str, serving: str, **overrides: object) -> StatusResponses:
    """Return the statuses of a cluster of *members*, in which only those in *serving* reply."""
    chain = {
        "chain": "9c61",
        "link": 1,
        "members": [{"uid": uid, "votes": True} for uid in members],
    }
    # "state" names the state machine: the built-in "register", or a user's "module:Class".
    machine = {"state": "register", "rules": {"machine_version": 11}, "release": "0.15.0"}
    status: dict[str, Any] = {**chain, **machine, "phase": "serving", **overrides}
    uids = dict.fromkeys("ABC" + members)
    return typed({uid: status if uid in serving else NotReachableError("silent") for uid in uids})


def simulate_install(
    arguments: str,
    statuses_after: Callable[[str], StatusResponses],
    exit_codes: Mapping[str, int] = {},
) -> tuple[str, Result]:
    """
    Install the folder ``main`` on fake hosts; return the steps taken and the command's result.

    The step ``a`` updates host A while it keeps running, ``A`` restarts it, and ``(A)`` installs it
    without starting it. *statuses_after* maps the steps so far to the servers' statuses.

    *exit_codes* maps steps to the script's exit codes: 2 for an error, 4 for an outdated folder,
    255 if ssh fails. The key ``?a`` stands for ``--check`` on A, and ``!a`` for ``--has-data``.
    """
    steps: list[str] = []

    def fake_installer(_: object, uid: str, *options: str) -> int:
        if "--has-data" in options:
            return exit_codes.get(f"!{uid.lower()}", 0)
        if "--check" in options:
            return exit_codes.get(f"?{uid.lower()}", 0)
        if "--no-start" in options:
            steps.append(f"({uid})")
            return exit_codes.get(steps[-1], 0)
        steps.append(uid.lower() if "--keep-running" in options else uid)
        return exit_codes.get(steps[-1], install.EXIT_NEEDS_RESTART if options else 0)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(install.Hosts, "statuses", lambda _: statuses_after("".join(steps)))
        patch.setattr(install.Hosts, "run_installer", fake_installer)
        patch.setattr(install, "RELOAD_SECONDS", 0)
        patch.setattr(install, "STEADY_SECONDS", 0)
        patch.setattr(checks, "POLL_SECONDS", 0)
        result = run_cli(f"install main --wait 0.001 {arguments}")
    return "".join(steps), result


@pytest.mark.parametrize(
    "arguments, statuses, exit_codes, expected_steps, expected_error",
    [
        ("", fake_statuses("ABC", "ABC"), {}, "abcABC", ""),
        ("", fake_statuses("ABC", "ABC"), {"b": 0}, "abcAC", ""),
        ("", fake_statuses("ABC", "ABC"), {"B": 2}, "abcAB", "Not up to date: B, C"),
        ("", fake_statuses("ABC", "ABC"), {"a": 2}, "abc", "Not up to date: A, B, C"),
        ("", fake_statuses("ABC", "AC"), {"b": 255}, "abc", "without it and B, nothing"),
        ("--force", fake_statuses("ABC", "AC"), {"b": 255}, "abcAC", "Not up to date: B."),
        ("", fake_statuses("ABC", ""), {}, "abc", "no server can be queried (silent)"),
        ("", fake_statuses("A", "A"), {}, "aA", ""),
        ("", fake_statuses("ABCD", "ABCD"), {}, "", "lacks the member D"),
        ("A", fake_statuses("ABCDE", "ABCD"), {}, "aA", ""),
        ("A", fake_statuses("ABCDE", "ABC"), {}, "a", "without it and D, E, nothing"),
        ("", fake_statuses("ABC", "ABC", cluster_keys=["other"]), {}, "", "has none of the keys"),
        ("C", fake_statuses("ABC", "AB", cluster_keys=["other"]), {}, "", "has none of the keys"),
        ("--force", fake_statuses("ABC", "ABC", cluster_keys=["other"]), {}, "abcABC", ""),
        (
            "C",
            fake_statuses("ABC", "C", cluster_keys=["x"], phase="cut off"),
            {},
            "cC",
            "not serve",
        ),
        ("", fake_statuses("ABC", "ABC"), {"?c": 4}, "", "lacks changes that C got"),
        ("A", fake_statuses("ABC", "ABC"), {"?c": 4}, "", "lacks changes that C got"),
        ("--force", fake_statuses("ABC", "ABC"), {"?c": 4}, "abcABC", ""),
        ("", fake_statuses("ABC", "ABC"), {"a": 4}, "a", "lacks changes that A got"),
        (
            "A",
            fake_statuses("A", "A", users="1", users_file="2"),
            {"a": 0},
            "a",
            "ignores its users",
        ),
        ("A", fake_statuses("ABC", "ABC"), {"?c": 255}, "aA", ""),
        ("", fake_statuses("ABC", "AB"), {"?c": 255, "a": 0, "b": 0}, "ab", "Not up to date: C."),
        ("", fake_statuses("ABC", "AB"), dict.fromkeys("abc", 0), "abc", "C: cannot be asked"),
        ("C", fake_statuses("ABC", "AB", hears=["C"]), {"c": 0}, "c", ""),
        ("C", fake_statuses("AB", "ABC", phase="waits to be added"), {"c": 0}, "c", ""),
        ("C", fake_statuses("AB", "AB"), {"c": 0}, "c", "C: cannot be asked"),
        ("A", fake_statuses("ABC", "ABC", given_up_for="9c61.2"), {"a": 0}, "a", "was given up"),
        (
            "A",
            fake_statuses("A", "A", alarms={"MultipaxosFilesRefused": "no"}),
            {"a": 0},
            "a",
            "A: no",
        ),
    ],
)
def test_servers_restart_last_and_only_if_a_quorum_remains(
    arguments: str,
    statuses: StatusResponses,
    exit_codes: dict[str, int],
    expected_steps: str,
    expected_error: str,
) -> None:
    run_cli(f"setup main {THREE_HOSTS}")

    steps, result = simulate_install(arguments, lambda _: statuses, exit_codes)

    assert steps == expected_steps
    assert expected_error in result.output
    assert result.exit_code == bool(expected_error)


@pytest.mark.parametrize(
    "status_overrides, advice",
    [
        ({"rules": {"machine_version": 10}}, "First run 'multipaxos upgrade finish'"),
        ({"rules": {"machine_version": 10}, "release": "0.9.0"}, "Stop all servers"),
        ({"rules": {"machine_version": 1}, "release": "0.9.0", "state": "a:B"}, "Stop all servers"),
        ({"release": "0.14.0"}, "Stop all servers"),
        ({"rules": {"machine_version": 1}, "state": "a:B"}, ""),
    ],
)
def test_no_server_restarts_if_a_rolling_upgrade_would_stop_halfway(
    status_overrides: dict[str, object], advice: str
) -> None:
    run_cli(f"setup main {THREE_HOSTS}")

    steps, result = simulate_install("", lambda _: fake_statuses("ABC", "ABC", **status_overrides))

    assert (steps, result.exit_code) == (("abc", 1) if advice else ("abcABC", 0))
    assert advice in result.output


def test_stopped_servers_of_an_old_version_are_all_started_and_then_name_the_switch() -> None:
    run_cli(f"setup main {THREE_HOSTS}")
    alarms = {"MultipaxosServerMissing": "does not take part: run 'multipaxos upgrade finish'"}

    steps, result = simulate_install(
        "",
        lambda steps_done: fake_statuses(
            "ABC", "ABC" if "c" in steps_done else "", rules={"machine_version": 10}, alarms=alarms
        ),
        dict.fromkeys("abc", 0),
    )

    assert (steps, result.exit_code) == ("abc", 1)
    assert "multipaxos upgrade finish" in result.output


def test_a_server_that_does_not_stay_up_ends_the_restarts() -> None:
    """The other servers would fail in the same way."""
    run_cli(f"setup main {THREE_HOSTS}")
    serving_after_restart = iter(["ABC"])

    steps, result = simulate_install(
        "",
        lambda steps_done: fake_statuses(
            "ABC", next(serving_after_restart, "BC") if "A" in steps_done else "ABC"
        ),
    )

    assert (steps, result.exit_code) == ("abcA", 1)
    assert "A: did not stay up" in result.output


@pytest.mark.parametrize(
    "release, status_overrides, is_refused",
    [
        ("0.5.0", {}, True),
        ("0.9.0", {}, True),
        ("0.10.0", {}, False),
        ("9.0.0", {}, False),
        ("0.5.0", {"state": "a:B"}, False),
    ],
)
def test_a_release_that_cannot_read_the_state_reaches_no_host(
    release: str, status_overrides: dict[str, str], is_refused: bool
) -> None:
    """Even --force is refused, because the server could never start."""
    wheel = f"multipaxos-{release}-py3-none-any.whl"
    ZipFile(wheel, "w").close()
    run_cli(f"setup main {THREE_HOSTS} --wheel {wheel}")

    steps, result = simulate_install(
        "--force", lambda _: fake_statuses("ABC", "ABC", **status_overrides)
    )

    assert steps == ("" if is_refused else "abcABC")
    assert ("cannot read the cluster's state" in result.output) == is_refused


def test_the_machine_version_of_this_release_is_known() -> None:
    """Without this entry, a later release could not refuse a downgrade to this release."""
    major, minor, *_ = map(int, release().split(".")[:2])

    assert checks.MACHINE_VERSIONS.get((major, minor)) == NEWEST_VERSION, (
        f"Put ({major}, {minor}): {NEWEST_VERSION} into MACHINE_VERSIONS in {checks.__file__}."
    )


@pytest.mark.parametrize("exit_codes, expected_steps", [({}, "abcABCP"), ({"B": 2}, "abcABp")])
def test_proxies_restart_after_the_servers(exit_codes: dict[str, int], expected_steps: str) -> None:
    run_cli(f"setup main {THREE_HOSTS} --proxy P=10.0.0.7")
    recovered = fake_statuses("ABC", "ABC", chain="9c61.2", succeeds="9c61")

    assert simulate_install("", lambda _: recovered, exit_codes)[0] == expected_steps

    # These files tell proxies and clients about the recovery.
    assert b"9c61.2" in read_all_files()["main/P/cluster.chain"]
    assert (
        read_all_files()["main/clients/cluster.chain"] == read_all_files()["main/P/cluster.chain"]
    )
    assert b"10.0.0.1:7001" in read_all_files()["main/clients/cluster.chains"]


@pytest.mark.parametrize(
    "source, expected_error",
    [("main/A", "not valid for '10.0.0.2'"), ("other/B", "issuer"), ("old/B", "expired")],
)
def test_a_certificate_that_clients_would_refuse_reaches_no_host(
    source: str, expected_error: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All servers would load their certificates at once, and no client could connect."""
    run_cli(f"setup main {THREE_HOSTS}")
    run_cli(f"setup other {THREE_HOSTS}")
    with monkeypatch.context() as patch:
        patch.setattr(certificates, "SERVER_DAYS", -0.5)
        run_cli(f"setup {shutil.copytree('main', 'old')} --renew")
    for path in Path(source).glob("server.*"):
        shutil.copy(path, "main/B")
    monkeypatch.setattr(install.Hosts, "statuses", lambda _: fake_statuses("ABC", "ABC"))
    monkeypatch.setattr(
        install.Hosts, "run_installer", lambda *_: pytest.fail("a host was changed")
    )

    result = run_cli("install main --force")

    assert result.exit_code == 2
    assert expected_error in result.stderr
    assert expected_error in run_cli("setup main").stderr
    assert not run_cli("setup main --renew").stderr


def test_the_real_hosts_tool_finds_the_install_command_in_the_manual() -> None:
    """The test suite does not run that tool, so a renamed heading would break it unnoticed."""
    assert runpy.run_module("tools.hosts.steps")["INSTALL"] == ["multipaxos install ~/main"]


# -- install.sh ------------------------------------------------------------------------------------

FAKE_PROGRAMS = {
    "bin/id": "echo 0",
    "bin/sleep": "",
    "bin/sync": "",
    "bin/chown": "",
    "bin/journalctl": "",
    "bin/logger": "grep ' info ' >>$HOME/journal",
    # Exit code 5 means that the server halted on purpose, and must not be restarted.
    "bin/systemctl": """case $* in
        *SubState*) cat $HOME/state ;;
        *ActiveState*) sed s/running/active/ $HOME/state ;;
        *ExecMainStatus*) echo 5 ;;
        *InvocationID*) echo 4f1c ;;
        *StatusText*) cat $HOME/status 2>/dev/null || : ;;
        stop*) echo dead >$HOME/state ;;
        enable*) echo running >$HOME/state ;;
    esac""",
    "opt/multipaxos/.venv/bin/multipaxos": "",
    "opt/multipaxos/.venv/bin/python": "",
    "opt/multipaxos-proxy/.venv/bin/multipaxos": "",
    "opt/multipaxos-proxy/.venv/bin/python": "",
}


@pytest.fixture
def host(tmp_path: Path) -> Path:
    """Return the root of a host on which A is installed, with stand-ins for the system."""
    if sys.platform != "linux":
        pytest.skip("hosts run Linux")
    root = tmp_path / "host"
    for name, text in FAKE_PROGRAMS.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"#!/bin/sh\n{text}\n")
        (root / name).chmod(0o755)
    for name in ("etc/systemd/system/multi-user.target.wants", "usr/local/bin"):
        (root / name).mkdir(parents=True)
    (root / "state").write_text("dead\n")
    run_cli(f"setup main {THREE_HOSTS}")
    config = Path("main/cluster.toml")
    config.write_text(config.read_text().replace("/var/lib/multipaxos", str(root / "var")))
    code, output = run_install_script(root)
    assert code == 0, output
    (root / "var/A.state").touch()
    return root


def run_install_script(root: Path, *options: str, folder: str = "main/A") -> tuple[int, str]:
    """Copy *folder* to the host at *root* and run its script; return exit code and output."""
    run_cli("setup main")
    path = Path(shutil.copytree(folder, root / "copy"), "install.sh")
    # Drop the system group, and shorten the script's wait.
    text = path.read_text().replace(" -g multipaxos", "").replace("_max=1800", "_max=3")
    for prefix in ("/etc/", "/opt/", "/usr/local/"):
        text = text.replace(prefix, f"{root}{prefix}")
    path.write_text(text)
    variables = {"HOME": str(root), "PATH": f"{root}/bin:{os.defpath}"}
    process = subprocess.run(
        ["/bin/sh", path, *options], env=variables, capture_output=True, text=True, check=False
    )
    assert not path.parent.exists(), "the copy is deleted, whatever the outcome"
    return process.returncode, process.stdout + process.stderr


def test_only_a_new_configuration_restarts_the_server(host: Path) -> None:
    assert run_install_script(host) == (0, "A: is up to date\n")
    run_cli("setup main --renew")
    assert run_install_script(host) == (0, "A: updated server.crt server.key\n")
    run_cli("users main/users.toml remove app")
    run_cli("setup main D=10.0.0.4")

    waiting = run_install_script(host, "--keep-running")
    code, output = run_install_script(host)

    assert waiting == (install.EXIT_NEEDS_RESTART, "A: updated users.toml\n")
    assert code == 0
    assert output.index("stops") < output.index("+[servers.D]") < output.index("starts")
    assert read_all_files()["host/etc/multipaxos/users.toml"] == read_all_files()["main/users.toml"]
    assert "Installer on A: updated users.toml" in (host / "journal").read_text()


def test_what_an_earlier_installation_left_behind_is_deleted(host: Path) -> None:
    """Release 0.5.0 left its folder on the host, and a second scp nested a copy inside it."""
    for copy in ("multipaxos-A", "multipaxos-A/A"):
        shutil.copy("main/admin.password", shutil.copytree("main/A", host / copy))
    shutil.copy("main/admin.password", host / "etc/multipaxos")
    (host / "multipaxos-A/notes").touch()

    run_install_script(host)

    assert not [*host.rglob("admin.password")]
    assert [path.name for path in (host / "multipaxos-A").iterdir()] == ["notes"]


def test_the_host_of_another_server_or_cluster_is_left_alone(host: Path) -> None:
    """A mistyped address must not destroy a server."""
    run_cli(f"setup other {THREE_HOSTS}")
    (host / "etc/systemd/system/multi-user.target.wants/multipaxos@A.service").symlink_to("unit")
    before = read_all_files()

    assert "another ca.crt" in run_install_script(host, folder="other/A")[1]
    assert "has another server" in run_install_script(host, folder="main/B")[1]
    assert read_all_files() == before


@pytest.mark.parametrize("name", ["users.toml", "cluster.toml"])
def test_a_file_that_the_host_s_release_refuses_is_not_installed(host: Path, name: str) -> None:
    """The server would keep its old settings, and then fail at its next start."""
    (host / "opt/multipaxos/.venv/bin/python").write_text(f'exec "{sys.executable}" "$@"')
    path = Path(shutil.copytree("main/A", "later"), name)
    path.write_text(path.read_text() + "colour = 1\n")
    before = read_all_files()

    code, output = run_install_script(host, folder="later")

    assert (code, read_all_files()) == (2, before)
    assert "colour" in output


@pytest.mark.parametrize("signal", ["HUP", "PIPE"])
def test_a_lost_connection_does_not_leave_the_server_stopped(host: Path, signal: str) -> None:
    systemctl = host / "bin/systemctl"
    systemctl.write_text(systemctl.read_text().replace("stop*)", f"stop*) kill -{signal} $PPID;"))
    run_cli("setup main D=10.0.0.4")

    run_install_script(host)

    assert (host / "state").read_text() == "running\n"


def test_a_new_state_directory_is_refused_until_the_state_is_moved(host: Path) -> None:
    """A single server would restart without data, and a copy of the state may lack votes."""
    config = Path("main/cluster.toml")
    old = host / "var"
    config.write_text(config.read_text().replace(str(old), str(host / "new")))

    assert f"its state is in {old}" in run_install_script(host)[1]
    shutil.copytree(old, host / "new")
    assert f"its state is in {old}" in run_install_script(host)[1]
    (old / "A.state").unlink()
    assert "starts the server" in run_install_script(host)[1]


def test_a_halted_server_is_not_started_until_its_state_is_removed(host: Path) -> None:
    """The halted server's state may have diverged."""
    (host / "state").write_text("failed\n")

    assert run_install_script(host)[0] == 2
    assert (host / "state").read_text() == "failed\n"
    (host / "var/A.state").unlink()
    assert "starts the server" in run_install_script(host)[1]


def test_a_new_configuration_does_not_start_a_halted_server(host: Path) -> None:
    """The new configuration may fix the problem, but only the operator can know that."""
    (host / "state").write_text("failed\n")
    run_cli("setup main D=10.0.0.4")

    code, output = run_install_script(host)

    assert (code, "updated cluster.toml" in output) == (2, True)
    assert (host / "state").read_text() == "failed\n"


@pytest.mark.parametrize(
    "state, expected_error", [("failed", "does not start"), ("start", "is not ready")]
)
def test_a_failed_installation_can_be_rolled_back(
    host: Path, state: str, expected_error: str
) -> None:
    systemctl = host / "bin/systemctl"
    original = systemctl.read_text()
    systemctl.write_text(original.replace("echo running", f"echo {state}"))
    run_cli("setup main D=10.0.0.4")
    assert expected_error in run_install_script(host)[1]

    systemctl.write_text(original.replace("s/running/active/", "s/start/activating/"))
    run_cli("setup main --remove D")

    assert run_install_script(host)[0] == 0
    assert (host / "state").read_text() == "running\n"


@pytest.mark.parametrize("is_edited", [False, True])
def test_an_older_copy_of_the_folder_is_refused(host: Path, is_edited: bool) -> None:
    shutil.copytree("main", "old")
    run_cli("users main/users.toml remove app")
    run_install_script(host)
    if is_edited:
        run_cli("setup old --renew")
    before = read_all_files()

    exit_codes = [
        run_install_script(host, *options, folder="old/A")[0] for options in (["--check"], [])
    ]

    assert (exit_codes, read_all_files()) == ([install.EXIT_OLD_FOLDER] * 2, before)
    assert run_install_script(host, "--force", folder="old/A")[0] == 0
    assert run_install_script(host)[0] == (install.EXIT_OLD_FOLDER if is_edited else 0)


def test_a_folder_with_a_reverted_change_is_not_outdated(host: Path) -> None:
    """A host may also have missed revisions, or have none because release 0.6.0 installed it."""
    users = Path("main/users.toml").read_bytes()
    run_cli("users main/users.toml remove app")
    run_install_script(host)
    Path("main/users.toml").write_bytes(users)
    run_cli("setup main --renew")
    run_cli("setup main --renew")

    assert run_install_script(host)[0] == 0
    # These files hold the folder's history, by which a host detects an outdated copy.
    for path in (*Path().glob("main/**/revisions"), host / "etc/multipaxos/revisions"):
        path.unlink()
    assert run_install_script(host) == (0, "A: is up to date\n")


def test_the_users_that_change_are_named(host: Path) -> None:
    (host / "opt/multipaxos/.venv/bin/python").write_text(f'exec "{sys.executable}" "$@"')
    for change in ("remove app", "add new --certificate new", "grant admin --read logs/"):
        run_cli(f"users main/users.toml {change}")

    output = run_install_script(host)[1]

    assert "A: removes the user app; adds the user new; changes the user admin: read\n" in output
    assert "removes the user app" in (host / "journal").read_text()


def test_a_downgrade_needs_confirmation_that_the_state_is_readable(host: Path) -> None:
    """All servers may be down, and the state may already be in a newer format."""
    (host / "opt/multipaxos/.venv/bin/python").write_text(
        "case $2 in *metadata*) echo 0.10.0; esac"
    )
    wheel = "multipaxos-0.9.0-py3-none-any.whl"
    ZipFile(wheel, "w").close()
    run_cli(f"setup main --wheel {wheel}")

    assert "may be unable to read the state of 0.10.0" in run_install_script(host)[1]
    assert (
        run_install_script(host, "--keep-running", "--may-go-back")[0] == install.EXIT_NEEDS_RESTART
    )


FAKE_PYTHON = """#!/bin/sh
case $* in
    *force-reinstall*)
        cat $HOME/state >$HOME/state-meanwhile
        echo "#!$0 new" >$(dirname $0)/multipaxos
        [ ! -e $HOME/cut ] || kill -TERM $PPID ;;
    *renameat2*) exec {python} "$@" ;;
esac
"""


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_new_release_is_installed_atomically_while_the_old_one_runs(
    host: Path, is_interrupted: bool
) -> None:
    venv = host / "opt/multipaxos/.venv"
    (venv / "bin/python").write_text(FAKE_PYTHON.format(python=sys.executable))
    shutil.copy(venv / "bin/multipaxos", venv / "bin/pip")
    (venv / "own_machine.py").touch()
    old = (venv / "bin/multipaxos").read_text()
    wheel = "multipaxos-9.0.0-py3-none-any.whl"
    ZipFile(wheel, "w").close()
    run_cli(f"setup main --wheel {wheel}")
    if is_interrupted:
        (host / "cut").touch()
        assert run_install_script(host)[0] == 1
        assert (venv / "bin/multipaxos").read_text() == old
        (host / "cut").unlink()

    code, output = run_install_script(host)

    assert code == 0, output
    assert (host / "state-meanwhile").read_text() == "running\n"
    assert (venv / "bin/multipaxos").read_text() == f"#!{venv}/bin/python new\n"
    assert (venv / "own_machine.py").exists()
    assert [*venv.parent.iterdir()] == [venv]


def test_a_restore_drill_does_not_redirect_production_proxies(host: Path) -> None:
    """The drill's copied folder lists these proxies, but only a real restore may move them."""
    run_cli("setup main --proxy shop=10.0.0.7")
    (host / "status").write_text("Serving.")
    run_install_script(host, folder="main/shop")
    run_cli(f"setup {shutil.copytree('main', 'drill')} D=10.0.0.4 --remove A --remove B --remove C")
    before = read_all_files()

    assert "has none of the proxy's servers" in run_install_script(host, folder="drill/shop")[1]

    assert read_all_files() == before
    Path("drill/cluster.chain").write_text('{"chain_id": "9c.2", "succeeds": "9c", "link": 5}')
    run_cli("setup drill")
    assert run_install_script(host, folder="drill/shop")[0] == 0


def test_a_proxy_gets_new_files_without_a_restart(host: Path) -> None:
    run_cli("setup main --proxy shop=10.0.0.1")
    (host / "etc/systemd/system/multi-user.target.wants/multipaxos@A.service").symlink_to("unit")
    (host / "status").write_text("Serving.")
    assert run_install_script(host, folder="main/shop")[1].endswith(
        "starts the proxy\nshop: Serving.\n"
    )
    Path("main/clients/app.password").write_text("new\n")
    run_cli("setup main D=10.0.0.4")

    assert run_install_script(host, folder="main/shop") == (
        0,
        "shop: updated app.password cluster.toml\n",
    )

    installed = {path.name for path in (host / "etc/multipaxos-proxy").iterdir()}
    assert installed == {"app.password", "ca.crt", "cluster.toml", "revisions"}
    unit = (host / "etc/systemd/system/multipaxos-proxy.service").read_text()
    assert "--listen 127.0.0.1:6379 --metrics 10.0.0.1:9121" in unit
    (host / "status").write_text("Not ready: it can use no server.")
    assert "the proxy does not serve. Not ready" in run_install_script(host, folder="main/shop")[1]


# -- Kubernetes ------------------------------------------------------------------------------------


@pytest.fixture
def applied(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """Stand in for kubectl, and return the pods' Secret as it was last applied."""
    applied: dict[str, Any] = {}

    def kubectl(arguments: list[str], **_: object) -> subprocess.CompletedProcess[bytes]:
        if arguments[1] == "apply":
            applied.update(yaml.safe_load(Path(arguments[-1], "pods/secret.yaml").read_text()))
        return subprocess.CompletedProcess(arguments, 0, json.dumps(applied).encode())

    monkeypatch.setattr(subprocess, "run", kubectl)
    return applied


def test_pods_may_found_a_cluster_only_after_an_install_that_says_so(
    applied: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(new_cluster, "today", lambda: date(2027, 3, 1))
    assert "install main --new-cluster\n" in run_cli("setup main --kubernetes store").output
    assert "repeat this with --new-cluster" in run_cli("install main").output
    unasked = {**applied["data"]}
    pods = Path("main/pods/servers.yaml").read_text()

    assert run_cli("install main --new-cluster").output == ""
    assert applied["data"] == unasked | {"new-cluster": b64encode(b"2027-03-01\n").decode()}
    assert Path("main/pods/servers.yaml").read_text() == pods  # So no pod restarts.
    assert f"{new_cluster.FILE_VARIABLE}, value: /etc/multipaxos/new-cluster}}" in pods

    run_cli("install main")
    assert applied["data"] == unasked


@pytest.mark.usefixtures("applied")
def test_kubernetes_install_refuses_an_outdated_folder() -> None:
    run_cli("setup main --kubernetes store")
    assert "The user app was added." in run_cli("install main").output
    shutil.copytree("main", "old")
    run_cli("users main/users.toml remove app")

    assert run_cli("install main").output == "The user app was removed.\n"
    assert "Nothing was changed" in run_cli("install old").output
    assert run_cli("install old --force").output == "The user app was added.\n"
