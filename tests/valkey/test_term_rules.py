"""Tests the rules of a term directly, because end-to-end tests rarely reach them."""

import asyncio
import io

import pytest
from tests.valkey.simulation import (
    LOG_KEY_NAMES,
    NETWORK_DELAY_SECONDS,
    FakeClusterClient,
    KeeperHost,
    KeeperSimulation,
)

from multipaxos.valkey.errors import ClusterFullError, FencedError
from multipaxos.valkey.replication import RdbFile
from multipaxos.valkey.stored_format import CHUNK_BYTES, FAILOVER_SECONDS, PrimaryEndpoint
from multipaxos.valkey.stored_log import StoredLog
from multipaxos.valkey.term import Term

PRIMARY = PrimaryEndpoint(host="host", port=1)


def begin_term(simulation: KeeperSimulation, primary: PrimaryEndpoint | None = PRIMARY) -> Term:
    """Begin a term that succeeds the stored term, if any. An import has no *primary*."""
    stored_log = StoredLog(FakeClusterClient(simulation).connect, "test", KeeperHost)  # type: ignore[arg-type]
    log_head = simulation.log_head if LOG_KEY_NAMES.head in simulation.keys else None
    return simulation.loop.run_until_complete(Term.begin(stored_log, log_head, primary))


def is_confirmed(simulation: KeeperSimulation, term: Term) -> bool:
    """Return whether *term* would answer a read."""
    try:
        simulation.loop.run_until_complete(term.confirm())
    except FencedError:
        return False
    return True


@pytest.mark.parametrize("fraction, is_lease_valid", [(0.5, True), (0.9, False)])
def test_the_lease_ends_well_before_a_standby_takes_over(
    simulation: KeeperSimulation, fraction: float, *, is_lease_valid: bool
) -> None:
    """Under its lease, the primary does not read the head, so it misses a premature new term."""
    term = begin_term(simulation)
    term.uses_lease = True
    simulation.loop.run_until_complete(term.heartbeat())
    begin_term(simulation)

    simulation.run(fraction * FAILOVER_SECONDS)

    assert is_confirmed(simulation, term) == is_lease_valid


@pytest.mark.parametrize("has_resigned", [False, True])
def test_there_is_no_lease_unless_asked_for_and_none_after_resigning(
    simulation: KeeperSimulation, *, has_resigned: bool
) -> None:
    """A standby takes over immediately when the primary resigns."""
    term = begin_term(simulation)
    simulation.loop.run_until_complete(term.heartbeat())
    if has_resigned:
        term.uses_lease = True
        simulation.loop.run_until_complete(term.resign())

    begin_term(simulation)

    assert not is_confirmed(simulation, term)


def test_a_write_of_its_own_term_does_not_fence_a_read(simulation: KeeperSimulation) -> None:
    term = begin_term(simulation)

    async def overlap() -> None:
        writing = asyncio.create_task(term.heartbeat())
        await asyncio.sleep(NETWORK_DELAY_SECONDS / 2)
        await term.confirm()
        await writing

    simulation.loop.run_until_complete(overlap())


def test_each_write_is_counted_across_terms(simulation: KeeperSimulation) -> None:
    """A lower count shows that the cluster was restored."""
    counts = []

    for _ in range(2):
        term = begin_term(simulation)
        counts.append(simulation.log_head.writes)
        for _ in range(2):
            simulation.loop.run_until_complete(term.heartbeat())
            counts.append(simulation.log_head.writes)

    assert counts == [1, 2, 3, 4, 5, 6]


@pytest.mark.parametrize("primary", [PRIMARY, None])
def test_only_a_primary_removes_the_deletion_notice(
    simulation: KeeperSimulation, primary: PrimaryEndpoint | None
) -> None:
    """An import may still fail after its term has begun."""
    simulation.keys[LOG_KEY_NAMES.deletion_notice] = b"note"

    begin_term(simulation, primary)

    assert (LOG_KEY_NAMES.deletion_notice in simulation.keys) == (primary is None)


def test_an_import_that_does_not_fit_leaves_no_chunks(simulation: KeeperSimulation) -> None:
    term = begin_term(simulation, None)
    size = 64 * CHUNK_BYTES + 2**21
    simulation.quota_mib = 1

    with pytest.raises(ClusterFullError):
        simulation.loop.run_until_complete(term.replace_all(RdbFile(io.BytesIO(bytes(size)), size)))

    assert LOG_KEY_NAMES.snapshot_chunk(0) not in simulation.keys
    assert not simulation.log_head.parts.incomplete
