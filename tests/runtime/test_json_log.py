"""The server's JSON log format: one valid object per line, with the same text as the console."""

import io
import json
import os
import sys
import traceback
from typing import Any

import pytest

from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.runtime.operations.json_log import (
    JsonConsole,
    JsonLines,
    format_json_line,
    switch_output_to_json,
)
from multipaxos.runtime.operations.log_output import LogOutput
from multipaxos.trace import KINDS, ConsoleSink, TraceEvent

SPECIAL_CHARACTERS = 'quote " backslash \\ newline \n escape \x1b[31m null \0 and é \ud800'


def parse_lines(stream: io.StringIO) -> list[dict[str, Any]]:
    return [json.loads(line) for line in stream.getvalue().splitlines()]


def make_json_lines(stream: io.StringIO) -> JsonLines:
    return JsonLines(stream, server="A", level="error")


def test_json_events_have_the_same_text_as_the_console() -> None:
    cluster = SimulatedCluster("ABC", founded=True)
    cluster.start()
    cluster.submit("A", ("SET", SPECIAL_CHARACTERS.replace("\ud800", "")))
    cluster.run_for(5.0)
    console_output = io.StringIO()
    json_output = io.StringIO()
    console = ConsoleSink(console_output)
    log = JsonConsole(make_json_lines(json_output))

    for event in cluster.trace.events:
        console.write(event)
        log.write(event)

    objects = parse_lines(json_output)
    lines = [
        line for line in console_output.getvalue().splitlines() if "the same again" not in line
    ]
    assert len(lines) > 10
    assert set(lines) == {entry["text"] for entry in objects}
    (resolved, *_) = (entry for entry in objects if entry["event"] == "resolved")
    assert resolved["level"] == "info"
    assert resolved["link"]["updates"][0]["command"] == [
        "SET",
        SPECIAL_CHARACTERS.replace("\ud800", ""),
    ]


def test_trace_fields_never_overwrite_the_common_fields() -> None:
    for kind, fields in KINDS.items():
        names = {name.strip("?"): None for name in fields}  # "?" marks an optional field.
        entry = json.loads(format_json_line("A", "info", kind, "words", names))

        common_fields = (entry["server"], entry["level"], entry["event"], entry["text"])
        assert common_fields == ("A", "info", kind, "words")


def test_any_text_stays_one_json_object() -> None:
    stream = io.StringIO()
    log = JsonConsole(make_json_lines(stream))

    log.write(
        TraceEvent(seconds=1.0, server="A", kind="members", fields={"text": SPECIAL_CHARACTERS})
    )
    make_json_lines(stream).write(f"{SPECIAL_CHARACTERS}\n")

    event, message = parse_lines(stream)
    assert event["text"].startswith('A  quote " backslash')
    assert message["text"] == SPECIAL_CHARACTERS
    assert message["level"] == "error"


def test_printed_output_becomes_json_too(monkeypatch: pytest.MonkeyPatch) -> None:
    out = io.StringIO()
    err = io.StringIO()
    monkeypatch.setattr(sys, "stdout", out)
    monkeypatch.setattr(sys, "stderr", err)
    switch_output_to_json("A")

    print("one", "line")  # noqa: T201 - as a library would
    print("no end", end="", flush=True)  # noqa: T201
    print()  # noqa: T201
    sys.stderr.write("".join(traceback.format_exception(ValueError("two\nlines"))))

    assert [entry["text"] for entry in parse_lines(out)] == ["one line", "no end"]
    assert [entry["text"] for entry in parse_lines(err)] == ["ValueError: two\nlines"]


def test_the_notice_about_dropped_lines_is_json() -> None:
    reader, writer = os.pipe()
    output = LogOutput(
        writer,
        buffered_bytes_max=4096,
        format_notice=lambda message: format_json_line("A", "warning", "message", message, {}),
    )
    for number in range(3000):
        output.write(format_json_line("A", "info", "message", f"{number}", {}).encode())

    with open(reader, encoding="utf-8", closefd=False) as lines:
        entries = [json.loads(lines.readline())]
        while entries[-1]["text"] != "2999":
            entries.append(json.loads(lines.readline()))

    assert output.drain(60.0)
    os.close(writer)
    os.close(reader)
    assert any("missing here: nobody read them in time" in entry["text"] for entry in entries)
