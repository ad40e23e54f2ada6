"""Compares command results, allowing for the size limits on what a client session caches."""

from multipaxos.machines.requests import PIPELINED_CHARACTERS_MAX, RESULT_CHARACTERS_MAX
from multipaxos.machines.state_machine import Failure, Result
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE


def results_equal(first: object, second: object) -> bool:
    """Return whether two results are equal; unlike Python, distinguish True from 1."""
    return first == second and isinstance(first, bool) is isinstance(second, bool)


def cached_result(result: Result) -> Result:
    """Return what a session caches for retries: *result*, or an error if it is too large."""
    return result if _character_count(result) <= RESULT_CHARACTERS_MAX else RESULT_TOO_LARGE


def may_be_cached_as(result: Result, cached: object) -> bool:
    """Return whether *cached* is valid for *result*. A large pipeline keeps its small items."""
    if results_equal(cached, cached_result(result)):
        return True
    if not isinstance(result, tuple) or cached_result(result) != RESULT_TOO_LARGE:
        return False
    return cached == tuple(map(_cached_pipeline_item, result))


def _cached_pipeline_item(item: Result) -> Result:
    return item if _character_count(item) <= PIPELINED_CHARACTERS_MAX else RESULT_TOO_LARGE


def _character_count(result: Result) -> int:
    match result:
        case str(text) | Failure(text=text):
            return len(text)
        case tuple():
            return len(result) + sum(map(_character_count, result))
        case _:
            return 0
