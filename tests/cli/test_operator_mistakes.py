"""
Tests that a single operator mistake neither stops a production cluster nor empties it.

``tools/hosts`` tests such mistakes end to end.
"""

import shutil
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result
from tests.cli.test_install import fake_statuses, host, run_install_script, simulate_install  # noqa: F401 - a fixture
from tests.cli.test_members import make_member
from tests.cli.test_setup import THREE_HOSTS, in_a_folder, read_all_files, run_cli  # noqa: F401 - a fixture
from tests.runtime.test_backup_file import SMALL_STATE, make_backup
from tests.statuses import typed

from multipaxos.cli import members
from multipaxos.cli.cluster_access import liveness_probes
from multipaxos.cli.deployment import setup
from multipaxos.cli.deployment.hosts import EXIT_LOST_DATA, EXIT_NEVER_HAD_DATA
from multipaxos.cli.inspect import read_backup
from multipaxos.cli.status import format_statuses
from multipaxos.client import AuthenticationError, BadArgumentError, Member, NotReachableError
from multipaxos.client.sessions.pool_builder import build_pool
from multipaxos.configuration.config import load_config
from multipaxos.health.statuses import StatusResponses

pytestmark = pytest.mark.slow

# ------------------------------------------------------------------------------------------ a drill

REPLACE_ALL_SERVERS = "D=10.0.0.4 --remove A --remove B --remove C"


@pytest.fixture
def chain(monkeypatch: pytest.MonkeyPatch) -> str:
    """Return the chain of ``monday.backup``, which is restored behind a firewall."""
    monkeypatch.setattr(liveness_probes, "accepts_connections", lambda _: False)
    monkeypatch.setattr("multipaxos.cli.restore.fetch_target_statuses", lambda _: {})
    run_cli(f"setup main {THREE_HOSTS}")
    (path := Path("monday.backup")).write_bytes(make_backup(SMALL_STATE))
    with read_backup(path) as reader:
        return reader.header.chain


def restore(options: str = "") -> Result:
    """Restore the backup on server D."""
    return run_cli(
        f"restore monday.backup D --config main/D/cluster.toml --state-dir state {options}"
    )


@pytest.mark.parametrize(
    "answer, is_listening, code",
    [
        ({"phase": "serving"}, True, 2),
        (AuthenticationError(), True, 2),
        (NotReachableError("too busy"), True, 2),
        (NotReachableError("lost"), False, 0),
        ({"phase": "cut off"}, True, 0),
        ({"phase": "removed"}, True, 0),
        ({"phase": "serving", "chain": "unrelated"}, True, 0),
    ],
)
def test_servers_that_were_last_seen_serving_are_replaced_only_by_force(
    chain: str, monkeypatch: pytest.MonkeyPatch, answer: Any, is_listening: bool, code: int
) -> None:
    """A server that is unreachable during the restore may still be running."""
    response = {"chain": chain} | answer if isinstance(answer, dict) else answer
    with monkeypatch.context() as patch:
        patch.setattr(setup, "fetch_target_statuses", lambda _: typed({"B": response}))
        patch.setattr(
            setup,
            "accepts_connections",
            lambda endpoint: is_listening and endpoint[0] == "10.0.0.2",
        )
        run_cli(f"setup main {REPLACE_ALL_SERVERS}")
    run_cli("setup main E=10.0.0.5")
    run_cli("setup main --remove E")

    result = restore()

    assert result.exit_code == code, result.output
    assert ("last seen serving at 10.0.0.2:7101" in result.output) == bool(code)
    assert Path("state/D.backup").exists() != bool(code)
    assert [restore(option).exit_code for option in ("--copy", "--force")] == [0, 0]


@pytest.mark.parametrize(
    "suffix, peers, code", [(".2", "AC", 0), ("", "AC", 0), ("", "ABC", 2), (None, "AC", 2)]
)
def test_a_server_dropped_by_its_cluster_no_longer_blocks_a_restore(
    chain: str, monkeypatch: pytest.MonkeyPatch, suffix: str | None, peers: str, code: int
) -> None:
    """Otherwise a later loss of all hosts would need --force. A drill's cluster is ignored."""
    with monkeypatch.context() as patch:
        patch.setattr(
            setup,
            "fetch_target_statuses",
            lambda _: typed({"B": {"phase": "serving", "chain": chain}}),
        )
        run_cli("setup main --remove B")
    listed = [
        {"uid": uid, "votes": True, "peer": f"10.0.0.{'_ABC'.index(uid)}:7101"} for uid in peers
    ]
    served = "copy-1.2" if suffix is None else chain + suffix
    status = {"phase": "serving", "chain": served, "link": 1, "members": listed}

    simulate_install("A", lambda _: typed({"A": status, "C": status}))
    run_cli("setup main D=10.0.0.4 --remove A --remove C")

    assert restore().exit_code == code


def test_a_pending_restore_does_not_start_if_a_removed_server_was_serving(
    host: Path,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The operator ran ``restore`` first, and only then removed a production server."""
    (host / "var/A.state").rename(host / "var/A.backup")
    monkeypatch.setattr(
        setup,
        "fetch_target_statuses",
        lambda _: typed({"B": {"phase": "serving", "chain": "9c61"}}),
    )
    run_cli("setup main --remove B")
    before = read_all_files()

    code, output = run_install_script(host)

    assert (code, read_all_files()) == (2, before)
    assert "last seen serving at 10.0.0.2:7101" in output
    (host / "var/A.backup").rename(host / "var/A.copy")
    assert run_install_script(host)[0] == 0


# --------------------------------------------------------------------------------- a failed restore

EMPTY_HOST_CODES = dict.fromkeys(("!a", "!b", "!c"), EXIT_NEVER_HAD_DATA)
STOPPED = fake_statuses("ABC", "")
WAITING = fake_statuses("", "AB", chain="", phase="no memory: waiting for C")


def install(
    arguments: str, codes: dict[str, int], before: StatusResponses, chain: str
) -> tuple[str, Result]:
    """Install servers that then serve *chain*."""
    after = fake_statuses("ABC", "ABC", chain=chain)
    started = dict.fromkeys("abc", 0)
    return simulate_install(arguments, lambda steps: after if steps else before, started | codes)


@pytest.mark.parametrize("before", [STOPPED, WAITING])
@pytest.mark.parametrize(
    "arguments, codes, is_refused",
    [
        ("", EMPTY_HOST_CODES, True),
        ("", EMPTY_HOST_CODES | {"!c": 255}, True),
        ("", EMPTY_HOST_CODES | {"!b": 0}, False),
        ("--force", EMPTY_HOST_CODES, False),
        ("A B C", EMPTY_HOST_CODES | {"!b": 0}, False),
    ],
)
def test_a_deployment_that_had_data_does_not_bootstrap_an_empty_cluster(
    arguments: str, codes: dict[str, int], before: StatusResponses, is_refused: bool
) -> None:
    run_cli(f"setup main {THREE_HOSTS}")
    assert install("", EMPTY_HOST_CODES, STOPPED, "9c61")[1].exit_code == 0

    steps, result = install(arguments, codes, before, "9c61.2")

    assert (steps, result.exit_code) == (("", 1) if is_refused else ("abc", 0))
    assert ("neither a state nor a backup on A, B" in result.output) == is_refused


@pytest.mark.parametrize("codes", [EMPTY_HOST_CODES, dict.fromkeys(EMPTY_HOST_CODES, 255)])
def test_rebuilt_hosts_are_installed_without_being_started(codes: dict[str, int]) -> None:
    """A restore needs the program installed. A host that is still booting may be empty too."""
    run_cli(f"setup main {THREE_HOSTS}")
    install("", EMPTY_HOST_CODES, STOPPED, "9c61")

    steps, result = install("A B C", codes, STOPPED, "e0")

    assert (steps, result.exit_code) == ("(A)(B)(C)", 0)
    assert "No server was started" in result.output
    assert install("A", codes | {"(A)": 2}, STOPPED, "e0")[1].exit_code == 1


def test_a_host_installed_with_no_start_has_only_a_lock_file(host: Path) -> None:  # noqa: F811
    shutil.rmtree(host / "var")
    (host / "state").write_text("dead\n")

    assert run_install_script(host, "--no-start")[0] == 0

    assert (host / "state").read_text() == "dead\n"
    assert [path.name for path in (host / "var").iterdir()] == ["A.lock"]
    assert run_install_script(host, "--check", "--has-data")[0] == EXIT_NEVER_HAD_DATA


def test_a_host_that_lost_data_blocks_install_even_if_no_cluster_is_recorded() -> None:
    """Deployment folders of release 0.9.0 record no cluster."""
    run_cli(f"setup main {THREE_HOSTS}")

    steps, result = install("", EMPTY_HOST_CODES | {"!a": EXIT_LOST_DATA}, STOPPED, "9c61")

    assert (steps, result.exit_code) == ("", 1)


def test_a_deployment_adopts_a_new_empty_cluster_only_by_force() -> None:
    """Empty hosts that reboot may form a new cluster. Our Redis proxy must not be pointed at it."""
    run_cli(f"setup main {THREE_HOSTS} --proxy P=10.0.0.7")
    install("", EMPTY_HOST_CODES, STOPPED, "9c61")
    empty = fake_statuses("ABC", "ABC", chain="e0")

    assert install("A B C", {}, STOPPED, "e0")[1].exit_code == 0
    for before, order in ((empty, ""), (STOPPED, "abc")):
        steps, result = install("", {}, before, "e0")
        assert (steps, result.exit_code) == (order, 1)
        assert "has had the cluster 9c61, but a new one has begun without data" in result.output
    exit_codes = [install(arguments, {}, empty, "e0")[1].exit_code for arguments in ("--force", "")]
    assert exit_codes == [0, 0]


def test_the_install_script_reports_whether_the_host_has_data(host: Path) -> None:  # noqa: F811
    def code() -> int:
        return run_install_script(host, "--check", "--has-data")[0]

    assert code() == 0
    (host / "status").write_text("Not ready: it has no memory yet, and is waiting for C.")
    assert code() == EXIT_NEVER_HAD_DATA
    (host / "var/A.state").unlink()
    assert code() == EXIT_NEVER_HAD_DATA
    (host / "etc/systemd/system/multi-user.target.wants/multipaxos@A.service").symlink_to("unit")
    assert code() == EXIT_LOST_DATA
    (host / "var/A.backup").touch()
    assert code() == 0
    (host / "var").rename(host / "moved")
    edit("main/cluster.toml", f"{host}/var", f"{host}/moved")
    assert code() == 0


# ---------------------------------------------------------------------------- an interrupted change

WITHOUT_B = [*map(make_member, "ACD")]


@pytest.mark.parametrize(
    "line, current_members",
    [
        ("members replace B D", WITHOUT_B),
        ("members replace B D", [*map(make_member, "ABC"), make_member("D", replaces="B")]),
        ("members remove B", WITHOUT_B),
    ],
)
def test_repeating_an_interrupted_membership_change_updates_the_deployment(
    line: str, current_members: list[Member], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The servers would refuse the change a second time."""
    run_cli(f"setup main {THREE_HOSTS} D=10.0.0.4")
    monkeypatch.setattr(members, "run_admin_request", lambda *_, is_read: current_members)  # noqa: ARG005
    monkeypatch.setattr(members, "_wait_until_voter", lambda *_: None)

    result = run_cli(f"{line} --config main/cluster.toml")

    assert result.exit_code == 0
    assert [*load_config("main/cluster.toml").servers] == [*"ACD"]


def test_a_new_cluster_that_waits_for_a_lost_server_names_the_remedy() -> None:
    run_cli(f"setup main {THREE_HOSTS}")
    blank = dict.fromkeys(("master", "lease", "promised", "accepted", "value"))
    responses = fake_statuses("", "AB", chain="", phase="no memory: waiting for C", **blank)

    _, result = simulate_install("", lambda _: responses, {"?c": 255, "a": 0, "b": 0})

    assert "setup DIR --remove C" in result.output
    assert "setup DIR --remove C" in " ".join(map(str, format_statuses(typed(responses), 200)))


# -------------------------------------------------------------------------------- the configuration


def edit(path: str, old: str, new: str) -> None:
    text = Path(path).read_text()
    assert old in text
    Path(path).write_text(text.replace(old, new))


@pytest.mark.parametrize(
    "state_dir, bind_path",
    [
        ("/srv/a 100%/", '"/srv/a 100%%"'),
        ("/var/lib/multipaxos-2", '"/var/lib/multipaxos-2"'),
        ("../../data", '"/data"'),
        ("/var/lib/multipaxos/monday", None),
    ],
)
def test_the_unit_can_write_to_any_state_directory(state_dir: str, bind_path: str | None) -> None:
    """The systemd unit makes all other paths read-only."""
    run_cli(f"setup main {THREE_HOSTS}")
    edit("main/cluster.toml", "/var/lib/multipaxos", state_dir)

    run_cli("setup main")

    unit = Path("main/A/multipaxos@.service").read_text()
    assert f"RequiresMountsFor={bind_path or '/var/lib/multipaxos'}\n" in unit
    assert (f"BindPaths={bind_path}\n" in unit) if bind_path else ("BindPaths" not in unit)


def test_a_state_directory_with_other_files_is_refused(host: Path) -> None:  # noqa: F811
    (host / "var/A.state").rename(host / "A.state")
    edit("main/cluster.toml", str(host / "var"), str(host))

    assert "has other files" in run_install_script(host)[1]
    assert (host / "state").read_text() == "running\n"


@pytest.mark.parametrize(
    "toml_line",
    ['"state_dir" = "{}"', "state_dir = '''{}'''", 'state_dir = "{}" # state_dir = "x"'],
)
def test_the_script_finds_the_state_directory_in_any_toml_syntax(
    host: Path,  # noqa: F811
    toml_line: str,
) -> None:
    """Otherwise a new directory would leave the state behind."""
    edit("main/cluster.toml", f'state_dir = "{host}/var"', toml_line.format(host / "var"))
    assert run_install_script(host)[0] == 0

    edit("main/cluster.toml", f"{host}/var", f"{host}/new")

    assert f"its state is in {host}/var" in run_install_script(host)[1]


def test_the_script_finds_the_servers_in_inline_tables(host: Path) -> None:  # noqa: F811
    """The install script recognizes a drill's folder by the servers that it lists."""
    start = Path("main/clients/cluster.toml").read_text().partition("[servers.A]")[0]
    inline = '{} = {{ peer = "10.0.0.{n}:7101", "client" = "10.0.0.{n}:7001" }}\n'
    servers = "".join(inline.format(uid, n=n) for n, uid in enumerate("ABC", 1))
    Path("main/clients/cluster.toml").write_text(f"{start}[servers]\n{servers}")
    run_cli("setup main --proxy shop=10.0.0.7")
    (host / "status").write_text("Serving.")
    run_cli(f"setup {shutil.copytree('main', 'drill')} {REPLACE_ALL_SERVERS}")

    assert [run_install_script(host, folder="main/shop")[0] for _ in range(2)] == [0, 0]
    assert "has none of the proxy's servers" in run_install_script(host, folder="drill/shop")[1]


def test_connect_takes_the_administrator_s_configuration() -> None:
    """That file names a certificate that exists only in each server's own folder."""
    run_cli(f"setup main {THREE_HOSTS}")
    edit("main/clients/cluster.toml", "[tls]", '[tls]\ncertificate_file = "mine.crt"')

    pool = partial(
        build_pool, make_backend=Any, name="a", password=None, tls_files=(None, None, None)
    )

    pool("main/cluster.toml")  # Unlike connect itself, this opens no connection.
    with pytest.raises(BadArgumentError, match=r"mine\.crt"):
        pool("main/clients/cluster.toml")
