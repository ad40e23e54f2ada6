"""Links and messages of a trace, in the word or two that a picture has room for."""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from multipaxos.trace.words.values import describe_change

VALUES = ("x", "z", "y", "w")
NAMED_CLIENT = "order"
"""The client whose request ids are drawn."""


def word_of(link: Any) -> str:
    """Return what the plain *link* decides."""
    match link:
        case {"type": "Updates", "updates": [*updates]}:
            return ", ".join(word_of_order(one["command"], one["request_id"]) for one in updates)
        case {"type": "NewMaster", "uid": uid}:
            return f"{uid} is master"
        case _:
            return "nothing"


def word_of_order(command: Sequence[str], request: str) -> str:
    """
    Return what a customer wants with *command*: in the story, that is its last word.

    If the chapter has named the *request*, its number follows: ``w#17``.
    """
    word = describe_change(command) or ("read" if len(command) == 1 else command[-1])
    word = re.sub(" is a member.*", " joins", word)
    client, _, number = request.partition("/")
    return f"{word}#{number}" if client == NAMED_CLIENT else word


def words_of_message(message: Mapping[str, Any]) -> dict[str, Any]:
    """Return what the plain *message* says."""
    said: dict[str, Any] = {"kind": message["type"]}
    if "proposal_id" in message:
        said["number"] = message["proposal_id"]
    if message["type"] == "Promise" and message["accepted_value"] is not None:
        said["had"] = [message["accepted_id"], word_of(message["accepted_value"])]
    if message["type"] == "Nack":
        said["promised"] = message["promised_id"]
    if message.get("value") is not None:
        said["value"] = word_of(message["value"])
    return said
