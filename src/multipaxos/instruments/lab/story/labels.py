"""Short labels for links and messages in the tutorial's pictures, where clients are customers."""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from multipaxos.trace.descriptions.values import describe_reconfiguration

CUSTOMER_NAMES = ("x", "z", "y", "w")
NAMED_CLIENT = "order"
"""The client whose request ids are drawn."""


def link_label(link: Any) -> str:
    """Return the label of *link*, which is JSON data from a trace."""
    match link:
        case {"type": "Updates", "updates": [*updates]}:  # A batch of client requests.
            return ", ".join(
                command_label(update["command"], update["request_id"]) for update in updates
            )
        case {"type": "NewMaster", "uid": uid}:
            return f"{uid} is master"
        case _:
            return "nothing"


def command_label(command: Sequence[str], request_id: str) -> str:
    """
    Return the label of *command*: for a write, its last argument.

    For a request of NAMED_CLIENT, the sequence number from *request_id* follows: ``w#17``.
    """
    label = describe_reconfiguration(command)
    if not label:
        label = "read" if len(command) == 1 else command[-1]
    label = re.sub(" is a member.*", " joins", label)
    client, _, number = request_id.partition("/")
    return f"{label}#{number}" if client == NAMED_CLIENT else label


def message_labels(message: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields to draw for *message*, which is JSON data from a trace."""
    labels: dict[str, Any] = {"kind": message["type"]}
    if "proposal_id" in message:
        labels["number"] = message["proposal_id"]
    # "had" is the proposal that the acceptor had accepted before it promised.
    if message["type"] == "Promise" and message["accepted_value"] is not None:
        labels["had"] = [message["accepted_id"], link_label(message["accepted_value"])]
    if message["type"] == "Nack":
        labels["promised"] = message["promised_id"]
    if message.get("value") is not None:
        labels["value"] = link_label(message["value"])
    return labels
