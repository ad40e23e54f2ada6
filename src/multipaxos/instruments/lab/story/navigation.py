"""The way through the story: the main road, and the side trips that leave it and return."""

from collections.abc import Iterator, Sequence
from typing import Any

from multipaxos.instruments.lab.story.chapter import Chapter


def frame_names(chapter: Chapter) -> Iterator[list[str]]:
    """Yield the name of each frame, followed by its former names, which old links use."""
    numbers = [0]
    for frame in chapter.frames:
        numbers = [*map(int, "".join(frame.directive_arguments("frame")).split())] or [
            max(numbers) + 1
        ]
        yield [f"{chapter.number}.{number}" for number in numbers]


def build_navigation(chapters: Sequence[Chapter]) -> dict[str, dict[str, Any]]:
    """Return, by name, the *place* of each frame on its road, and where one can go from there."""
    main_path: list[dict[str, Any]] = []
    paths = [main_path]
    for chapter in chapters:
        path = main_path
        for frame, (name, *former_names) in zip(chapter.frames, frame_names(chapter), strict=True):
            entry: dict[str, Any] = {"name": name, "formerly": former_names, "trips": []}
            if frame.side_trip_title:
                main_path[-1]["trips"].append({"title": frame.side_trip_title, "to": name})
                paths.append(path := [])
            elif "main road" in frame.directives:
                path = main_path
            if path is not main_path:
                entry |= {
                    "is_trip": True,
                    "back": main_path[-1]["name"],
                    "next": main_path[-1]["name"],
                }
            if path:
                entry["back"], path[-1]["next"] = path[-1]["name"], name
            path.append(entry)
    return {
        entry["name"]: entry | {"place": [position, len(path)]}
        for path in paths
        for position, entry in enumerate(path, start=1)
    }


def table_of_contents(chapters: Sequence[Chapter]) -> Iterator[dict[str, Any]]:
    """Yield the *title* and the first frame of each chapter and each side trip."""
    for chapter in chapters:
        for position, (frame, names) in enumerate(
            zip(chapter.frames, frame_names(chapter), strict=True)
        ):
            if frame.side_trip_title or not position:
                title = frame.side_trip_title if position else f"{chapter.number} · {chapter.title}"
                yield {"title": title, "to": names[0], "is_trip": bool(frame.side_trip_title)}


def rule_index(chapters: Sequence[Chapter]) -> Iterator[dict[str, str]]:
    """Yield the *words* of each rule, and the frame that shows it."""
    for chapter in chapters:
        for frame, names in zip(chapter.frames, frame_names(chapter), strict=True):
            yield from (
                {"words": text, "to": names[0]} for text in frame.directive_arguments("rule")
            )
