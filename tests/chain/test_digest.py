"""Tests the digest, the checksum of all changes that servers compare to detect divergence."""

import pytest
from tests.chain.support import CLUSTER_CONFIG, link_with_updates, make_request_id

from multipaxos.chain.ledger import apply_link
from multipaxos.chain.links import DecidedLink, Snapshot, Update
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.maps import Map
from multipaxos.machines.register import FirstRegister
from multipaxos.machines.state_machine import Command, State, digest_after
from multipaxos.runtime.storage.history import replay

MACHINE = Dictionary()


def snapshot_after(*commands: Command, has_members: bool = True) -> Snapshot:
    """Apply each command in its own link, starting from the empty state."""
    snapshot = Snapshot(value=MACHINE.initial(), charter=CLUSTER_CONFIG if has_members else None)
    for number, command in enumerate(commands, 1):
        link = link_with_updates(
            Update(request_id=make_request_id(number), command=command, since=number)
        )
        snapshot = apply_link(snapshot, number, link, machine=MACHINE, sessions_max=9).snapshot
    return snapshot


def test_equal_links_give_equal_digests() -> None:
    commands = [("SET", "a", "1"), ("GET", "a"), ("SET", "a", "1"), ("DEL", "b")]
    links = [
        DecidedLink(
            number=number,
            link=link_with_updates(
                Update(request_id=make_request_id(number), command=command, since=number)
            ),
        )
        for number, command in enumerate(commands, 1)
    ]
    before = Snapshot(value=MACHINE.initial(), charter=CLUSTER_CONFIG)

    replayed = replay(before, links, machine=MACHINE, sessions_max=9)

    assert snapshot_after(*commands).digest == replayed.digest != 0


@pytest.mark.parametrize(
    "first, second",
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
    first: list[Command], second: list[Command]
) -> None:
    assert snapshot_after(*first).digest != snapshot_after(*second).digest


def test_a_chain_without_members_has_no_digest() -> None:
    """An older release would reject a snapshot with a digest."""
    assert snapshot_after(("SET", "a", "1"), has_members=False).digest == 0


@pytest.mark.parametrize(
    "first, second",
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
def test_a_state_without_keys_is_hashed_as_a_whole(first: State, second: State) -> None:
    digests = {
        digest_after(digest=0, state=state, named_keys=(), machine=FirstRegister())
        for state in (first, second)
    }

    assert len(digests) == 2


def test_the_digest_covers_entries_that_are_not_strings() -> None:
    digests = {
        digest_after(0, Map(a=item), ("a",), MACHINE) for item in ((1, 2), (1, 3), "(1,2)", None)
    }

    assert len(digests) == 4


def test_the_order_of_a_map_makes_no_difference() -> None:
    """A map's iteration order differs between processes."""
    names = [str(number) for number in range(50)]
    forwards = Map[str, State]()
    backwards = Map[str, State]()
    for first, second in zip(names, reversed(names), strict=True):
        forwards = forwards.set(first, 1)
        backwards = backwards.set(second, 1)

    assert digest_after(3, forwards, (), FirstRegister()) == digest_after(
        3, backwards, (), FirstRegister()
    )
