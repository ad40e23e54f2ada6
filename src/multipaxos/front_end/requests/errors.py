"""The error replies for requests that were not carried out, or may not have been."""

from multipaxos.chain.links import Refused, Unknown
from multipaxos.front_end.commands import resp
from multipaxos.front_end.requests.interface import UNAVAILABLE_REASONS


def failure_reply(outcome: Refused | Unknown, *, with_code: bool = False) -> resp.Reply:
    """
    Return the error for a request that was refused, or whose outcome is unknown.

    *with_code* adds a machine-readable reason, as in ``REFUSED:BUSY``.
    """
    code = ""
    if with_code and outcome.code:
        code = f":{outcome.code}"
    if isinstance(outcome, Unknown):
        return resp.error(f"UNKNOWN{code} {outcome.reason}")
    if outcome.reason in UNAVAILABLE_REASONS:
        return resp.error(f"CLUSTERDOWN not done: {outcome.reason}")
    return resp.error(f"REFUSED{code} {outcome.reason.removeprefix('REFUSED ')}")
