"""
Fetches the published messages for a proxy's subscribers, from whichever server is in use.

Messages are ordered by the replicated log, whose entries (*links*) are the same at all servers.
Each answer from a server says up to which link it reaches, and the proxy's next call asks for all
messages after that link.

The proxy starts or ends a subscription only between two answers, and it tells the server of a new
subscription before starting it. So a subscriber gets each message once and in order.

If no server still has all the messages that a subscriber needs, the subscriber is disconnected.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain
from typing import Any, NamedTuple

from multipaxos.chain.links import Chosen, Outcome, Refused, Unknown
from multipaxos.client.servers import Endpoint
from multipaxos.front_end.commands.actions import NameKind, Subscribe
from multipaxos.front_end.commands.relayed import GAP, Audiences, Listen
from multipaxos.front_end.port.channels import PATTERN, Channels
from multipaxos.loop.reactor import Scheduler, Timeout
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import Pipelined
from multipaxos.machines.keyspace.steps import Steps
from multipaxos.proxy.upstream import TICK_SECONDS, ServerCall, Upstream

GAP_SECONDS = 2.0
"""
How many seconds to wait for an unreachable server, in the hope that it still has missing messages.

The wait begins when all reachable servers turn out to have discarded messages that the subscribers
still need.
"""

_MACHINE = Pipelined(Dictionary())
_NO_CHANGE = Subscribe(kind=NameKind.CHANNEL, names=(), ends=False)


class Change(NamedTuple):
    """
    A client's request to subscribe or unsubscribe.

    The request is put off until the server next answers the proxy's call for published messages.
    """

    action: Subscribe
    job: Steps[None]
    """A generator that performs the *action* and replies to the client."""
    refuse: Callable[[Refused | Unknown], None]
    """A function that replies to the client with an error, if the change cannot be made."""


class Feed:
    """Fetches published messages from the servers, and gives them to the proxy's channels."""

    def __init__(self, channels: Channels, upstream: Upstream, clock: Scheduler) -> None:
        """Fetch nothing until somebody subscribes."""
        self._channels, self._clock = channels, clock
        channels.on_change = self._audience_changed
        self.after: int | None = None
        """
        The position in the replicated log up to which all messages have been fetched.

        It is None while there are no subscribers.
        """
        self._upstream = upstream
        self._call: ServerCall | None = None
        """The pending call that asks the server for more messages; None if there is none."""
        self._asked: list[Change] = []
        """The subscription changes that take effect when the server answers ``_call``."""
        self._next: list[Change] = []
        """
        The subscription changes that arrived after ``_call`` was made. They must wait for the
        following call to the server.
        """
        self._coming: Counter[tuple[NameKind, str]] = Counter()
        """For each channel or pattern, the number of subscriptions requested but not yet begun."""
        self._untold: dict[tuple[NameKind, str], None] = {}
        """The channels and patterns whose numbers of subscribers must be sent to the server."""
        self._lacking: dict[Endpoint, float] = {}
        """The servers that no longer have the wanted messages, and when each first said so."""
        self._pause = Timeout()

    def change(self, change: Change) -> None:
        """Queue *change*. It takes effect once the messages published so far are delivered."""
        self._expect(change.action, 1)
        self._next.append(change)
        if not self._asked:
            self._listen()

    @property
    def is_ending_some(self) -> bool:
        """Whether the server still counts a subscriber that has asked to leave."""
        return any(one.action.ends for one in chain(self._asked, self._next))

    def after_changes(self, job: Steps[None]) -> None:
        """
        Run the generator *job* once the pending subscription changes are done.

        Call this only while at least one change is pending.
        """
        (self._next or self._asked).append(
            Change(_NO_CHANGE, job, lambda _: self._channels.queue.add(job))
        )

    def _audience_changed(self, kind: NameKind, name: str) -> None:
        self._untold[kind, name] = None
        self._upstream.flush_soon()

    def tell_all(self) -> None:
        """Mark all numbers of subscribers as unsent, because the proxy has changed servers."""
        present = (
            (kind, name) for kind, names in self._channels.audiences.items() for name in names
        )
        self._untold = dict.fromkeys((*present, *self._coming))

    def notices(self) -> Iterator[Audiences]:
        """Yield the numbers of subscribers that may have changed since they were last sent."""
        counts = [
            (
                kind,
                name,
                len(self._channels.audiences[kind].get(name, ())) + self._coming[kind, name],
            )
            for kind, name in self._untold
        ]
        self._untold.clear()
        if counts:
            yield Audiences(counts)

    def _expect(self, action: Subscribe, more: int) -> None:
        """
        Adjust the count of pending subscriptions for each channel or pattern in *action*.

        *more* is the amount to add, 1 or -1. If *action* unsubscribes, no count changes.
        """
        for key in () if action.ends else [(action.kind, name) for name in action.names]:
            self._coming[key] += more
            self._untold[key] = None
            if not self._coming[key]:
                del self._coming[key]
        self._upstream.flush_soon()

    def _listen(self) -> None:
        if self._call is not None:
            self._upstream.cancel(self._call)
        self._call, self._asked, self._next = None, self._asked + self._next, []
        if self._asked or self._channels:
            make = partial(Listen, after=self.after, waits=not self._asked)
            self._call = self._upstream.add(ServerCall(make, self._answered))
        else:
            self.after = None

    def _answered(self, outcome: Outcome) -> None:
        if isinstance(outcome, Chosen):
            messages: Any = outcome.result
            self.after = outcome.link
            self._lacking.clear()
            self._channels.publish(_MACHINE, messages)
            for change in tuple(self._asked):
                self._channels.queue.add(self._perform(change))
            self._asked = []
        elif outcome == GAP and self._has_other_server():
            self._upstream.shun()
        elif outcome == GAP and self._expects_other_server():
            self._pause.set(self._clock, TICK_SECONDS, self._listen)
            return
        elif self._upstream.why_not:
            self._refuse(outcome, lambda _: True)
        elif outcome == GAP or isinstance(outcome, Unknown):
            self._begin_anew(outcome.reason)
        elif not self._refuse(outcome, lambda one: one.kind is PATTERN and not one.ends):
            self._refuse(outcome, lambda _: True)
            self._begin_anew(outcome.reason)
        self._listen()

    def _perform(self, change: Change) -> Steps[None]:
        yield from change.job
        self._expect(change.action, -1)

    def _refuse(self, outcome: Refused | Unknown, is_meant: Callable[[Subscribe], bool]) -> bool:
        """Refuse the waiting changes that *is_meant* selects; tell whether there were any."""
        waiting, self._next = self._asked + self._next, []
        self._asked = [change for change in waiting if not is_meant(change.action)]
        for change in waiting:
            if is_meant(change.action):
                self._expect(change.action, -1)
                change.refuse(outcome)
        return len(waiting) > len(self._asked)

    def _has_other_server(self) -> bool:
        """Note that the current server lacks the messages; tell whether another can be tried."""
        assert self._upstream.current is not None, "it has just answered"
        self._lacking.setdefault(self._upstream.current.server, self._clock.seconds())
        return any(to_server.server not in self._lacking for to_server in self._upstream.usable())

    def _expects_other_server(self) -> bool:
        """Tell whether to keep waiting for an unreachable server that may have the messages."""
        is_recent = self._clock.seconds() < max(self._lacking.values()) + GAP_SECONDS
        return is_recent and any(
            server not in self._lacking for server in self._upstream.connections
        )

    def _begin_anew(self, why: str) -> None:
        """Disconnect all subscribers, because they have missed messages."""
        self.after = None
        self._channels.interrupt(why)
