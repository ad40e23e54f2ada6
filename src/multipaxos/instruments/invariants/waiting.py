"""
I15 to I17: what waiters and subscribers are told, compared with the chosen links.

It knows nothing of servers, so it judges clients behind a proxy too. It needs each element and
each message to be unique, and each element to begin with ``e:``.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Any

from multipaxos.chain.links import RequestID, updates_in
from multipaxos.instruments.invariants.applied import Applied
from multipaxos.instruments.invariants.linearizability import Operation
from multipaxos.instruments.invariants.names import LINEARIZABLE, NO_GAP, ONE_TAKER
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.machines.pipelines import NAMES, commands_of, is_effects
from multipaxos.machines.state_machine import Command, Failure

PADDING = "." * 20_000
"""Ends an element that is too long for an ordinary session to keep."""

_KEYS_OF = {
    "LPOP": slice(1, 2),
    "BLPOP": slice(1, -1),
    "BRPOP": slice(1, -1),
    "BZPOPMIN": slice(1, -1),
    "BLMOVE": slice(1, 2),
    "BLMPOP": slice(3, 4),
    "BZMPOP": slice(3, 4),
}
"""The pops that it knows, and where their keys are."""
_PUSHES = ("LPUSH", "RPUSH", "ZADD")


@dataclass(slots=True, kw_only=True)
class _Call:
    """An open call. A pop has *keys*, which *were_empty* at some moment since it began."""

    command: Command
    keys: tuple[str, ...]
    were_empty: bool


@dataclass(slots=True, kw_only=True)
class _Subscription:
    """
    Its client must get the messages that match *pattern*, from number *next* on.

    Until it *has_begun*, it may get older ones, from a server that lags.
    """

    pattern: str
    next: int
    has_begun: bool = False


class WaitingCheck:
    """
    Follows the chain in *applied*, and what clients see.

    State: the next link to read; the elements at each key; those that were moved; the pop that took
    each other one; the client that was given each; all messages, in the chain's order; and each
    client's open call and subscription. The *history* holds calls that are judged only at the end.
    """

    def __init__(self, applied: Applied) -> None:
        """Begin before link 0."""
        self._applied, self._link = applied, 0
        self.history: list[Operation] = []
        self._elements: dict[str, dict[str, None]] = {}
        self._popped: dict[str, RequestID] = {}
        self._moved: set[str] = set()
        self._takers: dict[str, str] = {}
        self._messages: list[tuple[str, str]] = []
        self._calls: dict[str, _Call] = {}
        self._subscriptions: dict[str, _Subscription] = {}

    # -- what clients see --------------------------------------------------------------------------

    def called(self, client: str, command: Command) -> None:
        """Note that *client* has sent *command*."""
        self._follow_chain()
        keys = command[_KEYS_OF.get(command[0], slice(0))]
        self._calls[client] = _Call(command=command, keys=keys, were_empty=self._are_empty(keys))

    def replied(self, client: str, reply: Any) -> None:
        """I11, I15: check the *reply* to *client*, which may have left."""
        self._follow_chain()
        for element in elements_in(reply):
            self._give(element, client)
        call = self._calls.pop(client, None)
        if call is None or isinstance(reply, Exception):
            return
        if call.command[0].endswith("SUBSCRIBE"):
            pattern = call.command[1]
            self._subscriptions[client] = _Subscription(pattern=pattern, next=len(self._messages))
        elif reply is None and not call.were_empty:
            told = f"{client} gets nil for {' '.join(call.command)}"
            raise InvariantViolation(LINEARIZABLE, None, f"{told}, but there always was an element")

    def heard(self, client: str, channel: str, text: str) -> None:
        """I16: check a message to *client*."""
        self._follow_chain()
        subscription, message = self._subscriptions.get(client), (channel, text)
        if subscription is None:
            return  # It has left.
        if not subscription.has_begun and message in self._messages[: subscription.next]:
            subscription.next = self._messages.index(message)
        due = self._next_for(subscription)
        if due is None or self._messages[due] != message:
            instead = "none is due" if due is None else f"{self._messages[due][1]} is due"
            raise InvariantViolation(NO_GAP, None, f"{client} gets the message {text}; {instead}")
        subscription.next, subscription.has_begun = due + 1, True

    def disconnected(self, client: str) -> None:
        """Note that *client* waits for nothing any more, and knows that."""
        self._calls.pop(client, None)
        self._subscriptions.pop(client, None)

    # -- what is wrong if it lasts -----------------------------------------------------------------

    @property
    def waiters(self) -> int:
        """How many clients wait for an element."""
        return sum(bool(call.keys) for call in self._calls.values())

    def silent_wait(self) -> str | None:
        """I17: describe a client that has not been told what is due; None if there is none."""
        self._follow_chain()
        for client, call in self._calls.items():
            command = call.command
            timeout = command[1] if command[0].endswith("MPOP") else command[-1]
            if not (call.keys and timeout == "0" and self._are_empty(call.keys)):
                return f"{client} has no reply to {' '.join(commands_of(command)[0]):.200}"
        for client, subscription in self._subscriptions.items():
            if (due := self._next_for(subscription)) is not None:
                return f"{client} is still subscribed, but lacks {self._messages[due][1]}"
        return None

    def lost_element(self, may_lose: Callable[[RequestID], bool]) -> str | None:
        """I15: describe an element that was popped for nobody, unless its pop *may_lose* it."""
        self._follow_chain()
        for element, pop in self._popped.items():
            if element not in self._takers and not may_lose(pop):
                return f"{pop} has popped {element}, which no client got and nobody put back"
        return None

    # -- internals ---------------------------------------------------------------------------------

    def _give(self, element: str, client: str) -> None:
        if element in self._takers:
            wrong = f"{self._takers[element]} has got it already"
        elif element not in self._popped and element not in self._moved:
            wrong = "no link has popped it"
        else:
            self._takers[element] = client
            return
        raise InvariantViolation(ONE_TAKER, None, f"{client} gets {element}, but {wrong}")

    def _are_empty(self, keys: tuple[str, ...]) -> bool:
        return not any(map(self._elements.get, keys))

    def _next_for(self, subscription: _Subscription) -> int | None:
        for number in range(subscription.next, len(self._messages)):
            if fnmatchcase(self._messages[number][0], subscription.pattern):
                return number
        return None

    def _follow_chain(self) -> None:
        model = self._applied.model
        for link in range(self._link, model.length):
            # The first copy of a request in its link is the one that was applied.
            firsts: dict[RequestID, Command] = {}
            for update in updates_in(self._applied.votes.chosen[link].value):
                firsts.setdefault(update.request_id, update.command)
            for request_id, request in firsts.items():
                done = model.done.get(request_id)
                if done is not None and done.link == link and not is_effects(request):
                    results: Any = done.result if request[0] in NAMES else (done.result,)
                    if isinstance(results, tuple):
                        for command, result in zip(commands_of(request), results, strict=True):
                            self._apply(link, request_id, command, result)
        self._link = model.length

    def _apply(self, link: int, request_id: RequestID, command: Command, result: Any) -> None:
        if isinstance(result, Failure):
            return
        if command[0] == "PUBLISH":
            self._messages.append((command[1], command[2]))
        elif command[0] in _PUSHES:
            for element in elements_in(command):
                self._push(link, command[1], element)
        for element in elements_in(result):
            for elements in self._elements.values():
                elements.pop(element, None)
            if command[0] == "BLMOVE":
                self._moved.add(element)  # It is safe in the destination.
            else:
                self._popped[element] = request_id
        for call in self._calls.values():
            call.were_empty = call.were_empty or self._are_empty(call.keys)

    def _push(self, link: int, key: str, element: str) -> None:
        elements = self._elements.setdefault(key, {})
        if element in self._takers or element in elements:
            owner = self._takers.get(element, key)
            raise InvariantViolation(ONE_TAKER, link, f"{element} is pushed, but {owner} has it")
        elements[element] = None
        self._popped.pop(element, None)


def elements_in(value: object) -> Iterator[str]:
    """Yield the elements in a command or a reply, without their padding."""
    if isinstance(value, list | tuple):
        for part in value:
            yield from elements_in(part)
    elif isinstance(value, str) and value.startswith("e:"):
        yield value.removesuffix(PADDING)
