"""Limits the damage of a bug: if serving a request raises an exception, only that request fails."""

from multipaxos.machines import internal_errors
from multipaxos.machines.state_machine import Failure
from multipaxos.system.memory import is_out_of_memory


def report_unexpected_error(error: Exception) -> Failure:
    """
    Log an unexpected *error*, and return the failure that the client gets for it.

    An error that means "out of memory" is raised again, whatever its type, because it must stop the
    process.
    """
    if is_out_of_memory(error):
        raise error
    return internal_errors.report_bug(error)
