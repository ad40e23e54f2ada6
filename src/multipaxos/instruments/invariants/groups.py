"""
I11, I15 and I17 for one stream with one consumer group, by rules that share no code with streams.

It needs each call to name a consumer of its own, and no entry to be deleted.
"""

from typing import Any, NamedTuple

from typing_extensions import override

from multipaxos.chain.links import RequestID
from multipaxos.instruments.invariants.applied import Applied
from multipaxos.instruments.invariants.names import LINEARIZABLE, ONE_TAKER
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.invariants.waiting import WaitingCheck
from multipaxos.machines.keyspace.entries import MILLISECOND
from multipaxos.machines.state_machine import Command, Failure

_WAITING = ("XREAD", "XREADGROUP")


class _Call(NamedTuple):
    """An open call, and what was known when it began: the *entries*, and the *idle* times."""

    command: Command
    entries: int
    idle: dict[tuple[str, str], int]


class GroupCheck(WaitingCheck):
    """
    Follows the stream too.

    State: the ids and the fields of its entries; how many are delivered, and how many there were
    when the group last had none left; since when each pending one is so; the ids that each consumer
    was given; the time of each delivery, and its longest idle time told; and the open calls.
    """

    def __init__(self, applied: Applied) -> None:
        """Begin before link 0."""
        super().__init__(applied)
        self._ids: list[str] = []
        self._fields: dict[str, list[str]] = {}
        self._delivered = self._drained_at = 0
        self._pending: dict[str, int] = {}
        self._given: dict[str, list[str]] = {}
        self._given_at: dict[tuple[str, str], int] = {}
        self._idle: dict[tuple[str, str], int] = {}
        self._open: dict[str, _Call] = {}

    # -- what clients see --------------------------------------------------------------------------

    @override
    def called(self, client: str, command: Command) -> None:
        self._follow_chain()
        self._open[client] = _Call(command, len(self._ids), dict(self._idle))
        if command[0] not in _WAITING:
            super().called(client, command)

    @override
    def replied(self, client: str, reply: Any) -> None:
        super().replied(client, reply)
        call = self._open.pop(client, None)
        if call is None or isinstance(reply, Exception):
            return
        command, told = call.command, f"{client} gets for {call.command[0]}"
        if command[0] == "XADD" and self._fields.get(reply) != [*command[-2:]]:
            raise InvariantViolation(LINEARIZABLE, None, f"{told} {reply}, which is not its id")
        if command[0] == "XREADGROUP" and reply is None and self._drained_at < call.entries:
            raise InvariantViolation(LINEARIZABLE, None, f"{told} nil, but there always was more")
        if command[0] in ("XREADGROUP", "XAUTOCLAIM"):
            due = self._given.get(command[3], [])
            self._compare(ONE_TAKER, told, _entries_in(command, reply), due)
        elif command[0] == "XREAD" and reply:
            entries = _entries_in(command, reply)
            due = self._unread(call)
            # `$` stands for the last id at any moment of the call.
            skipped = due.index(entries[0][0]) if "$" in command and entries[0][0] in due else 0
            self._compare(LINEARIZABLE, told, entries, due[skipped : skipped + len(entries)])
        elif command[0] == "XPENDING":
            self._note_idle_times(told, call, reply)

    def _note_idle_times(self, told: str, call: _Call, rows: Any) -> None:
        model = self._applied.model
        recorded = model.prefix(model.length).time // MILLISECOND
        for entry_id, consumer, idle, _ in rows:
            # If all servers restarted now, the next reply would count from the recorded time.
            if idle > (most := recorded - self._given_at.get((entry_id, consumer), 0)):
                wrong = f"that {entry_id} is idle for {idle} ms; the links record only {most} ms"
                raise InvariantViolation(LINEARIZABLE, None, f"{told} {wrong}")
            if idle < (earlier := call.idle.get((entry_id, consumer), 0)):
                wrong = f"that {entry_id} is idle for {idle} ms; it was for {earlier} ms before"
                raise InvariantViolation(LINEARIZABLE, None, f"{told} {wrong}")
            self._idle[entry_id, consumer] = max(idle, self._idle.get((entry_id, consumer), 0))

    @override
    def disconnected(self, client: str) -> None:
        super().disconnected(client)
        self._open.pop(client, None)

    @property
    @override
    def waiters(self) -> int:
        return len(self._open)

    @override
    def silent_wait(self) -> str | None:
        self._follow_chain()
        for client, call in self._open.items():
            if (command := call.command)[0] in _WAITING and (
                command[command.index("BLOCK") + 1] != "0" or self._unread(call)
            ):
                return f"{client} has no reply to {' '.join(command)}"
        return super().silent_wait()

    def _unread(self, call: _Call) -> list[str]:
        """Return the ids of the entries that a reader may get."""
        after, signs = call.command[-1], {">": self._delivered, "$": call.entries}
        return self._ids[signs[after] if after in signs else self._ids.index(after) + 1 :]

    def _compare(self, name: str, told: str, entries: Any, due: list[str]) -> None:
        if [(one, [*fields]) for one, fields in entries] != [(n, self._fields[n]) for n in due]:
            found = _listed([entry[0] for entry in entries])
            right = _listed(due)
            raise InvariantViolation(name, None, f"{told} {found}; by the chosen links, {right}")

    # -- what the chain does -----------------------------------------------------------------------

    @override
    def _apply(self, link: int, request_id: RequestID, command: Command, result: Any) -> None:
        super()._apply(link, request_id, command, result)
        if isinstance(result, Failure):
            return
        if command[0] == "XADD":
            if self._ids and _parts_of(result) <= _parts_of(self._ids[-1]):
                raise InvariantViolation(LINEARIZABLE, link, f"{result} follows {self._ids[-1]}")
            self._ids.append(result)
            self._fields[result] = [*command[-2:]]
        elif command[0] == "XACK":
            held = sum(self._pending.pop(one, None) is not None for one in command[3:])
            if result != held:
                raise InvariantViolation(ONE_TAKER, link, f"XACK finds {result}, and not {held}")
        elif command[0] in ("XREADGROUP", "XAUTOCLAIM"):
            due = self._deliver(command, self._applied.model.prefix(link + 1).time // MILLISECOND)
            self._compare(ONE_TAKER, f"{request_id} gets", _entries_in(command, result), due)

    def _deliver(self, command: Command, now: int) -> list[str]:
        """Give a consumer the next entries, or those that are idle; return their ids."""
        if command[0] == "XAUTOCLAIM":
            due = [one for one, since in self._pending.items() if now - since >= int(command[4])]
        else:
            due = self._ids[self._delivered :][: int(command[5])]
            self._delivered += len(due)
            if self._delivered == len(self._ids):
                self._drained_at = self._delivered
        self._pending |= dict.fromkeys(due, now)
        self._given_at = {(one, command[3]): now for one in due} | self._given_at
        self._given.setdefault(command[3], []).extend(due)
        return due


def _entries_in(command: Command, reply: Any) -> Any:
    return (reply if command[0] == "XAUTOCLAIM" else reply[0])[1] if reply else ()


def _listed(ids: list[str]) -> str:
    return f"{len(ids)} entries from {ids[0]} on" if ids[1:] else "".join(ids) or "nothing"


def _parts_of(entry_id: str) -> list[int]:
    return [*map(int, entry_id.split("-"))]
