"""After a recovery, the disk holds exactly the state that the server goes on with."""

from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from tests.chain.support import CHARTER, FOUNDING, LOWEST_B, Hand, link_of, stored, write

from composable_paxos import Accept
from multipaxos.chain.effects import Outbox, Save
from multipaxos.chain.links import Snapshot
from multipaxos.composition import compose, strategy_names
from multipaxos.machines.register import Register
from multipaxos.runtime.storage import JsonStorage, LogStorage, SqliteStorage
from multipaxos.runtime.storage.base import FileStorage

NOW = 1_800_000_000_000_000


def opened(kind: type[FileStorage], directory: Path) -> FileStorage:
    """Return the storage of server A."""
    return kind(
        directory, cluster="test", uid="A", machine=Register(), sessions_max=9, history_max=10
    )


def recover(hand: Hand) -> Outbox:
    """Tell the server that the others are gone."""
    hand.value.wall_microseconds = NOW
    hand.value.go_on_alone()
    return hand.value.take_outbox()


@pytest.mark.parametrize("kind", [LogStorage, SqliteStorage, JsonStorage])
@pytest.mark.parametrize("master", [False, True])
def test_loading_gives_the_recovered_state(
    kind: type[FileStorage], master: bool, tmp_path: Path
) -> None:
    """Also if a link is decided in the same event, so that the save has links to replay."""
    state = stored(instance=5, founders=(), snapshot=Snapshot(charter=CHARTER))
    hand = Hand(compose(strategy_names(master=master)), state=state)
    hand.start()
    with closing(opened(kind, tmp_path)) as storage:
        storage.save(Save(state=state))

        for outbox in (
            hand.receive(Accept(proposal_id=LOWEST_B, value=link_of(write("x")))),
            recover(hand),
        ):
            assert outbox.save is not None
            storage.save(outbox.save)

    with closing(opened(kind, tmp_path)) as storage:
        loaded = storage.load()
    assert loaded == hand.value.saved
    assert loaded is not None
    assert (loaded.snapshot.value, loaded.instance > NOW) == ("x", True)


def test_state_that_an_earlier_version_saved_badly_can_be_recovered_again() -> None:
    """It has the new link 0 and the old members. The server must not halt: it has the only copy."""
    founding = replace(FOUNDING, chain_id="chain-2", founders=(("A", "new"),), succeeds="chain-1")
    snapshot = Snapshot(value="x", charter=CHARTER)
    state = stored(birth="new", founding=founding, instance=6, votes_from=5, snapshot=snapshot)
    hand = Hand(compose(strategy_names(master=False)), state=state)

    started = hand.start()
    recover(hand)

    assert started.halt is None
    assert "run 'multipaxos recover' again" in (started.warning or "")
    assert hand.value.may_propose()
    assert hand.value.snapshot.value == "x"
