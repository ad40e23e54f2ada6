"""Early votes are part of the durable state, in every kind of storage."""

from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from tests.chain.support import CHARTER, RULES, link_of, stored, write

from composable_paxos import ProposalID
from multipaxos.chain.effects import Save
from multipaxos.chain.ledger import apply_link
from multipaxos.chain.links import DecidedLink, DurableState, EarlyVote, Snapshot, Updates
from multipaxos.machines.register import Register
from multipaxos.runtime.storage import JsonStorage, LogStorage, SqliteStorage
from multipaxos.runtime.storage.base import FORMAT, FileStorage

WITH_QUOTA = replace(CHARTER, rules=replace(RULES, quota_mib=64))


def link(number: int) -> Updates:
    """Return the master's proposal for link *number*."""
    return replace(link_of(write(f"value {number}", number)), tag=f"tag-{number}")


def vote(number: int) -> EarlyVote:
    """Return the early vote for that proposal."""
    after = f"tag-{number - 1}"
    return EarlyVote(link=number, after=after, proposal_id=ProposalID(1, "B"), value=link(number))


def saves() -> list[Save]:
    """Return the saves of a follower that votes early, learns two links, and begins a new life."""
    first = stored(snapshot=Snapshot(charter=WITH_QUOTA), acceptor=vote(1).acceptance)
    states = [replace(first, early_votes=tuple(map(vote, range(2, end)))) for end in (2, 3, 5)]
    snapshot = first.snapshot
    for number in (1, 2):
        effect = apply_link(snapshot, number, link(number), machine=Register(), sessions_max=9)
        snapshot = effect.snapshot
    later = replace(
        first,
        instance=3,
        snapshot=snapshot,
        acceptor=vote(3).acceptance,
        early_votes=(vote(4), vote(5)),
    )
    decided = tuple(DecidedLink(number=number, link=link(number)) for number in (1, 2))
    stranger = DurableState(birth="new", founding=first.founding, instance=3, snapshot=snapshot)
    return [
        *(Save(state=state) for state in states),
        Save(state=later, decided=decided),
        Save(state=stranger),
    ]


def opened(kind: type[FileStorage], directory: Path) -> closing[FileStorage]:
    """Return the storage of server A."""
    machine = Register()
    return closing(
        kind(directory, cluster="c", uid="A", machine=machine, sessions_max=9, history_max=9)
    )


@pytest.mark.parametrize("count", [3, 4, 5])
@pytest.mark.parametrize("kind", [LogStorage, SqliteStorage, JsonStorage])
def test_early_votes_survive_restarts(kind: type[FileStorage], count: int, tmp_path: Path) -> None:
    """They last until their link is reached or the life ends, in the newest format."""
    made = saves()[:count]
    with opened(kind, tmp_path) as storage:
        for save in made:
            storage.save(save)

    for _ in range(2):
        with opened(kind, tmp_path) as storage:
            assert storage.load() == made[-1].state
            assert storage.identity.format == FORMAT


@pytest.mark.parametrize("kind", [SqliteStorage, JsonStorage])
def test_a_conversion_keeps_early_votes(kind: type[FileStorage], tmp_path: Path) -> None:
    """The log takes them over with the rest."""
    made = saves()[:4]
    with opened(kind, tmp_path) as storage:
        for save in made:
            storage.save(save)

    with opened(LogStorage, tmp_path) as log:
        assert log.load() == made[-1].state


def test_the_log_writes_each_value_once(tmp_path: Path) -> None:
    """Later records refer to an early vote by its tag."""
    with opened(LogStorage, tmp_path) as log:
        for save in saves():
            log.save(save)

    text = (tmp_path / "A.state").read_bytes()

    assert [text.count(b'"value %d"' % number) for number in range(1, 6)] == [1] * 5
