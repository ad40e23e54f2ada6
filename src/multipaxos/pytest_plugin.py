"""An alias of the pytest plugin ``pytest_multipaxos``, for projects that load it with ``-p``."""

from pytest_multipaxos import multipaxos_store as multipaxos_store  # noqa: PLC0414 - an export
