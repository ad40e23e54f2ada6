"""What the commands about members, rules and disasters say, and what they refuse."""

from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner

from multipaxos.chain.succession import Successor
from multipaxos.cli import main
from multipaxos.cli.entry import FailedError
from multipaxos.cli.members import lines_of
from multipaxos.cli.recover import survivor_of, write_down
from multipaxos.cli.status import lines_of as status_lines_of
from multipaxos.cli.targets import Server, Targets
from multipaxos.client import Member, NotReachableError
from multipaxos.configuration.config import built_in_config, load_config

WHERE = ["--peer", "10.0.0.4:7101", "--client", "10.0.0.4:7001"]


@pytest.mark.parametrize(
    "arguments, said",
    [
        (["members", "ad", "D"], "Use 'members', 'members add SERVER --peer"),
        (["members", "add"], "not 'members add'."),
        (["members", "add", "D"], "Give the addresses of server D: --peer HOST:PORT"),
        (["members", "add", "D d", *WHERE], '"D d" is not a valid server name: use 1 to'),
        (["members", "add", "D", *WHERE[:2], "--client", "x"], '--client must be "host:port"'),
        (["members", "add", "D", *WHERE[:2], "--client", "10.0.0.4:7101"], "D needs two addresses"),
        (["members", "remove", "B", *WHERE], "--peer and --client describe a new server"),
        (["members", *WHERE], "use them with add or replace"),
        (["rules", "set", "sessions_max", "many"], 'A rule is a whole number, not "many".'),
        (["rules", "sessions_max", "7"], "Use 'rules' or 'rules set NAME VALUE'"),
    ],
)
def test_a_mistyped_command_gets_its_usage(arguments: list[str], said: str) -> None:
    """No server is contacted, and the exit code is 2."""
    result = CliRunner().invoke(main, arguments)

    assert said in result.output
    assert result.exit_code == 2


def test_members_are_listed_with_their_status() -> None:
    """A change that is not complete can be seen."""
    members = [
        member("A", votes=True, client="10.0.0.1:7001"),
        member("B", votes=True),
        member("D", replaces="B", client="10.0.0.4:7001"),
        member("E"),
    ]

    assert lines_of(members) == [
        "server  is               for servers  for clients",
        "A       a member         -            10.0.0.1:7001",
        "B       a member         -            -",
        "D       expected, for B  -            10.0.0.4:7001",
        "E       expected         -            -",
    ]


def member(
    uid: str, *, votes: bool = False, replaces: str | None = None, client: str | None = None
) -> Member:
    """Return a member of whom not much is known."""
    return Member(
        uid=uid,
        votes=votes,
        replaces=replaces,
        peer=None,
        client=client,
        link=None,
        silent_seconds=None,
    )


# ----------------------------------------------------------------------------------- after disaster


def status(link: int, accepted: str | None = None, **more: Any) -> dict[str, Any]:
    """Return the status of a server of A, B, C, D and E."""
    return {
        "chain": "old",
        "phase": "serving",
        "link": link,
        "accepted": accepted,
        "members": [{"uid": uid, "votes": True} for uid in "ABCDE"],
        "rules": {"sessions_max": 7},
        **more,
    }


def test_best_survivor_has_the_highest_link_and_then_the_highest_acceptance() -> None:
    """What it accepted last may have been decided."""
    best = survivor_of(
        {"A": status(8, "9.A"), "B": status(9, "2.C"), "C": status(9, "10.A", phase="joining")}
    )

    assert best == "C"


@pytest.mark.parametrize(
    "found, said",
    [
        ({}, "No server that answers has a chain"),
        ({"A": status(-1, chain="")}, "No server that answers has a chain"),
        ({"A": status(3), "B": status(4, chain="new")}, "A has old; B has new. Stop those"),
        (dict.fromkeys("ABC", status(3)), "A, B, C answer, which is enough of A, B, C, D, E"),
        (
            {"C": status(3, members=[{"uid": "C", "votes": True}])},
            "C answers and is the only member, which is enough to continue without loss.",
        ),
    ],
)
def test_recovery_is_refused_with_the_reason(found: dict[str, Any], said: str) -> None:
    """It is for when nothing else helps."""
    with pytest.raises(FailedError) as refused:
        survivor_of(found)

    assert said in str(refused.value)


@pytest.mark.parametrize(
    "heard_by_b, code, said", [("BCD", 1, "A, B, C, D answer"), ("B", 3, "Nothing was done")]
)
def test_recovery_counts_the_members_that_only_a_survivor_hears(
    monkeypatch: pytest.MonkeyPatch, heard_by_b: str, code: int, said: str
) -> None:
    """The operator reaches only A and B. A is cut off, but B may still decide with C and D."""
    members = [{"uid": uid, "votes": True, "peer": None, "client": None} for uid in "ABCDE"]
    found = {uid: status(3, uid=uid, members=members) for uid in "AB"}
    ports = {server.client.port: uid for uid, server in built_in_config(3).servers.items()}

    def client(_: Targets, server: Server) -> AbstractContextManager[object]:
        heard = {"A": "A", "B": heard_by_b}[ports[server.endpoint[1]]]
        return nullcontext(SimpleNamespace(voters_heard=lambda **_: [*heard]))

    monkeypatch.setattr("multipaxos.cli.statuses.ask_all", lambda _: found)
    monkeypatch.setattr(Targets, "client", client)

    result = CliRunner().invoke(main, ["recover"])

    assert (result.exit_code, said in result.output) == (code, True), result.output


@pytest.mark.slow
@pytest.mark.parametrize("via, is_told", [("10.0.0.1:7001", True), ("10.9.9.9:7001", False)])
def test_a_set_up_learns_only_of_the_recovery_of_its_own_servers(
    tmp_path: Path, via: str, is_told: bool
) -> None:
    """After the recovery of a drill, its proxies would otherwise refuse the real cluster."""
    CliRunner().invoke(main, ["setup", str(tmp_path / "main"), "A=10.0.0.1"])
    targets = Targets.of(load_config(tmp_path / "main/cluster.toml"), 1, via)

    write_down(targets, Successor("9c61.2", "9c61", 10**15))

    assert (tmp_path / "main/clients/cluster.chain").exists() == is_told


def test_status_marks_an_unreachable_non_member() -> None:
    """A removed server may still be in the configuration."""
    serving = status(3, state="register", value=None, master=None, lease=None, promised=None)
    dead = NotReachableError("Connection refused")

    lines = [line.plain for line in status_lines_of({"A": serving, "B": dead, "F": dead}, 100)]

    assert lines[2:] == [
        "B       not reachable: Connection refused",
        "F       not a member, and not reachable: Connection refused",
    ]
