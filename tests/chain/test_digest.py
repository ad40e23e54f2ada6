"""The digest: equal for equal links, other for anything else."""

import pytest
from immutables import Map
from tests.chain.support import CLUSTER_CONFIG, link_of, request

from multipaxos.chain.ledger import apply_link
from multipaxos.chain.links import DecidedLink, Snapshot, Update
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.register import FirstRegister
from multipaxos.machines.state_machine import Command, State, digest_after
from multipaxos.runtime.storage.history import replay

MACHINE = Dictionary()


def snapshot_after(*commands: Command, has_members: bool = True) -> Snapshot:
    """Return what links with one command each make of nothing."""
    snapshot = Snapshot(value=MACHINE.initial(), charter=CLUSTER_CONFIG if has_members else None)
    for number, command in enumerate(commands, 1):
        link = link_of(Update(request_id=request(number), command=command, since=number))
        snapshot = apply_link(snapshot, number, link, machine=MACHINE, sessions_max=9).snapshot
    return snapshot


def test_equal_links_give_equal_digests() -> None:
    """Also where the links are applied again from the disk, without reads."""
    commands = [("SET", "a", "1"), ("GET", "a"), ("SET", "a", "1"), ("DEL", "b")]
    links = [
        DecidedLink(
            number=number,
            link=link_of(Update(request_id=request(number), command=command, since=number)),
        )
        for number, command in enumerate(commands, 1)
    ]
    before = Snapshot(value=MACHINE.initial(), charter=CLUSTER_CONFIG)

    replayed = replay(before, links, machine=MACHINE, sessions_max=9)

    assert snapshot_after(*commands).digest == replayed.digest != 0


@pytest.mark.parametrize(
    "one, other",
    [
        ([("SET", "a", "1")], [("SET", "a", "2")]),
        ([("SET", "a", "1")], [("SET", "b", "1")]),
        ([("SET", "a", "1"), ("DEL", "a")], [("SET", "a", "2"), ("DEL", "a")]),
        ([("SET", "a", "bc")], [("SET", "ab", "c")]),
        ([("SET", "a", "None")], [("DEL", "a")]),
    ],
    ids=["value", "key", "once other", "apart", "nothing"],
)
def test_states_that_differed_once_have_different_digests(
    one: list[Command], other: list[Command]
) -> None:
    """Though they may be equal by now."""
    assert snapshot_after(*one).digest != snapshot_after(*other).digest


def test_a_chain_without_members_has_no_digest() -> None:
    """An older version would refuse it."""
    assert snapshot_after(("SET", "a", "1"), has_members=False).digest == 0


@pytest.mark.parametrize(
    "one, other",
    [
        (None, "None"),
        (1, 1.0),
        (True, 1),
        (("a", "b"), ("ab",)),
        (("a", ("b",)), (("a",), "b")),
        (Map(a="1"), Map(a="2")),
        (Map(a="1"), (("a", "1"),)),
    ],
)
def test_a_state_without_keys_is_hashed_as_a_whole(one: State, other: State) -> None:
    """Whatever it is made of."""
    digests = {digest_after(0, state, (), FirstRegister()) for state in (one, other)}

    assert len(digests) == 2


def test_the_digest_covers_entries_that_are_not_strings() -> None:
    """A machine of somebody's own may keep anything by key."""
    digests = {
        digest_after(0, Map(a=item), ("a",), MACHINE) for item in ((1, 2), (1, 3), "(1,2)", None)
    }

    assert len(digests) == 4


def test_the_order_of_a_map_makes_no_difference() -> None:
    """It is another one in each process."""
    names = [str(number) for number in range(50)]
    forwards, backwards = Map[str, State](), Map[str, State]()
    for one, other in zip(names, reversed(names), strict=True):
        forwards, backwards = forwards.set(one, 1), backwards.set(other, 1)

    assert digest_after(3, forwards, (), FirstRegister()) == digest_after(
        3, backwards, (), FirstRegister()
    )
