"""
Hands messages to this server's subscribers: those in the links that it applies, and Sentinel's.

Invariant: from its confirmation on, a subscriber gets each message once, in the chain's order.
Where a message would be missing, its connection ends.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import cache
from typing import TypeAlias

from multipaxos.configuration.address import Address
from multipaxos.machines.commands.publishing import OF_SENTINEL, REPLICA, SWITCH
from multipaxos.machines.texts import spelled
from multipaxos.machines.texts.patterns import matcher
from multipaxos.runtime.loop.reactor import Scheduler
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.node.rights import Rights
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import Ask, Subscribe
from multipaxos.runtime.redis.commands.interpreter import Intake
from multipaxos.runtime.redis.port.output import Output
from multipaxos.runtime.redis.port.sentinel import followed_by, own_address

PATTERNS_MAX = 1024
"""The limit on a server's distinct patterns: each message is matched against all of them."""
BACKLOG_BYTES_MAX = 32 * 2**20
"""A subscriber that falls further behind is disconnected, as by Redis' default."""
SUBSCRIPTION_BYTES = 400
"""About how much memory a subscription takes beside its name."""
LOOK_SECONDS = 0.1
"""How often the master is looked up while there are subscribers."""

Audience: TypeAlias = dict["Subscriber", None]


class Channels:
    """
    A server's subscribers, by channel and by pattern.

    State, beside those: each pattern's matcher; and while the master is looked up, the one that was
    announced last, which is None if this server named itself.
    """

    def __init__(
        self, server: Node, clock: Scheduler, soon: Callable[[Callable[[], None]], None]
    ) -> None:
        """Announce the masters of *server*; *soon* schedules a call for a subscriber's turn."""
        self.soon = soon
        self.by_channel: dict[str, Audience] = {}
        self.by_pattern: dict[str, Audience] = {}
        self._matchers: dict[str, Callable[[str], object]] = {}
        self._server, self._clock = server, clock
        self._is_looking = False
        self._master: Address | None = None

    def __bool__(self) -> bool:
        """Tell whether anybody is subscribed."""
        return bool(self.by_channel or self.by_pattern)

    def add(self, subscriber: "Subscriber", name: str, *, is_pattern: bool) -> None:
        """Subscribe *subscriber* to the channel or pattern *name*."""
        (self.by_pattern if is_pattern else self.by_channel).setdefault(name, {})[subscriber] = None
        if is_pattern and name not in self._matchers:
            self._matchers[name] = matcher(spelled(name))
        if not self._is_looking:
            self._is_looking, self._master = True, followed_by(self._server)
            self._clock.callLater(LOOK_SECONDS, self._look)

    def remove(self, subscriber: "Subscriber", name: str, *, is_pattern: bool) -> None:
        """End the subscription of *subscriber* to *name*."""
        audiences = self.by_pattern if is_pattern else self.by_channel
        del audiences[name][subscriber]
        if not audiences[name]:
            del audiences[name]
            if is_pattern:
                del self._matchers[name]

    def publish(self, channel: str, text: str) -> None:
        """Queue a message for each subscription that covers *channel*."""
        for pattern, audience in self._audiences(channel):
            push = _message(pattern, channel, text)
            for subscriber in audience:
                subscriber.hear(push)

    def receivers(self, channel: str) -> int:
        """Return how many subscriptions cover *channel*."""
        return sum(len(audience) for _, audience in self._audiences(channel))

    def interrupt(self) -> None:
        """Close all who may miss a published message. Sentinel's do not come through the chain."""
        audiences = (*self.by_channel.items(), *self.by_pattern.items())
        for one in {one for name, each in audiences if name not in OF_SENTINEL for one in each}:
            one.flush()
            one.stop()
            self.soon(one.close)  # The driver may be in the middle of an event.

    def describe(self, asked: Ask, rights: Rights) -> resp.Reply:
        """Return the reply to PUBSUB, as far as *rights* allow it to be read."""
        if asked.name == "PUBSUB|NUMPAT":
            return resp.integer(sum(name.startswith(rights.read) for name in self.by_pattern))
        if asked.name == "PUBSUB|CHANNELS":
            matches = matcher(spelled(asked.words[0] if asked.words else "*"))
            names = (name for name in self.by_channel if _may_read(rights, name))
            return resp.array([resp.bulk(name) for name in names if matches(spelled(name))])
        counts = ((name, len(self.by_channel.get(name, ()))) for name in asked.words)
        pairs = ((resp.bulk(name), resp.integer(count)) for name, count in counts)
        return resp.array([reply for pair in pairs for reply in pair])

    def _audiences(self, channel: str) -> Iterator[tuple[str | None, list["Subscriber"]]]:
        """Yield those who may read *channel*: by its name, then by each pattern that matches."""
        name = spelled(channel)
        for pattern in (None, *(one for one, matches in self._matchers.items() if matches(name))):
            each = self.by_channel.get(channel) if pattern is None else self.by_pattern[pattern]
            if each:
                yield (
                    pattern,
                    [one for one in each if _may_read(one.intake.session.login.rights, channel)],
                )

    def _look(self) -> None:
        """Announce a new master in Sentinel's format."""
        before, self._master = self._master, followed_by(self._server)
        for channel in OF_SENTINEL if before != self._master else ():
            for pattern, audience in self._audiences(channel):
                for subscriber in audience:
                    own = own_address(subscriber.intake.session)
                    old, new = before or own, self._master or own
                    text = _announcements(self._server.cluster, old, new)[channel]
                    subscriber.hear(_message(pattern, channel, text))
        self._is_looking = bool(self)
        if self._is_looking:
            self._clock.callLater(LOOK_SECONDS, self._look)


class Subscriber:
    """
    One connection's part in the *channels*.

    State: its channels and patterns, and the memory that they take; the messages that wait for its
    turn, or for its client to read, and their size, *backlog_bytes*.
    """

    def __init__(
        self,
        channels: Channels,
        intake: Intake,
        output: Output,
        *,
        on_turn: Callable[[], None],
        close: Callable[[], None],
    ) -> None:
        """Begin without subscriptions. *on_turn* is called soon after a message arrives."""
        self.backlog_bytes = self._names_bytes = 0
        self._channels, self.intake, self._output = channels, intake, output
        self._on_turn, self.close = on_turn, close
        self._names: tuple[dict[str, None], dict[str, None]] = {}, {}
        self._backlog: list[resp.Reply] = []

    @property
    def held_bytes(self) -> int:
        """About how much memory it holds."""
        return self.backlog_bytes + self._names_bytes

    def change(self, action: Subscribe) -> resp.Reply:
        """Subscribe or unsubscribe, and return a confirmation of each name, or an error."""
        is_pattern, session = action.is_pattern, self.intake.session
        known = self._channels.by_pattern
        if is_pattern and not action.ends and len(known.keys() | action.names) > PATTERNS_MAX:
            return resp.error(f"REFUSED a server has at most {PATTERNS_MAX} distinct patterns")
        verb = resp.bulk(f"{'p' * is_pattern}{'un' * action.ends}subscribe")
        confirmations = []
        names: Sequence[str | None] = action.names or [*self._names[is_pattern]]
        for name in names or [None]:
            if name is not None:
                (self._remove if action.ends else self._add)(name, is_pattern=is_pattern)
            count = resp.integer(sum(map(len, self._names)))
            confirmations.append(
                _push([verb, session.encoding.bulk(name), count], session.encoding)
            )
        channels, patterns = map(len, self._names)
        self.intake.become(session._replace(channels=channels, patterns=patterns))
        return b"".join(confirmations)

    def hear(self, push: Callable[[resp.Encoding], resp.Reply]) -> None:
        """Queue the message that *push* encodes."""
        self._backlog.append(push(self.intake.session.encoding))
        self.backlog_bytes += len(self._backlog[-1])
        self._channels.soon(self._on_turn)

    def flush(self) -> None:
        """Write the messages that wait, unless the client is not reading or a reply is half out."""
        if self._backlog and not (self._output.is_full or self._output.is_writing):
            backlog, self._backlog, self.backlog_bytes = self._backlog, [], 0
            self._output.send(b"".join(backlog))

    def stop(self) -> None:
        """End all subscriptions, and drop what waits."""
        self._backlog, self.backlog_bytes = [], 0
        for is_pattern in (False, True):
            for name in [*self._names[is_pattern]]:
                self._remove(name, is_pattern=is_pattern)

    def _add(self, name: str, *, is_pattern: bool) -> None:
        if name not in self._names[is_pattern]:
            self._names[is_pattern][name] = None
            self._names_bytes += SUBSCRIPTION_BYTES + len(name)
            self._channels.add(self, name, is_pattern=is_pattern)

    def _remove(self, name: str, *, is_pattern: bool) -> None:
        if name in self._names[is_pattern]:
            del self._names[is_pattern][name]
            self._names_bytes -= SUBSCRIPTION_BYTES + len(name)
            self._channels.remove(self, name, is_pattern=is_pattern)


def _may_read(rights: Rights, channel: str) -> bool:
    return channel.startswith(rights.read) or channel in OF_SENTINEL


def _announcements(cluster: str, old: Address, new: Address) -> dict[str, str]:
    was, now = f"{old.host} {old.port}", f"{new.host} {new.port}"
    return {
        SWITCH: f"{cluster} {was} {now}",
        REPLICA: f"slave {old.host}:{old.port} {was} @ {cluster} {now}",
    }


def _message(pattern: str | None, channel: str, text: str) -> Callable[[resp.Encoding], resp.Reply]:
    """Return what encodes a message, once for all subscribers with the same encoding."""
    kind = ("message",) if pattern is None else ("pmessage", pattern)
    words = [*map(resp.bulk, (*kind, channel, text))]
    return cache(lambda encoding: _push(words, encoding))


def _push(words: Sequence[resp.Reply], encoding: resp.Encoding) -> resp.Reply:
    mark = b">" if encoding.version >= resp.NEWER_VERSION else b"*"
    return b"%b%d\r\n%b" % (mark, len(words), b"".join(words))
