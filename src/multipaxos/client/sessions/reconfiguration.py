"""
Changes the cluster's members or replicated settings, unless the change is unsafe.

The servers refuse invalid changes when they apply them. But that replicated code cannot know which
servers answer at the moment: removing one of three servers while another is down would leave a
cluster that can decide nothing. This module checks for that danger, and retries a change after a
harmless conflict. It works through any server: one that a client is connected to, or one embedded
in this program.
"""

from collections.abc import Awaitable, Callable, Collection, Generator, Sequence
from functools import partial
from typing import NamedTuple, TypeAlias

from composable_paxos import Quorums
from multipaxos.chain.outcomes import Chosen, Outcome
from multipaxos.client.calls import chosen_or_raise
from multipaxos.client.errors import CommandError, RefusedError
from multipaxos.client.member_list import Member, MemberList, parse_member_list, require_members
from multipaxos.client.protocol.error_messages import ErrorKind, classify_error
from multipaxos.client.sessions.session import ClientSession
from multipaxos.client.wire import encode_resp
from multipaxos.machines import charter
from multipaxos.machines.charter import MULTIPAXOS, Charter, Rules
from multipaxos.machines.state_machine import Command, Failure

LAG_LINKS_MAX = 1000
"""A member that is more than this many log entries behind counts as unable to vote."""
FIRST_PAUSE_SECONDS = 0.05
PAUSE_SECONDS_MAX = 0.5
PROBE_TIMEOUT_SECONDS_MAX = 5.0
"""The longest wait for the members to answer a probe, even if the call's timeout is longer."""
CHANGE_PENDING_MESSAGE = "another change of the members is pending"

Reconfiguration: TypeAlias = tuple[str, ...]
"""
A change of the members or settings, as arguments such as ``("MEMBERS", "REMOVE", uid)``.

``_build_command`` turns it into a full command.
"""


class ServerOperations(NamedTuple):
    """Access to the server through which the change is made."""

    read_members: Callable[..., Awaitable[MemberList]]
    """
    Returns the server's member list.

    With ``probes_peers``, the server also probes the members, and a later call shows who answered.
    """
    execute: Callable[[Command], Awaitable[Outcome]]
    """Returns the outcome of a command."""
    pause: Callable[[float], Awaitable[None]]
    """Waits for the given number of seconds."""


def _build_command(
    change: Reconfiguration, last_change_link: int, members: Sequence[Member] = ()
) -> Command:
    """
    Return the command for *change*.

    *last_change_link* is the number of the log entry that last changed the members or settings.
    The servers refuse the command if there has been another change after that entry.

    A command that adds a server also carries the addresses of the existing members, listed in
    *members*. This records the original members' addresses, which at first are only in the
    configuration files.
    """
    addresses = (
        f"{member.uid},{member.peer},{member.client}"
        for member in members
        if member.peer and member.client
    )
    subject, action, *arguments = change
    if action in ("ADD", "REPLACE"):
        arguments.extend(addresses)
    # MULTIPAXOS is the name of our administrative command.
    return (MULTIPAXOS, subject, action, str(last_change_link), *arguments)


async def reconfigure(
    server: ServerOperations, change: Reconfiguration, *, force: bool, probe_timeout_seconds: float
) -> int:
    """
    Apply *change* through *server*; return the number of the log entry that records it.

    The change is applied at most once. Raises CommandError if it is invalid, or conflicts with
    another change. Raises RefusedError if an earlier change of the members is still pending.

    Also raises RefusedError if too few members answer to form a quorum, either now or after the
    change. *force* skips only this quorum check.
    """
    initial_list = await server.read_members(probes_peers=not force)
    if not force:
        await _wait_until_safe(server, change, probe_timeout_seconds)
    elif refusal := _pending_change_error(change, initial_list):
        raise refusal
    base_config = to_charter(initial_list)
    members = initial_list.members
    outcome = await server.execute(_build_command(change, base_config.since, members))
    while _is_conflict(outcome):
        current_config = to_charter(await server.read_members(probes_peers=False))
        if _target_configuration(current_config) != _target_configuration(base_config):
            break
        # The conflicting change was harmless: a newly added server has caught up, or a member has
        # rejoined. Try again, based on the current members and settings.
        base_config = current_config
        await server.pause(FIRST_PAUSE_SECONDS)
        outcome = await server.execute(_build_command(change, base_config.since, members))
    return chosen_or_raise(outcome).link


def to_charter(member_list: MemberList) -> Charter:
    """Return the members and settings as a Charter. Raises CommandError if they are unknown."""
    # A Charter's ``since`` is the number of the log entry that last changed it.
    checked_list = require_members(member_list)
    members = tuple(
        charter.Member(
            uid=member.uid,
            # A member votes if it has a birth id. The actual id does not matter.
            birth="known" if member.votes else "",
            peer=member.peer or "",
            client=member.client or "",
            replaces=member.replaces or "",
        )
        for member in checked_list.members
    )
    return Charter(members=members, rules=Rules(**checked_list.rules), since=checked_list.since)


class NoQuorumError(RefusedError):
    """Too few members answer, even before the change."""


class QuorumAtRiskError(RefusedError):
    """Too few members would answer after the change."""


def quorum_error(
    change: Reconfiguration, member_list: MemberList, *, silence_seconds_max: float
) -> RefusedError | None:
    """
    Return the error that says why *change* is unsafe, or None if it is safe.

    A change is unsafe if too few members answer to form a quorum, either before or after it. A
    member that has been silent for longer than *silence_seconds_max* counts as not answering. A new
    server counts as answering, since it gets its vote only once it runs and has caught up.

    Raises CommandError if the servers would refuse the change anyway.
    """
    before = to_charter(member_list)
    command = _build_command(change, before.since)
    after, result = charter.apply_charter_command(before, before.since + 1, command)
    if isinstance(result, Failure):
        raise CommandError(result.text.removeprefix("ERR "))
    assert after is not None, "a command never removes a charter"
    reasons = dict(unavailable_voters(member_list, silence_seconds_max))
    for quorums in (before.quorums, after.quorums, _eventual_quorums(after)):
        available = [uid for uid in quorums.acceptors if uid not in reasons]
        if not quorums.can_decide(available):
            missing = (reasons[uid] for uid in sorted(quorums.acceptors & reasons.keys()))
            needed = max(quorums.promise_size, quorums.accept_size)
            explanation = (
                f"{needed} of {', '.join(sorted(quorums.acceptors))} must answer, and "
                f"{'; '.join(missing)}"
            )
            if quorums == before.quorums:
                return NoQuorumError(f"nothing can be decided just now: {explanation}")
            return QuorumAtRiskError(f"nothing could be decided after this change: {explanation}")
    return None


def _pending_change_error(change: Reconfiguration, member_list: MemberList) -> RefusedError | None:
    """Return why *change* must wait until an added server has caught up; None if it need not."""
    membership = to_charter(member_list)
    joining_uids = {member.uid for member in membership.members} - set(membership.voters)
    subject, action, *arguments = change
    # REPLACE names the old server first, and then the new server.
    target_uid = arguments[1] if action == "REPLACE" else arguments[0]
    if subject != "MEMBERS" or not joining_uids or target_uid in joining_uids:
        return None
    return RefusedError(
        f"{CHANGE_PENDING_MESSAGE} ({membership.describe_members()}): wait until that server "
        "votes, or remove it"
    )


async def _wait_until_safe(
    server: ServerOperations, change: Reconfiguration, probe_timeout_seconds: float
) -> None:
    waited = 0.0
    pause = FIRST_PAUSE_SECONDS
    while True:
        # Give the members a moment to answer the probe. Only a member that has been heard from
        # since the first probe counts as answering.
        await server.pause(pause)
        waited += pause
        member_list = await server.read_members(probes_peers=True)
        quorum_refusal = quorum_error(change, member_list, silence_seconds_max=waited)
        refusal = _pending_change_error(change, member_list) or quorum_refusal
        if refusal is None:
            return
        if waited >= min(probe_timeout_seconds, PROBE_TIMEOUT_SECONDS_MAX):
            raise refusal
        pause = min(2 * pause, PAUSE_SECONDS_MAX)


def unavailable_voters(
    member_list: MemberList, silence_seconds_max: float
) -> Generator[tuple[str, str]]:
    """Yield the uid of each voting member that cannot vote at the moment, with the reason."""
    newest_link = max((member.link or 0 for member in member_list.members), default=0)
    for member in member_list.members:
        if not member.votes:
            continue
        if member.silent_seconds is None or member.silent_seconds > silence_seconds_max:
            yield member.uid, f"{member.uid} does not answer"
        elif member.link is None:
            yield member.uid, f"{member.uid} has lost its state and is not a member again yet"
        elif member.link < newest_link - LAG_LINKS_MAX:
            yield member.uid, f"{member.uid} is far behind, at link {member.link} of {newest_link}"


def _eventual_quorums(after: Charter) -> Quorums:
    """Return the quorums once all pending additions and replacements are complete."""
    return charter.quorums_of(after.expected_voters, after.rules)


def _is_conflict(outcome: Outcome) -> bool:
    return (
        isinstance(outcome, Chosen)
        and isinstance(outcome.result, Failure)
        and classify_error(outcome.result.text) is ErrorKind.CONFLICT
    )


def _target_configuration(membership: Charter) -> tuple[Collection[str], Rules]:
    return sorted(membership.expected_voters), membership.rules


PROBE_TIME_FRACTION = 0.5
"""The fraction of a call's timeout within which the members must have answered the probes."""


async def fetch_member_list(
    session: ClientSession, *, deadline: float, probes_peers: bool = False
) -> MemberList:
    """Ask a server for its list of the cluster's members."""
    options = ["CHECK"] if probes_peers else []
    request = encode_resp("MULTIPAXOS", "MEMBERS", *options)
    _, reply = await session.query(request, deadline=deadline)
    return parse_member_list(reply)


async def reconfigure_via_session(
    session: ClientSession, change: Reconfiguration, *, force: bool, deadline: float
) -> int:
    """Apply *change* through *session*; return the number of the log entry that records it."""
    probe_timeout_seconds = PROBE_TIME_FRACTION * (deadline - session.clock())
    read_members = partial(fetch_member_list, session, deadline=deadline)
    server = ServerOperations(
        read_members, partial(session.execute, deadline=deadline), session.backend.pause
    )
    return await reconfigure(
        server, change, force=force, probe_timeout_seconds=probe_timeout_seconds
    )
