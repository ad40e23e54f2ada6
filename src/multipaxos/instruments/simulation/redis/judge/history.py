"""
Replays the replicated log on a single copy of the data, and keeps every state of that copy.

A link holds requests, and a request holds one or more commands. Each link also determines the
cluster's time, by which keys expire, and the version of the state machine, which is the code that
executes the commands.
"""

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple, cast

from multipaxos.chain.links import RequestID, updates_in
from multipaxos.instruments.invariants.applied import Applied
from multipaxos.machines.charter import MULTIPAXOS, version_of_machine
from multipaxos.machines.commands import stream_groups
from multipaxos.machines.commands.waits import BLOCKING
from multipaxos.machines.execution.arguments import command_from
from multipaxos.machines.execution.pipelined import inner
from multipaxos.machines.keyed import KeyedMachine
from multipaxos.machines.keyspace.additions import Additions, split_additions, with_additions
from multipaxos.machines.pipelines import AT, PIPELINE, is_effects, parts_of
from multipaxos.machines.state_machine import EXPIRED, Command, Failure, Result, State, StateMachine
from multipaxos.machines.texts import bytes_of
from multipaxos.machines.texts.sizes import VALUE_LIMIT_DEFAULT


class Place(NamedTuple):
    """A point in the history, between two writes."""

    machine: KeyedMachine
    """The state machine, with the version and the time that the cluster has at this point."""
    state: State

    def after(self, command: Command) -> tuple["Place", Result, Sequence[str]]:
        """Run *command* here. Return the new place, the result, and the keys that were written."""
        keys = self.machine.keyspace_of(self.state)
        result = self.machine.result_in(keys, command)
        after = Place(self.machine, self.machine.state_after(self.state, keys))
        return after, result, keys.written


class Step(NamedTuple):
    """What leads from one place to the next: a write, or a change of the time or the version."""

    link: int
    request: RequestID | None = None
    """The request that holds the write. One request may hold the writes of many clients."""
    command: Command = ()
    """The write; empty if only the time or the version changes."""
    result: Result = None
    written: Sequence[str] = ()
    """The keys in which the write has stored a value. Each has the prefix of its database."""

    @property
    def needs_caller(self) -> bool:
        """Whether this step is a write that exactly one client must have asked for."""
        return bool(self.command) and needs_caller(self.command, self.result)

    @property
    def is_ignored_by_watch(self) -> bool:
        """Whether the step only changes a stream's groups or counters, which WATCH ignores."""
        return bool(self.command) and self.command[0] in (*stream_groups.COMMANDS, "XSETID")


def needs_caller(write: Command, result: Result) -> bool:
    """
    Tell whether a client must have asked for a *write* with this *result*.

    That is true of all writes except these:

    - The removal of expired keys, which servers do by themselves.
    - A blocking pop that found nothing, which servers may try any number of times.
    - A write that failed, and so changed nothing.
    """
    has_found_nothing = write[0] in BLOCKING and result is None
    return not (isinstance(result, Failure) or has_found_nothing or write[0] == EXPIRED)


class History:
    """All states that the copy goes through, and the steps between them."""

    def __init__(self, applied: Applied, newest: StateMachine) -> None:
        """
        Replay the links in *applied*.

        *newest* is the newest version of the state machine. A link that needs an older version gets
        it from ``newest.of_version``.
        """
        self._applied, self._newest = applied, newest
        self.steps: list[Step] = []
        """The steps between the states: ``steps[i]`` goes from ``places[i]`` to the next state."""
        self.places = [Place(self._machine_after(0), newest.initial())]
        self.refused: list[Command] = []
        """The writes that failed on the servers, as when the store was full. Replay skips them."""
        for link in range(1, applied.model.length):
            self._follow(link)

    def end_of(self, links: int) -> int:
        """
        Return the index in ``places`` of the state after a prefix of the log has been applied.

        *links* is the number of log entries in that prefix.
        """
        return next(
            (at for at, step in enumerate(self.steps) if step.link >= links), len(self.steps)
        )

    def is_of_script(self, step: Step) -> bool:
        """Tell whether *step* is a write that a script has made."""
        updates = updates_in(self._applied.votes.chosen[step.link].value)
        return any(one.request_id == step.request and is_effects(one.command) for one in updates)

    def upgraded(self, place: Place) -> Place:
        """Return *place* as it would be if the cluster had switched to the newest version."""
        old, new = place.machine, cast("KeyedMachine", inner(self._newest).at(place.machine.time))
        if old.version == new.version:
            return place
        return Place(new, new.upgraded_from(old.version, place.state))

    def _machine_after(self, link: int) -> KeyedMachine:
        prefix = self._applied.model.prefix(link + 1)
        machine = inner(self._newest.of_version(version_of_machine(prefix.charter)))
        return cast("KeyedMachine", machine.at(prefix.time))

    def _follow(self, link: int) -> None:
        """
        Replay the log entry number *link*, and append the resulting steps and states.

        If the entry changes the version of the state machine, the entry's own writes still run
        under the old version.
        """
        old, new = self.places[-1].machine, self._machine_after(link)
        for request, time, write in self._writes_in(link):
            self._set_machine(link, old.at(new.time if time is None else time))
            if not old.is_read(write):
                place, result, written = self.places[-1].after(write)
                self.steps.append(Step(link, request, write, result, written))
                self.places.append(place)
        self._set_machine(link, new)

    def _set_machine(self, link: int, machine: KeyedMachine) -> None:
        """Switch to *machine*, and record that as a step, if the time or version has changed."""
        old, state = self.places[-1]
        if (old.version, old.time) != (machine.version, machine.time):
            if old.version != machine.version:
                state = machine.upgraded_from(old.version, state)
            self.steps.append(Step(link))
            self.places.append(Place(machine, state))

    def _writes_in(self, link: int) -> Iterator[tuple[RequestID, int | None, Command]]:
        """
        Yield a (request id, time, command) triple for each command applied by log entry *link*.

        The time is None unless the request specifies the time at which it must run. Only a script's
        request specifies a time.

        Commands that failed are not yielded. They are added to :attr:`refused`.
        """
        # A request that was retried may occur twice in a link. Only the first is applied.
        firsts: dict[RequestID, Command] = {}
        for update in updates_in(self._applied.votes.chosen[link].value):
            firsts.setdefault(update.request_id, update.command)
        for request_id, request in firsts.items():
            done = self._applied.model.done.get(request_id)
            if done is None or done.link != link or request[0] == MULTIPAXOS:
                continue
            conditions, commands = parts_of(request)
            if conditions and done.result is None:
                continue  # The transaction was aborted.
            time = next((int(one[1]) for one in conditions if one[0] == AT), None)
            is_divided = request[0] == PIPELINE and isinstance(done.result, tuple)
            results: Any = done.result if is_divided else [done.result] * len(commands)
            for command, result in zip(map(self._as_asked, commands), results, strict=True):
                if isinstance(result, Failure):
                    self.refused.append(command)
                else:
                    yield request_id, time, command

    def _as_asked(self, command: Command) -> Command:
        """
        Convert a *command* from the log so that it can be compared with what a client sent.

        The result is in the form that ``SingleCopy.parse`` gives to a client's request. The form in
        the log may differ from it in two ways:

        - A server may have added an argument: the number of bytes by which the command may exceed
          the storage quota.
        - A server encodes binary values differently while it does not yet know which version of the
          state machine the cluster runs.
        """
        if command[0] == EXPIRED:
            return command
        (name, *words), additions = split_additions(command)
        bytes_max = None if additions.bytes_max == VALUE_LIMIT_DEFAULT else additions.bytes_max
        bare = command_from(self.places[-1].machine, name, map(bytes_of, words))
        return with_additions(bare, Additions(additions.database, bytes_max))
