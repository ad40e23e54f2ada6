"""Checks the traces' headers: which state machine and which strategies the servers ran."""

from collections.abc import Iterator, Sequence

from multipaxos.instruments.invariants.conformance.source import BadTracesError, Source, lines_of
from multipaxos.machines import MACHINES
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import StateMachine
from multipaxos.machines.units import Pipelined


def machine_of(sources: Sequence[Source], given: StateMachine | None) -> StateMachine:
    """
    Return the state machine of the traces, which must match the *given* one, if any.

    A name in a trace never causes an import. Raises BadTracesError.
    """
    kind = next(_kinds(sources), None)
    if given is not None:
        if kind not in (None, given.kind):
            raise BadTracesError(f"These are traces of the state machine {kind}, not {given.kind}.")
        return given
    if kind is None:
        return Pipelined(Register())
    if kind not in MACHINES:
        raise BadTracesError(
            f"These are traces of a state machine of the kind {kind!r}, which is not built in: "
            "name its class with --state-machine package.module:Class."
        )
    return Pipelined(MACHINES[kind]())


def _kinds(sources: Sequence[Source]) -> Iterator[str]:
    """Yield the kinds that headers name, then those that a chain's first link does."""
    for source in sources:
        if isinstance(source.about.get("state"), str):
            yield source.about["state"]
    for line in lines_of(sources, "saved"):
        for one in line.event.fields["decided"]:
            if one["link"]["type"] == "Founding":
                yield one["link"]["machine_kind"]


def check_stack(
    sources: Sequence[Source], *, extra: Sequence[str] = (), without: Sequence[str] = ()
) -> None:
    """Raise BadTracesError unless all had the *extra* strategies, and none of the others."""
    for source in sources:
        had = source.about.get("strategies")
        if not isinstance(had, list) and (extra or without):
            raise BadTracesError(f"{source.path} does not say which strategies its servers had.")
        for name in extra:
            if name not in had:
                raise BadTracesError(f"{source.path} is of servers without the strategy {name}.")
        for name in without:
            if name in had:
                raise BadTracesError(f"{source.path} is of servers with the strategy {name}.")
