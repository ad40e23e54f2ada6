"""After a recovery, the disk holds exactly the state that the server has in memory."""

from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from tests.chain.support import (
    CLUSTER_CONFIG,
    FIRST_PROPOSAL_OF_B,
    LINK_0_WITHOUT_SETTINGS,
    ManualReplica,
    link_with_updates,
    stored_state,
    write_update,
)

from composable_paxos import Accept
from multipaxos.chain.effects import Outbox, Save
from multipaxos.chain.links import Snapshot
from multipaxos.composition import compose, strategy_names
from multipaxos.machines.register import Register
from multipaxos.runtime.storage import LogStorage
from multipaxos.runtime.storage.base import FileStorage

NOW_MICROSECONDS = 1_800_000_000_000_000


def open_storage(directory: Path) -> FileStorage:
    return LogStorage(
        directory, cluster="test", uid="A", machine=Register(), sessions_max=9, history_max=10
    )


def recover(server: ManualReplica) -> Outbox:
    """Force a new cluster with *server* as its only member."""
    server.replica.wall_microseconds = lambda: NOW_MICROSECONDS
    server.replica.go_on_alone()
    return server.replica.take_outbox()


@pytest.mark.parametrize("master", [False, True])
def test_loading_gives_the_recovered_state(master: bool, tmp_path: Path) -> None:
    """A link is decided during the recovery, so that the save also has links to replay."""
    state = stored_state(instance=5, founders=(), snapshot=Snapshot(charter=CLUSTER_CONFIG))
    server = ManualReplica(compose(strategy_names(master=master)), state=state)
    server.start()
    with closing(open_storage(tmp_path)) as storage:
        storage.save(Save(state=state))

        for outbox in (
            server.receive(
                Accept(proposal_id=FIRST_PROPOSAL_OF_B, value=link_with_updates(write_update("x")))
            ),
            recover(server),
        ):
            assert outbox.save is not None
            storage.save(outbox.save)

    with closing(open_storage(tmp_path)) as storage:
        loaded = storage.load()
    assert loaded == server.replica.saved
    assert loaded is not None
    # The new chain numbers its links from the wall clock, so that they exceed the old chain's.
    assert (loaded.snapshot.value, loaded.instance > NOW_MICROSECONDS) == ("x", True)


def test_state_that_an_earlier_version_saved_badly_can_be_recovered_again() -> None:
    """The state has the new link 0 but the old members, and it is the only copy of the data."""
    # `succeeds` names the replaced chain. `votes_from` is the first link that A may vote on.
    founding = replace(
        LINK_0_WITHOUT_SETTINGS, chain_id="chain-2", founders=(("A", "new"),), succeeds="chain-1"
    )
    snapshot = Snapshot(value="x", charter=CLUSTER_CONFIG)
    state = stored_state(
        birth="new", founding=founding, instance=6, votes_from=5, snapshot=snapshot
    )
    server = ManualReplica(compose(strategy_names(master=False)), state=state)

    started = server.start()
    recover(server)

    assert started.halt is None
    assert "run 'multipaxos recover' again" in (started.warning or "")
    assert server.replica.may_propose()
    assert server.replica.snapshot.value == "x"
