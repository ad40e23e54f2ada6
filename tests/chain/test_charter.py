"""Tests of the commands that change the charter."""

import pytest
from tests.chain.support import (
    CLUSTER_CONFIG,
    INITIAL_MEMBERS,
    LINK_0_WITHOUT_SETTINGS,
    REPLICATED_SETTINGS,
    applied_commands,
    make_request_id,
)

from composable_paxos import Quorums
from multipaxos.chain.ledger import apply_link, initial_charter
from multipaxos.chain.links import Chosen, Founding, NewMaster, Snapshot, Update, Updates
from multipaxos.machines.charter import (
    MEMBERS_MAX,
    Charter,
    Member,
    Rules,
    admit_command,
    apply_charter_command,
    first_charter_command,
)
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command, Failure, Result

PEER_ADDRESS = "10.0.0.4:7101"
CLIENT_ADDRESS = "[::1]:7001"


def try_command(
    config: Charter | None, *arguments: str, number: int = 5
) -> tuple[Charter | None, Result]:
    """Apply a command in link *number*; return the new configuration and the result."""
    return apply_charter_command(config, number, ("MULTIPAXOS", *arguments))


def apply_command(config: Charter, *arguments: str, number: int = 5) -> Charter:
    """Return the configuration after a command that must succeed."""
    after, result = try_command(config, *arguments, number=number)
    assert result is True, result
    assert after is not None
    assert after.since == number
    return after


def error_of(config: Charter | None, *arguments: str) -> str:
    """Return the error of a command that must fail and change nothing."""
    after, result = try_command(config, *arguments)
    assert after is config
    assert isinstance(result, Failure)
    return result.text


def add_d(config: Charter = CLUSTER_CONFIG) -> Charter:
    """Return *config* with D as a pending member."""
    return apply_command(
        config, "MEMBERS", "ADD", str(config.since), "D", PEER_ADDRESS, CLIENT_ADDRESS
    )


def test_a_new_member_is_pending_and_votes_once_it_is_admitted() -> None:
    pending = add_d()
    admitted = apply_command(pending, "NAME", "D", "birth-of-D", "", number=7)

    assert pending.member("D") == Member(uid="D", peer=PEER_ADDRESS, client=CLIENT_ADDRESS)
    assert pending.voters == ("A", "B", "C")
    assert pending.quorums == CLUSTER_CONFIG.quorums == Quorums.majority("ABC")
    assert admitted.voters == ("A", "B", "C", "D")
    assert admitted.quorums == Quorums.majority("ABCD")
    assert admitted.has_voter("D", "birth-of-D")


def test_a_member_that_lost_its_disk_is_admitted_as_a_new_incarnation() -> None:
    after = apply_command(CLUSTER_CONFIG, "NAME", "B", "second", "birth-of-B")

    assert after.has_voter("B", "second")
    assert not after.has_voter("B", "birth-of-B")
    assert after.voters == CLUSTER_CONFIG.voters


@pytest.mark.parametrize(
    "arguments",
    [
        ("NAME", "B", "second", "another life"),
        ("NAME", "D", "birth-of-D", ""),
        ("NAME", "B", "", "birth-of-B"),
        ("NAME", "B", "no name", "birth-of-B"),
        ("NAME", "B", "x" * 33, "birth-of-B"),
    ],
    ids=["late", "no member", "no birth", "no name", "too long"],
)
def test_an_unexpected_server_is_not_admitted(arguments: tuple[str, ...]) -> None:
    assert try_command(CLUSTER_CONFIG, *arguments) == (CLUSTER_CONFIG, False)


def test_a_new_member_replaces_the_old_one_when_it_is_admitted() -> None:
    pending = apply_command(
        CLUSTER_CONFIG, "MEMBERS", "REPLACE", "0", "B", "D", PEER_ADDRESS, CLIENT_ADDRESS
    )
    admitted = apply_command(pending, "NAME", "D", "birth-of-D", "", number=6)

    assert pending.voters == ("A", "B", "C")
    assert pending.expected_voters == ("A", "C", "D")
    assert admitted.voters == ("A", "C", "D")


def test_a_member_is_removed_and_a_pending_one_too() -> None:
    assert apply_command(CLUSTER_CONFIG, "MEMBERS", "REMOVE", "0", "B").voters == ("A", "C")
    cancelled = apply_command(add_d(), "MEMBERS", "REMOVE", "5", "D", number=6)
    assert cancelled.members == CLUSTER_CONFIG.members


def test_a_replicated_setting_can_be_changed() -> None:
    """``promise_size`` and ``accept_size`` are the quorum sizes of Paxos phases 1 and 2."""
    after = apply_command(CLUSTER_CONFIG, "RULES", "SET", "0", "promise_size", "3")

    assert after.rules == Rules(sessions_max=9, promise_size=3)
    assert after.quorums.promise_size == 3


@pytest.mark.parametrize(
    "arguments, expected_error",
    [
        (("MEMBERS", "ADD", "4", "D", PEER_ADDRESS, CLIENT_ADDRESS), "changed at link 0"),
        (("MEMBERS", "ADD", "0", "B", PEER_ADDRESS, CLIENT_ADDRESS), "B is a member already"),
        (("MEMBERS", "ADD", "0", "D D", PEER_ADDRESS, CLIENT_ADDRESS), "letters and digits"),
        (("MEMBERS", "ADD", "0", "D" * 17, PEER_ADDRESS, CLIENT_ADDRESS), "letters and digits"),
        (("MEMBERS", "ADD", "0", "D", "", CLIENT_ADDRESS), "'' is no address"),
        (("MEMBERS", "ADD", "0", "D", PEER_ADDRESS, "here\n"), "is no address"),
        (
            ("MEMBERS", "REPLACE", "0", "X", "D", PEER_ADDRESS, CLIENT_ADDRESS),
            "no member X: the members are A, B",
        ),
        (("MEMBERS", "REMOVE", "1", "B"), "changed at link 0"),
        (("MEMBERS", "REMOVE", "0", "X"), "there is no member X"),
        (("MEMBERS", "REMOVE", "0"), "syntax error"),
        (("RULES", "SET", "1", "sessions_max", "7"), "changed at link 0"),
        (
            ("RULES", "SET", "0", "sessions", "7"),
            "there is no rule sessions: these are sessions_max",
        ),
        (("RULES", "SET", "0", "sessions_max", "many"), "must be a number"),
        (("RULES", "SET", "0", "sessions_max", "0"), "must be at least 1"),
        (("RULES", "SET", "0", "sessions_max", "9" * 11), "must be a number"),
        (("RULES", "SET", "0", "accept_size", "1"), "may have no acceptor in common"),
        (("RULES", "SET", "0", "promise_size", "4"), "between 1 and 3 of the 3"),
        (("NONSENSE",), "syntax error"),
        ((), "syntax error"),
    ],
)
def test_an_invalid_change_leaves_the_configuration_unchanged(
    arguments: tuple[str, ...], expected_error: str
) -> None:
    assert expected_error in error_of(CLUSTER_CONFIG, *arguments)


def test_a_chain_never_goes_back_to_an_earlier_version() -> None:
    """The state may already be stored in the newer version's format."""
    second = apply_command(CLUSTER_CONFIG, "RULES", "SET", "0", "machine_version", "2")

    assert "never goes back" in error_of(second, "RULES", "SET", "5", "machine_version", "1")


def test_two_members_cannot_share_an_address() -> None:
    assert "address of another member" in error_of(
        add_d(), "MEMBERS", "ADD", "5", "E", PEER_ADDRESS, "10.0.0.5:7001"
    )


def test_the_number_of_members_is_limited() -> None:
    config = CLUSTER_CONFIG
    for number in range(len(CLUSTER_CONFIG.members), MEMBERS_MAX):
        arguments = (
            "MEMBERS",
            "ADD",
            str(config.since),
            f"S{number}",
            f"p:{number}",
            f"c:{number}",
        )
        config = apply_command(config, *arguments, number=number)

    arguments = ("MEMBERS", "ADD", str(config.since), "X", PEER_ADDRESS, CLIENT_ADDRESS)
    assert "at most 9 members" in error_of(config, *arguments)


def test_the_last_voter_cannot_be_removed() -> None:
    single_voter = Charter(
        members=(Member(uid="A", birth="a"), Member(uid="B")), rules=REPLICATED_SETTINGS, since=0
    )

    assert "A is the last member" in error_of(single_voter, "MEMBERS", "REMOVE", "0", "A")


def test_quorum_sizes_must_suit_the_pending_members() -> None:
    """Otherwise the pending member could never be admitted."""
    config = apply_command(CLUSTER_CONFIG, "RULES", "SET", "0", "accept_size", "2")
    config = apply_command(config, "RULES", "SET", "5", "promise_size", "2", number=6)

    assert "in common" in error_of(config, "MEMBERS", "ADD", "6", "D", PEER_ADDRESS, CLIENT_ADDRESS)


# ------------------------------------------------------------------------- chains of older versions


def test_a_chain_of_an_older_version_learns_its_members_once() -> None:
    command = first_charter_command(INITIAL_MEMBERS, REPLICATED_SETTINGS)

    first_config, result = apply_charter_command(None, 7, command)
    again, second = apply_charter_command(first_config, 8, command)

    assert result is True
    assert first_config == Charter(
        members=CLUSTER_CONFIG.members, rules=REPLICATED_SETTINGS, since=7
    )
    assert (again, second) == (first_config, False)


def test_a_chain_without_a_configuration_refuses_changes() -> None:
    assert "start all servers with this version" in error_of(None, "MEMBERS", "REMOVE", "0", "B")


@pytest.mark.parametrize("arguments", [("BEGIN",), ("BEGIN", "A:"), ("BEGIN", "x=1", "A:a")])
def test_a_first_configuration_needs_members(arguments: tuple[str, ...]) -> None:
    assert error_of(None, *arguments).startswith("ERR ")


def test_link_0_has_the_first_configuration() -> None:
    founding = Founding(
        chain_id="c", machine_kind="register", founders=INITIAL_MEMBERS, rules=REPLICATED_SETTINGS
    )

    effect = apply_link(Snapshot(), 0, founding, machine=Register(), sessions_max=1)

    assert effect.snapshot.charter == initial_charter(founding) == CLUSTER_CONFIG
    assert initial_charter(LINK_0_WITHOUT_SETTINGS) is None


# ------------------------------------------------------------------------------------- in the chain


def update(number: int, *command: str, client: str = "operator", since: int = 1) -> Update:
    """Return a client's request, first sent while link *since* was in progress."""
    return Update(request_id=make_request_id(number, client), command=command, since=since)


def test_a_change_of_members_is_an_ordinary_update() -> None:
    before = Snapshot(charter=CLUSTER_CONFIG)
    command: Command = ("MULTIPAXOS", "MEMBERS", "REMOVE", "0", "B")
    link = Updates(updates=(update(1, *command), update(1, *command), update(2, "SET", "x")))

    effect = apply_link(before, 5, link, machine=Register(), sessions_max=1)

    assert effect.snapshot.value == "x"
    assert effect.snapshot.charter is not None
    assert effect.snapshot.charter.voters == ("A", "C")
    assert applied_commands(effect) == (("SET", "x"),)
    assert [outcome for _, outcome in effect.outcomes] == [Chosen(link=5, result=True)] * 3


def test_the_chain_remembers_as_many_clients_as_its_setting_says() -> None:
    """The replicated setting overrides the local setting, from the link after its change."""
    config = Charter(members=CLUSTER_CONFIG.members, rules=Rules(sessions_max=3), since=0)
    clients = [update(1, "SET", "x", client=f"client-{n}") for n in range(4)]
    shrink = update(1, "MULTIPAXOS", "RULES", "SET", "0", "sessions_max", "1", since=2)
    late = update(2, "SET", "y", client="client-3", since=3)

    first = apply_link(
        Snapshot(charter=config),
        1,
        Updates(updates=tuple(clients)),
        machine=Register(),
        sessions_max=9,
    )
    second = apply_link(
        first.snapshot, 2, Updates(updates=(shrink,)), machine=Register(), sessions_max=9
    )
    third = apply_link(
        second.snapshot, 3, Updates(updates=(late,)), machine=Register(), sessions_max=9
    )

    assert list(first.snapshot.sessions) == ["client-1", "client-2", "client-3"]
    assert list(second.snapshot.sessions) == ["client-2", "client-3", "operator"]
    assert list(third.snapshot.sessions) == ["client-3"]
    assert third.snapshot.forgotten_before == 3  # Sessions below this link may have been evicted.


def test_a_removed_master_stops_being_master() -> None:
    election_id = "b"
    master = NewMaster(uid="B", lease_seconds=1.0, bid=election_id)
    before = Snapshot(charter=CLUSTER_CONFIG, master=master)

    follower_removed = apply_link(
        before,
        5,
        Updates(updates=(update(1, "MULTIPAXOS", "MEMBERS", "REMOVE", "0", "C"),)),
        machine=Register(),
        sessions_max=1,
    )
    master_removed = apply_link(
        before,
        5,
        Updates(updates=(update(1, "MULTIPAXOS", "MEMBERS", "REMOVE", "0", "B"),)),
        machine=Register(),
        sessions_max=1,
    )

    assert follower_removed.snapshot.master == master
    assert master_removed.snapshot.master is None


def test_the_name_command_admits_its_server() -> None:
    after, result = apply_charter_command(
        CLUSTER_CONFIG, 5, admit_command("B", "second", "birth-of-B")
    )

    assert result is True
    assert after is not None
    assert after.has_voter("B", "second")


def test_server_that_is_pending_is_not_added_twice() -> None:
    arguments = ("MEMBERS", "ADD", "5", "D", PEER_ADDRESS, CLIENT_ADDRESS)

    assert error_of(add_d(), *arguments) == "ERR D is expected already"


def test_adding_a_member_records_the_addresses_of_the_initial_members() -> None:
    """Until then, these addresses are only in the configuration file."""
    addresses = ("A,10.0.0.1:7101,10.0.0.1:7001", "B,nowhere", "D,other:1,other:2")

    config = apply_command(add_d(), "MEMBERS", "REMOVE", "5", "D")
    config = apply_command(
        config, "MEMBERS", "ADD", str(config.since), "D", PEER_ADDRESS, CLIENT_ADDRESS, *addresses
    )

    assert [(member.uid, member.peer, member.client) for member in config.members] == [
        ("A", "10.0.0.1:7101", "10.0.0.1:7001"),
        ("B", "", ""),
        ("C", "", ""),
        ("D", PEER_ADDRESS, CLIENT_ADDRESS),
    ]
