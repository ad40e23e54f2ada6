"""
Tells whose each file of a class's export is, or refuses to guess.

The patterns follow Moodle's ``mod/assign/classes/downloader.php`` and Canvas'
``lib/content_zipper.rb``. Blackboard and Gradescope publish no source; theirs follow their exports.
"""

import re
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path, PurePosixPath
from statistics import median
from typing import Any

import yaml

from multipaxos.instruments.course.hand_ins import (
    ZIP_ERRORS,
    ExportError,
    File,
    HandIn,
    files_in,
    first_name,
    leads_out,
    shared_start,
)
from multipaxos.instruments.course.starter import SERVERS, sources_among
from multipaxos.instruments.course.uploads import Claim, latest_upload
from multipaxos.text_file import decoded

PATTERNS = {
    # Ada Lovelace_1234_assignsubmission_file, then /server.py, _/server.py or _server.py
    "moodle": r"(?P<student>[^/]+?)_assignsubmission_[a-z0-9]+_?/?(?P<file>.+)",
    # Paxos_ada_attempt_2026-01-31-23-59-00_server.py, and a receipt that ends in -00.txt
    "blackboard": r"(?P<student>[^/]+?)_attempt_(?P<attempt>\d{4}(-\d\d){5})[_/]?(?P<file>.+)",
    # lovelaceada_LATE_1234_5678_server.py, LATE_anon_Xk3pQ_5678_server.py, ada_1234_text.html
    "canvas": r"(?:(?P<anon_late>LATE_)?(?P<anonymous>anon_[A-Za-z0-9]{5})"
    r"|(?P<student>[^/]*?)(?P<late>_LATE|_late)?(?P<id>_\d+))"
    r"_(?:(?P<number>\d+)_|(?=(?:text|link)\.html$))(?P<file>.+)",
}
CANVAS_GROUP = re.compile(PATTERNS["canvas"].replace("[^/]*?", r"[^/]*?_\d+"))
"""The name of a group may end in a number: team_1_1234_5678_server.py."""

CANVAS_DIGITS = (4, 6)
"""The usual lengths of a user's id and a file's number."""

LAYOUTS = (*PATTERNS, "gradescope", "plain")
PLACEHOLDERS = {
    "{student}": "(?P<student>[^/]+?)",
    "{attempt}": "(?P<attempt>[^/]+?)",
    "{file}": "(?P<file>.+)",
    "*": "[^/]*?",
}
GRADESCOPE_INDEX = "submission_metadata.yml"
GRADESCOPE_DETAIL = re.compile(r"\n  :(?!submitters).*(?:\n(?:  [- ].*|$))*", re.MULTILINE)
INDEXES = (".csv", ".html", ".xlsx", ".yml")
"""A loose file with one of these endings is the platform's or the teacher's."""

RECEIPT = ".txt"
INDEX_BYTES_MAX = 500 * 2**20


@dataclass(slots=True)
class Export:
    """The *hand_ins* of a class, the *layouts* that gave them, and what is *unused*, and why."""

    hand_ins: list[HandIn] = field(default_factory=list)
    layouts: list[str] = field(default_factory=list)
    unused: list[str] = field(default_factory=list)


def read_export(path: Path, layout: str | None = None, *, has_command: bool = False) -> Export:
    """
    Read the folder or zip file *path*. Raises ExportError.

    *layout* is one of LAYOUTS or a template; without it, the names must leave no doubt. If the
    teacher *has_command*, a program need not have a file that is called server.
    """
    unused: dict[str, str] = {}
    files = _visible(files_in(path), layout, unused)
    is_template = layout is not None and layout not in LAYOUTS
    if not is_template:
        files = _visible(_without_wrapper(files, is_sure=layout is not None), layout, unused)
    index = next((file for file in files if str(file.path) == GRADESCOPE_INDEX), None)
    if layout == "gradescope" and index is None:
        raise ExportError(f"{path} has no {GRADESCOPE_INDEX}, which names the students.")
    names = _submitters(index) if index and layout in (None, "gradescope") else {}
    patterns = _patterns("gradescope" if names else layout)
    claims = _with_groups([_claim(file, patterns) for file in files])
    if layout is None and not names:
        claims = _without_doubt(claims, has_command=has_command)
    elif patterns and all(claim.layout == "plain" for claim in claims):
        raise ExportError(f"No name in {path} fits the layout {layout}.")
    for claim in claims:
        if claim.layout == "plain" and is_template:
            unused[str(claim.file.path)] = "its name does not fit the layout"
        elif claim.layout == "plain" and _is_loose(claim) and claim.path.suffix in INDEXES:
            unused[claim.entry] = "it is no hand-in"
    claims = [claim for claim in claims if str(claim.file.path) not in unused]
    layouts = ["gradescope"] if names else sorted({claim.layout for claim in claims})
    lines = [f"{name}: {why}." for name, why in unused.items()]
    return Export(_hand_ins(claims, names), layouts, lines)


def _visible(files: list[File], layout: str | None, unused: dict[str, str]) -> list[File]:
    """Return those of *files* that may be a student's, and note the others as *unused*."""
    patterns = _patterns(layout)
    dotted = [_claim(file, patterns) for file in files if file.path.parts[0].startswith(".")]
    hidden = _entries(dotted) - _entries(filter(_is_work, dotted))
    visible = []
    for file in files:
        if leads_out(file.path):
            unused[str(file.path)] = "its path leads out of the export"
        elif file.path.parts[0] in hidden:
            unused[file.path.parts[0]] = "it is hidden"
        else:
            visible.append(file)
    return visible


def _is_work(claim: Claim) -> bool:
    """Tell a student whose name begins with a dot from a folder such as ``.git`` or ``.venv``."""
    is_source = len(claim.path.parts) == 1 and sources_among([claim.path])
    return claim.layout in PATTERNS or bool(is_source or _programs([claim]))


def _patterns(layout: str | None) -> dict[str, re.Pattern[str]]:
    if layout is None or layout in LAYOUTS:
        chosen = (name for name in PATTERNS if layout in (None, name))
        return {name: re.compile(PATTERNS[name]) for name in chosen}
    parts = re.split(r"(\{\w*\}|\*)", layout)
    counts = Counter(part for part in parts if part.startswith("{"))
    if "{student}" not in counts or max(counts.values()) > 1 or {*counts} - {*PLACEHOLDERS}:
        raise ExportError(
            f"There is no layout {layout}. Choose from {', '.join(LAYOUTS)}, or write a template "
            "with {student}, and perhaps {file}, {attempt} and *."
        )
    pattern = "".join(PLACEHOLDERS.get(part) or re.escape(part) for part in parts)
    return {layout: re.compile(pattern + ("" if "{file}" in counts else "(?:/(?P<file>.+))?"))}


def _claim(file: File, patterns: dict[str, re.Pattern[str]]) -> Claim:
    for layout, pattern in patterns.items():
        if match := pattern.fullmatch(str(file.path)):
            parts = defaultdict(str, match.groupdict(""))
            student = parts["anonymous"] or parts["student"] + parts["id"]
            path = PurePosixPath(parts["file"] or file.path.name)
            number, is_late = int(parts["number"] or 0), bool(parts["late"] or parts["anon_late"])
            return Claim(file, layout, student, path, parts["attempt"], number, is_late)
    first, *rest = file.path.parts
    path = PurePosixPath(*rest or [first.lstrip(".")])
    return Claim(file, "plain", first if rest else file.path.stem, path)


def _with_groups(claims: list[Claim]) -> list[Claim]:
    """Read each of Canvas' names with three numbers so that it looks like the rest of the class."""

    def digits(claim: Claim) -> tuple[int, int]:
        return len(claim.student.rpartition("_")[2]), len(str(claim.number))

    def oddness(claim: Claim) -> float:
        id_digits, number_digits = digits(claim)
        return abs(id_digits - usual[0]) + (abs(number_digits - usual[1]) if claim.number else 0)

    canvas = [claim for claim in claims if claim.layout == "canvas"]
    groups = {claim: _claim(claim.file, {"canvas": CANVAS_GROUP}) for claim in canvas}
    sure = [digits(c) for c in canvas if groups[c].layout == "plain" and c.number]
    usual: list[float] = [*map(median, zip(*sure or [CANVAS_DIGITS], strict=True))]
    better = {c: min(c, groups[c], key=oddness) for c in canvas if groups[c].layout == "canvas"}
    return [better.get(claim, claim) for claim in claims]


def _is_loose(claim: Claim) -> bool:
    return len(claim.file.path.parts) == 1


def _entries(claims: Iterable[Claim]) -> set[str]:
    return {claim.entry for claim in claims}


def _by_student(claims: Iterable[Claim]) -> dict[str, list[Claim]]:
    found = defaultdict(list)
    for claim in claims:
        found[claim.student].append(claim)
    return found


# -- doubt -----------------------------------------------------------------------------------------


def _doubt(why: str, ways: str) -> ExportError:
    return ExportError(f"The layout is not clear, so nobody was graded: {why}. Say {ways}.")


def _without_wrapper(files: list[File], *, is_sure: bool) -> list[File]:
    """Step into the folders that hold the whole class."""
    inner, patterns = files, _patterns(None)
    while len({file.path.parts[0] for file in inner}) == 1:
        if _claim(inner[0], patterns).layout != "plain":
            return inner
        if any(len(file.path.parts) == 1 for file in inner):
            return files
        inner = [replace(file, path=PurePosixPath(*file.path.parts[1:])) for file in inner]
    claims = [_claim(file, patterns) for file in inner]
    if inner is files or any(first_name(file.path).as_posix().lower() in SERVERS for file in inner):
        return files
    is_plain = all(c.layout == "plain" and c.entry != GRADESCOPE_INDEX for c in claims)
    with_programs = [own for own in _by_student(claims).values() if _programs(own)]
    if is_plain and len(with_programs) == 1 and not is_sure:
        why = f"{files[0].path.parts[0]} may hold one student's work, or a class"
        raise _doubt(why, "--one, or --layout plain")
    return inner


def _without_doubt(claims: list[Claim], *, has_command: bool) -> list[Claim]:
    """Return *claims*, or better ones. Only Canvas' names and plain ones can deceive."""
    if not _is_canvas(claims, has_command=has_command):
        claims = [_claim(c.file, {}) if c.layout == "canvas" else c for c in claims]
    plain = [claim for claim in claims if claim.layout == "plain"]
    if 2 * len(_by_student(plain)) <= len(_by_student(claims)):
        return claims  # The platform has named most of the class.
    if crowded := _crowded(_by_student(plain).values(), counts_sources=False):
        why = f"{crowded[0].entry} holds several programs, which may be several students'"
        raise _doubt(why, "--layout plain, or a template such as '*/{student}/{file}'")
    _refuse_scattered_files(plain)
    return claims


def _is_canvas(claims: list[Claim], *, has_command: bool) -> bool:
    """Tell Canvas' names from ones like ``lab_3_20260001_ada.zip``. Raises ExportError."""
    canvas = [claim for claim in claims if claim.layout == "canvas"]
    students, entries = _by_student(canvas), _entries(canvas)
    numbers = [*{claim.entry: claim.number for claim in canvas if claim.number}.values()]
    first_uploads = _by_student(c for c in canvas if not c.is_late and first_name(c.path) == c.path)
    names = {student.rpartition("_")[0].lower() for student in students}
    have_one_name = len(names) == 1 and names != {"anon"}
    if not (
        _crowded(first_uploads.values(), counts_sources=not has_command)
        or 0 < 2 * len({*numbers}) <= len(numbers)
        or (have_one_name and len(students) > 1)
        or 2 * len(entries) < len(_entries(claims))
    ):
        return True
    has_parts = any(_is_loose(claim) and claim.path.name in SERVERS for claim in canvas)
    if len(entries) == len(students) or (have_one_name and not has_parts):
        return False
    example = max(students.values(), key=lambda own: len(_entries(own)))
    why = f"{example[0].entry} and {example[-1].entry} may be one student's, or two"
    raise _doubt(why, "--layout canvas, --layout plain, or a template")


def _programs(claims: Sequence[Claim]) -> list[PurePosixPath]:
    """Return the topmost servers and zip files of one student."""
    paths = [first_name(claim.path) for claim in claims]
    found = [path for path in sources_among(paths) if path.name.lower() in SERVERS]
    found = found or [path for path in paths if path.suffix.lower() == ".zip"]
    depth = min((len(path.parts) for path in found), default=0)
    return [path for path in found if len(path.parts) == depth]


def _crowded(students: Iterable[list[Claim]], *, counts_sources: bool) -> list[Claim]:
    """Return the files of a student with several programs, if most entries are of such students."""
    counts = [
        (len(_programs(own) or sources_among([c.path for c in own if counts_sources])), own)
        for own in students
    ]
    crowded = [own for count, own in counts if count > 1]
    single = [own for count, own in counts if count == 1]
    is_most = sum(len(_entries(own)) for own in crowded) > sum(len(_entries(own)) for own in single)
    return crowded[0] if is_most else []


def _refuse_scattered_files(claims: list[Claim]) -> None:
    """Refuse plain *claims* if many of their entries seem to be only parts of hand-ins."""
    entries = sorted(_entries(claims))
    whole = [own for own in _by_student(claims).values() if _programs(own)]
    pairs = []
    for entry in entries:
        name = first_name(PurePosixPath(entry)).name
        if name.lower() in SERVERS and 2 * (len(whole) - 1) <= len(entries):
            raise _doubt(f"{entry} seems to be part of one hand-in", "--one, or --layout plain")
        if start := re.fullmatch(r"(.+)(?:[_ -]server\.(?:py|js)|\.txt)", name):
            place = bisect_left(entries, f"{start[1]}_")
            others = (other for other in entries[place : place + 2] if other != entry)
            pairs += [(entry, other) for other in others if other.startswith(f"{start[1]}_")][:1]
    if pairs and 4 * len(pairs) >= len(entries):
        why = f"{' and '.join(pairs[0])} may be one student's"
        raise _doubt(why, "--layout plain, or a template such as '{student}_{file}'")


# -- students --------------------------------------------------------------------------------------


def _hand_ins(claims: list[Claim], submitters: dict[str, str]) -> list[HandIn]:
    students = _by_student(claims)
    names = submitters | _blackboard_users([c for c in claims if c.layout == "blackboard"])
    is_mixed = bool(submitters) or any(claim.layout != "plain" for claim in claims)
    namesakes = Counter(names.values())
    found = []
    for key in sorted({*students, *submitters}):
        name = names.get(key, key)
        hand_in = HandIn(name if namesakes[name] <= 1 else f"{name}, {key}")
        own = students.get(key, [])
        entries = sorted(_entries(claim for claim in own if claim.layout == "plain"))
        if entries and is_mixed and key not in submitters:
            hand_in.remarks.append("The platform did not name this, so it counts as a student.")
        if len(entries) > 1:
            hand_in.remarks.append(f"{' and '.join(entries)} count as one student's.")
        if submitters.get(key) == key:
            hand_in.remarks.append(f"{GRADESCOPE_INDEX} does not say whose this is.")
        upload = latest_upload(own)
        if others := sorted({claim.attempt or claim.entry for claim in {*own} - {*upload}}):
            hand_in.remarks.append(f"Not used, as part of another upload: {', '.join(others)}.")
        if any(claim.is_late for claim in upload):
            hand_in.remarks.append("Canvas marks this upload as LATE.")
        hand_in.files += [(claim.path, claim.file) for claim in upload]
        found.append(hand_in)
    return found


def _blackboard_users(claims: list[Claim]) -> dict[str, str]:
    """Return the user in each ``assignment_user``. Both parts may have underscores."""
    keys = sorted({claim.student for claim in claims})
    parts = {key: key.split("_") for key in keys}
    shared = shared_start([each[:-1] for each in parts.values()]) if len(keys) > 1 else []
    users = {key: "_".join(each[len(shared) or 1 :]) or key for key, each in parts.items()}
    for claim in claims:
        if str(claim.path) == RECEIPT:
            with suppress(*ZIP_ERRORS):  # Its first line is "Name: Ada Lovelace (ada_l)".
                line = decoded(claim.file.read(1000)).readline()
                user = line.strip().rpartition("(")[2].removesuffix(")")
                if user and claim.student.endswith(f"_{user}"):
                    users[claim.student] = user
    return users


def _submitters(index: File) -> dict[str, str]:
    """Return who has handed in each folder, by Gradescope's *index*. Ruby begins keys with ":"."""
    entries: dict[str, Any] = {}
    with suppress(*ZIP_ERRORS):
        text = decoded(index.read(INDEX_BYTES_MAX)).read()
        entries = _mapping_in(text)
        # One entry at a time, and only its submitters, if the whole is not one valid document.
        for entry in () if entries else re.split(r"\n(?=\S)", text):
            entries |= _mapping_in(GRADESCOPE_DETAIL.sub("", entry))
    names = {folder: folder for folder in entries}
    for folder, about in entries.items():
        with suppress(AttributeError, KeyError, TypeError):
            names[folder] = " & ".join(map(_person, about[":submitters"])) or folder
    if all(name == folder for folder, name in names.items()):
        why = f"{GRADESCOPE_INDEX} is damaged, or does not name each folder's submitters"
        raise _doubt(why, "--layout plain to grade without names")
    return names


def _mapping_in(text: str) -> dict[str, Any]:
    with suppress(yaml.YAMLError, UnicodeError):
        found = yaml.load(text, getattr(yaml, "CBaseLoader", yaml.BaseLoader))  # noqa: S506 - it only builds strings
        if isinstance(found, dict):
            return found
    return {}


def _person(submitter: dict[str, str]) -> str:
    name, number = submitter.get(":name"), submitter.get(":sid") or submitter.get(":email")
    return f"{name} ({number})" if name and number else name or number or ""
