"""The rules of a term that whole keepers rarely put to the test."""

import asyncio
import io

import pytest
from tests.valkey.world import HOP_SECONDS, KEYS, Host, Route, World

from multipaxos.valkey.errors import FencedError, FullError
from multipaxos.valkey.records import CHUNK_BYTES, SILENCE_SECONDS, Primary
from multipaxos.valkey.replication import RdbFile
from multipaxos.valkey.stored_log import StoredLog
from multipaxos.valkey.term import Term

PRIMARY = Primary(host="host", port=1)


def begin(world: World, primary: Primary | None = PRIMARY) -> Term:
    """Begin a term after whatever is stored."""
    stored = StoredLog(Route(world).connect, "test", Host)  # type: ignore[arg-type]
    seen = world.head if KEYS.head in world.keys else None
    return world.loop.run_until_complete(Term.begin(stored, seen, primary))


def is_confirmed(world: World, term: Term) -> bool:
    """Tell whether *term* would answer a read."""
    try:
        world.loop.run_until_complete(term.confirm())
    except FencedError:
        return False
    return True


@pytest.mark.parametrize("share, is_trusted", [(0.5, True), (0.9, False)])
def test_the_lease_ends_well_before_a_standby_takes_over(
    world: World, share: float, *, is_trusted: bool
) -> None:
    """Until then the primary asks nobody, and so misses a term that has begun too early."""
    term = begin(world)
    term.uses_lease = True
    world.loop.run_until_complete(term.announce())
    begin(world)

    world.run(share * SILENCE_SECONDS)

    assert is_confirmed(world, term) == is_trusted


@pytest.mark.parametrize("has_resigned", [False, True])
def test_there_is_no_lease_unless_asked_for_and_none_after_resigning(
    world: World, *, has_resigned: bool
) -> None:
    """A standby follows a primary that has resigned at once."""
    term = begin(world)
    world.loop.run_until_complete(term.announce())
    if has_resigned:
        term.uses_lease = True
        world.loop.run_until_complete(term.resign())

    begin(world)

    assert not is_confirmed(world, term)


def test_a_write_of_its_own_term_does_not_fence_a_read(world: World) -> None:
    """The read finds a newer head than it knew at its start."""
    term = begin(world)

    async def overlap() -> None:
        writing = asyncio.create_task(term.announce())
        await asyncio.sleep(HOP_SECONDS / 2)
        await term.confirm()
        await writing

    world.loop.run_until_complete(overlap())


def test_each_write_is_counted_across_terms(world: World) -> None:
    """A lower count shows that the cluster was restored."""
    counts = []

    for _ in range(2):
        term = begin(world)
        counts.append(world.head.writes)
        for _ in range(2):
            world.loop.run_until_complete(term.announce())
            counts.append(world.head.writes)

    assert counts == [1, 2, 3, 4, 5, 6]


@pytest.mark.parametrize("primary", [PRIMARY, None])
def test_only_a_primary_removes_the_note_of_an_erasure(
    world: World, primary: Primary | None
) -> None:
    """An import may still fail after its term has begun."""
    world.keys[KEYS.erased] = b"note"

    begin(world, primary)

    assert (KEYS.erased in world.keys) == (primary is None)


def test_an_import_that_does_not_fit_leaves_no_parts(world: World) -> None:
    """They would fill the quota."""
    term, size = begin(world, None), 64 * CHUNK_BYTES + 2**21
    world.quota_mib = 1

    with pytest.raises(FullError):
        world.loop.run_until_complete(term.replace_all(RdbFile(io.BytesIO(bytes(size)), size)))

    assert KEYS.part(0) not in world.keys
    assert not world.head.parts.incomplete
