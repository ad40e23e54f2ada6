"""Chooses one upload of a student who handed in more than once."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import combinations, groupby
from operator import attrgetter
from pathlib import PurePosixPath

from multipaxos.instruments.course.submissions import (
    SubmittedFile,
    has_server,
    source_files_in,
    strip_copy_suffix,
)


@dataclass(frozen=True, slots=True)
class FileAttribution:
    """
    The name of *file* says that *student* handed it in as *path*, in some *attempt*.

    Canvas names no attempts. It gives each file a rising *file_number*, and says whether it *is_late*.
    """

    file: SubmittedFile
    layout: str
    student: str
    path: PurePosixPath
    attempt: str = ""
    file_number: int = 0
    is_late: bool = False

    @property
    def top_level_name(self) -> str:
        """The file or folder at the top of the export."""
        return self.file.path.parts[0]


def latest_upload(attributions: Sequence[FileAttribution]) -> list[FileAttribution]:
    """Return the latest upload among one student's *attributions* that has code, if any has."""
    ordered = sorted(
        attributions,
        key=lambda item: (_zero_pad_numbers(item.attempt), item.file_number, item.file.path),
    )
    attempts = (list(files) for _, files in groupby(ordered, attrgetter("attempt")))
    uploads = [upload for attempt in attempts for upload in _split_canvas_uploads(attempt)]
    if len(uploads) > 1:
        uploads = [
            candidate
            for candidate in uploads
            if any(source_files_in(item.path, item.file) for item in candidate)
        ] or uploads
    return uploads[-1] if uploads else []


def _zero_pad_numbers(attempt: str) -> str:
    """Give all numbers in *attempt* the same width, so that attempt 9 sorts before attempt 10."""
    return re.sub(r"\d+", lambda number: number[0].zfill(20), attempt)


def _split_canvas_uploads(attributions: list[FileAttribution]) -> list[list[FileAttribution]]:
    """Split Canvas' files between the last two that cannot be of one upload, again and again."""
    if len(attributions) == 1 or any(
        attribution.layout != "canvas" for attribution in attributions
    ):
        return [attributions]
    contains_server = [
        has_server(source_files_in(attribution.path, attribution.file))
        for attribution in attributions
    ]
    names = [strip_copy_suffix(attribution.path) for attribution in attributions]

    def are_separate_uploads(early: int, late: int) -> bool:
        first, second = attributions[early], attributions[late]
        # In one upload, part-1.py and part-2.py are no copies, and the numbers are close.
        is_resubmitted = first.path == names[late] and second.file_number - first.file_number > len(
            attributions
        )
        return (
            is_resubmitted
            or first.is_late != second.is_late
            or (contains_server[early] and contains_server[late])
        )

    def split_score(split_index: int) -> tuple[bool, int, int]:
        gap = attributions[split_index].file_number - attributions[split_index - 1].file_number
        return gap > len(attributions), len({*names[:split_index]} & {*names[split_index:]}), gap

    separate_pairs = [
        pair for pair in combinations(range(len(attributions)), 2) if are_separate_uploads(*pair)
    ]
    if not separate_pairs:
        return [attributions]
    early, late = max(separate_pairs, key=lambda pair: (pair[0], -pair[1]))
    split_index = max(range(early + 1, late + 1), key=split_score)
    return [*_split_canvas_uploads(attributions[:split_index]), attributions[split_index:]]
