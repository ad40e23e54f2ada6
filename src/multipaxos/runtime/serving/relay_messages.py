"""Sends a proxy the Pub/Sub messages that the proxy's clients have subscribed to."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from multipaxos.chain.links import Chosen, Outcome, Refused
from multipaxos.front_end.commands.actions import NameKind
from multipaxos.front_end.commands.relayed import GAP, Audiences, Listen
from multipaxos.front_end.commands.subscriptions import NAME_CHARACTERS_MAX
from multipaxos.front_end.intake import Intake
from multipaxos.front_end.port.channels import PATTERN, SUBSCRIPTION_BYTES, excess_of
from multipaxos.front_end.port.context import CONNECTIONS_MAX
from multipaxos.front_end.port.delivery import KIND_OF
from multipaxos.loop.reactor import Timeout
from multipaxos.machines.commands.publishing import messages_in
from multipaxos.machines.declaring.syntax import KEY_CHARACTERS_MAX
from multipaxos.machines.keyspace.steps import Steps
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.serving.back_end import ServerBackEnd

WAIT_SECONDS = 0.5
"""
The longest time that a proxy's request for messages waits. It is then answered without messages,
which still tells the proxy how far the replicated log has advanced.
"""


@dataclass(eq=False, slots=True)
class _StandIn:
    """A placeholder that is counted as a subscriber for a proxy's client, but gets no messages."""

    intake: Intake
    is_listening = False

    def may_read(self, channel: str) -> bool:
        return channel.startswith(self.intake.caller.login.rights.read)

    def hear(self, *_: object) -> None:
        pass


class RelayedMessages:
    """
    Handles the Pub/Sub traffic of one proxy.

    With :class:`Listen`, the proxy asks for newly published messages. With :class:`Audiences`, it
    reports how many of its clients subscribe to each channel and pattern. Both are handled through
    the server's queue of Pub/Sub jobs, so they take effect in the order of their arrival.
    """

    def __init__(
        self, back_end: ServerBackEnd, intake: Intake, answer: Callable[[int, Outcome], None]
    ) -> None:
        """Serve one proxy. *intake* is the input side of its connection; *answer* sends replies."""
        self.held_bytes = 0
        """About how much memory the proxy's subscriptions take."""
        self._port, self._intake, self._answer = back_end.port, intake, answer
        self._log, self._user = back_end.message_log, intake.caller.login.user
        self._stand_ins: list[Any] = [_StandIn(intake)]
        """
        Dummy subscribers, through which the proxy's clients are included in subscriber counts.

        If n of those clients subscribe to a channel or pattern, so do the first n dummies.
        """
        self._counts: dict[tuple[NameKind, str], int] = {}
        """The number of the proxy's subscribers for each channel and pattern."""
        self._refused: dict[tuple[NameKind, str], str] = {}
        """The subscriptions that were refused because they exceed a limit, each with the reason."""
        self._call: Listen | None = None
        """The proxy's unanswered request for new messages, if there is one."""
        self._timeout = Timeout()

    def count(self, notice: Audiences) -> None:
        """
        Queue a job that stores the subscriber counts which the proxy has sent in *notice*.

        For each channel or pattern that it lists, *notice* says how many of the proxy's clients now
        subscribe to it. That number replaces the previous one.

        Raise ValueError if the name of a channel or pattern is too long.
        """
        for kind, name, _ in notice.counts:
            if len(name) > (NAME_CHARACTERS_MAX if kind is PATTERN else KEY_CHARACTERS_MAX):
                raise ValueError("a name is too long")
        self._port.channels.queue.add(self._counting(notice))

    def listen(self, call: Listen) -> None:
        """Answer the proxy's request *call* once there are new messages, or after WAIT_SECONDS."""

        def time_up() -> None:
            call.waits = False
            self._check_soon()

        self._call = call
        self._timeout.set(self._port.clock, WAIT_SECONDS, time_up)
        self._check_soon()

    def stop(self) -> None:
        """End all subscriptions."""

        def forget() -> Steps[None]:
            yield from self._counting(Audiences([(*key, 0) for key in self._counts]))

        self._end_call()
        self._port.channels.queue.add(forget())

    def _counting(self, notice: Audiences) -> Steps[None]:
        channels = self._port.channels
        known = channels.patterns_of[self._user]
        new = {name for kind, name, count in notice.counts if count and kind is PATTERN} - {*known}
        excess = excess_of(known.keys() | new) if new else None
        for place, (kind, name, count) in enumerate(notice.counts):
            yield from (None,) if place else ()
            self._refused.pop((kind, name), None)
            if excess and kind is PATTERN and name in new:
                self._refused[kind, name] = excess
            elif count and self.held_bytes > self._port.budget.bytes_max:
                self._refused[kind, name] = "the server has no memory for more subscriptions"
            else:
                self._set_count(kind, name, min(count, 2 * CONNECTIONS_MAX))

    def _set_count(self, kind: NameKind, name: str, count: int) -> None:
        channels, before = self._port.channels, self._counts.pop((kind, name), 0)
        self._stand_ins += (_StandIn(self._intake) for _ in range(count - len(self._stand_ins)))
        for stand_in in self._stand_ins[before:count]:
            channels.add(stand_in, kind, name, self._user)
        for stand_in in self._stand_ins[count:before]:
            channels.remove(stand_in, kind, name, self._user)
        self.held_bytes += (count - before) * (SUBSCRIPTION_BYTES + len(name))
        if count:
            self._counts[kind, name] = count

    def _check_soon(self) -> None:
        self._log.listeners.pop(self._check_soon, None)
        self._port.channels.queue.add(self._checking(self._call))

    def _checking(self, call: Listen | None) -> Steps[None]:
        """Answer *call* if there are messages or an error for it, or if its waiting time is up."""
        # Pause first. The Paxos code may be in the middle of an event, and the log of published
        # messages is not up to date until that event has been handled.
        yield
        if call is None or call is not self._call:
            return
        outcome: Outcome = GAP
        if self._refused:
            outcome = Refused(reason=next(iter(self._refused.values())))
        elif call.after is None or call.after >= self._log.complete_after:
            call.after, requests = self._log.after(call.after)
            self._log.listeners[self._check_soon] = None
            found = yield from self._wanted(requests)
            if call is not self._call or (call.waits and not found):
                return
            outcome = Chosen(link=call.after, result=tuple(found))
        self._end_call()
        self._answer(call.number, outcome)

    def _wanted(self, requests: list[Command]) -> Steps[list[Command]]:
        """Return the messages that *requests* published and that the proxy's subscribers want."""
        found, is_wanted, first = [], dict[Command, bool](), self._stand_ins[0]
        for message in messages_in(self._port.rules.machine, requests):
            where = verb, channel = message[:2]
            if where not in is_wanted:
                is_wanted[where] = False
                for some in self._port.channels.covering(KIND_OF[verb], channel):
                    is_wanted[where] |= any(one is first for one, _ in some)
                    yield
            if is_wanted[where]:
                found.append(message)
            yield
        return found

    def _end_call(self) -> None:
        self._call = None
        self._timeout.cancel()
        self._log.listeners.pop(self._check_soon, None)
