"""Cluster-wide alarms, derived from the statuses of all servers."""

import textwrap
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from rich.text import Text

from multipaxos.cli.entry import sentence
from multipaxos.cli.statuses import Found, answered, voters_of
from multipaxos.trace import printable
from multipaxos.trace.colours import ERROR_STYLE, WAITS_STYLE

WIDTH_MIN = 20


def alarms_of_cluster(found: Found) -> dict[str, str]:
    """Return the description of each cluster-wide alarm, by name."""
    if split := split_of(found):
        return {"MultipaxosStatesDiffer": split}
    statuses = answered(found)
    told = [each for each in statuses.values() if each.get("members")]
    if not told:
        return {}
    voters, quorums = voters_of(told)
    if not found.keys() >= set(voters):
        return {}  # Not all voters were asked.
    needed = max(quorums.promise_size, quorums.accept_size)
    missing = [uid for uid in voters if not _serves(statuses.get(uid))]
    rule = (
        f"{needed} of {_names(voters)} must take part, and {_names(missing)} "
        f"{'does' if len(missing) == 1 else 'do'} not"
    )
    spare = len(voters) - len(missing) - needed
    if spare < 0:
        return {"MultipaxosNobodyDecides": f"nothing can be decided: {rule}"}
    if spare == 0 and missing:
        return {"MultipaxosNoSpareServer": f"one more failure, and nothing can be decided: {rule}"}
    return {}


def can_decide(found: Found) -> bool:
    """Tell whether enough voters take part, given the statuses *found* of all servers."""
    statuses = answered(found)
    serving = {uid: status for uid, status in statuses.items() if _serves(status)}
    return bool(serving) and voters_of(serving.values())[1].can_decide(serving)


def split_of(found: Found) -> str:
    """Describe which serving servers keep which chain; empty if all keep the same."""
    keepers: dict[str, list[str]] = {}
    for uid, status in answered(found).items():
        if status["phase"] == "serving":
            keepers.setdefault(status["chain"], []).append(uid)
    kept = "; ".join(f"{printable(chain)} at {_names(uids)}" for chain, uids in keepers.items())
    return f"the servers keep different chains: {kept}" if len(keepers) > 1 else ""


def alarm_lines(found: Found, width: int) -> Iterator[Text]:
    """Yield all alarms and warnings, wrapped to *width*."""
    for said in alarms_of_cluster(found).values():
        yield from _wrapped(sentence(said), ERROR_STYLE, width)
    statuses = answered(found)
    for uid, status in statuses.items():
        for said in (status.get("alarms") or {}).values():
            yield from _wrapped(f"{printable(uid)} {printable(said)}.", WAITS_STYLE, width)
    if faulty := [uid for uid, each in statuses.items() if each.get("fault_layer", "off") != "off"]:
        said = "These servers were started for the lab and may lose messages on purpose"
        yield from _wrapped(f"{said}: {_names(faulty)}.", WAITS_STYLE, width)


def _serves(status: Mapping[str, Any] | None) -> bool:
    return (
        status is not None
        and status["phase"] == "serving"
        and "MultipaxosServerMissing" not in (status.get("alarms") or {})
    )


def _names(uids: Iterable[str]) -> str:
    return ", ".join(map(printable, uids))


def _wrapped(said: str, style: str, width: int) -> Iterator[Text]:
    for line in textwrap.wrap(said, max(WIDTH_MIN, width)):
        yield Text(line, style=style)
