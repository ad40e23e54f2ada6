"""Chooses which upload to grade if a student submitted to the learning platform several times."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import combinations, groupby
from operator import attrgetter
from pathlib import PurePosixPath

from multipaxos.instruments.course.submissions import (
    SubmittedFile,
    has_server_source_file,
    source_files_in,
    strip_copy_suffix,
)


@dataclass(frozen=True, slots=True)
class FileAttribution:
    """
    What the name of *file* says: *student* submitted it as *path*, in some *attempt*.

    *layout* is the naming scheme that matched. The platform Canvas does not name attempts. It gives
    each file an increasing *file_number*, and marks late files.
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
    """Return the files of one student's latest upload, preferring uploads that contain code."""
    ordered = sorted(
        attributions,
        key=lambda item: (_zero_pad_numbers(item.attempt), item.file_number, item.file.path),
    )
    attempts = (list(files) for _, files in groupby(ordered, attrgetter("attempt")))
    uploads = [upload for attempt in attempts for upload in _split_canvas_uploads(attempt)]
    if len(uploads) > 1:
        with_code = [
            candidate
            for candidate in uploads
            if any(source_files_in(item.path, item.file) for item in candidate)
        ]
        uploads = with_code or uploads
    return uploads[-1] if uploads else []


def _zero_pad_numbers(attempt: str) -> str:
    """Give all numbers in *attempt* the same width, so that attempt 9 sorts before attempt 10."""
    return re.sub(r"\d+", lambda number: number[0].zfill(20), attempt)


def _split_canvas_uploads(attributions: list[FileAttribution]) -> list[list[FileAttribution]]:
    """Split Canvas files into uploads, recursively, between the last two incompatible files."""
    if len(attributions) == 1 or any(item.layout != "canvas" for item in attributions):
        return [attributions]
    # The assignment is to write a server, so one upload has at most one.
    contains_server = [
        has_server_source_file(source_files_in(attribution.path, attribution.file))
        for attribution in attributions
    ]
    names = [strip_copy_suffix(attribution.path) for attribution in attributions]

    def are_separate_uploads(early: int, late: int) -> bool:
        first = attributions[early]
        second = attributions[late]
        # Within one upload, part-1.py and part-2.py are not copies, and file numbers are close.
        gap = second.file_number - first.file_number
        is_resubmitted = first.path == names[late] and gap > len(attributions)
        return (
            is_resubmitted
            or first.is_late != second.is_late
            or (contains_server[early] and contains_server[late])
        )

    def split_score(split_index: int) -> tuple[bool, int, int]:
        gap = attributions[split_index].file_number - attributions[split_index - 1].file_number
        repeated_names = set(names[:split_index]) & set(names[split_index:])
        return gap > len(attributions), len(repeated_names), gap

    separate_pairs = [
        pair for pair in combinations(range(len(attributions)), 2) if are_separate_uploads(*pair)
    ]
    if not separate_pairs:
        return [attributions]
    # Take the pair that starts last, and among those the closest pair.
    early, late = max(separate_pairs, key=lambda pair: (pair[0], -pair[1]))
    split_index = max(range(early + 1, late + 1), key=split_score)
    return [*_split_canvas_uploads(attributions[:split_index]), attributions[split_index:]]
