"""
Assigns the files in a learning platform's export to students, and refuses ambiguous layouts.

The patterns follow Moodle's ``mod/assign/classes/downloader.php`` and Canvas'
``lib/content_zipper.rb``. Blackboard and Gradescope are closed source, so their patterns are
derived from their exports. In the ``plain`` layout, each top-level file or folder is one student.

Each student submits a Paxos server, whose main file has a name such as ``server.py``. Errors may
suggest the option ``--one``, which treats the whole export as a single student's submission.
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

import webencodings
import yaml

from multipaxos.instruments.course.starter import SERVER_FILE_NAMES, student_sources
from multipaxos.instruments.course.submissions import (
    ZIP_ERRORS,
    ExportError,
    Submission,
    SubmittedFile,
    common_prefix,
    escapes_folder,
    list_files,
    strip_copy_suffix,
)
from multipaxos.instruments.course.uploads import FileAttribution, latest_upload
from multipaxos.text_file import TextFileError, decode_text

LAYOUT_PATTERNS = {
    # Ada Lovelace_1234_assignsubmission_file, then /server.py, _/server.py or _server.py
    "moodle": r"(?P<student>[^/]+?)_assignsubmission_[a-z0-9]+_?/?(?P<file>.+)",
    # Paxos_ada_attempt_2026-01-31-23-59-00_server.py, and a receipt that ends in -00.txt
    "blackboard": r"(?P<student>[^/]+?)_attempt_(?P<attempt>\d{4}(-\d\d){5})[_/]?(?P<file>.+)",
    # lovelaceada_LATE_1234_5678_server.py, LATE_anon_Xk3pQ_5678_server.py, ada_1234_text.html
    "canvas": r"(?:(?P<anon_late>LATE_)?(?P<anonymous>anon_[A-Za-z0-9]{5})"
    r"|(?P<student>[^/]*?)(?P<late>_LATE|_late)?(?P<id>_\d+))"
    r"_(?:(?P<number>\d+)_|(?=(?:text|link)\.html$))(?P<file>.+)",
}
CANVAS_GROUP = re.compile(LAYOUT_PATTERNS["canvas"].replace("[^/]*?", r"[^/]*?_\d+"))
"""The name of a group may end in a number: team_1_1234_5678_server.py."""

CANVAS_DIGITS = (4, 6)
"""The usual lengths of a user's id and a file's number."""

LAYOUTS = (*LAYOUT_PATTERNS, "gradescope", "plain")
PLACEHOLDERS = {
    "{student}": "(?P<student>[^/]+?)",
    "{attempt}": "(?P<attempt>[^/]+?)",
    "{file}": "(?P<file>.+)",
    "*": "[^/]*?",
}
GRADESCOPE_INDEX = "submission_metadata.yml"
GRADESCOPE_DETAIL = re.compile(r"\n  :(?!submitters).*(?:\n(?:  [- ].*|$))*", re.MULTILINE)
INDEX_SUFFIXES = (".csv", ".html", ".xlsx", ".yml")
"""A top-level file with one of these suffixes belongs to the platform or the teacher."""

BLACKBOARD_RECEIPT = ".txt"
INDEX_BYTES_MAX = 500 * 2**20


@dataclass(slots=True)
class ClassExport:
    """A class's *submissions*, their *layouts*, and a line with the reason per *unused* file."""

    submissions: list[Submission] = field(default_factory=list)
    layouts: list[str] = field(default_factory=list)
    unused: list[str] = field(default_factory=list)


def read_export(path: Path, layout: str | None = None, *, has_command: bool = False) -> ClassExport:
    """
    Read the folder or zip file *path*. Raises ExportError.

    *layout* is one of LAYOUTS or a template. Without it, the file names must be unambiguous.
    *has_command* means that the teacher gave the command to run, so no server file is required.
    """
    unused: dict[str, str] = {}
    files = _drop_hidden_files(list_files(path), layout, unused)
    is_template = layout is not None and layout not in LAYOUTS
    if not is_template:
        files = _strip_wrapper_folders(files, is_layout_given=layout is not None)
        files = _drop_hidden_files(files, layout, unused)
    index = next((file for file in files if str(file.path) == GRADESCOPE_INDEX), None)
    if layout == "gradescope" and index is None:
        raise ExportError(f"{path} has no {GRADESCOPE_INDEX}, which names the students.")
    names: dict[str, str] = {}
    if index and layout in (None, "gradescope"):
        names = _gradescope_submitters(index)
    pattern_layout = "gradescope" if names else layout
    patterns = _compile_patterns(pattern_layout)
    attributions = _resolve_canvas_groups([_attribute_file(file, patterns) for file in files])
    if layout is None and not names:
        attributions = _verify_detected_layout(attributions, has_command=has_command)
    elif patterns and all(attribution.layout == "plain" for attribution in attributions):
        raise ExportError(f"No name in {path} fits the layout {layout}.")
    for attribution in attributions:
        if attribution.layout == "plain" and is_template:
            unused[str(attribution.file.path)] = "its name does not fit the layout"
        elif (
            attribution.layout == "plain"
            and _is_top_level_file(attribution)
            and attribution.path.suffix in INDEX_SUFFIXES
        ):
            unused[attribution.top_level_name] = "it is no hand-in"
    attributions = [
        attribution for attribution in attributions if str(attribution.file.path) not in unused
    ]
    matched_layouts = {attribution.layout for attribution in attributions}
    layouts = ["gradescope"] if names else sorted(matched_layouts)
    lines = [f"{name}: {reason}." for name, reason in unused.items()]
    return ClassExport(_build_submissions(attributions, names), layouts, lines)


def _drop_hidden_files(
    files: list[SubmittedFile], layout: str | None, unused: dict[str, str]
) -> list[SubmittedFile]:
    """Return the *files* that may belong to a student, and record the others in *unused*."""
    patterns = _compile_patterns(layout)
    dot_files = [
        _attribute_file(file, patterns) for file in files if file.path.parts[0].startswith(".")
    ]
    hidden = _top_level_names(dot_files) - _top_level_names(filter(_is_student_work, dot_files))
    visible = []
    for file in files:
        if escapes_folder(file.path):
            unused[str(file.path)] = "its path leads out of the export"
        elif file.path.parts[0] in hidden:
            unused[file.path.parts[0]] = "it is hidden"
        else:
            visible.append(file)
    return visible


def _is_student_work(attribution: FileAttribution) -> bool:
    """Distinguish a student whose name begins with a dot from a folder such as ``.git``."""
    is_source = len(attribution.path.parts) == 1 and student_sources([attribution.path])
    return attribution.layout in LAYOUT_PATTERNS or bool(is_source or _find_programs([attribution]))


def _compile_patterns(layout: str | None) -> dict[str, re.Pattern[str]]:
    if layout is None or layout in LAYOUTS:
        chosen = (name for name in LAYOUT_PATTERNS if layout in (None, name))
        return {name: re.compile(LAYOUT_PATTERNS[name]) for name in chosen}
    parts = re.split(r"(\{\w*\}|\*)", layout)
    counts = Counter(part for part in parts if part.startswith("{"))
    if "{student}" not in counts or max(counts.values()) > 1 or {*counts} - {*PLACEHOLDERS}:
        raise ExportError(
            f"There is no layout {layout}. Choose from {', '.join(LAYOUTS)}, or write a template "
            "with {student}, and perhaps {file}, {attempt} and *."
        )
    pattern = "".join(PLACEHOLDERS.get(part) or re.escape(part) for part in parts)
    if "{file}" not in counts:
        pattern += "(?:/(?P<file>.+))?"
    return {layout: re.compile(pattern)}


def _attribute_file(file: SubmittedFile, patterns: dict[str, re.Pattern[str]]) -> FileAttribution:
    for layout, pattern in patterns.items():
        if match := pattern.fullmatch(str(file.path)):
            parts = defaultdict(str, match.groupdict(""))
            student = parts["anonymous"] or parts["student"] + parts["id"]
            path = PurePosixPath(parts["file"] or file.path.name)
            number = int(parts["number"] or 0)
            is_late = bool(parts["late"] or parts["anon_late"])
            return FileAttribution(file, layout, student, path, parts["attempt"], number, is_late)
    first, *rest = file.path.parts
    if rest:
        return FileAttribution(file, "plain", first, PurePosixPath(*rest))
    return FileAttribution(file, "plain", file.path.stem, PurePosixPath(first.lstrip(".")))


def _resolve_canvas_groups(attributions: list[FileAttribution]) -> list[FileAttribution]:
    """
    Resolve Canvas names with three numbers, whose first number may be part of a group's name.

    Choose the parse whose id and file number are closest in length to those of the other students.
    """

    def digits(attribution: FileAttribution) -> tuple[int, int]:
        return len(attribution.student.rpartition("_")[2]), len(str(attribution.file_number))

    def deviation(attribution: FileAttribution) -> float:
        id_digits, number_digits = digits(attribution)
        typical_id_digits, typical_number_digits = typical_digits
        distance = abs(id_digits - typical_id_digits)
        if attribution.file_number:
            distance += abs(number_digits - typical_number_digits)
        return distance

    canvas = [attribution for attribution in attributions if attribution.layout == "canvas"]
    groups = {
        attribution: _attribute_file(attribution.file, {"canvas": CANVAS_GROUP})
        for attribution in canvas
    }
    unambiguous = [
        digits(item) for item in canvas if groups[item].layout == "plain" and item.file_number
    ]
    samples = unambiguous or [CANVAS_DIGITS]
    typical_digits: list[float] = [median(column) for column in zip(*samples, strict=True)]
    better = {
        item: min(item, groups[item], key=deviation)
        for item in canvas
        if groups[item].layout == "canvas"
    }
    return [better.get(attribution, attribution) for attribution in attributions]


def _is_top_level_file(attribution: FileAttribution) -> bool:
    return len(attribution.file.path.parts) == 1


def _top_level_names(attributions: Iterable[FileAttribution]) -> set[str]:
    return {attribution.top_level_name for attribution in attributions}


def _by_student(attributions: Iterable[FileAttribution]) -> dict[str, list[FileAttribution]]:
    grouped = defaultdict(list)
    for attribution in attributions:
        grouped[attribution.student].append(attribution)
    return grouped


# -- ambiguous layouts -----------------------------------------------------------------------------


def _ambiguous_layout_error(reason: str, suggested_options: str) -> ExportError:
    return ExportError(
        f"The layout is not clear, so nobody was graded: {reason}. Say {suggested_options}."
    )


def _strip_wrapper_folders(
    files: list[SubmittedFile], *, is_layout_given: bool
) -> list[SubmittedFile]:
    """Remove from all paths the outer folders that contain the whole class."""
    inner = files
    patterns = _compile_patterns(None)
    while len({file.path.parts[0] for file in inner}) == 1:
        if _attribute_file(inner[0], patterns).layout != "plain":
            return inner
        if any(len(file.path.parts) == 1 for file in inner):
            return files
        inner = [replace(file, path=PurePosixPath(*file.path.parts[1:])) for file in inner]
    attributions = [_attribute_file(file, patterns) for file in inner]
    # A copy suffix is the " (1)" in "server (1).py".
    if inner is files or any(
        strip_copy_suffix(file.path).as_posix().lower() in SERVER_FILE_NAMES for file in inner
    ):
        return files
    is_plain = all(
        item.layout == "plain" and item.top_level_name != GRADESCOPE_INDEX for item in attributions
    )
    with_programs = [
        student_files
        for student_files in _by_student(attributions).values()
        if _find_programs(student_files)
    ]
    if is_plain and len(with_programs) == 1 and not is_layout_given:
        reason = f"{files[0].path.parts[0]} may hold one student's work, or a class"
        raise _ambiguous_layout_error(reason, "--one, or --layout plain")
    return inner


def _verify_detected_layout(
    attributions: list[FileAttribution], *, has_command: bool
) -> list[FileAttribution]:
    """Return *attributions*, corrected if necessary. Only Canvas and plain names can mislead."""
    if not _is_canvas(attributions, has_command=has_command):
        attributions = list(attributions)
        for index, item in enumerate(attributions):
            if item.layout == "canvas":
                attributions[index] = _attribute_file(item.file, patterns={})
    plain = [attribution for attribution in attributions if attribution.layout == "plain"]
    if 2 * len(_by_student(plain)) <= len(_by_student(attributions)):
        return attributions  # The platform has named most of the class.
    if multiple := _find_multiple_programs(_by_student(plain).values(), counts_sources=False):
        reason = (
            f"{multiple[0].top_level_name} holds several programs, which may be several students'"
        )
        raise _ambiguous_layout_error(
            reason, "--layout plain, or a template such as '*/{student}/{file}'"
        )
    _refuse_scattered_files(plain)
    return attributions


def _is_canvas(attributions: list[FileAttribution], *, has_command: bool) -> bool:
    """Distinguish Canvas names from names like ``lab_3_20260001_ada.zip``. Raises ExportError."""
    canvas = [attribution for attribution in attributions if attribution.layout == "canvas"]
    students = _by_student(canvas)
    entries = _top_level_names(canvas)
    number_by_entry = {item.top_level_name: item.file_number for item in canvas if item.file_number}
    numbers = list(number_by_entry.values())
    first_uploads = _by_student(
        item for item in canvas if not item.is_late and strip_copy_suffix(item.path) == item.path
    )
    names = {student.rpartition("_")[0].lower() for student in students}
    have_one_name = len(names) == 1 and names != {"anon"}
    # Real Canvas file numbers are unique, and Canvas names most entries of its export.
    numbers_repeat = 0 < 2 * len(set(numbers)) <= len(numbers)
    is_minority = 2 * len(entries) < len(_top_level_names(attributions))
    if not (
        _find_multiple_programs(first_uploads.values(), counts_sources=not has_command)
        or numbers_repeat
        or (have_one_name and len(students) > 1)
        or is_minority
    ):
        return True
    has_top_level_server = any(
        _is_top_level_file(attribution) and attribution.path.name in SERVER_FILE_NAMES
        for attribution in canvas
    )
    if len(entries) == len(students) or (have_one_name and not has_top_level_server):
        return False
    example = max(students.values(), key=lambda student_files: len(_top_level_names(student_files)))
    reason = (
        f"{example[0].top_level_name} and {example[-1].top_level_name} may be one student's, or two"
    )
    raise _ambiguous_layout_error(reason, "--layout canvas, --layout plain, or a template")


def _find_programs(attributions: Sequence[FileAttribution]) -> list[PurePosixPath]:
    """Return one student's topmost server files, or else their topmost zip files."""
    paths = [strip_copy_suffix(attribution.path) for attribution in attributions]
    programs = [path for path in student_sources(paths) if path.name.lower() in SERVER_FILE_NAMES]
    programs = programs or [path for path in paths if path.suffix.lower() == ".zip"]
    depth = min((len(path.parts) for path in programs), default=0)
    return [path for path in programs if len(path.parts) == depth]


def _find_multiple_programs(
    students: Iterable[list[FileAttribution]], *, counts_sources: bool
) -> list[FileAttribution]:
    """Return the files of a student with several programs, if such students own most entries."""
    multiple = []
    single = []
    for student_files in students:
        programs = _find_programs(student_files)
        if not programs and counts_sources:
            programs = student_sources([item.path for item in student_files])
        if len(programs) > 1:
            multiple.append(student_files)
        elif programs:
            single.append(student_files)
    multiple_entries = sum(len(_top_level_names(files)) for files in multiple)
    single_entries = sum(len(_top_level_names(files)) for files in single)
    return multiple[0] if multiple_entries > single_entries else []


def _refuse_scattered_files(attributions: list[FileAttribution]) -> None:
    """Refuse plain *attributions* if many top-level entries look like parts of submissions."""
    entries = sorted(_top_level_names(attributions))
    complete = [
        student_files
        for student_files in _by_student(attributions).values()
        if _find_programs(student_files)
    ]
    pairs = []
    for entry in entries:
        name = strip_copy_suffix(PurePosixPath(entry)).name
        if name.lower() in SERVER_FILE_NAMES and 2 * (len(complete) - 1) <= len(entries):
            raise _ambiguous_layout_error(
                f"{entry} seems to be part of one hand-in", "--one, or --layout plain"
            )
        if match := re.fullmatch(r"(.+)(?:[_ -]server\.(?:py|js)|\.txt)", name):
            prefix = f"{match[1]}_"
            index = bisect_left(entries, prefix)
            for other in entries[index : index + 2]:
                if other != entry and other.startswith(prefix):
                    pairs.append((entry, other))
                    break
    if pairs and 4 * len(pairs) >= len(entries):
        reason = f"{' and '.join(pairs[0])} may be one student's"
        raise _ambiguous_layout_error(
            reason, "--layout plain, or a template such as '{student}_{file}'"
        )


# -- students --------------------------------------------------------------------------------------


def _build_submissions(
    attributions: list[FileAttribution], submitters: dict[str, str]
) -> list[Submission]:
    students = _by_student(attributions)
    blackboard_files = [item for item in attributions if item.layout == "blackboard"]
    names = submitters | _blackboard_users(blackboard_files)
    is_mixed = bool(submitters) or any(item.layout != "plain" for item in attributions)
    name_counts = Counter(names.values())
    submissions = []
    for key in sorted({*students, *submitters}):
        name = names.get(key, key)
        if name_counts[name] > 1:
            name = f"{name}, {key}"
        submission = Submission(name)
        student_files = students.get(key, [])
        plain_files = [item for item in student_files if item.layout == "plain"]
        entries = sorted(_top_level_names(plain_files))
        if entries and is_mixed and key not in submitters:
            submission.remarks.append("The platform did not name this, so it counts as a student.")
        if len(entries) > 1:
            submission.remarks.append(f"{' and '.join(entries)} count as one student's.")
        if submitters.get(key) == key:
            submission.remarks.append(f"{GRADESCOPE_INDEX} does not say whose this is.")
        upload = latest_upload(student_files)
        superseded = set(student_files) - set(upload)
        others = sorted({item.attempt or item.top_level_name for item in superseded})
        if others:
            submission.remarks.append(f"Not used, as part of another upload: {', '.join(others)}.")
        if any(attribution.is_late for attribution in upload):
            submission.remarks.append("Canvas marks this upload as LATE.")
        submission.files += [(attribution.path, attribution.file) for attribution in upload]
        submissions.append(submission)
    return submissions


def _blackboard_users(attributions: list[FileAttribution]) -> dict[str, str]:
    """Return the user in each ``assignment_user``. Both parts may have underscores."""
    keys = sorted({attribution.student for attribution in attributions})
    parts = {key: key.split("_") for key in keys}
    shared: list[str] = []
    if len(keys) > 1:
        shared = common_prefix([key_parts[:-1] for key_parts in parts.values()])
    user_start = len(shared) or 1
    users = {key: "_".join(key_parts[user_start:]) or key for key, key_parts in parts.items()}
    for attribution in attributions:
        if str(attribution.path) == BLACKBOARD_RECEIPT:
            with suppress(*ZIP_ERRORS):  # Its first line is "Name: Ada Lovelace (ada_l)".
                # A name in another encoding does no harm: only the user name is needed.
                text, _ = webencodings.decode(attribution.file.read(1000), "utf-8")
                line, *_ = re.split(r"[\r\n]", text)
                user = line.strip().rpartition("(")[2].removesuffix(")")
                if user and attribution.student.endswith(f"_{user}"):
                    users[attribution.student] = user
    return users


def _gradescope_submitters(index: SubmittedFile) -> dict[str, str]:
    """Return each folder's submitters from Gradescope's *index*, whose keys are Ruby symbols."""
    entries: dict[str, Any] = {}
    with suppress(*ZIP_ERRORS, TextFileError):
        text = decode_text(index.read(INDEX_BYTES_MAX))
        entries = _parse_yaml_mapping(text)
        if not entries:
            # The document is invalid as a whole, so parse each entry's submitters separately.
            for entry in re.split(r"\n(?=\S)", text):
                entries |= _parse_yaml_mapping(GRADESCOPE_DETAIL.sub("", entry))
    names = {folder: folder for folder in entries}
    for folder, metadata in entries.items():
        with suppress(AttributeError, KeyError, TypeError):
            names[folder] = " & ".join(map(_format_submitter, metadata[":submitters"])) or folder
    if all(name == folder for folder, name in names.items()):
        reason = f"{GRADESCOPE_INDEX} is damaged, or does not name each folder's submitters"
        raise _ambiguous_layout_error(reason, "--layout plain to grade without names")
    return names


def _parse_yaml_mapping(text: str) -> dict[str, Any]:
    with suppress(yaml.YAMLError, UnicodeError):
        loader = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
        document = yaml.load(text, loader)  # noqa: S506 - it only builds strings
        if isinstance(document, dict):
            return document
    return {}


def _format_submitter(submitter: dict[str, str]) -> str:
    name = submitter.get(":name")
    identifier = submitter.get(":sid") or submitter.get(":email")
    if name and identifier:
        return f"{name} ({identifier})"
    return name or identifier or ""
