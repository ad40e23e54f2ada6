"""What a client and a server of the store say to each other."""

from dataclasses import dataclass
from typing import Literal

from replicated_value import VALUE_LENGTH_MAX, Request


@dataclass(frozen=True)
class Command(Request):
    """Client to server: read or change one key."""

    verb: Literal["get", "set", "add", "delete"]
    key: str
    value: str = ""
    request_id: str = ""  # Such as "ann/1". Step 1 ignores it.

    def __post_init__(self) -> None:
        if len(self.key + self.value + self.request_id) > VALUE_LENGTH_MAX:
            raise ValueError(f"a command may have at most {VALUE_LENGTH_MAX} characters")


@dataclass(frozen=True)
class Answer:
    """Server to client: the result of your command, or why there is none."""

    text: str
    status: Literal["ok", "refused", "unknown"] = "ok"  # If unknown, it may have taken effect.
