"""Tests the output and the errors of the commands ``members``, ``rules`` and ``recover``."""

from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner
from tests.statuses import typed

from multipaxos.chain.successor_chains import SuccessorChain
from multipaxos.cli import main
from multipaxos.cli.cluster_access.targets import TargetServers
from multipaxos.cli.framework.entry_point import CliFailureError
from multipaxos.cli.members import format_members
from multipaxos.cli.recover import choose_survivor, record_successor
from multipaxos.cli.status import format_statuses as status_lines_of
from multipaxos.client import Member, NotReachableError
from multipaxos.configuration.config import built_in_config, load_config
from multipaxos.health.targets import TargetServer

ADDRESS_OPTIONS = ["--peer", "10.0.0.4:7101", "--client", "10.0.0.4:7001"]


@pytest.mark.parametrize(
    "arguments, message",
    [
        (["members", "ad", "D"], "Use 'members', 'members add SERVER --peer"),
        (["members", "add"], "not 'members add'."),
        (["members", "add", "D"], "Give the addresses of server D: --peer HOST:PORT"),
        (["members", "add", "D d", *ADDRESS_OPTIONS], '"D d" is not a valid server name: use 1 to'),
        (
            ["members", "add", "D", *ADDRESS_OPTIONS[:2], "--client", "x"],
            '--client must be "host:port"',
        ),
        (
            ["members", "add", "D", *ADDRESS_OPTIONS[:2], "--client", "10.0.0.4:7101"],
            "D needs two addresses",
        ),
        (["members", "remove", "B", *ADDRESS_OPTIONS], "--peer and --client describe a new server"),
        (["members", *ADDRESS_OPTIONS], "use them with add or replace"),
        (["rules", "set", "sessions_max", "many"], 'A rule is a whole number, not "many".'),
        (["rules", "sessions_max", "7"], "Use 'rules' or 'rules set NAME VALUE'"),
    ],
)
def test_a_mistyped_command_gets_its_usage(arguments: list[str], message: str) -> None:
    result = CliRunner().invoke(main, arguments)

    assert message in result.output
    assert result.exit_code == 2


def test_members_are_listed_with_their_status() -> None:
    members = [
        make_member("A", votes=True, client="10.0.0.1:7001"),
        make_member("B", votes=True),
        make_member("D", replaces="B", client="10.0.0.4:7001"),
        make_member("E"),
    ]

    assert format_members(members) == [
        "server  is               for servers  for clients",
        "A       a member         -            10.0.0.1:7001",
        "B       a member         -            -",
        "D       expected, for B  -            10.0.0.4:7001",
        "E       expected         -            -",
    ]


def make_member(
    uid: str, *, votes: bool = False, replaces: str | None = None, client: str | None = None
) -> Member:
    return Member(
        uid=uid,
        votes=votes,
        replaces=replaces,
        peer=None,
        client=client,
        link=None,
        silent_seconds=None,
    )


# ----------------------------------------------------------------------------------------- recovery


def make_status(link: int, accepted: str | None = None, **overrides: Any) -> dict[str, Any]:
    """Return the status of a server of A, B, C, D and E."""
    return {
        "chain": "old",
        "phase": "serving",
        "sits_out": False,
        "link": link,
        "accepted": accepted,
        "members": [{"uid": uid, "votes": True} for uid in "ABCDE"],
        "rules": {"sessions_max": 7},
        **overrides,
    }


def test_best_survivor_has_the_highest_link_and_then_the_highest_acceptance() -> None:
    """The value that a server accepted last may have been chosen."""
    best = choose_survivor(
        typed(
            {
                "A": make_status(8, "9.A"),
                "B": make_status(9, "2.C"),
                "C": make_status(9, "10.A", phase="joining"),
            }
        )
    )

    assert best == "C"


@pytest.mark.parametrize(
    "statuses, message",
    [
        ({}, "No server that answers has a chain"),
        ({"A": make_status(-1, chain="")}, "No server that answers has a chain"),
        (
            {"A": make_status(3), "B": make_status(4, chain="new")},
            "A has old; B has new. Stop those",
        ),
        (dict.fromkeys("ABC", make_status(3)), "A, B, C answer, which is enough of A, B, C, D, E"),
        (
            {"C": make_status(3, members=[{"uid": "C", "votes": True}])},
            "C answers and is the only member, which is enough to continue without loss.",
        ),
    ],
)
def test_recovery_is_refused_with_the_reason(statuses: dict[str, Any], message: str) -> None:
    with pytest.raises(CliFailureError) as refused:
        choose_survivor(typed(statuses))

    assert message in str(refused.value)


@pytest.mark.parametrize(
    "reachable_from_b, code, message",
    [("BCD", 1, "A, B, C, D answer"), ("B", 3, "Nothing was done")],
)
def test_recovery_counts_members_that_only_a_survivor_can_reach(
    monkeypatch: pytest.MonkeyPatch, reachable_from_b: str, code: int, message: str
) -> None:
    """The operator reaches only A and B. A is cut off, but B may still decide with C and D."""
    members = [{"uid": uid, "votes": True, "peer": None, "client": None} for uid in "ABCDE"]
    statuses = {uid: make_status(3, uid=uid, members=members) for uid in "AB"}
    ports = {server.client.port: uid for uid, server in built_in_config(3).servers.items()}

    def client(_: TargetServers, server: TargetServer) -> AbstractContextManager[object]:
        reachable = {"A": "A", "B": reachable_from_b}[ports[server.endpoint[1]]]
        return nullcontext(SimpleNamespace(voters_heard=lambda **_: [*reachable]))

    monkeypatch.setattr(
        "multipaxos.health.statuses.fetch_target_statuses", lambda _: typed(statuses)
    )
    monkeypatch.setattr(TargetServers, "client", client)

    result = CliRunner().invoke(main, ["recover"])

    assert (result.exit_code, message in result.output) == (code, True), result.output


@pytest.mark.slow
@pytest.mark.parametrize("via, is_recorded", [("10.0.0.1:7001", True), ("10.9.9.9:7001", False)])
def test_a_deployment_records_only_the_recovery_of_its_own_servers(
    tmp_path: Path, via: str, is_recorded: bool
) -> None:
    """Otherwise, recovering a test cluster would make our Redis proxies refuse the real one."""
    CliRunner().invoke(main, ["setup", str(tmp_path / "main"), "A=10.0.0.1"])
    targets = TargetServers.from_config(
        load_config(tmp_path / "main/cluster.toml"), timeout_seconds=1, via=via
    )

    record_successor(targets, SuccessorChain(chain_id="9c61.2", succeeds="9c61", link=10**15))

    assert (tmp_path / "main/clients/cluster.chain").exists() == is_recorded


def test_status_marks_an_unreachable_non_member() -> None:
    """A removed server may still be in the configuration."""
    serving = make_status(3, state="register", value=None, master=None, lease=None, promised=None)
    dead = NotReachableError("Connection refused")

    lines = [
        line.plain
        for line in status_lines_of(typed({"A": serving, "B": dead, "F": dead}), width=100)
    ]

    assert lines[2:] == [
        "B       not reachable: Connection refused",
        "F       not a member, and not reachable: Connection refused",
    ]
