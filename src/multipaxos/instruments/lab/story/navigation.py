"""
Navigation between the frames of the interactive tutorial.

A side trip is an optional section that branches off the main path and returns to it. Directives are
the instructions in a frame's source text; the directive ``main road`` ends a side trip.
"""

from collections.abc import Iterator, Sequence
from typing import Any

from multipaxos.instruments.lab.story.chapter import Chapter


def frame_names(chapter: Chapter) -> Iterator[list[str]]:
    """Yield the name of each frame, followed by its former names, which old URLs use."""
    numbers = [0]
    for frame in chapter.frames:
        explicit_numbers = "".join(frame.directive_arguments("frame")).split()
        next_number = max(numbers) + 1
        numbers = [int(number) for number in explicit_numbers] or [next_number]
        yield [f"{chapter.number}.{number}" for number in numbers]


def build_navigation(chapters: Sequence[Chapter]) -> dict[str, dict[str, Any]]:
    """Return, by frame name, its position on its path (``place``) and its navigation targets."""
    main_path: list[dict[str, Any]] = []
    paths = [main_path]
    for chapter in chapters:
        path = main_path
        for frame, (name, *former_names) in zip(chapter.frames, frame_names(chapter), strict=True):
            entry: dict[str, Any] = {"name": name, "formerly": former_names, "trips": []}
            if frame.side_trip_title:
                main_path[-1]["trips"].append({"title": frame.side_trip_title, "to": name})
                path = []
                paths.append(path)
            elif "main road" in frame.directives:
                path = main_path
            if path is not main_path:
                entry |= {
                    "is_trip": True,
                    "back": main_path[-1]["name"],
                    "next": main_path[-1]["name"],
                }
            if path:
                entry["back"] = path[-1]["name"]
                path[-1]["next"] = name
            path.append(entry)
    return {
        entry["name"]: entry | {"place": [position, len(path)]}
        for path in paths
        for position, entry in enumerate(path, start=1)
    }


def table_of_contents(chapters: Sequence[Chapter]) -> Iterator[dict[str, Any]]:
    """Yield the *title* and the first frame of each chapter and each side trip."""
    for chapter in chapters:
        named_frames = zip(chapter.frames, frame_names(chapter), strict=True)
        for position, (frame, names) in enumerate(named_frames):
            if frame.side_trip_title or not position:
                title = frame.side_trip_title if position else f"{chapter.number} · {chapter.title}"
                yield {"title": title, "to": names[0], "is_trip": bool(frame.side_trip_title)}


def rule_index(chapters: Sequence[Chapter]) -> Iterator[dict[str, str]]:
    """Yield the text of each Paxos rule, and the frame that introduces it."""
    for chapter in chapters:
        for frame, names in zip(chapter.frames, frame_names(chapter), strict=True):
            for text in frame.directive_arguments("rule"):
                yield {"words": text, "to": names[0]}
