"""One slip of an operator neither stops production nor empties it. ``tools/hosts`` plays them."""

import shutil
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result
from tests.cli.test_install import host, play, script, statuses  # noqa: F401 - a fixture
from tests.cli.test_members import member
from tests.cli.test_setup import THREE, files, in_a_folder, run  # noqa: F401 - a fixture
from tests.runtime.test_backup_file import SMALL, backup_of

from multipaxos.cli import members, old_servers
from multipaxos.cli.deployment import setup
from multipaxos.cli.deployment.hosts import EXIT_LOST_DATA, EXIT_NEVER_HAD_DATA
from multipaxos.cli.inspect import reading
from multipaxos.cli.status import lines_of
from multipaxos.cli.statuses import Found
from multipaxos.client import AuthenticationError, BadArgumentError, Member, NotReachableError
from multipaxos.client.cluster import pool_for
from multipaxos.configuration.config import load_config

pytestmark = pytest.mark.slow

# ------------------------------------------------------------------------------------------ a drill

ELSEWHERE = "D=10.0.0.4 --remove A --remove B --remove C"


@pytest.fixture
def chain(monkeypatch: pytest.MonkeyPatch) -> str:
    """Return the chain of ``monday.backup``, which is restored behind a firewall."""
    monkeypatch.setattr(old_servers, "is_open", lambda _: False)
    monkeypatch.setattr("multipaxos.cli.restore.ask_all", lambda _: {})
    run(f"setup main {THREE}")
    (path := Path("monday.backup")).write_bytes(backup_of(SMALL))
    with reading(path) as reader:
        return reader.header.chain


def restore(options: str = "") -> Result:
    """Give D the backup."""
    return run(f"restore monday.backup D --config main/D/cluster.toml --state-dir state {options}")


@pytest.mark.parametrize(
    "answer, takes_connections, code",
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
    chain: str, monkeypatch: pytest.MonkeyPatch, answer: Any, takes_connections: bool, code: int
) -> None:
    """Their silence at the restore proves nothing. Lost servers need no option."""
    said = {"chain": chain} | answer if isinstance(answer, dict) else answer
    with monkeypatch.context() as patch:
        patch.setattr(setup, "ask_all", lambda _: {"B": said})
        patch.setattr(setup, "is_open", lambda at: takes_connections and at[0] == "10.0.0.2")
        run(f"setup main {ELSEWHERE}")
    run("setup main E=10.0.0.5")
    run("setup main --remove E")

    result = restore()

    assert result.exit_code == code, result.output
    assert ("last seen serving at 10.0.0.2:7101" in result.output) == bool(code)
    assert Path("state/D.backup").exists() != bool(code)
    assert [restore(option).exit_code for option in ("--copy", "--force")] == [0, 0]


@pytest.mark.parametrize(
    "suffix, peers, code", [(".2", "AC", 0), ("", "AC", 0), ("", "ABC", 2), (None, "AC", 2)]
)
def test_a_server_no_longer_counts_once_its_cluster_does_without_it(
    chain: str, monkeypatch: pytest.MonkeyPatch, suffix: str | None, peers: str, code: int
) -> None:
    """So a later loss of all hosts needs no --force. A drill's own cluster clears nothing."""
    with monkeypatch.context() as patch:
        patch.setattr(setup, "ask_all", lambda _: {"B": {"phase": "serving", "chain": chain}})
        run("setup main --remove B")
    listed = [
        {"uid": uid, "votes": True, "peer": f"10.0.0.{'_ABC'.index(uid)}:7101"} for uid in peers
    ]
    served = "copy-1.2" if suffix is None else chain + suffix
    status = {**statuses("A", "A", chain=served)["A"], "members": listed}  # type: ignore[dict-item]

    play("A", lambda _: {"A": status, "C": status})
    run("setup main D=10.0.0.4 --remove A --remove C")

    assert restore().exit_code == code


def test_a_host_does_not_start_a_restore_that_knew_of_no_serving_server(
    host: Path,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The operator gave it the backup first, and took production out of the folder afterwards."""
    (host / "var/A.state").rename(host / "var/A.backup")
    monkeypatch.setattr(setup, "ask_all", lambda _: {"B": {"phase": "serving", "chain": "9c61"}})
    run("setup main --remove B")
    before = files()

    code, said = script(host)

    assert (code, files()) == (2, before)
    assert "last seen serving at 10.0.0.2:7101" in said
    (host / "var/A.backup").rename(host / "var/A.copy")
    assert script(host)[0] == 0


# --------------------------------------------------------------------------------- a failed restore

NEW = dict.fromkeys(("!a", "!b", "!c"), EXIT_NEVER_HAD_DATA)
STOPPED = statuses("ABC", "")
WAITING = statuses("", "AB", chain="", phase="no memory: waiting for C")


def install(words: str, codes: dict[str, int], before: Found, chain: str) -> tuple[str, Result]:
    """Install servers that then serve *chain*."""
    after = statuses("ABC", "ABC", chain=chain)
    started = dict.fromkeys("abc", 0)
    return play(words, lambda visits: after if visits else before, started | codes)


@pytest.mark.parametrize("before", [STOPPED, WAITING])
@pytest.mark.parametrize(
    "words, codes, is_refused",
    [
        ("", NEW, True),
        ("", NEW | {"!c": 255}, True),
        ("", NEW | {"!b": 0}, False),
        ("--force", NEW, False),
        ("A B C", NEW | {"!b": 0}, False),
    ],
)
def test_a_set_up_that_has_had_a_cluster_founds_no_empty_one(
    words: str, codes: dict[str, int], before: Found, is_refused: bool
) -> None:
    """Its first installation does."""
    run(f"setup main {THREE}")
    assert install("", NEW, STOPPED, "9c61")[1].exit_code == 0

    visits, result = install(words, codes, before, "9c61.2")

    assert (visits, result.exit_code) == (("", 1) if is_refused else ("abc", 0))
    assert ("neither a state nor a backup on A, B" in result.output) == is_refused


@pytest.mark.parametrize("codes", [NEW, dict.fromkeys(NEW, 255)])
def test_rebuilt_hosts_are_installed_without_being_started(codes: dict[str, int]) -> None:
    """They need the program for a restore. A host that is still booting may be empty too."""
    run(f"setup main {THREE}")
    install("", NEW, STOPPED, "9c61")

    visits, result = install("A B C", codes, STOPPED, "e0")

    assert (visits, result.exit_code) == ("(A)(B)(C)", 0)
    assert "No server was started" in result.output
    assert install("A", codes | {"(A)": 2}, STOPPED, "e0")[1].exit_code == 1


def test_a_host_that_awaits_a_backup_has_a_file_for_the_drill_to_delete(host: Path) -> None:  # noqa: F811
    """That file is not taken for data."""
    shutil.rmtree(host / "var")
    (host / "state").write_text("dead\n")

    assert script(host, "--no-start")[0] == 0

    assert (host / "state").read_text() == "dead\n"
    assert [path.name for path in (host / "var").iterdir()] == ["A.lock"]
    assert script(host, "--check", "--has-data")[0] == EXIT_NEVER_HAD_DATA


def test_the_hosts_speak_for_a_folder_that_has_noted_no_cluster() -> None:
    """Release 0.9.0 made such folders."""
    run(f"setup main {THREE}")

    visits, result = install("", NEW | {"!a": EXIT_LOST_DATA}, STOPPED, "9c61")

    assert (visits, result.exit_code) == ("", 1)


def test_an_empty_cluster_is_taken_for_the_set_up_s_own_only_by_force() -> None:
    """Hosts that reboot may form it. No proxy is sent there."""
    run(f"setup main {THREE} --proxy P=10.0.0.7")
    install("", NEW, STOPPED, "9c61")
    empty = statuses("ABC", "ABC", chain="e0")

    assert install("A B C", {}, STOPPED, "e0")[1].exit_code == 0
    for before, order in ((empty, ""), (STOPPED, "abc")):
        visits, result = install("", {}, before, "e0")
        assert (visits, result.exit_code) == (order, 1)
        assert "has had the cluster 9c61, but a new one has begun without data" in result.output
    assert [install(words, {}, empty, "e0")[1].exit_code for words in ("--force", "")] == [0, 0]


def test_a_host_tells_whether_it_has_data(host: Path) -> None:  # noqa: F811
    """The state of a server that waits for the others has none."""

    def code() -> int:
        return script(host, "--check", "--has-data")[0]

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

WITHOUT_B = [*map(member, "ACD")]


@pytest.mark.parametrize(
    "line, found",
    [
        ("members replace B D", WITHOUT_B),
        ("members replace B D", [*map(member, "ABC"), member("D", replaces="B")]),
        ("members remove B", WITHOUT_B),
    ],
)
def test_repeating_an_interrupted_change_completes_the_set_up(
    line: str, found: list[Member], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The servers would refuse the change a second time."""
    run(f"setup main {THREE} D=10.0.0.4")
    monkeypatch.setattr(members, "ask_chain", lambda *_, is_read: found)  # noqa: ARG005
    monkeypatch.setattr(members, "_await_vote", lambda *_: None)

    result = run(f"{line} --config main/cluster.toml")

    assert result.exit_code == 0
    assert [*load_config("main/cluster.toml").servers] == [*"ACD"]


def test_a_new_cluster_that_waits_for_a_lost_server_names_the_remedy() -> None:
    """Both ``install`` and ``status`` do."""
    run(f"setup main {THREE}")
    blank = dict.fromkeys(("master", "lease", "promised", "accepted", "value"))
    found = statuses("", "AB", chain="", phase="no memory: waiting for C", **blank)

    assert (
        "setup DIR --remove C" in play("", lambda _: found, {"?c": 255, "a": 0, "b": 0})[1].output
    )
    assert "setup DIR --remove C" in " ".join(map(str, lines_of(found, 200)))


# -------------------------------------------------------------------------------- the configuration


def edit(path: str, old: str, new: str) -> None:
    """Replace *old* in a file."""
    text = Path(path).read_text()
    assert old in text
    Path(path).write_text(text.replace(old, new))


@pytest.mark.parametrize(
    "given, bound",
    [
        ("/srv/a 100%/", '"/srv/a 100%%"'),
        ("/var/lib/multipaxos-2", '"/var/lib/multipaxos-2"'),
        ("../../data", '"/data"'),
        ("/var/lib/multipaxos/monday", None),
    ],
)
def test_the_unit_can_write_to_any_state_directory(given: str, bound: str | None) -> None:
    """It makes all else read-only."""
    run(f"setup main {THREE}")
    edit("main/cluster.toml", "/var/lib/multipaxos", given)

    run("setup main")

    unit = Path("main/A/multipaxos@.service").read_text()
    assert f"RequiresMountsFor={bound or '/var/lib/multipaxos'}\n" in unit
    assert (f"BindPaths={bound}\n" in unit) if bound else ("BindPaths" not in unit)


def test_a_state_directory_with_other_files_is_not_taken(host: Path) -> None:  # noqa: F811
    """The server keeps running."""
    (host / "var/A.state").rename(host / "A.state")
    edit("main/cluster.toml", str(host / "var"), str(host))

    assert "has other files" in script(host)[1]
    assert (host / "state").read_text() == "running\n"


@pytest.mark.parametrize(
    "written", ['"state_dir" = "{}"', "state_dir = '''{}'''", 'state_dir = "{}" # state_dir = "x"']
)
def test_the_script_finds_the_state_however_it_is_named(host: Path, written: str) -> None:  # noqa: F811
    """Otherwise a new directory would leave the state behind."""
    edit("main/cluster.toml", f'state_dir = "{host}/var"', written.format(host / "var"))
    assert script(host)[0] == 0

    edit("main/cluster.toml", f"{host}/var", f"{host}/new")

    assert f"its state is in {host}/var" in script(host)[1]


def test_the_script_finds_the_servers_in_inline_tables(host: Path) -> None:  # noqa: F811
    """It tells by them whether a folder is a drill's."""
    start = Path("main/clients/cluster.toml").read_text().partition("[servers.A]")[0]
    inline = '{} = {{ peer = "10.0.0.{n}:7101", "client" = "10.0.0.{n}:7001" }}\n'
    servers = "".join(inline.format(uid, n=n) for n, uid in enumerate("ABC", 1))
    Path("main/clients/cluster.toml").write_text(f"{start}[servers]\n{servers}")
    run("setup main --proxy shop=10.0.0.7")
    (host / "status").write_text("Serving.")
    run(f"setup {shutil.copytree('main', 'drill')} {ELSEWHERE}")

    assert [script(host, folder="main/shop")[0] for _ in range(2)] == [0, 0]
    assert "has none of the proxy's servers" in script(host, folder="drill/shop")[1]


def test_connect_takes_the_administrator_s_configuration() -> None:
    """Its certificate is each server's own. One that a client's file names must exist."""
    run(f"setup main {THREE}")
    edit("main/clients/cluster.toml", "[tls]", '[tls]\ncertificate_file = "mine.crt"')

    pool = partial(pool_for, make_shell=Any, name="a", password=None, tls_files=(None, None, None))

    pool("main/cluster.toml")  # Unlike connect itself, this opens no connection.
    with pytest.raises(BadArgumentError, match=r"mine\.crt"):
        pool("main/clients/cluster.toml")
