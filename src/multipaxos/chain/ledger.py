"""Applying links: the state that the chain leads to, as pure functions."""

from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import NamedTuple

from multipaxos.chain.effects import Applied
from multipaxos.chain.links import (
    FORGOTTEN,
    Chosen,
    Code,
    Founding,
    Link,
    NewMaster,
    Outcome,
    RequestID,
    Session,
    Snapshot,
    Unknown,
    Update,
    Updates,
)
from multipaxos.chain.proxy_sessions import (
    NO_SESSIONS,
    OF_PROXY,
    ProxySession,
    ProxySessions,
)
from multipaxos.machines.charter import (
    MULTIPAXOS,
    Charter,
    Member,
    Rules,
    amend,
    version_of_machine,
)
from multipaxos.machines.execution.applying import Application, apply_within
from multipaxos.machines.execution.flushes import cleared_by, flushed_by
from multipaxos.machines.execution.pipelined import for_brief_reads
from multipaxos.machines.keyspace.flat import flat
from multipaxos.machines.requests import (
    RESULT_CHARACTERS_MAX,
    has_separate_results,
    kept_of,
    needs_link,
)
from multipaxos.machines.state_machine import (
    Command,
    Result,
    State,
    StateMachine,
    apply_safely,
    digest_after,
)
from multipaxos.machines.texts.sizes import characters_of
from multipaxos.machines.versions.conversions import SWITCHED, is_too_late, needs_no_conversion

WRITTEN_KEYS_MAX = 256 * 1024
"""
A link that writes more keys counts as a write of every key, and so aborts every WATCH.

A set of millions of keys would take so long to build and to search that a master could lose its
lease.
"""


class Effect(NamedTuple):
    """What a link does: the *snapshot* after it, its requests' *outcomes*, and any *changes*."""

    snapshot: Snapshot
    outcomes: tuple[tuple[RequestID, Outcome], ...] = ()
    changes: tuple[Applied, ...] = ()
    written: AbstractSet[str] | None = frozenset()
    """The stored names of the keys that it has given a value; None beyond WRITTEN_KEYS_MAX."""


def apply_link(
    snapshot: Snapshot,
    number: int,
    link: Link,
    *,
    machine: StateMachine,
    sessions_max: int,
    known: Sequence[Application] = (),
) -> Effect:
    """
    Return what *link*, the chain's *number*-th, does to *snapshot*.

    A request that is in the chain already is skipped, and gets its first outcome (AppliedOnce). The
    chain remembers the newest request of each of the clients that used it last; a request that it
    may have forgotten is skipped. Its rules say how many clients these are, and which version of
    *machine* applies; *sessions_max* counts only while it has no rules. Raises UnknownVersionError
    if *machine* lacks that version.

    The proposer of scripts has applied the first updates already, with the *known* outcome.
    """
    if isinstance(link, Updates):
        return _apply_updates(snapshot, number, link, machine, sessions_max, known)
    if isinstance(link, Founding):
        charter = charter_of(link)
        machine.of_version(version_of_machine(charter))  # Another founder may have newer code.
        return Effect(snapshot.replaced(charter=charter))
    return Effect(snapshot.replaced(master=link) if isinstance(link, NewMaster) else snapshot)


def charter_of(founding: Founding) -> Charter | None:
    """Return the charter that a chain begins with; None if an older version founded it."""
    if founding.rules is None:
        return None
    members = tuple(Member(uid=uid, birth=birth) for uid, birth in founding.founders)
    return Charter(members=members, rules=founding.rules, since=0)


def outcome_so_far(
    update: Update,
    sessions: Mapping[str, Session | ProxySession],
    forgotten_before: int,
    proxies: ProxySessions | None = None,
) -> Outcome | None:
    """
    Return what became of *update* in the links so far; None if it is certainly not in them.

    The other arguments are those of the :class:`Snapshot` after them.
    """
    client, sequence = update.request_id
    session = sessions.get(client)
    if session is None and client[:1] == OF_PROXY:
        proxies = proxies or NO_SESSIONS
        session, forgotten_before = proxies.sessions.get(client), proxies.forgotten_before
    if session is None:
        # If it was applied and forgotten, that was in a link from *since* on.
        return None if update.since >= forgotten_before else FORGOTTEN
    if session.sequence < sequence:
        return None
    if session.sequence == sequence:
        return Chosen(link=session.link, result=session.result)
    reason = f"a later request of this client, {session.sequence}, was applied"
    return Unknown(reason=reason, code=Code.SUPERSEDED)


def _apply_updates(  # noqa: C901, PLR0912, PLR0915 - a call would slow down every write
    snapshot: Snapshot,
    number: int,
    link: Updates,
    newest: StateMachine,
    sessions_max: int,
    known: Sequence[Application],
) -> Effect:
    tally, charter, forgotten_before = snapshot.tally(), snapshot.charter, snapshot.forgotten_before
    first, foreseen = tally, iter(known)
    kept, proxies = snapshot.sessions, snapshot.proxies
    # dict() would insert each of a thousand sessions anew, because some were taken out before.
    sessions = kept.copy() if type(kept) is dict else dict(kept)
    time = snapshot.time + link.passed
    # Only a request that was under way at the last change of the rules can have missed a switch.
    if charter is None:
        rules, changed_at = Rules(sessions_max=sessions_max), -1
    else:
        rules, changed_at = charter.rules, charter.since or -1
    machine, quota_mib = newest.of_version(rules.machine_version), rules.quota_mib
    outcomes: list[tuple[RequestID, Outcome]] = []
    applied: list[Command] = []
    done: list[Command] = []
    written: list[str] = []
    for update in link.updates:
        request_id, command = update.request_id, update.command
        is_read = machine.is_read(command)
        outcome = None if is_read else outcome_so_far(update, sessions, forgotten_before, proxies)
        result: Result
        if outcome is None and request_id.client[:1] == OF_PROXY and not is_read:
            tried = next(foreseen, None) or apply_within(quota_mib, machine, tally, command, time)
            proxies, refusal = (proxies or NO_SESSIONS).after(
                *request_id,
                tried[1],
                link=number,
                time=time,
                is_pipeline=has_separate_results(command),
            )
            tally, result, changing, names = (tally, refusal, (), ()) if refusal else tried
            applied += changing
            written += names
            done += () if refusal else (command,)
            outcome = Chosen(link=number, result=result)
        elif outcome is None:
            if command[0] == MULTIPAXOS:
                charter, result = amend(charter, number, command)
            elif update.since <= changed_at and is_too_late(machine, command):
                result = SWITCHED
            elif is_read:
                result = _read_in_link(machine, tally.state, command, time)
            else:
                tally, result, changing, names = next(foreseen, None) or apply_within(
                    quota_mib, machine, tally, command, time
                )
                applied += changing
                written += names
            outcome = Chosen(link=number, result=result)
            # A read needs no session: repeating it is harmless, and its result may be large.
            if not is_read:
                done.append(command)
                sessions.pop(request_id.client, None)
                if result is not True and characters_of(result) > RESULT_CHARACTERS_MAX:
                    result = kept_of(result, command, machine, charter, quota_mib)
                sessions[request_id.client] = Session(request_id.sequence, number, result)
                while len(sessions) > rules.sessions_max:
                    oldest = sessions.pop(next(iter(sessions)))
                    forgotten_before = max(forgotten_before, oldest.link + 1)
        outcomes.append((request_id, outcome))
    value, named, is_routine = tally.state, machine.keys_of_all(done), tally.era is first.era
    flushed = flushed_by(machine, done, tally) if named is None else None
    digest = snapshot.digest
    if done:
        digest = digest_after(digest, flat(value), flushed.names if flushed else named, machine)
    after = snapshot.replaced(
        value=value,
        sessions=sessions,
        forgotten_before=forgotten_before,
        digest=0 if charter is None else digest,
        time=time,
        tag=link.tag,
        proxies=proxies,
        known=tally,
        retimed=() if is_routine else flushed or named,
    )
    if charter is not snapshot.charter and charter is not None:
        after = _amended(after, charter, machine, newest)
    changes = Applied(
        link=number,
        commands=tuple(applied),
        before=snapshot.value,
        machine=machine,
        time=time,
        after=value,
        keys=named,
        is_routine=is_routine,
        page_bytes=max(0, tally.replaced - first.replaced),
    )
    if flushed:
        changes = changes._replace(cleared=cleared_by(machine, applied))
    return Effect(
        after,
        tuple(outcomes),
        (changes,) if applied else (),
        {*written} if len(written) <= WRITTEN_KEYS_MAX else None,
    )


def _read_in_link(machine: StateMachine, state: State, read: Command, time: int) -> Result:
    """Answer *read*. It may take as long as a write only if no server may answer it alone."""
    there = machine.at(time) if needs_link(read) else for_brief_reads(machine, time)
    return apply_safely(there, state, read)[1]


def _amended(
    after: Snapshot, charter: Charter, old: StateMachine, newest: StateMachine
) -> Snapshot:
    """Adapt the snapshot *after* a link to its new *charter*; its state is that of *old*."""
    value, new = after.value, newest.of_version(charter.rules.machine_version)
    if not needs_no_conversion(old, after.tally()):
        value = new.upgraded_from(old.version, value)
    master = after.master if after.master and charter.member(after.master.uid) else None
    retimed = after.retimed if value is after.value else None
    return after.replaced(value=value, retimed=retimed, charter=charter, master=master)
