"""What a server says as JSON: the same words as for people, and whole objects whatever is said."""

import io
import json
import os
import sys
import traceback
from typing import Any

import pytest

from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.runtime.operations.json_log import JsonConsole, JsonLines, line_of_json, speak_json
from multipaxos.runtime.operations.log_output import LogOutput
from multipaxos.trace import KINDS, ConsoleSink, TraceEvent

HOSTILE = 'quote " backslash \\ newline \n escape \x1b[31m null \0 and é \ud800'


def told(stream: io.StringIO) -> list[dict[str, Any]]:
    """Return the objects on *stream*, one a line."""
    return [json.loads(line) for line in stream.getvalue().splitlines()]


def lines_to(stream: io.StringIO) -> JsonLines:
    """Return the log of server A on *stream*."""
    return JsonLines(stream, server="A", level="error")


def test_json_events_have_the_same_text_as_the_console() -> None:
    """Each line of the console is there, with the fields of the trace."""
    cluster = SimulatedCluster("ABC", founded=True)
    cluster.start()
    cluster.submit("A", ("SET", HOSTILE.replace("\ud800", "")))
    cluster.run_for(5.0)
    for_people, for_programs = io.StringIO(), io.StringIO()
    console, log = ConsoleSink(for_people), JsonConsole(lines_to(for_programs))

    for event in cluster.trace.events:
        console.write(event)
        log.write(event)

    objects = told(for_programs)
    lines = [line for line in for_people.getvalue().splitlines() if "the same again" not in line]
    assert len(lines) > 10
    assert set(lines) == {each["text"] for each in objects}
    (resolved, *_) = (each for each in objects if each["event"] == "resolved")
    assert resolved["level"] == "info"
    assert resolved["link"]["updates"][0]["command"] == ["SET", HOSTILE.replace("\ud800", "")]


def test_trace_fields_never_overwrite_the_common_fields() -> None:
    """Filtering by level or server finds every line."""
    for kind, fields in KINDS.items():
        names = {name.strip("?"): None for name in fields}
        told = json.loads(line_of_json("A", "info", kind, "words", names))

        assert (told["server"], told["level"], told["event"], told["text"]) == (
            *("A", "info", kind),
            "words",
        )


def test_any_text_stays_one_json_object() -> None:
    """Even with control characters, quotes and lone surrogates."""
    stream = io.StringIO()
    log = JsonConsole(lines_to(stream))

    log.write(TraceEvent(seconds=1.0, server="A", kind="members", fields={"text": HOSTILE}))
    lines_to(stream).write(f"{HOSTILE}\n")

    event, message = told(stream)
    assert event["text"].startswith('A  quote " backslash')
    assert message["text"] == HOSTILE
    assert message["level"] == "error"


def test_printed_output_becomes_json_too(monkeypatch: pytest.MonkeyPatch) -> None:
    """A message in pieces or a traceback is one object, and a flush holds nothing back."""
    out, err = io.StringIO(), io.StringIO()
    monkeypatch.setattr(sys, "stdout", out)
    monkeypatch.setattr(sys, "stderr", err)
    speak_json("A")

    print("one", "line")  # noqa: T201 - as a library would
    print("no end", end="", flush=True)  # noqa: T201
    print()  # noqa: T201
    sys.stderr.write("".join(traceback.format_exception(ValueError("two\nlines"))))

    assert [each["text"] for each in told(out)] == ["one line", "no end"]
    assert [each["text"] for each in told(err)] == ["ValueError: two\nlines"]


def test_the_note_about_dropped_lines_is_json() -> None:
    """With a slow reader, the newest lines stay whole and the others are counted."""
    reader, writer = os.pipe()
    output = LogOutput(
        writer,
        waiting_bytes_max=4096,
        line_of=lambda words: line_of_json("A", "warning", "message", words, {}),
    )
    for number in range(3000):
        output.write(line_of_json("A", "info", "message", f"{number}", {}).encode())

    with open(reader, encoding="utf-8", closefd=False) as lines:
        found = [json.loads(lines.readline())]
        while found[-1]["text"] != "2999":
            found.append(json.loads(lines.readline()))

    assert output.finish(60.0)
    os.close(writer)
    os.close(reader)
    assert any("missing here: nobody read them in time" in each["text"] for each in found)
