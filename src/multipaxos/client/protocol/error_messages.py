"""
Classifies the server replies that differ only in their wording, so that other code can use types.

These messages cannot change: older releases send or expect them, or they come from Redis, or they
are results of the state machine, which must replay unchanged.
"""

import re
from collections.abc import Mapping
from enum import Enum
from typing import Any

from multipaxos.chain.outcomes import Code
from multipaxos.machines.charter import CONCURRENT_CHANGE_ERROR
from multipaxos.machines.state_machine import NEEDS_BUILT_IN

# -- what older servers send instead of a code or a field ------------------------------------------

_LEGACY_ERROR_PATTERNS = {
    # REFUSED: the request had no effect. UNKNOWN: it may have had one.
    # Up to release 0.4:
    "REFUSED busy": Code.BUSY,
    r"REFUSED \S+ is not a member of the cluster: ask ": Code.NOT_MEMBER,
    "UNKNOWN it waited so long .* not proposed": Code.NOT_PROPOSED,
    "UNKNOWN it waited so long": Code.FORGOTTEN,  # Too old to be deduplicated.
    "UNKNOWN a later request of this client": Code.SUPERSEDED,
    # Up to release 0.8:
    "REFUSED it asks the other members first": Code.BUSY,
    "REFUSED this server's memory has no room for a larger state": Code.NO_MEMORY,
}


def legacy_error_code(error: str) -> Code | None:
    """Return the code that a current server would send with this *error*."""
    for pattern, code in _LEGACY_ERROR_PATTERNS.items():
        if re.match(pattern, error):
            return code
    return None


def with_phase_fields(status: Mapping[str, Any]) -> Mapping[str, Any]:
    """
    Add the fields to *status* that servers up to release 0.8 report only in the string ``phase``.

    ``waits_for`` lists the peers that a server without saved state is waiting for. ``sits_out`` is
    true while a server is not yet allowed to vote.
    """
    phase = str(status.get("phase"))
    _, _, awaited = phase.partition("no memory: waiting for ")
    awaited_uids = []
    if awaited not in ("", "nobody", "the others"):
        awaited_uids = awaited.split(", ")
    return {
        "waits_for": awaited_uids,
        "sits_out": phase.startswith("sitting out"),
        **status,
    }


# -- what all servers send -------------------------------------------------------------------------


class ErrorKind(Enum):
    """The errors whose only code is ``ERR``, by their first words."""

    # As in Redis:
    UNKNOWN_COMMAND = "unknown command"
    UNKNOWN_SUBCOMMAND = "unknown subcommand"
    ARGUMENT_COUNT = "wrong number of arguments"
    SYNTAX = "syntax error"
    TOO_LONG = "Protocol error: invalid bulk length"
    TOO_MANY_CLIENTS = "max number of clients"
    # A result of the state machine: the members or settings changed since the caller read them.
    CONFLICT = CONCURRENT_CHANGE_ERROR.removeprefix("ERR ").partition("{")[0]
    # Sent before the client can request error codes.
    TLS_ONLY = "this server takes clients with TLS only"


def classify_error(error: object) -> ErrorKind | None:
    """Return the kind of *error*: an error reply, its text, or the exception made from it."""
    text = str(error).removeprefix("ERR ")
    return next((kind for kind in ErrorKind if text.startswith(kind.value)), None)


def needs_built_in_machine(error: Exception) -> bool:
    """Return whether a command is unknown only because the cluster runs a user's state machine."""
    return classify_error(error) is ErrorKind.UNKNOWN_COMMAND and NEEDS_BUILT_IN in str(error)


def strip_quoted_arguments(error: Exception) -> str:
    """Return the text of *error* without the arguments that Redis quotes for an unknown command."""
    return str(error).partition(", with args beginning with")[0]


def parse_noperm_user(error: Exception) -> str | None:
    """Return the user that a ``NOPERM`` error names, as in Redis; None for any other error."""
    match = re.match(r"NOPERM user (\S+)", str(error))
    return match[1] if match else None
