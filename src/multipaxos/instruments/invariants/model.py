"""The checkers' own model of the state that the chosen links produce."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import product
from typing import NamedTuple

from immutables import Map

from multipaxos.chain.ledger import charter_of
from multipaxos.chain.links import Founding, Link, NewMaster, RequestID, Snapshot, Update, Updates
from multipaxos.chain.proxy_sessions import NO_SESSIONS, OF_PROXY, ProxySessions
from multipaxos.instruments.invariants.names import APPLIED_ONCE
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.machines.charter import MULTIPAXOS, Charter, amend, quota_mib_of, version_of_machine
from multipaxos.machines.execution.applying import apply_within
from multipaxos.machines.keyspace.quota import sized_state_of
from multipaxos.machines.pipelines import PIPELINE
from multipaxos.machines.requests import is_kept_as_taken
from multipaxos.machines.state_machine import Command, Result, State, StateMachine, apply_safely


class Done(NamedTuple):
    """A request in the chain: its *sequence*, the *link* that applied it, and the *result*."""

    sequence: int
    link: int
    result: Result
    is_kept: bool = False
    """Whether a session must keep the result even if it is long."""


class Prefix(NamedTuple):
    """
    The state after a prefix of the chain: its value, master, charter and time.

    *changed* names the clients whose *sessions* the last link changed. *met* holds the state before
    each request of that link.
    """

    value: State
    master: NewMaster | None
    changed: Sequence[str]
    sessions: Map[str, Done]
    met: tuple[State, ...] = ()
    charter: Charter | None = None
    time: int = 0
    proxies: ProxySessions = NO_SESSIONS


class ChainModel:
    """The chain so far, applied link by link to *machine*."""

    def __init__(self, machine: StateMachine, sessions_max: int) -> None:
        """Begin before link 0."""
        self._newest_machine = machine
        self.machine = machine
        self.prefixes = [Prefix(machine.initial(), None, (), Map())]
        """The state of the chain after each link. The first entry is that before link 0."""
        self.first = 0
        """The link at which a successor begins."""
        self.length = 0
        """The number of the first link that is not known."""
        self.done: dict[RequestID, Done] = {}
        """The link and the result of each request that was applied."""
        self.backup: Snapshot | None = None
        self.backup_at = 1
        """The link at which a successor is founded with *backup*."""
        self._empty = self.prefixes[0]
        self._sessions_max = sessions_max
        """The limit on the clients, until the chain has rules of its own."""
        self._quota_mib = 0
        self._tally = sized_state_of(None)
        self._charter: Charter | None = None
        self._sessions = self._empty.sessions
        self._clients: dict[str, None] = {}
        """The clients of the newest prefix, least recently heard first."""
        self._forgotten_before = 0
        self._proxies = NO_SESSIONS

    def prefix(self, instance: int) -> Prefix:
        """Return the state before link *instance*, which is at most :attr:`length`."""
        return self.prefixes[instance - self.first] if instance >= self.first else self._empty

    def begin_at(self, first: int, snapshot: Snapshot) -> None:
        """Skip to the link *first*, and take *snapshot* as the state before it."""
        self.first = self.length = first
        self._charter = snapshot.charter
        self.machine = self._newest_machine.of_version(version_of_machine(self._charter))
        self._forgotten_before = snapshot.forgotten_before
        self._proxies = snapshot.proxies or NO_SESSIONS
        held = {
            name: Done(s.sequence, s.link, s.result, is_kept=True)
            for name, s in snapshot.sessions.items()
        }
        sessions = self._sessions = Map(held)
        self._clients = dict.fromkeys(held)
        self.prefixes = [
            Prefix(
                snapshot.value,
                snapshot.master,
                (),
                sessions,
                (),
                self._charter,
                snapshot.time,
                self._proxies,
            )
        ]

    def add(self, link: Link) -> None:
        """Append what is chosen for the next link."""
        last = self.prefixes[-1]
        number = self.length
        value, master, time = last.value, last.master, last.time
        changed: list[str] = []
        met: tuple[State, ...] = ()
        if isinstance(link, NewMaster):
            master = link
        elif isinstance(link, Founding):
            self._charter = charter_of(link)
            self.machine = self._newest_machine.of_version(version_of_machine(self._charter))
            if self.backup is not None:
                self.begin_at(self.backup_at, replace(self.backup, charter=self._charter))
                return
        elif isinstance(link, Updates):
            if self._charter is not None:
                self._sessions_max = self._charter.rules.sessions_max
            self._quota_mib = quota_mib_of(self._charter)
            time += link.passed
            for update in link.updates:
                met += (value,)
                value = self._applied(number, value, update, changed, time)
            value = self._upgraded(value)
            master = self._master_left(master)
        self.prefixes.append(
            Prefix(value, master, changed, self._sessions, met, self._charter, time, self._proxies)
        )
        self.length += 1

    def know(self, charter: Charter) -> None:
        """Take *charter* as given, where the link that it stems from is not known."""
        if self._charter is None and charter.since < self.length:
            self._charter = charter

    def charter_before(self, link: int) -> Charter | None:
        """Return the charter that counts on *link*, as far as the links before are known."""
        if link >= self.length:
            return self.prefixes[-1].charter
        return None if link < self.first else self.prefixes[link - self.first].charter

    def machine_in(self, link: int) -> StateMachine:
        """Return the machine in the version that applies *link*."""
        return self._newest_machine.of_version(version_of_machine(self.charter_before(link)))

    def results_in(self, link: int, read: Command) -> Iterator[Result]:
        """Yield what a *read* in *link*, or as of it, may have returned."""
        prefix = self.prefix(link + 1)
        machines = [self.machine]
        if version_of_machine(self.charter_before(link)) < self.machine.version:
            machines.append(self.machine_in(link))  # The upgrade has been finished since.
        for machine, value in product(machines, (prefix.value, *prefix.met)):
            yield apply_safely(machine.at(prefix.time), value, read)[1]

    def _upgraded(self, value: State) -> State:
        """Return *value* upgraded to the machine version that the chain now requires."""
        version = version_of_machine(self._charter)
        if self.machine.version < version:
            old, self.machine = self.machine, self._newest_machine.of_version(version)
            value = self.machine.upgraded_from(old.version, value)
        return value

    def _master_left(self, master: NewMaster | None) -> NewMaster | None:
        if master is None or self._charter is None:
            return master
        return master if self._charter.member(master.uid) is not None else None

    def _applied(
        self, number: int, value: State, update: Update, changed: list[str], time: int
    ) -> State:
        if self.machine.is_read(update.command):
            return value
        client, sequence = update.request_id.client, update.request_id.sequence
        if client.startswith(OF_PROXY):
            return self._applied_for_proxy(number, value, update, time)
        before = self._sessions.get(client)
        # Apply each request once, and skip any that may have been applied and forgotten.
        if before is not None and before.sequence >= sequence:
            return value
        if before is None and update.since < self._forgotten_before:
            return value
        self._check_new(number, update.request_id)
        result: Result
        if update.command[0] == MULTIPAXOS:
            self._charter, result = amend(self._charter, number, update.command)
        else:
            tally = self._tally if self._tally.state is value else sized_state_of(value)
            self._tally, result, *_ = apply_within(
                self._quota_mib, self.machine, tally, update.command, time
            )
            value = self._tally.state
        is_kept = is_kept_as_taken(self.machine, update.command, result)
        done = self.done[update.request_id] = Done(sequence, number, result, is_kept)
        self._sessions = self._sessions.set(client, done)
        self._clients[client] = self._clients.pop(client, None)
        changed.append(client)
        while len(self._clients) > self._sessions_max:
            oldest = next(iter(self._clients))
            self._forgotten_before = max(self._forgotten_before, self._sessions[oldest].link + 1)
            self._sessions = self._sessions.delete(oldest)
            del self._clients[oldest]
            changed.append(oldest)
        return value

    def _applied_for_proxy(self, number: int, value: State, update: Update, time: int) -> State:
        client, sequence = update.request_id
        before = self._proxies.sessions.get(client)
        if before.sequence >= sequence if before else update.since < self._proxies.forgotten_before:
            return value
        self._check_new(number, update.request_id)
        tally = self._tally if self._tally.state is value else sized_state_of(value)
        after, result, *_ = apply_within(self._quota_mib, self.machine, tally, update.command, time)
        is_pipeline = update.command[0] == PIPELINE
        self._proxies, refusal = self._proxies.after(
            client, sequence, result, link=number, time=time, is_pipeline=is_pipeline
        )
        self.done[update.request_id] = Done(sequence, number, refusal or result, is_kept=True)
        self._tally = tally if refusal else after
        return self._tally.state

    def _check_new(self, number: int, request_id: RequestID) -> None:
        earlier = self.done.get(request_id)
        if earlier is not None:
            raise InvariantViolation(
                APPLIED_ONCE,
                number,
                f"request {request_id} was applied in link {earlier.link} and is applied again: "
                "its client's session was forgotten, and the request does not tell its age",
            )


def holds(link: Link, request_id: RequestID) -> bool:
    """Tell whether *link* holds the request."""
    return isinstance(link, Updates) and any(u.request_id == request_id for u in link.updates)
