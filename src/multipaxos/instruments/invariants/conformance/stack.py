"""Checks which strategies the traced servers ran."""

from collections.abc import Sequence
from typing import Any

from multipaxos.instruments.invariants.conformance.source import BadTracesError, Source


def check_stack(
    sources: Sequence[Source], *, extra: Sequence[str] = (), without: Sequence[str] = ()
) -> None:
    """Raise BadTracesError unless all had the *extra* strategies, and none of the others."""
    for source in sources:
        about: Any = source.lines[0].event.fields["about"]
        had = about.get("strategies")
        if not isinstance(had, list) and (extra or without):
            raise BadTracesError(f"{source.path} does not say which strategies its servers had.")
        for name in extra:
            if name not in had:
                raise BadTracesError(f"{source.path} is of servers without the strategy {name}.")
        for name in without:
            if name in had:
                raise BadTracesError(f"{source.path} is of servers with the strategy {name}.")
