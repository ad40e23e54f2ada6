"""A server raises its open-file limit to fit its clients, or else accepts fewer connections."""

from resource import RLIM_INFINITY

import pytest

from multipaxos.front_end.port.file_limit import RESERVED_FILES, allowed_connections

KERNEL_FILES_MAX = 3000


class FakeRlimits:
    """Fake limits that cannot be raised above KERNEL_FILES_MAX, whatever the hard limit."""

    def __init__(self, soft: int, hard: int, monkeypatch: pytest.MonkeyPatch) -> None:
        self.limits = (soft, hard)
        monkeypatch.setattr("resource.getrlimit", self.getrlimit)
        monkeypatch.setattr("resource.setrlimit", self.setrlimit)

    def getrlimit(self, resource: int) -> tuple[int, int]:
        del resource
        return self.limits

    def setrlimit(self, resource: int, limits: tuple[int, int]) -> None:
        del resource
        if limits[0] > KERNEL_FILES_MAX:
            raise ValueError("not allowed to raise maximum limit")
        self.limits = limits


@pytest.mark.parametrize(
    "soft, hard, connections, after",
    [
        (4096, 4096, 1000, 4096),
        (RLIM_INFINITY, RLIM_INFINITY, 1000, RLIM_INFINITY),
        (1024, 4096, 1000, 1000 + RESERVED_FILES),
        (1024, RLIM_INFINITY, 1000, 1000 + RESERVED_FILES),
        (1024, 1024, 1024 - RESERVED_FILES, 1024),
        (256, 1024, 1024 - RESERVED_FILES, 1024),
        (64, 64, 1, 64),
    ],
)
def test_the_file_limit_is_raised_as_far_as_allowed(
    soft: int, hard: int, connections: int, after: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    system = FakeRlimits(soft, hard, monkeypatch)

    assert allowed_connections(1000) == connections
    assert system.limits == (after, hard)


def test_a_refused_increase_lowers_the_connection_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Some systems have an undisclosed limit below the hard one."""
    system = FakeRlimits(1024, RLIM_INFINITY, monkeypatch)

    assert allowed_connections(5000) == 1024 - RESERVED_FILES
    assert system.limits == (1024, RLIM_INFINITY)
