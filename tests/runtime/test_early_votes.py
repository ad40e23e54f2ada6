"""Early votes are durable in every storage format."""

from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from tests.chain.support import (
    CLUSTER_CONFIG,
    REPLICATED_SETTINGS,
    link_with_updates,
    stored_state,
    write_update,
)

from composable_paxos import ProposalID
from multipaxos.chain.effects import Save
from multipaxos.chain.ledger import apply_link
from multipaxos.chain.links import DecidedLink, DurableState, EarlyVote, Snapshot, Updates
from multipaxos.machines.register import Register
from multipaxos.runtime.storage import LogStorage
from multipaxos.runtime.storage.base import FORMAT, FileStorage

WITH_QUOTA = replace(CLUSTER_CONFIG, rules=replace(REPLICATED_SETTINGS, quota_mib=64))


def make_link(number: int) -> Updates:
    return replace(link_with_updates(write_update(f"value {number}", number)), tag=f"tag-{number}")


def early_vote(number: int) -> EarlyVote:
    after = f"tag-{number - 1}"
    return EarlyVote(
        link=number, after=after, proposal_id=ProposalID(1, "B"), value=make_link(number)
    )


def follower_saves() -> list[Save]:
    """Return a follower's saves as it votes early, learns two links, and changes incarnation."""
    first = stored_state(snapshot=Snapshot(charter=WITH_QUOTA), acceptor=early_vote(1).acceptance)
    states = [
        replace(first, early_votes=tuple(map(early_vote, range(2, end)))) for end in (2, 3, 5)
    ]
    snapshot = first.snapshot
    for number in (1, 2):
        effect = apply_link(snapshot, number, make_link(number), machine=Register(), sessions_max=9)
        snapshot = effect.snapshot
    later = replace(
        first,
        instance=3,
        snapshot=snapshot,
        acceptor=early_vote(3).acceptance,
        early_votes=(early_vote(4), early_vote(5)),
    )
    decided = tuple(DecidedLink(number=number, link=make_link(number)) for number in (1, 2))
    new_incarnation = DurableState(
        birth="new", founding=first.founding, instance=3, snapshot=snapshot
    )
    return [
        *(Save(state=state) for state in states),
        Save(state=later, decided=decided),
        Save(state=new_incarnation),
    ]


def open_storage(directory: Path) -> closing[FileStorage]:
    machine = Register()
    return closing(
        LogStorage(directory, cluster="c", uid="A", machine=machine, sessions_max=9, history_max=9)
    )


@pytest.mark.parametrize("count", [3, 4, 5])
def test_early_votes_survive_restarts(count: int, tmp_path: Path) -> None:
    saves_to_write = follower_saves()[:count]
    with open_storage(tmp_path) as storage:
        for save in saves_to_write:
            storage.save(save)

    for _ in range(2):
        with open_storage(tmp_path) as storage:
            assert storage.load() == saves_to_write[-1].state
            assert storage.identity.format == FORMAT


def test_the_log_writes_each_value_once(tmp_path: Path) -> None:
    """Later records refer to an early vote by its tag."""
    with open_storage(tmp_path) as log:
        for save in follower_saves():
            log.save(save)

    text = (tmp_path / "A.state").read_bytes()

    assert [text.count(b'"value %d"' % number) for number in range(1, 6)] == [1] * 5
