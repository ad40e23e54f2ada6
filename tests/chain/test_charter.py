"""The charter: who votes and by which rules, as commands in links change it."""

import pytest
from tests.chain.support import CHARTER, FOUNDERS, FOUNDING, RULES, applied_by, request

from composable_paxos import Quorums
from multipaxos.chain.ledger import apply_link, charter_of
from multipaxos.chain.links import Chosen, Founding, NewMaster, Snapshot, Update, Updates
from multipaxos.machines.charter import (
    MEMBERS_MAX,
    Charter,
    Member,
    Rules,
    amend,
    begin_command,
    name_command,
)
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command, Failure, Result

PEER, CLIENT = "10.0.0.4:7101", "[::1]:7001"


def do(charter: Charter | None, *words: str, number: int = 5) -> tuple[Charter | None, Result]:
    """Do a command of the charter in link *number*."""
    return amend(charter, number, ("MULTIPAXOS", *words))


def done(charter: Charter, *words: str, number: int = 5) -> Charter:
    """Return the charter after a command that is done."""
    after, result = do(charter, *words, number=number)
    assert result is True, result
    assert after is not None
    assert after.since == number
    return after


def why_not(charter: Charter | None, *words: str) -> str:
    """Return why a command is not done; then nothing changes."""
    after, result = do(charter, *words)
    assert after is charter
    assert isinstance(result, Failure)
    return result.text


def add_d(charter: Charter = CHARTER) -> Charter:
    """Return *charter* with D, which is expected."""
    return done(charter, "MEMBERS", "ADD", str(charter.since), "D", PEER, CLIENT)


def test_a_new_member_is_expected_and_votes_once_it_is_named() -> None:
    """Until then the quorums are those of before."""
    expected = add_d()
    there = done(expected, "NAME", "D", "birth-of-D", "", number=7)

    assert expected.member("D") == Member(uid="D", peer=PEER, client=CLIENT)
    assert expected.voters == ("A", "B", "C")
    assert expected.quorums == CHARTER.quorums == Quorums.majority("ABC")
    assert there.voters == ("A", "B", "C", "D")
    assert there.quorums == Quorums.majority("ABCD")
    assert there.names("D", "birth-of-D")


def test_a_member_that_lost_its_memory_is_named_in_its_new_life() -> None:
    """Its old life is a member no more."""
    after = done(CHARTER, "NAME", "B", "second", "birth-of-B")

    assert after.names("B", "second")
    assert not after.names("B", "birth-of-B")
    assert after.voters == CHARTER.voters


@pytest.mark.parametrize(
    "words",
    [
        ("NAME", "B", "second", "another life"),
        ("NAME", "D", "birth-of-D", ""),
        ("NAME", "B", "", "birth-of-B"),
        ("NAME", "B", "no name", "birth-of-B"),
        ("NAME", "B", "x" * 33, "birth-of-B"),
    ],
    ids=["late", "no member", "no birth", "no name", "too long"],
)
def test_an_unexpected_server_is_not_admitted(words: tuple[str, ...]) -> None:
    """A late or repeated wish changes nothing."""
    assert do(CHARTER, *words) == (CHARTER, False)


def test_a_new_member_replaces_the_old_one_when_it_is_admitted() -> None:
    """So there are never fewer members than before."""
    expected = done(CHARTER, "MEMBERS", "REPLACE", "0", "B", "D", PEER, CLIENT)
    there = done(expected, "NAME", "D", "birth-of-D", "", number=6)

    assert expected.voters == ("A", "B", "C")
    assert expected.expected_voters == ("A", "C", "D")
    assert there.voters == ("A", "C", "D")


def test_a_member_is_removed_and_an_expected_one_too() -> None:
    """That is how a change is cancelled."""
    assert done(CHARTER, "MEMBERS", "REMOVE", "0", "B").voters == ("A", "C")
    assert done(add_d(), "MEMBERS", "REMOVE", "5", "D", number=6).members == CHARTER.members


def test_a_rule_is_set() -> None:
    """Quorum sizes are among them."""
    after = done(CHARTER, "RULES", "SET", "0", "promise_size", "3")

    assert after.rules == Rules(sessions_max=9, promise_size=3)
    assert after.quorums.promise_size == 3


@pytest.mark.parametrize(
    "words, why",
    [
        (("MEMBERS", "ADD", "4", "D", PEER, CLIENT), "changed at link 0"),
        (("MEMBERS", "ADD", "0", "B", PEER, CLIENT), "B is a member already"),
        (("MEMBERS", "ADD", "0", "D D", PEER, CLIENT), "letters and digits"),
        (("MEMBERS", "ADD", "0", "D" * 17, PEER, CLIENT), "letters and digits"),
        (("MEMBERS", "ADD", "0", "D", "", CLIENT), "'' is no address"),
        (("MEMBERS", "ADD", "0", "D", PEER, "here\n"), "is no address"),
        (("MEMBERS", "REPLACE", "0", "X", "D", PEER, CLIENT), "no member X: the members are A, B"),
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
def test_an_invalid_change_leaves_the_charter_unchanged(words: tuple[str, ...], why: str) -> None:
    """The result says why."""
    assert why in why_not(CHARTER, *words)


def test_a_chain_never_goes_back_to_an_earlier_version() -> None:
    """Its state may be kept in another way by now."""
    second = done(CHARTER, "RULES", "SET", "0", "machine_version", "2")

    assert "never goes back" in why_not(second, "RULES", "SET", "5", "machine_version", "1")


def test_two_members_cannot_share_an_address() -> None:
    """One of them would get the other's messages."""
    assert "address of another member" in why_not(
        add_d(), "MEMBERS", "ADD", "5", "E", PEER, "10.0.0.5:7001"
    )


def test_the_number_of_members_is_limited() -> None:
    """Votes of more servers would take longer, and protect no better."""
    charter = CHARTER
    for number in range(len(CHARTER.members), MEMBERS_MAX):
        words = ("MEMBERS", "ADD", str(charter.since), f"S{number}", f"p:{number}", f"c:{number}")
        charter = done(charter, *words, number=number)

    words = ("MEMBERS", "ADD", str(charter.since), "X", PEER, CLIENT)
    assert "at most 9 members" in why_not(charter, *words)


def test_the_last_voter_cannot_be_removed() -> None:
    """Who is expected does not count."""
    alone = Charter(members=(Member(uid="A", birth="a"), Member(uid="B")), rules=RULES, since=0)

    assert "A is the last member" in why_not(alone, "MEMBERS", "REMOVE", "0", "A")


def test_quorum_sizes_must_suit_the_expected_members() -> None:
    """Else the newcomer could never be named."""
    sized = done(CHARTER, "RULES", "SET", "0", "accept_size", "2")
    sized = done(sized, "RULES", "SET", "5", "promise_size", "2", number=6)

    assert "in common" in why_not(sized, "MEMBERS", "ADD", "6", "D", PEER, CLIENT)


# ------------------------------------------------------------------------- chains of older versions


def test_a_chain_of_an_older_version_learns_its_members_once() -> None:
    """Whoever asks for it second changes nothing."""
    command = begin_command(FOUNDERS, RULES)

    begun, result = amend(None, 7, command)
    again, second = amend(begun, 8, command)

    assert result is True
    assert begun == Charter(members=CHARTER.members, rules=RULES, since=7)
    assert (again, second) == (begun, False)


def test_a_chain_without_a_charter_refuses_changes() -> None:
    """The reason says what is to be done."""
    assert "start all servers with this version" in why_not(None, "MEMBERS", "REMOVE", "0", "B")


@pytest.mark.parametrize("words", [("BEGIN",), ("BEGIN", "A:"), ("BEGIN", "x=1", "A:a")])
def test_a_first_charter_needs_members(words: tuple[str, ...]) -> None:
    """Somebody must vote."""
    assert why_not(None, *words).startswith("ERR ")


def test_link_0_has_the_first_charter() -> None:
    """One that an older version founded has none."""
    founding = Founding(chain_id="c", machine_kind="register", founders=FOUNDERS, rules=RULES)

    effect = apply_link(Snapshot(), 0, founding, machine=Register(), sessions_max=1)

    assert effect.snapshot.charter == charter_of(founding) == CHARTER
    assert charter_of(FOUNDING) is None


# ------------------------------------------------------------------------------------- in the chain


def update(number: int, *command: str, client: str = "operator", since: int = 1) -> Update:
    """Make an update of the operator's."""
    return Update(request_id=request(number, client), command=command, since=since)


def test_a_change_of_members_is_an_ordinary_update() -> None:
    """It is applied once, and its result is remembered."""
    before = Snapshot(charter=CHARTER)
    command: Command = ("MULTIPAXOS", "MEMBERS", "REMOVE", "0", "B")
    link = Updates(updates=(update(1, *command), update(1, *command), update(2, "SET", "x")))

    effect = apply_link(before, 5, link, machine=Register(), sessions_max=1)

    assert effect.snapshot.value == "x"
    assert effect.snapshot.charter is not None
    assert effect.snapshot.charter.voters == ("A", "C")
    assert applied_by(effect) == (("SET", "x"),)
    assert [outcome for _, outcome in effect.outcomes] == [Chosen(link=5, result=True)] * 3


def test_the_chain_remembers_as_many_clients_as_its_rule_says() -> None:
    """Whatever is configured; and from the next link on, where a link changes that."""
    rules = Charter(members=CHARTER.members, rules=Rules(sessions_max=3), since=0)
    clients = [update(1, "SET", "x", client=f"client-{n}") for n in range(4)]
    shrink = update(1, "MULTIPAXOS", "RULES", "SET", "0", "sessions_max", "1", since=2)
    late = update(2, "SET", "y", client="client-3", since=3)

    first = apply_link(
        Snapshot(charter=rules),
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
    assert third.snapshot.forgotten_before == 3


def test_a_removed_master_stops_being_master() -> None:
    """The next link may be anybody's."""
    master = NewMaster(uid="B", lease_seconds=1.0, bid="b")
    before = Snapshot(charter=CHARTER, master=master)

    kept = apply_link(
        before,
        5,
        Updates(updates=(update(1, "MULTIPAXOS", "MEMBERS", "REMOVE", "0", "C"),)),
        machine=Register(),
        sessions_max=1,
    )
    gone = apply_link(
        before,
        5,
        Updates(updates=(update(1, "MULTIPAXOS", "MEMBERS", "REMOVE", "0", "B"),)),
        machine=Register(),
        sessions_max=1,
    )

    assert kept.snapshot.master == master
    assert gone.snapshot.master is None


def test_the_name_command_admits_its_server() -> None:
    """The command that it sends is the one that names it."""
    after, result = amend(CHARTER, 5, name_command("B", "second", "birth-of-B"))

    assert result is True
    assert after is not None
    assert after.names("B", "second")


def test_server_that_is_expected_is_not_added_twice() -> None:
    """Whoever lost patience with it is told that it is known."""
    words = ("MEMBERS", "ADD", "5", "D", PEER, CLIENT)

    assert why_not(add_d(), *words) == "ERR D is expected already"


def test_newcomer_is_told_where_the_founders_are() -> None:
    """Their addresses stand in the configuration alone until then; what is in the chain stays."""
    known = ("A,10.0.0.1:7101,10.0.0.1:7001", "B,nowhere", "D,other:1,other:2")

    charter = done(add_d(), "MEMBERS", "REMOVE", "5", "D")
    charter = done(charter, "MEMBERS", "ADD", str(charter.since), "D", PEER, CLIENT, *known)

    assert [(m.uid, m.peer, m.client) for m in charter.members] == [
        ("A", "10.0.0.1:7101", "10.0.0.1:7001"),
        ("B", "", ""),
        ("C", "", ""),
        ("D", PEER, CLIENT),
    ]
