"""
Change the members and rules: check first, refuse what is dangerous, retry on conflicts.

The chain itself refuses invalid changes. But it cannot know which servers answer at the moment:
removing one of three servers while another is down would leave one that can decide nothing. This
module checks that, through any :class:`Server`: one that a client is connected to, or one embedded
in this program.
"""

from collections.abc import Collection, Generator, Sequence
from dataclasses import dataclass
from typing import Any, Protocol, TypeAlias, TypeVar

from composable_paxos import Quorums
from multipaxos.chain.links import Chosen, Outcome
from multipaxos.client.calls import result_of
from multipaxos.client.errors import CommandError, RefusedError
from multipaxos.client.roster import NO_MEMBERS, Member, Roster, members_of, rules_of
from multipaxos.machines import charter
from multipaxos.machines.charter import CHANGED_MEANWHILE, MULTIPAXOS, Charter, Rules
from multipaxos.machines.state_machine import Command, Failure

A = TypeVar("A")
Asking: TypeAlias = Generator[Any, Any, A]
"""
A generator that returns a value; the kind of :class:`Server` defines the steps that it yields.
"""

NEAR_LINKS = 1000
"""A server that is further behind than this must catch up before it can vote."""
FIRST_PAUSE_SECONDS = 0.05
LONGEST_PAUSE_SECONDS = 0.5
PATIENCE_SECONDS_MAX = 5.0
"""Members that do not answer within this time count as silent, whatever the call's timeout."""
JUST_NOW = "nothing can be decided just now"
AFTERWARDS = "nothing could be decided after this change"
"""The beginnings of the reasons for refusing a change."""
CONFLICT = CHANGED_MEANWHILE.partition("{")[0]


class Server(Protocol):
    """The server through which the change is made."""

    def look(self, *, asks_around: bool) -> Asking[Roster]:
        """Return its view of the members; with *asks_around*, it also probes them for next time."""

    def execute(self, command: Command) -> Asking[Outcome]:
        """Return the outcome of *command*."""

    def pause(self, seconds: float) -> Asking[None]:
        """Wait *seconds*."""


@dataclass(frozen=True, slots=True)
class Amendment:
    """
    A change of the members or rules: the *words* of its command, without the link it is based on.

    If it *brings a server*, the command includes the addresses of the known members: until then,
    the founders' addresses are only in the configuration.
    """

    words: tuple[str, ...]
    brings_server: bool = False

    def command(self, since: int, known: Sequence[Member] = ()) -> Command:
        """Return the command, based on the state after the link *since* and the *known* members."""
        addresses = (f"{m.uid},{m.peer},{m.client}" for m in known if m.peer and m.client)
        told = addresses if self.brings_server else ()
        return (MULTIPAXOS, *self.words[:2], str(since), *self.words[2:], *told)


def add(uid: str, *, peer: str, client: str) -> Amendment:
    """Return the change that adds *uid*; it votes once it runs and has caught up."""
    return Amendment(("MEMBERS", "ADD", uid, peer, client), brings_server=True)


def replace(old: str, uid: str, *, peer: str, client: str) -> Amendment:
    """Return the change that gives the vote of *old* to *uid*, once that runs and has caught up."""
    return Amendment(("MEMBERS", "REPLACE", old, uid, peer, client), brings_server=True)


def remove(uid: str) -> Amendment:
    """Return the change that removes *uid*, whether it votes or is only expected."""
    return Amendment(("MEMBERS", "REMOVE", uid))


def set_rule(name: str, value: int) -> Amendment:
    """Return the change of the rule *name*."""
    return Amendment(("RULES", "SET", name, str(value)))


def amend(
    server: Server, amendment: Amendment, *, force: bool, patience_seconds: float
) -> Asking[int]:
    """
    Make the change *amendment* once; return the link that holds it.

    Raises CommandError if the change is invalid, or conflicts with another one. Raises RefusedError
    if too few members answer to continue after it; *force* skips that check.
    """
    seen = yield from server.look(asks_around=not force)
    if not force:
        yield from _check(server, amendment, patience_seconds)
    basis = charter_of(seen)
    known = members_of(seen)
    outcome = yield from server.execute(amendment.command(basis.since, known))
    while _is_conflict(outcome):
        now = charter_of((yield from server.look(asks_around=False)))
        if _plan_of(now) != _plan_of(basis):
            break
        # The only difference is an expected server that arrived, or a member that came back.
        basis = now
        yield from server.pause(FIRST_PAUSE_SECONDS)
        outcome = yield from server.execute(amendment.command(basis.since, known))
    result_of(outcome)
    assert isinstance(outcome, Chosen), "only a chosen update has a result"
    return outcome.link


def charter_of(roster: Roster) -> Charter:
    """Return the charter in *roster*; CommandError if the chain has none yet."""
    if roster.since is None:
        raise CommandError(NO_MEMBERS)
    members = tuple(
        charter.Member(
            uid=member.uid,
            birth="known" if member.votes else "",
            peer=member.peer or "",
            client=member.client or "",
            replaces=member.replaces or "",
        )
        for member in members_of(roster)
    )
    return Charter(members=members, rules=Rules(**rules_of(roster)), since=roster.since)


def trouble_with(amendment: Amendment, roster: Roster, *, heard_seconds: float) -> str | None:
    """
    Return why the cluster could decide nothing after *amendment*; None if it could.

    A member that was silent for *heard_seconds* counts as not answering. A new server counts as
    answering, since it votes only once it is there. Raises CommandError if the chain would refuse
    the change anyway.
    """
    before = charter_of(roster)
    after, result = charter.amend(before, before.since + 1, amendment.command(before.since))
    if isinstance(result, Failure):
        raise CommandError(result.text.removeprefix("ERR "))
    assert after is not None, "amend never removes a charter"
    reasons = dict(_reasons(roster, heard_seconds))
    for quorums, when in (
        (before.quorums, JUST_NOW),
        (after.quorums, AFTERWARDS),
        (_expected_quorums(after), AFTERWARDS),
    ):
        there = [uid for uid in quorums.acceptors if uid not in reasons]
        if not quorums.can_decide(there):
            missing = (reasons[uid] for uid in sorted(quorums.acceptors & reasons.keys()))
            needed = max(quorums.promise_size, quorums.accept_size)
            return (
                f"{when}: {needed} of {', '.join(sorted(quorums.acceptors))} must answer, and "
                f"{'; '.join(missing)}"
            )
    return None


def _check(server: Server, amendment: Amendment, patience_seconds: float) -> Asking[None]:
    waited, pause = 0.0, FIRST_PAUSE_SECONDS
    while True:
        # Running members answer at once; only what they said since the question counts.
        yield from server.pause(pause)
        waited += pause
        roster = yield from server.look(asks_around=True)
        trouble = trouble_with(amendment, roster, heard_seconds=waited)
        if trouble is None:
            return
        if waited >= min(patience_seconds, PATIENCE_SECONDS_MAX):
            raise RefusedError(trouble)
        pause = min(2 * pause, LONGEST_PAUSE_SECONDS)


def _reasons(roster: Roster, heard_seconds: float) -> Generator[tuple[str, str]]:
    """Yield the members that cannot vote at the moment, and why."""
    newest = max(member.link or 0 for member in roster.members or ())
    for member in roster.members or ():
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
        and outcome.result.text.startswith(CONFLICT)
    )


def _plan_of(known: Charter) -> tuple[Collection[str], Rules]:
    return sorted(known.expected_voters), known.rules
