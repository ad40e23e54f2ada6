"""
The constants of the replicated state that a simulation has lowered, such as the size of a page.

They change the state and the results of commands. So the trace's header lists them, and the
checker applies the chosen links with the same values.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress

from multipaxos.instruments.invariants.conformance.trace_files import BadTracesError, ParsedTrace
from multipaxos.instruments.invariants.patching import resolve_path

HEADER_KEY = "constants"
PACKAGES = ("machines.", "chain.")
"""The packages whose constants can affect the replicated state."""


def constants_for_header(lowered: Mapping[str, float]) -> dict[str, object]:
    """Return what a trace's header says about the *lowered* constants, which are given by path."""
    constants = {path: value for path, value in lowered.items() if path.startswith(PACKAGES)}
    return {HEADER_KEY: constants} if constants else {}


def traced_constants(traces: Sequence[ParsedTrace]) -> dict[str, int]:
    """Return the constants that the headers of *traces* list. Raises BadTracesError."""
    constants: dict[str, int] = {}
    for trace in traces:
        listed = trace.metadata.get(HEADER_KEY, {})
        if not (isinstance(listed, Mapping) and all(map(_is_valid, listed, listed.values()))):
            raise BadTracesError(f"{trace.path}: its header has invalid constants: {listed!r}.")
        constants.update(listed)
    return constants


def _is_valid(path: str, value: object) -> bool:
    if path.startswith(PACKAGES) and type(value) is int and value > 0:
        with suppress(ImportError, AttributeError):
            return type(resolve_path(path)) is int
    return False
