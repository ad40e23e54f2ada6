"""
Sends commands to a server by each possible path, so that tests can compare the results.

The paths are single commands, pipelines, requests with an id, the embedding API, transactions and
Lua scripts. The server runs in virtual time.
"""

import sys
from collections.abc import Callable, Sequence
from json import loads
from types import SimpleNamespace
from typing import Any

import hiredis
from harness.virtual.cluster import Cluster
from harness.virtual.proxy import ProxyHarness
from twisted.internet.defer import Deferred, ensureDeferred

from multipaxos.chain.links import Chosen, Refused
from multipaxos.chain.messages import CURRENT_RELEASE
from multipaxos.embedding import ReplicatedValue
from multipaxos.instruments.simulation.workloads.redis.command_generator import RawCommand
from multipaxos.machines.json_values import result_from_json
from multipaxos.machines.keyspace.entries import as_entries, value_at_time
from multipaxos.machines.keyspace.flat_view import flatten_databases
from multipaxos.machines.keyspace.pages import collection_header
from multipaxos.machines.packed_text import unpack
from multipaxos.machines.state_machine import Failure
from multipaxos.machines.texts import bytes_of

CALL_ALL_SCRIPT = b"""
local replies, place = {}, 1
while place <= #ARGV do
  local last = place + ARGV[place]
  replies[#replies + 1] = redis.pcall(unpack(ARGV, place + 1, last))
  place = last + 1
end
return replies
"""
"""Runs the commands in ARGV. Each is preceded by its number of arguments, counting its name."""


def wrap_in_script(commands: Sequence[RawCommand]) -> RawCommand:
    """Return the script that runs *commands*, and returns their replies."""
    arguments = [argument for command in commands for argument in (b"%d" % len(command), *command)]
    return (b"EVAL", CALL_ALL_SCRIPT, b"0", *arguments)


def encode_commands(commands: Sequence[RawCommand]) -> bytes:
    """Return *commands* in Redis' protocol."""
    return b"".join(hiredis.pack_command(command) for command in commands)  # type: ignore[arg-type]


def normalize_reply(reply: Any) -> Any:
    """Return a reply or a result as bytes, numbers and lists; an error is a str."""
    match reply:
        case list() | tuple():
            return list(map(normalize_reply, reply))
        case Exception() | Failure():
            return reply.text if isinstance(reply, Failure) else str(reply)
        case bool():
            return b"OK" if reply else None
        case int() if abs(reply) > 2**53:
            return b"more than Lua's numbers hold"
        case _:
            return bytes_of(reply) if isinstance(reply, str) else reply


class SimulatedStore:
    """A server with a small quota, a connection to it, and the *changes* that it reports."""

    def __init__(
        self,
        *,
        quota_mib: int = 1,
        version: int = CURRENT_RELEASE,
        value: object = None,
        has_master: bool = False,
        **settings: Any,
    ) -> None:
        """
        Start the server with these *settings*. With *has_master*, it is one of three.

        The chain begins with the state *value* at this *version*, and switches to the newest.
        """
        self.cluster = Cluster(has_master=has_master, uids="ABC" if has_master else "A", **settings)
        self.cluster.restart_with_settings(value, quota_mib=quota_mib, machine_version=version)
        self.server = server = self.cluster.server
        self.changes: list[tuple[bytes, bytes | None]] = []
        self.links: list[Any] = self.cluster.links["A"]
        self.links.clear()
        self.clock_set_back_seconds = 0
        """Tests set the time of day back by this much."""
        self.initial_checkpoint = server.replica.instance, server.replica.snapshot
        server.change_log.set_listener(self, self._record_changes)
        add = server.back_end.blocked_clients.add
        # No other client will push, so blocking commands time out at once. All paths then take
        # the same time.
        server.back_end.blocked_clients.add = lambda waiter: add(_with_instant_timeout(waiter))  # type: ignore[method-assign]
        self._value: Any = ReplicatedValue("A", server.config, directory=self.cluster.directory)
        self.client = self.cluster.connect()
        self._sequence = 0
        self.client.decode = normalize_reply

    @property
    def values(self) -> dict[bytes, bytes]:
        """What is stored for each key. As for watchers, a collection counts as missing."""
        entries = flatten_databases(as_entries(self.server.replica.snapshot.value))
        strings = {
            key: unpack(value_at_time(0, entry))
            for key, entry in entries.items()
            if not collection_header(entry)
        }
        return {bytes_of(key): bytes_of(string or "") for key, string in strings.items()}

    def use_proxy(self) -> None:
        """Send through a proxy from now on."""
        self.client = ProxyHarness(self.cluster).connect()
        self.client.decode = normalize_reply

    def send(self, commands: Sequence[RawCommand]) -> list[Any]:
        """Send *commands* at once, and return their replies."""
        return self.client.ask_all(*commands)

    def propose(self, command: RawCommand) -> Any:
        """Send *command* with an id, as the Python client does."""
        self._sequence += 1
        request = (b"MULTIPAXOS", b"PROPOSE", b"c", b"%d" % self._sequence, b"0", *command)
        (reply,) = self.send([request])
        if isinstance(reply, str):
            return reply
        return normalize_reply(result_from_json(loads(reply[1])))

    def embedded(self, command: RawCommand) -> Any:
        """Execute *command* through the API for programs that embed a server."""
        call_later = self.cluster.reactor.callLater
        outcomes: list[Any] = []
        loop = SimpleNamespace(new_future=_Future, call_later=call_later, check_thread=lambda: None)
        vars(self._value).update(server=self.server, _event_loop=loop)
        ensureDeferred(self._value.execute(*command)).addBoth(outcomes.append)
        self.cluster.run_until(lambda: bool(outcomes))
        outcome = outcomes[0]
        assert isinstance(outcome, Chosen | Refused), outcomes
        if isinstance(outcome, Refused):
            return outcome.reason
        return normalize_reply(outcome.result)

    def _record_changes(self, event: Any) -> None:
        self.changes += [
            (bytes_of(key or ""), normalize_reply(value)) for key, value in event.changes
        ]


def _with_instant_timeout(waiter: Any) -> Any:
    waiter.wait = waiter.wait._replace(timeout_seconds=sys.float_info.min)
    return waiter


class _Future(Deferred[Any]):
    def resolve(self, value: object) -> None:
        self.callback(value)


RequestPath = Callable[[Any, Sequence[RawCommand]], list[Any]]
"""Sends some commands to anything that has ``send``, and returns their replies."""


def _per_command_replies(reply: Any, commands: Sequence[RawCommand]) -> list[Any]:
    """Return the replies of a transaction or script, or its one error once for each command."""
    return reply if isinstance(reply, list) else [reply] * len(commands)


def _send_in_transaction(
    store: Any, commands: Sequence[RawCommand], *first: RawCommand
) -> list[Any]:
    store.clock_set_back_seconds = 2
    store.send([(b"MULTI",), *first, *commands])
    store.clock_set_back_seconds = 0
    (reply,) = store.send([(b"EXEC",)])
    return _per_command_replies(reply, [*first, *commands])


def _send_in_transaction_with_script(store: Any, commands: Sequence[RawCommand]) -> list[Any]:
    first, *others = _send_in_transaction(store, commands[1:], wrap_in_script(commands[:1]))
    return [*_per_command_replies(first, commands[:1]), *others]


NON_ATOMIC_PATHS: dict[str, RequestPath] = {
    "alone": lambda store, commands: [store.send([command])[0] for command in commands],
    "pipeline": lambda store, commands: store.send(commands),
    "with an id": lambda store, commands: [*map(store.propose, commands)],
    "embedded": lambda store, commands: [*map(store.embedded, commands)],
}
ATOMIC_PATHS: dict[str, RequestPath] = {
    "transaction": _send_in_transaction,
    "script": lambda store, commands: _per_command_replies(
        store.send([wrap_in_script(commands)])[0], commands
    ),
    "beside a script": _send_in_transaction_with_script,
}
