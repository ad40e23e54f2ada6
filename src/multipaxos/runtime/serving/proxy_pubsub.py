"""Sends our Redis proxy the Pub/Sub messages that the proxy's clients have subscribed to."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from multipaxos.chain.links import Chosen, Outcome, Refused
from multipaxos.front_end.commands.actions import SubscriptionKind
from multipaxos.front_end.commands.proxy_protocol import MESSAGES_DISCARDED, Audiences, Listen
from multipaxos.front_end.commands.subscriptions import PATTERN_CHARACTERS_MAX
from multipaxos.front_end.port.channels import PATTERN, SUBSCRIPTION_BYTES, pattern_limit_error
from multipaxos.front_end.port.context import CONNECTIONS_MAX
from multipaxos.front_end.port.pubsub_delivery import KIND_BY_COMMAND
from multipaxos.front_end.request_input import RequestInput
from multipaxos.loop.reactor import Timeout
from multipaxos.machines.commands.publishing import publish_commands
from multipaxos.machines.declaring.command_parser import KEY_CHARACTERS_MAX
from multipaxos.machines.keyspace.incremental_scan import Steps
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.serving.back_end import ServerBackEnd

LONG_POLL_SECONDS = 0.5
"""
The longest time that a proxy's request for messages waits. It is then answered without messages,
which still tells the proxy how far the replicated log has advanced.
"""


@dataclass(eq=False, slots=True)
class _DummySubscriber:
    """A placeholder that is counted as a subscriber for a proxy's client, but gets no messages."""

    request_input: RequestInput
    is_subscribed = False

    def may_read(self, channel: str) -> bool:
        readable_prefixes = self.request_input.client_state.login.rights.read
        return channel.startswith(readable_prefixes)

    def queue_messages(self, *_: object) -> None:
        pass


class ProxyPubSub:
    """
    Handles the Pub/Sub traffic of one proxy.

    With :class:`Listen`, the proxy asks for newly published messages. With :class:`Audiences`, it
    reports how many of its clients subscribe to each channel and pattern. Both are handled through
    the server's queue of Pub/Sub jobs, so they take effect in the order of their arrival. A job is
    a generator (``Steps``) that yields wherever other work may run.
    """

    def __init__(
        self,
        back_end: ServerBackEnd,
        request_input: RequestInput,
        answer: Callable[[int, Outcome], None],
    ) -> None:
        """Serve the proxy whose connection has *request_input*. *answer* sends the replies."""
        self.memory_bytes = 0
        """About how much memory the proxy's subscriptions take."""
        self._port = back_end.port
        """The state that all client connections of this server share."""
        self._input = request_input
        self._answer = answer
        self._backlog = back_end.message_log
        self._user = request_input.client_state.login.user
        self._dummies: list[Any] = [_DummySubscriber(request_input)]
        """
        Dummy subscribers, through which the proxy's clients are included in subscriber counts.

        If n of those clients subscribe to a channel or pattern, so do the first n dummies.
        """
        self._counts: dict[tuple[SubscriptionKind, str], int] = {}
        """The number of the proxy's subscribers for each channel and pattern."""
        self._refused: dict[tuple[SubscriptionKind, str], str] = {}
        """The subscriptions that were refused because they exceed a limit, each with the reason."""
        self._long_poll: Listen | None = None
        """The proxy's unanswered request for new messages, if there is one."""
        self._timeout = Timeout()

    def update_counts(self, notice: Audiences) -> None:
        """
        Queue a job that stores the subscriber counts which the proxy has sent in *notice*.

        For each channel or pattern that it lists, *notice* says how many of the proxy's clients now
        subscribe to it. That number replaces the previous one.

        Raise ValueError if the name of a channel or pattern is too long.
        """
        for kind, name, _ in notice.counts:
            characters_max = PATTERN_CHARACTERS_MAX if kind is PATTERN else KEY_CHARACTERS_MAX
            if len(name) > characters_max:
                raise ValueError("a name is too long")
        self._port.channels.queue.add(self._apply_counts(notice))

    def listen(self, long_poll: Listen) -> None:
        """Answer *long_poll* once there are new messages, or after LONG_POLL_SECONDS."""

        def on_timeout() -> None:
            long_poll.waits = False
            self._check_soon()

        self._long_poll = long_poll
        self._timeout.set(self._port.clock, LONG_POLL_SECONDS, on_timeout)
        self._check_soon()

    def stop(self) -> None:
        """End all subscriptions."""

        def unsubscribe_all() -> Steps[None]:
            yield from self._apply_counts(Audiences([(*key, 0) for key in self._counts]))

        self._end_long_poll()
        self._port.channels.queue.add(unsubscribe_all())

    def _apply_counts(self, notice: Audiences) -> Steps[None]:
        channels = self._port.channels
        user_patterns = channels.patterns_by_user[self._user]
        patterns = {name for kind, name, count in notice.counts if count and kind is PATTERN}
        new_patterns = patterns - {*user_patterns}
        limit_error = None
        if new_patterns:
            limit_error = pattern_limit_error(user_patterns.keys() | new_patterns)
        for index, (kind, name, count) in enumerate(notice.counts):
            if index:
                yield
            self._refused.pop((kind, name), None)
            if limit_error and kind is PATTERN and name in new_patterns:
                self._refused[kind, name] = limit_error
            elif count and self.memory_bytes > self._port.memory_budget.bytes_max:
                self._refused[kind, name] = "the server has no memory for more subscriptions"
            else:
                self._set_count(kind, name, min(count, 2 * CONNECTIONS_MAX))

    def _set_count(self, kind: SubscriptionKind, name: str, count: int) -> None:
        channels = self._port.channels
        old_count = self._counts.pop((kind, name), 0)
        self._dummies += (_DummySubscriber(self._input) for _ in range(count - len(self._dummies)))
        for dummy in self._dummies[old_count:count]:
            channels.add(dummy, kind, name, self._user)
        for dummy in self._dummies[count:old_count]:
            channels.remove(dummy, kind, name, self._user)
        self.memory_bytes += (count - old_count) * (SUBSCRIPTION_BYTES + len(name))
        if count:
            self._counts[kind, name] = count

    def _check_soon(self) -> None:
        self._backlog.listeners.pop(self._check_soon, None)
        self._port.channels.queue.add(self._answer_if_ready(self._long_poll))

    def _answer_if_ready(self, long_poll: Listen | None) -> Steps[None]:
        """Answer *long_poll* if there are messages or an error for it, or if it has timed out."""
        # Pause first. The Paxos code may be in the middle of an event, and the log of published
        # messages is not up to date until that event has been handled.
        yield
        if long_poll is None or long_poll is not self._long_poll:
            return
        outcome: Outcome = MESSAGES_DISCARDED
        if self._refused:
            outcome = Refused(reason=next(iter(self._refused.values())))
        elif long_poll.after is None or long_poll.after >= self._backlog.complete_after:
            # The backlog still has all messages since ``after``, the last link that the proxy saw.
            long_poll.after, requests = self._backlog.requests_after(long_poll.after)
            self._backlog.listeners[self._check_soon] = None
            messages = yield from self._subscribed_messages(requests)
            if long_poll is not self._long_poll or (long_poll.waits and not messages):
                return
            outcome = Chosen(link=long_poll.after, result=tuple(messages))
        self._end_long_poll()
        self._answer(long_poll.number, outcome)

    def _subscribed_messages(self, requests: list[Command]) -> Steps[list[Command]]:
        """Return the messages that *requests* published and that the proxy's subscribers want."""
        messages = []
        is_wanted = dict[Command, bool]()
        first_dummy = self._dummies[0]
        for message in publish_commands(self._port.command_config.machine, requests):
            destination = command_name, channel = message[:2]
            if destination not in is_wanted:
                is_wanted[destination] = False
                kind = KIND_BY_COMMAND[command_name]
                for subscriptions in self._port.channels.matching_subscriptions(kind, channel):
                    is_wanted[destination] |= any(
                        subscriber is first_dummy for subscriber, _ in subscriptions
                    )
                    yield
            if is_wanted[destination]:
                messages.append(message)
            yield
        return messages

    def _end_long_poll(self) -> None:
        self._long_poll = None
        self._timeout.cancel()
        self._backlog.listeners.pop(self._check_soon, None)
