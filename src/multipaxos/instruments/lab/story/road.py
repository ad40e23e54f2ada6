"""The way through the story: the main road, and the side trips that leave it and return."""

from collections.abc import Iterator, Sequence
from typing import Any

from multipaxos.instruments.lab.story.chapter import Chapter


def names_of(chapter: Chapter) -> Iterator[list[str]]:
    """Yield the name of each frame, followed by its former names, which old links use."""
    numbers = [0]
    for frame in chapter.frames:
        numbers = [*map(int, "".join(frame.pointed("frame")).split())] or [max(numbers) + 1]
        yield [f"{chapter.number}.{number}" for number in numbers]


def ways(chapters: Sequence[Chapter]) -> dict[str, dict[str, Any]]:
    """Return, by name, the *place* of each frame on its road, and where one can go from there."""
    main: list[dict[str, Any]] = []
    roads = [main]
    for chapter in chapters:
        road = main
        for frame, (name, *former) in zip(chapter.frames, names_of(chapter), strict=True):
            way: dict[str, Any] = {"name": name, "formerly": former, "trips": []}
            if frame.trip:
                main[-1]["trips"].append({"title": frame.trip, "to": name})
                roads.append(road := [])
            elif "main road" in frame.points:
                road = main
            if road is not main:
                way |= {"is_trip": True, "back": main[-1]["name"], "next": main[-1]["name"]}
            if road:
                way["back"], road[-1]["next"] = road[-1]["name"], name
            road.append(way)
    return {
        way["name"]: way | {"place": [place, len(road)]}
        for road in roads
        for place, way in enumerate(road, start=1)
    }


def contents(chapters: Sequence[Chapter]) -> Iterator[dict[str, Any]]:
    """Yield the *title* and the first frame of each chapter and each side trip."""
    for chapter in chapters:
        for place, (frame, names) in enumerate(zip(chapter.frames, names_of(chapter), strict=True)):
            if frame.trip or not place:
                title = frame.trip if place else f"{chapter.number} · {chapter.title}"
                yield {"title": title, "to": names[0], "is_trip": bool(frame.trip)}


def rules(chapters: Sequence[Chapter]) -> Iterator[dict[str, str]]:
    """Yield the *words* of each rule, and the frame that shows it."""
    for chapter in chapters:
        for frame, names in zip(chapter.frames, names_of(chapter), strict=True):
            yield from ({"words": words, "to": names[0]} for words in frame.pointed("rule"))
