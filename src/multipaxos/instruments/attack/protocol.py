"""
The JSON-lines protocol between a node under test and ``multipaxos attack``.

The envelope, ``init`` and the error codes are Maelstrom's. Control messages, which a node addresses
to ``attack``, are our extension.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, Any, TypeAlias

import msgspec
from msgspec import Meta, Struct

from multipaxos.trace import printable

HARNESS_NAME = "attack"
"""The sender of timers, and the receiver of control messages."""

NOT_SUPPORTED = 10
MALFORMED_REQUEST = 12
KEY_DOES_NOT_EXIST = 20
PRECONDITION_FAILED = 22
DEFINITE_ERRORS = frozenset({1, 10, 11, 12, 14, 20, 21, 22, 30})
"""The codes which promise that the request never takes effect."""

COMMANDS = {
    "read": ("GET", "key"),
    "write": ("SET", "key", "value"),
    "cas": ("CAS", "key", "from", "to"),
}
"""For each request of Maelstrom's lin-kv workload: our equivalent command, and its fields."""

# The rules that a Violation can name.
AGREEMENT = "Agreement"
VALIDITY = "Validity"
PROGRESS = "Progress"
SPEED = "Speed"
LINEARIZABILITY = "Linearizability"
DETERMINISM = "The run does not repeat"
PROTOCOL = "Protocol"
DIED = "The program died"
STUCK = "The program is stuck"
TIME_LIMIT = "Time limit"

DISPLAY_LENGTH_MAX = 200

Body: TypeAlias = dict[str, Any]


@dataclass(eq=False)
class Violation(Exception):  # noqa: N818 - the name already denotes an error
    """
    A program broke a *rule*; the *explanation* says how.

    *log* holds its last lines of standard error, if they may help. The report omits the events
    before the time *since*, and those after the non-linearizable *reply*. If progress stopped,
    *request* is the one that was not served.
    """

    rule: str
    explanation: str
    log: Sequence[str] = ()
    since: float = 0.0
    reply: Body | None = None
    request: "Message | None" = None

    def __post_init__(self) -> None:
        super().__init__(f"{self.rule}: {self.explanation}")


class Message(Struct, frozen=True):
    """One line of a node's input or output."""

    src: str
    dest: str
    body: Body

    @property
    def kind(self) -> str:
        """The body's type. Messages between nodes need not have one."""
        return str(self.body.get("type", "message"))


class Save(Struct, tag="save"):
    """Put *value* on the disk under *key*, before anything that the node prints later."""

    key: str
    value: Any


class SetTimer(Struct, tag="set_timer"):
    """Send the timer *name* in *seconds* or later. This replaces a timer of the same name."""

    name: str
    seconds: Annotated[float, Meta(ge=0, le=1e9)]


class CancelTimer(Struct, tag="cancel_timer"):
    """Forget the timer *name*, if it is set."""

    name: str


class Decided(Struct, tag="decided"):
    """The node has learned that *slot* holds *value*; None is a no-op."""

    slot: Annotated[int, Meta(ge=1)]
    value: Any


class Show(Struct, tag="show"):
    """Show the fields of *state* in the run's diagram, until the node sends new values."""

    state: Body


class Done(Struct, tag="done"):
    """The node has finished its event."""


ControlMessage: TypeAlias = Save | SetTimer | CancelTimer | Decided | Show | Done

REQUIREMENTS = {
    "save": "the key must be a string, and there must be a value",
    "set_timer": "a timer needs a name that is a string, and a number of seconds from 0 to 1e9",
    "cancel_timer": "the name of a timer must be a string",
    "decided": "slots count from 1, in whole numbers, and there must be a value",
    "show": "the state must consist of named fields",
}
"""What each control message needs. A student knows these messages as methods of the starter."""

decode = msgspec.json.Decoder(Message).decode


def parse_control_message(message: Message) -> ControlMessage:
    """Return the control message in the body of *message*. Raises ValueError."""
    try:
        control_message: ControlMessage = msgspec.convert(message.body, ControlMessage)
    except msgspec.ValidationError as error:
        requirement = REQUIREMENTS.get(message.kind, "attack does not know this type")
        raise ValueError(requirement) from error
    return control_message


def to_redis_command(request: Body) -> tuple[str, ...]:
    """Translate a lin-kv *request* into a command of our key-value state machine."""
    name, *fields = COMMANDS[request["type"]]
    return (name, *(canonical_json(request[field]) for field in fields))


def canonical_json(value: object) -> str:
    """Return *value* as JSON that is the same for equal values."""
    return msgspec.json.encode(value, order="sorted").decode()


def format_json(value: object) -> str:
    """Return *value* as JSON for an error message: short, and safe for a terminal."""
    return printable(msgspec.json.encode(value).decode(), length_max=DISPLAY_LENGTH_MAX)


def describe_output(message: Message) -> str:
    """Say what a node did by printing *message*, such as ``called save with {...}``."""
    if message.dest != HARNESS_NAME:
        return f"sent {format_json(message.body)} to {format_json(message.dest)}"
    arguments = {name: value for name, value in message.body.items() if name != "type"}
    kind = printable(message.kind, length_max=DISPLAY_LENGTH_MAX)
    return f"called {kind} with {format_json(arguments)}"
