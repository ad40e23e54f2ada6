"""
Pure functions that apply a decided link to the replicated state.

They run the link's updates on the state machine, deduplicate them by client session, and maintain
the charter. Proxies, which send requests for many clients, have a separate table of sessions.
"""

from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import NamedTuple

from multipaxos.chain.effects import AppliedCommands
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
    PROXY_CLIENT_PREFIX,
    ProxySession,
    ProxySessions,
)
from multipaxos.machines.charter import (
    MULTIPAXOS,
    Charter,
    Member,
    Rules,
    apply_charter_command,
    version_of_machine,
)
from multipaxos.machines.execution.applying import ApplyOutcome, apply_within_quota
from multipaxos.machines.execution.flushes import flush_changes, flushed_databases
from multipaxos.machines.execution.pipelined import with_read_cost_limit
from multipaxos.machines.keyspace.flat_view import flatten_databases
from multipaxos.machines.requests import (
    RESULT_CHARACTERS_MAX,
    has_separate_results,
    needs_link,
    result_to_remember,
)
from multipaxos.machines.state_machine import (
    Command,
    Result,
    State,
    StateMachine,
    apply_safely,
    digest_after,
)
from multipaxos.machines.texts.sizes import result_characters
from multipaxos.machines.versions.conversions import (
    VERSION_SWITCHED,
    has_outdated_encoding,
    needs_no_conversion,
)

WRITTEN_KEYS_MAX = 256 * 1024
"""
A link that writes more keys counts as a write of every key, and so aborts every WATCH.

A set of millions of keys would take so long to build and to search that a master could lose its
lease.
"""


class LinkEffect(NamedTuple):
    """What a link does: the *snapshot* after it, its requests' *outcomes*, and any *changes*."""

    snapshot: Snapshot
    outcomes: tuple[tuple[RequestID, Outcome], ...] = ()
    changes: tuple[AppliedCommands, ...] = ()
    written_keys: AbstractSet[str] | None = frozenset()
    """The keys that it has set, with their database prefixes; None beyond WRITTEN_KEYS_MAX."""


def apply_link(
    snapshot: Snapshot,
    number: int,
    link: Link,
    *,
    machine: StateMachine,
    sessions_max: int,
    precomputed: Sequence[ApplyOutcome] = (),
) -> LinkEffect:
    """
    Return what *link*, the chain's *number*-th, does to *snapshot*.

    A duplicate request is skipped, and gets its first outcome (invariant AppliedOnce). The sessions
    record the newest request of each recently active client. A request whose session may have been
    evicted is skipped too. The replicated settings specify the number of sessions and the version
    of *machine*; *sessions_max* applies only to a chain without such settings. Raises
    UnknownVersionError if *machine* lacks that version.

    *precomputed* has the outcomes of the first updates, if they are scripts that this server ran.
    """
    if isinstance(link, Updates):
        return _apply_updates(snapshot, number, link, machine, sessions_max, precomputed)
    if isinstance(link, Founding):
        charter = initial_charter(link)
        # This raises if the proposer of link 0 has a newer state machine than this server.
        machine.of_version(version_of_machine(charter))
        return LinkEffect(snapshot.replaced(charter=charter))
    if isinstance(link, NewMaster):
        return LinkEffect(snapshot.replaced(master=link))
    return LinkEffect(snapshot)


def initial_charter(founding: Founding) -> Charter | None:
    """Return the charter that link 0, *founding*, sets; None if an older release wrote it."""
    if founding.rules is None:
        return None
    members = tuple(Member(uid=uid, birth=incarnation) for uid, incarnation in founding.founders)
    return Charter(members=members, rules=founding.rules, since=0)


def outcome_so_far(
    update: Update,
    sessions: Mapping[str, Session | ProxySession],
    forgotten_before: int,
    proxies: ProxySessions | None = None,
) -> Outcome | None:
    """
    Return the outcome of *update* in the links so far; None if it is certainly not in them.

    The other arguments are fields of the current :class:`Snapshot`. If the client's session may
    have been evicted, the outcome is unknown (``FORGOTTEN``).
    """
    client, sequence = update.request_id
    session = sessions.get(client)
    if session is None and client[:1] == PROXY_CLIENT_PREFIX:
        proxies = proxies or NO_SESSIONS
        session = proxies.sessions.get(client)
        forgotten_before = proxies.forgotten_before
    if session is None:
        # No link below update.since holds the request, and only sessions that were last used
        # below forgotten_before have been evicted.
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
    newest_machine: StateMachine,
    sessions_max: int,
    precomputed: Sequence[ApplyOutcome],
) -> LinkEffect:
    sized_state = snapshot.tally()  # The state together with its size, for the quota.
    charter = snapshot.charter
    forgotten_before = snapshot.forgotten_before
    initial = sized_state
    applications = iter(precomputed)
    old_sessions = snapshot.sessions
    proxies = snapshot.proxies
    # After deletions, dict() would reinsert a thousand sessions one by one. copy() does not.
    sessions = old_sessions.copy() if type(old_sessions) is dict else dict(old_sessions)
    time = snapshot.time + link.passed  # The replicated clock advances, in microseconds.
    # Only a request that was in flight when the rules last changed can have been encoded for an
    # older version of the state machine.
    if charter is None:
        rules = Rules(sessions_max=sessions_max)
        rules_changed_at = -1
    else:
        rules = charter.rules
        rules_changed_at = charter.since or -1  # A link number.
    machine = newest_machine.of_version(rules.machine_version)
    quota_mib = rules.quota_mib
    outcomes: list[tuple[RequestID, Outcome]] = []
    applied: list[Command] = []
    executed: list[Command] = []
    written: list[str] = []
    for update in link.updates:
        request_id = update.request_id
        command = update.command
        is_read = machine.is_read(command)
        outcome = None if is_read else outcome_so_far(update, sessions, forgotten_before, proxies)
        result: Result
        if outcome is None and request_id.client[:1] == PROXY_CLIENT_PREFIX and not is_read:
            application = next(applications, None) or apply_within_quota(
                quota_mib, machine, sized_state, command, time
            )
            proxies, refusal = (proxies or NO_SESSIONS).with_request(
                *request_id,
                application[1],  # The command's result.
                link=number,
                time=time,
                is_pipeline=has_separate_results(command),
            )
            if refusal:
                result = refusal
            else:
                sized_state, result, effective_commands, keys = application
                applied += effective_commands
                written += keys
                executed += (command,)
            outcome = Chosen(link=number, result=result)
        elif outcome is None:
            if command[0] == MULTIPAXOS:  # A change of the members or the settings.
                charter, result = apply_charter_command(charter, number, command)
            elif update.since <= rules_changed_at and has_outdated_encoding(machine, command):
                result = VERSION_SWITCHED
            elif is_read:
                result = _read_in_link(machine, sized_state.state, command, time)
            else:
                application = next(applications, None) or apply_within_quota(
                    quota_mib, machine, sized_state, command, time
                )
                sized_state, result, effective_commands, keys = application
                applied += effective_commands
                written += keys
            outcome = Chosen(link=number, result=result)
            # A read needs no session: repeating it is harmless, and its result may be large.
            if not is_read:
                executed.append(command)
                sessions.pop(request_id.client, None)
                if result is not True and result_characters(result) > RESULT_CHARACTERS_MAX:
                    result = result_to_remember(result, command, machine, charter, quota_mib)
                sessions[request_id.client] = Session(request_id.sequence, number, result)
                while len(sessions) > rules.sessions_max:
                    oldest = sessions.pop(next(iter(sessions)))
                    forgotten_before = max(forgotten_before, oldest.link + 1)
        outcomes.append((request_id, outcome))
    value = sized_state.state
    touched_keys = machine.keys_of_all(executed)
    # The marker stays the same while writes only add strings or replace short ones, without TTLs.
    only_overwrites = sized_state.change_marker is initial.change_marker
    # After FLUSHDB or FLUSHALL, this has the flushed databases and the keys that may be written.
    flushed = flush_changes(machine, executed, sized_state) if touched_keys is None else None
    digest = snapshot.digest
    if executed:
        digest = digest_after(
            digest,
            flatten_databases(value),
            flushed.qualified_keys if flushed else touched_keys,
            machine,
        )
    after = snapshot.replaced(
        value=value,
        sessions=sessions,
        forgotten_before=forgotten_before,
        digest=0 if charter is None else digest,
        time=time,
        tag=link.tag,  # The id by which a pipelined vote on the next link refers to this link.
        proxies=proxies,
        known=sized_state,  # Caches the size.
        # The keys whose expiry may have changed.
        retimed=() if only_overwrites else flushed or touched_keys,
    )
    if charter is not snapshot.charter and charter is not None:
        after = _with_new_charter(after, charter, machine, newest_machine)
    changes = AppliedCommands(
        link=number,
        commands=tuple(applied),
        before=snapshot.value,
        machine=machine,
        time=time,
        after=value,
        keys=touched_keys,
        has_only_small_overwrites=only_overwrites,
        # Large collections are stored in pages.
        replaced_page_bytes=max(0, sized_state.replaced_bytes - initial.replaced_bytes),
    )
    if flushed:
        changes = changes._replace(flushed_databases=flushed_databases(machine, applied))
    return LinkEffect(
        after,
        tuple(outcomes),
        (changes,) if applied else (),
        {*written} if len(written) <= WRITTEN_KEYS_MAX else None,
    )


def _read_in_link(machine: StateMachine, state: State, read: Command, time: int) -> Result:
    """Execute *read*. It may take as long as a write only if it must go through the chain."""
    read_machine = machine.at(time) if needs_link(read) else with_read_cost_limit(machine, time)
    return apply_safely(read_machine, state, read)[1]


def _with_new_charter(
    after: Snapshot, charter: Charter, old_machine: StateMachine, newest_machine: StateMachine
) -> Snapshot:
    """Adapt the snapshot *after* a link, which *old_machine* produced, to the new *charter*."""
    value = after.value
    new_machine = newest_machine.of_version(charter.rules.machine_version)
    if not needs_no_conversion(old_machine, after.tally()):
        value = new_machine.upgraded_from(old_machine.version, value)
    master = after.master if after.master and charter.member(after.master.uid) else None
    retimed = after.retimed if value is after.value else None
    return after.replaced(value=value, retimed=retimed, charter=charter, master=master)
