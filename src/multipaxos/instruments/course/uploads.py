"""Chooses one upload of a student who handed in more than once."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import combinations, groupby
from operator import attrgetter
from pathlib import PurePosixPath

from multipaxos.instruments.course.hand_ins import File, code_in, first_name, has_server


@dataclass(frozen=True, slots=True)
class Claim:
    """
    The name of *file* says that *student* handed it in as *path*, in some *attempt*.

    Canvas names no attempts. It gives each file a rising *number*, and says whether it *is_late*.
    """

    file: File
    layout: str
    student: str
    path: PurePosixPath
    attempt: str = ""
    number: int = 0
    is_late: bool = False

    @property
    def entry(self) -> str:
        """The file or folder at the top of the export."""
        return self.file.path.parts[0]


def latest_upload(claims: Sequence[Claim]) -> list[Claim]:
    """Return the latest upload among one student's *claims* that has code, if any has."""
    ordered = sorted(claims, key=lambda one: (_padded(one.attempt), one.number, one.file.path))
    attempts = (list(files) for _, files in groupby(ordered, attrgetter("attempt")))
    uploads = [upload for attempt in attempts for upload in _split(attempt)]
    if len(uploads) > 1:
        uploads = [own for own in uploads if any(code_in(c.path, c.file) for c in own)] or uploads
    return uploads[-1] if uploads else []


def _padded(attempt: str) -> str:
    """Give all numbers in *attempt* the same width, so that attempt 9 sorts before attempt 10."""
    return re.sub(r"\d+", lambda number: number[0].zfill(20), attempt)


def _split(claims: list[Claim]) -> list[list[Claim]]:
    """Split Canvas' files between the last two that cannot be of one upload, again and again."""
    if len(claims) == 1 or any(claim.layout != "canvas" for claim in claims):
        return [claims]
    servers = [has_server(code_in(claim.path, claim.file)) for claim in claims]
    names = [first_name(claim.path) for claim in claims]

    def clash(early: int, late: int) -> bool:
        one, other = claims[early], claims[late]
        # In one upload, part-1.py and part-2.py are no copies, and the numbers are close.
        is_again = one.path == names[late] and other.number - one.number > len(claims)
        return is_again or one.is_late != other.is_late or (servers[early] and servers[late])

    def likelihood(cut: int) -> tuple[bool, int, int]:
        gap = claims[cut].number - claims[cut - 1].number
        return gap > len(claims), len({*names[:cut]} & {*names[cut:]}), gap

    clashes = [pair for pair in combinations(range(len(claims)), 2) if clash(*pair)]
    if not clashes:
        return [claims]
    early, late = max(clashes, key=lambda pair: (pair[0], -pair[1]))
    cut = max(range(early + 1, late + 1), key=likelihood)
    return [*_split(claims[:cut]), claims[cut:]]
