"""Cluster-wide alarms, derived from the statuses of all servers."""

import textwrap
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import combinations
from typing import Any

from rich.text import Text

from multipaxos.cli.entry import sentence
from multipaxos.cli.statuses import Found, answered, has_vote, voters_of
from multipaxos.client import ClientError, NotReachableError, OtherServerError
from multipaxos.configuration.advice import JOINED, after_lost_votes
from multipaxos.trace import printable
from multipaxos.trace.colours import ERROR_STYLE, WAITS_STYLE

WIDTH_MIN = 20
AFTER_LOST_MAJORITY = (
    "Start the missing servers, or repair the network between them. Meanwhile, 'multipaxos backup "
    "--stale FILE' saves what a survivor has. If they are gone for good, run 'multipaxos recover'."
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Turnout:
    """Which of the voting members have answered."""

    voters: list[str]
    needed: int
    """How many voters make a majority."""
    missing: list[str]
    unknown: list[str]
    """
    The voters that run but refuse to tell their status, and for which no other server vouches.

    They may belong to a majority that we cannot see.
    """

    @property
    def spare(self) -> int:
        """How many more voters may fail, at best; negative if the majority is lost."""
        return len(self.voters) - len(self.missing) - self.needed

    def in_words(self) -> str:
        """Say how many voters are needed, and which are missing."""
        return (
            f"{self.needed} of {names(self.voters)} must take part, and {names(self.missing)} "
            f"{'does' if len(self.missing) == 1 else 'do'} not"
        )


def turnout_of(found: Found) -> Turnout | None:
    """Judge the voters by the statuses *found*; None without a chain, or if not all were asked."""
    statuses = answered(found)
    told = [s for s in statuses.values() if s.get("members") or (s.get("chain") and "peers" in s)]
    if not told:
        return None
    voters, quorums = voters_of(told)
    if not found.keys() >= set(voters):
        return None
    needed = max(quorums.promise_size, quorums.accept_size)
    unheard = [uid for uid in voters if uid not in statuses and not witnesses_of(uid, found)]
    unknown = [uid for uid in unheard if is_refusal(found[uid])]
    missing = {*unheard} - {*unknown}
    missing |= {uid for uid in voters if uid in statuses and not has_vote(statuses[uid])}
    if len(voters) - len(missing) >= needed:
        # Otherwise the survivors are not to blame for being cut off.
        missing |= {uid for uid in voters if uid in statuses and _is_cut_off(statuses[uid])}
    return Turnout(voters=voters, needed=needed, missing=sorted(missing), unknown=unknown)


def after_lost_majority(found: Found) -> str:
    """Say what to do when too few voters take part."""
    lost = {uid for status in answered(found).values() for uid in status.get("lost_votes", ())}
    return f"{printable(after_lost_votes(sorted(lost)))}." if lost else AFTER_LOST_MAJORITY


def witnesses_of(uid: str, found: Found) -> list[str]:
    """Return the servers which report that voter *uid* answers them."""
    return [other for other, status in answered(found).items() if uid in status.get("hears", ())]


def is_refusal(answer: object) -> bool:
    """Tell whether *answer* is an error that shows a running server, such as a wrong password."""
    if isinstance(answer, NotReachableError):
        return answer.is_about_tls
    return isinstance(answer, ClientError) and not isinstance(answer, OtherServerError)


def alarms_of_cluster(found: Found) -> dict[str, str]:
    """Return the description of each cluster-wide alarm, by name."""
    if split := split_of(found):
        return {"MultipaxosTwoChains": split}
    alarms, turnout = {}, turnout_of(found)
    if turnout is not None and turnout.spare < 0:
        alarms["MultipaxosNobodyDecides"] = f"nothing can be decided: {turnout.in_words()}"
    elif turnout is not None and turnout.spare == 0 and turnout.missing:
        said = f"one more failure, and nothing can be decided: {turnout.in_words()}"
        alarms["MultipaxosNoSpareServer"] = said
    if differing := _differing_users(found):
        alarms["MultipaxosUsersDiffer"] = differing
    return alarms


def can_decide(found: Found) -> bool | None:
    """Tell whether enough voters take part, given the statuses of all; None if that is unknown."""
    turnout = turnout_of(found)
    if turnout is None or turnout.spare < 0:
        return None if turnout is None and any(map(is_refusal, found.values())) else False
    return True if turnout.spare >= len(turnout.unknown) else None


def split_of(found: Found) -> str:
    """Say which voters keep which chain, and which was given up; empty if all keep the same."""
    voting = {uid: each for uid, each in answered(found).items() if has_vote(each)}
    kept = who_has({uid: each["chain"] for uid, each in voting.items()})
    said = [f"the servers keep different chains: {'; '.join(kept)}"] if len(kept) > 1 else []
    if over := {
        uid: each["given_up_for"] for uid, each in voting.items() if "given_up_for" in each
    }:
        said.append(
            f"the chain at {names(over)} was given up when the cluster was recovered or restored "
            f"as chain {printable(next(iter(over.values())))}, so what is written there is lost: "
            f"stop {names(over)}{voting[next(iter(over))].get('advice', '')}"
        )
    return "; and ".join(said)


def alarm_lines(found: Found, width: int) -> Iterator[Text]:
    """Yield all alarms and warnings, wrapped to *width*."""
    for said in alarms_of_cluster(found).values():
        yield from wrapped(sentence(said), ERROR_STYLE, width)
    turnout = turnout_of(found)
    if turnout is not None and turnout.unknown:
        said = f"It is unknown whether these servers take part: {names(turnout.unknown)}."
        yield from wrapped(said, WAITS_STYLE, width)
    for said in _broken_routes(found):
        yield from wrapped(said, WAITS_STYLE, width)
    for said in filter(None, (why_not_founded(found), *_outsiders(found), *_ignored_users(found))):
        yield from wrapped(said, WAITS_STYLE, width)
    statuses = answered(found)
    for uid, status in statuses.items():
        for said in (status.get("alarms") or {}).values():
            yield from wrapped(f"{printable(uid)} {printable(said)}.", WAITS_STYLE, width)
    if faulty := [uid for uid, each in statuses.items() if each.get("fault_layer", "off") != "off"]:
        said = "These servers were started for the lab and may lose messages on purpose"
        yield from wrapped(f"{said}: {names(faulty)}.", WAITS_STYLE, width)


def _is_cut_off(status: Mapping[str, Any]) -> bool:
    return "MultipaxosServerMissing" in (status.get("alarms") or {})


def _broken_routes(found: Found) -> Iterator[str]:
    """Name each two servers that miss each other. One that is cut off has its own alarm."""
    statuses = answered(found).items()
    gone = {uid: each.get("peers_gone", ()) for uid, each in statuses if not _is_cut_off(each)}
    for one, other in combinations(gone, 2):
        if one in gone[other] and other in gone[one]:
            pair = f"{printable(one)} and {printable(other)}"
            yield f"{pair} do not answer each other: check UDP and TCP between their peer ports."


def _differing_users(found: Found) -> str:
    """Say which servers have which users' file; nothing if all have the same."""
    voting = {uid: each for uid, each in answered(found).items() if each["phase"] != "removed"}
    kept = who_has({uid: each.get("users") or "none" for uid, each in voting.items()})
    advice = "Copy the newest to each host; 'multipaxos users FILE' shows a file's digest"
    return f"the servers' users files differ: {'; '.join(kept)}. {advice}" if len(kept) > 1 else ""


def why_users_ignored(status: Mapping[str, Any]) -> str:
    """Say that the server with this *status* has an outdated users' file; nothing if it has not."""
    own, used = status.get("users_file"), status.get("users")
    if own in (None, used):
        return ""
    return printable(
        f"ignores its users' file {own}, which is older than the cluster's, {used}. Install the "
        "newest one, or make this one the newest with 'multipaxos users FILE touch'"
    )


def why_not_founded(found: Found) -> str:
    """Name the listed servers that keep a new cluster from forming; nothing if there are none."""
    statuses = answered(found)
    absent = [uid for uid in found if uid not in statuses and not is_refusal(found[uid])]
    if not (statuses and absent) or any(status.get("chain") for status in statuses.values()):
        return ""
    removals = " ".join(f"--remove {printable(uid)}" for uid in absent)
    if any(status.get("cluster") == JOINED for status in statuses.values()):
        remedy = "take any voter that is gone off the list of replicas"
    else:
        remedy = (
            "take any server that is gone out of the configuration: in a set-up, run "
            f"'multipaxos setup DIR {removals}', and install"
        )
    return (
        f"A new cluster needs all listed servers, so start {names(absent)}. If you are restoring a "
        f"backup, {remedy}."
    )


def _ignored_users(found: Found) -> Iterator[str]:
    for uid, status in answered(found).items():
        if said := why_users_ignored(status):
            yield f"{printable(uid)} {said}."


def _outsiders(found: Found) -> Iterator[str]:
    """Name each server that calls the members, but is not one of them."""
    statuses = answered(found).values()
    calling = {(one["uid"], one["host"]) for each in statuses for one in each.get("outsiders", ())}
    for uid, host in sorted(calling):
        yield printable(f"{uid} is no member, but calls from {host}: stop it, or add it.")


def names(uids: Iterable[str]) -> str:
    """Return *uids* as a list in words."""
    return ", ".join(map(printable, uids))


def who_has(things: Mapping[str, str]) -> list[str]:
    """Return each of the servers' *things* once, with those that have it: ``0.4.0 at A, B``."""
    keepers: dict[str, list[str]] = {}
    for uid, thing in things.items():
        keepers.setdefault(thing, []).append(uid)
    return [f"{printable(thing)} at {names(uids)}" for thing, uids in keepers.items()]


def wrapped(said: str, style: str, width: int) -> Iterator[Text]:
    """Yield what is *said* in lines of at most *width* columns."""
    for line in textwrap.wrap(said, max(WIDTH_MIN, width)):
        yield Text(line, style=style)
