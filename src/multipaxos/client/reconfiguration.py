"""
Change the cluster's members or its shared settings (its *rules*), unless the change is unsafe.

The members and the rules together are the *charter*. A server that was added but does not vote yet
is called *expected*.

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
from multipaxos.client.calls import chosen_in
from multipaxos.client.errors import CommandError, RefusedError
from multipaxos.client.fixed_texts import ErrorKind, kind_of
from multipaxos.client.member_list import Member, MemberList, read_member_list, with_members
from multipaxos.client.session import ClientSession
from multipaxos.client.wire import pack
from multipaxos.machines import charter
from multipaxos.machines.charter import MULTIPAXOS, Charter, Rules
from multipaxos.machines.state_machine import Command, Failure

NEAR_LINKS = 1000
"""A member that is more than this many log entries behind counts as unable to vote."""
FIRST_PAUSE_SECONDS = 0.05
LONGEST_PAUSE_SECONDS = 0.5
PATIENCE_SECONDS_MAX = 5.0
"""The longest wait for the members to answer a probe, even if the call's timeout is longer."""
PENDING = "another change of the members is pending"

Reconfiguration: TypeAlias = tuple[str, ...]
"""
A change of the members or rules, as words such as ``("MEMBERS", "REMOVE", uid)``.

``_command_of`` turns it into a full command.
"""


class Access(NamedTuple):
    """Access to the server through which the change is made."""

    read_members: Callable[..., Awaitable[MemberList]]
    """
    Returns the server's member list.

    With ``asks_around``, the server also probes the members, and a later call shows who answered.
    """
    execute: Callable[[Command], Awaitable[Outcome]]
    """Returns the outcome of a command."""
    pause: Callable[[float], Awaitable[None]]
    """Waits for the given number of seconds."""


def _command_of(change: Reconfiguration, since: int, known: Sequence[Member] = ()) -> Command:
    """
    Return the command for *change*.

    *since* is the number of the log entry that last changed the members or rules. The servers
    refuse the command if there has been another change after that entry.

    A command that adds a server also carries the addresses of the existing members, listed in
    *known*. This records the original members' addresses, which at first are only in the
    configuration files.
    """
    addresses = (f"{m.uid},{m.peer},{m.client}" for m in known if m.peer and m.client)
    told = addresses if change[1] in ("ADD", "REPLACE") else ()
    return (MULTIPAXOS, *change[:2], str(since), *change[2:], *told)


async def reconfigure(
    server: Access, change: Reconfiguration, *, force: bool, patience_seconds: float
) -> int:
    """
    Apply *change* through *server*; return the number of the log entry that records it.

    The change is applied at most once. Raises CommandError if it is invalid, or conflicts with
    another change. Raises RefusedError if an earlier change of the members is still pending.

    Also raises RefusedError if too few members answer to form a quorum, either now or after the
    change. *force* skips only this quorum check.
    """
    seen = await server.read_members(asks_around=not force)
    if not force:
        await _check(server, change, patience_seconds)
    elif refusal := _why_premature(change, seen):
        raise refusal
    basis, known = charter_of(seen), seen.members
    outcome = await server.execute(_command_of(change, basis.since, known))
    while _is_conflict(outcome):
        now = charter_of(await server.read_members(asks_around=False))
        if _plan_of(now) != _plan_of(basis):
            break
        # The conflicting change was harmless: a newly added server has caught up, or a member has
        # rejoined. Try again, based on the current members and rules.
        basis = now
        await server.pause(FIRST_PAUSE_SECONDS)
        outcome = await server.execute(_command_of(change, basis.since, known))
    return chosen_in(outcome).link


def charter_of(member_list: MemberList) -> Charter:
    """Return the members and rules as a Charter. Raises CommandError if they are unknown."""
    known = with_members(member_list)
    members = tuple(
        charter.Member(
            uid=member.uid,
            birth="known" if member.votes else "",
            peer=member.peer or "",
            client=member.client or "",
            replaces=member.replaces or "",
        )
        for member in known.members
    )
    return Charter(members=members, rules=Rules(**known.rules), since=known.since)


class NoQuorumError(RefusedError):
    """Too few members answer, even before the change."""


class QuorumAtRiskError(RefusedError):
    """Too few members would answer after the change."""


def why_unsafe(
    change: Reconfiguration, member_list: MemberList, *, heard_seconds: float
) -> RefusedError | None:
    """
    Return the error that says why *change* is unsafe, or None if it is safe.

    A change is unsafe if too few members answer to form a quorum, either before or after it. A
    member that has been silent for longer than *heard_seconds* counts as not answering. A new
    server counts as answering, since it gets its vote only once it runs and has caught up.

    Raises CommandError if the servers would refuse the change anyway.
    """
    before = charter_of(member_list)
    after, result = charter.amend(before, before.since + 1, _command_of(change, before.since))
    if isinstance(result, Failure):
        raise CommandError(result.text.removeprefix("ERR "))
    assert after is not None, "amend never removes a charter"
    reasons = dict(absent_voters(member_list, heard_seconds))
    for quorums in (before.quorums, after.quorums, _expected_quorums(after)):
        there = [uid for uid in quorums.acceptors if uid not in reasons]
        if not quorums.can_decide(there):
            missing = (reasons[uid] for uid in sorted(quorums.acceptors & reasons.keys()))
            needed = max(quorums.promise_size, quorums.accept_size)
            why = (
                f"{needed} of {', '.join(sorted(quorums.acceptors))} must answer, and "
                f"{'; '.join(missing)}"
            )
            if quorums == before.quorums:
                return NoQuorumError(f"nothing can be decided just now: {why}")
            return QuorumAtRiskError(f"nothing could be decided after this change: {why}")
    return None


def _why_premature(change: Reconfiguration, member_list: MemberList) -> RefusedError | None:
    """Return why *change* must wait until an added server has caught up; None if it need not."""
    known = charter_of(member_list)
    expected = {member.uid for member in known.members} - set(known.voters)
    subject = change[3] if change[1] == "REPLACE" else change[2]
    if change[0] != "MEMBERS" or not expected or subject in expected:
        return None
    return RefusedError(
        f"{PENDING} ({known.in_words()}): wait until that server votes, or remove it"
    )


async def _check(server: Access, change: Reconfiguration, patience_seconds: float) -> None:
    waited, pause = 0.0, FIRST_PAUSE_SECONDS
    while True:
        # Give the members a moment to answer the probe. Only a member that has been heard from
        # since the first probe counts as answering.
        await server.pause(pause)
        waited += pause
        member_list = await server.read_members(asks_around=True)
        unsafe = why_unsafe(change, member_list, heard_seconds=waited)
        if (refusal := _why_premature(change, member_list) or unsafe) is None:
            return
        if waited >= min(patience_seconds, PATIENCE_SECONDS_MAX):
            raise refusal
        pause = min(2 * pause, LONGEST_PAUSE_SECONDS)


def absent_voters(member_list: MemberList, heard_seconds: float) -> Generator[tuple[str, str]]:
    """Yield the uid of each voting member that cannot vote at the moment, with the reason."""
    newest = max((member.link or 0 for member in member_list.members), default=0)
    for member in member_list.members:
        if not member.votes:
            continue
        if member.silent_seconds is None or member.silent_seconds > heard_seconds:
            yield member.uid, f"{member.uid} does not answer"
        elif member.link is None:
            yield member.uid, f"{member.uid} has lost its state and is not a member again yet"
        elif member.link < newest - NEAR_LINKS:
            yield member.uid, f"{member.uid} is far behind, at link {member.link} of {newest}"


def _expected_quorums(after: Charter) -> Quorums:
    return charter.quorums_of(after.expected_voters, after.rules)


def _is_conflict(outcome: Outcome) -> bool:
    return (
        isinstance(outcome, Chosen)
        and isinstance(outcome.result, Failure)
        and kind_of(outcome.result.text) is ErrorKind.CONFLICT
    )


def _plan_of(known: Charter) -> tuple[Collection[str], Rules]:
    return sorted(known.expected_voters), known.rules


SHARE_FOR_CHECKS = 0.5
"""The fraction of a call's timeout within which the members must have answered the probes."""


async def member_list(
    session: ClientSession, *, deadline: float, asks_around: bool = False
) -> MemberList:
    """Ask a server for its list of the cluster's members."""
    packed = pack("MULTIPAXOS", "MEMBERS", *(["CHECK"] * asks_around))
    _, reply = await session.question(packed, deadline=deadline)
    return read_member_list(reply)


async def reconfigure_through(
    session: ClientSession, change: Reconfiguration, *, force: bool, deadline: float
) -> int:
    """Apply *change* through *session*; return the number of the log entry that records it."""
    patience_seconds = SHARE_FOR_CHECKS * (deadline - session.seconds())
    read_members = partial(member_list, session, deadline=deadline)
    server = Access(read_members, partial(session.execute, deadline=deadline), session.shell.pause)
    return await reconfigure(server, change, force=force, patience_seconds=patience_seconds)
