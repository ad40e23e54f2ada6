"""The invariant checkers' independent model of the state that the chosen links produce."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import product
from typing import NamedTuple

from multipaxos.chain.ledger import initial_charter
from multipaxos.chain.links import Founding, Link, NewMaster, RequestID, Snapshot, Update, Updates
from multipaxos.chain.proxy_sessions import NO_SESSIONS, PROXY_CLIENT_PREFIX, ProxySessions
from multipaxos.instruments.invariants.names import APPLIED_ONCE
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.machines.charter import (
    MULTIPAXOS,
    Charter,
    apply_charter_command,
    quota_mib_of,
    version_of_machine,
)
from multipaxos.machines.execution.applying import apply_within_quota
from multipaxos.machines.keyspace.quota import measure_state
from multipaxos.machines.maps import Map
from multipaxos.machines.pipelines import PIPELINE
from multipaxos.machines.requests import must_remember_in_full
from multipaxos.machines.state_machine import Command, Result, State, StateMachine, apply_safely


class AppliedRequest(NamedTuple):
    """A request in the chain: its *sequence*, the *link* that applied it, and the *result*."""

    sequence: int
    link: int
    result: Result
    keeps_full_result: bool = False
    """Whether a session must keep the result even if it is long."""


class PrefixState(NamedTuple):
    """The replicated state after a prefix of the chain."""

    value: State
    master: NewMaster | None
    changed_clients: Sequence[str]
    """The clients whose sessions the last link changed."""
    sessions: Map[str, AppliedRequest]
    intermediate_states: tuple[State, ...] = ()
    """The state before each request of the last link."""
    charter: Charter | None = None
    """The cluster's members and rules."""
    time: int = 0
    """The replicated clock, in microseconds."""
    proxies: ProxySessions = NO_SESSIONS
    """The sessions of our Redis proxies, which are kept apart from those of other clients."""


class ReferenceModel:
    """The chain so far, applied link by link to *machine*."""

    def __init__(self, machine: StateMachine, sessions_max: int) -> None:
        self._newest_machine = machine
        self.machine = machine
        self.prefixes = [PrefixState(machine.initial(), None, (), Map())]
        """The state before the first link, and then the state after each link."""
        self.first_link = 0
        """The first link: above 0 if this chain succeeds an older chain, as after a restore."""
        self.length = 0
        """The number of the first link that is not known."""
        self.applied_requests: dict[RequestID, AppliedRequest] = {}
        """The link and the result of each request that was applied."""
        self.backup: Snapshot | None = None
        self.backup_at = 1
        """The first link of a chain that is restored from *backup*."""
        self._empty = self.prefixes[0]
        self._sessions_max = sessions_max
        """The limit on client sessions. The replicated settings override it."""
        self._quota_mib = 0
        self._sized_state = measure_state(None)
        self._charter: Charter | None = None
        self._sessions = self._empty.sessions
        self._clients: dict[str, None] = {}
        """The clients of the newest prefix, least recently active first."""
        self._evicted_before = 0
        self._proxies = NO_SESSIONS

    def state_before(self, instance: int) -> PrefixState:
        """Return the state before link *instance*, which is at most :attr:`length`."""
        if instance < self.first_link:
            return self._empty
        return self.prefixes[instance - self.first_link]

    def begin_at(self, first: int, snapshot: Snapshot) -> None:
        """Skip to the link *first*, and take *snapshot* as the state before it."""
        self.first_link = self.length = first
        self._charter = snapshot.charter
        self.machine = self._newest_machine.of_version(version_of_machine(self._charter))
        self._evicted_before = snapshot.forgotten_before
        self._proxies = snapshot.proxies or NO_SESSIONS
        last_requests = {
            name: AppliedRequest(
                session.sequence, session.link, session.result, keeps_full_result=True
            )
            for name, session in snapshot.sessions.items()
        }
        self._sessions = Map(last_requests)
        self._clients = dict.fromkeys(last_requests)
        first_prefix = PrefixState(
            value=snapshot.value,
            master=snapshot.master,
            changed_clients=(),
            sessions=self._sessions,
            charter=self._charter,
            time=snapshot.time,
            proxies=self._proxies,
        )
        self.prefixes = [first_prefix]

    def add(self, link: Link) -> None:
        """Apply the next chosen *link*."""
        last = self.prefixes[-1]
        number = self.length
        value = last.value
        master = last.master
        time = last.time
        changed_clients: list[str] = []
        intermediate_states: tuple[State, ...] = ()
        if isinstance(link, NewMaster):
            master = link
        elif isinstance(link, Founding):  # The link that creates the chain.
            self._charter = initial_charter(link)
            self.machine = self._newest_machine.of_version(version_of_machine(self._charter))
            if self.backup is not None:
                self.begin_at(self.backup_at, replace(self.backup, charter=self._charter))
                return
        elif isinstance(link, Updates):
            if self._charter is not None:
                self._sessions_max = self._charter.rules.sessions_max
            self._quota_mib = quota_mib_of(self._charter)
            time += link.passed  # The microseconds since the previous link with updates.
            for update in link.updates:
                intermediate_states += (value,)
                value = self._apply_update(number, value, update, changed_clients, time)
            value = self._upgrade_state(value)
            master = self._master_if_still_member(master)
        self.prefixes.append(
            PrefixState(
                value,
                master,
                changed_clients,
                self._sessions,
                intermediate_states,
                self._charter,
                time,
                self._proxies,
            )
        )
        self.length += 1

    def assume_charter(self, charter: Charter) -> None:
        """Assume *charter* if the link that introduced it was not observed."""
        if self._charter is None and charter.since < self.length:
            self._charter = charter

    def charter_before(self, link: int) -> Charter | None:
        """Return the charter that applies to *link*, as far as the earlier links are known."""
        if link >= self.length:
            return self.prefixes[-1].charter
        if link < self.first_link:
            return None
        return self.prefixes[link - self.first_link].charter

    def machine_for_link(self, link: int) -> StateMachine:
        """Return the machine in the version that applies *link*."""
        return self._newest_machine.of_version(version_of_machine(self.charter_before(link)))

    def possible_read_results(
        self, link: int, read: Command, *, is_after_link: bool = False
    ) -> Iterator[Result]:
        """Yield what a *read* as of *link* may return. It may be in it, unless *is_after_link*."""
        prefix = self.state_before(link + 1)
        values = [prefix.value] if is_after_link else [prefix.value, *prefix.intermediate_states]
        machines = [self.machine]
        if version_of_machine(self.charter_before(link)) < self.machine.version:
            machines.append(self.machine_for_link(link))  # The upgrade has been finished since.
        for machine, value in product(machines, values):
            _, result = apply_safely(machine.at(prefix.time), value, read)
            yield result

    def _upgrade_state(self, value: State) -> State:
        """Return *value* upgraded to the machine version that the chain now requires."""
        version = version_of_machine(self._charter)
        if self.machine.version < version:
            old_version = self.machine.version
            self.machine = self._newest_machine.of_version(version)
            value = self.machine.upgraded_from(old_version, value)
        return value

    def _master_if_still_member(self, master: NewMaster | None) -> NewMaster | None:
        if master is None or self._charter is None:
            return master
        return master if self._charter.member(master.uid) is not None else None

    def _apply_update(
        self, number: int, value: State, update: Update, changed_clients: list[str], time: int
    ) -> State:
        if self.machine.is_read(update.command):
            return value
        client, sequence = update.request_id
        if client.startswith(PROXY_CLIENT_PREFIX):
            return self._apply_proxy_update(number, value, update, time)
        session = self._sessions.get(client)
        # Apply each request once, and skip any that may have been applied and forgotten.
        # ``update.since`` is the earliest link that could contain the request.
        if session is not None and session.sequence >= sequence:
            return value
        if session is None and update.since < self._evicted_before:
            return value
        self._check_not_applied_before(number, update.request_id)
        result: Result
        if update.command[0] == MULTIPAXOS:  # A change of the members or settings.
            self._charter, result = apply_charter_command(self._charter, number, update.command)
        else:
            sized_state = self._sized_state
            if sized_state.state is not value:
                sized_state = measure_state(value)
            self._sized_state, result, *_ = apply_within_quota(
                self._quota_mib, self.machine, sized_state, update.command, time
            )
            value = self._sized_state.state
        keeps_full_result = must_remember_in_full(self.machine, update.command, result)
        applied = AppliedRequest(sequence, number, result, keeps_full_result)
        self.applied_requests[update.request_id] = applied
        self._sessions = self._sessions.set(client, applied)
        self._clients[client] = self._clients.pop(client, None)  # Move it to the end.
        changed_clients.append(client)
        while len(self._clients) > self._sessions_max:
            oldest = next(iter(self._clients))
            self._evicted_before = max(self._evicted_before, self._sessions[oldest].link + 1)
            self._sessions = self._sessions.delete(oldest)
            del self._clients[oldest]
            changed_clients.append(oldest)
        return value

    def _apply_proxy_update(self, number: int, value: State, update: Update, time: int) -> State:
        client, sequence = update.request_id
        session = self._proxies.sessions.get(client)
        if session and session.sequence >= sequence:
            return value
        if not session and update.since < self._proxies.forgotten_before:
            return value
        self._check_not_applied_before(number, update.request_id)
        sized_state = self._sized_state
        if sized_state.state is not value:
            sized_state = measure_state(value)
        after, result, *_ = apply_within_quota(
            self._quota_mib, self.machine, sized_state, update.command, time
        )
        is_pipeline = update.command[0] == PIPELINE
        self._proxies, refusal = self._proxies.with_request(
            client, sequence, result, link=number, time=time, is_pipeline=is_pipeline
        )
        self.applied_requests[update.request_id] = AppliedRequest(
            sequence, number, refusal or result, keeps_full_result=True
        )
        self._sized_state = sized_state if refusal else after
        return self._sized_state.state

    def _check_not_applied_before(self, number: int, request_id: RequestID) -> None:
        earlier = self.applied_requests.get(request_id)
        if earlier is not None:
            raise InvariantViolation(
                APPLIED_ONCE,
                number,
                f"request {request_id} was applied in link {earlier.link} and is applied again: "
                "its client's session was forgotten, and the request does not tell its age",
            )


def contains_request(link: Link, request_id: RequestID) -> bool:
    """Return whether *link* holds the request."""
    if not isinstance(link, Updates):
        return False
    return any(update.request_id == request_id for update in link.updates)
