"""The pytest plugin. Every run of pytest loads it, so it imports the server only on first use."""

from collections.abc import Iterator

import pytest

import multipaxos


@pytest.fixture
def multipaxos_store() -> Iterator["multipaxos.Value"]:
    """Give the test a client of an empty multipaxos server of its own."""
    from multipaxos.testing import temporary_store  # noqa: PLC0415 - see above

    with temporary_store() as store:
        yield store
