"""Errors of the benchmark."""

from collections.abc import Iterator
from contextlib import contextmanager

from multipaxos.cli.entry import FailedError
from multipaxos.instruments.bench.admin_client import AdminError
from multipaxos.instruments.bench.child_process import LoadFailedError
from multipaxos.instruments.bench.metrics import CountsError


class BenchFailedError(FailedError):
    """The benchmark could not finish: an error message, and exit code 1."""


@contextmanager
def reporting_failures() -> Iterator[None]:
    """Turn errors between the benchmark and the servers into messages."""
    try:
        yield
    except (AdminError, CountsError, LoadFailedError) as error:
        text = str(error)
        raise BenchFailedError(f"{text[:1].upper()}{text[1:]}.") from error
