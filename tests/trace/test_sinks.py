"""Tests of trace output: an observer turns a server's actions into events, and sinks write them."""

import io
import json
import sys
from pathlib import Path

import pytest
from rich.console import Console
from rich.text import Text
from typing_extensions import override

from composable_paxos import Accept, Accepted, ProposalID
from multipaxos.chain.effects import Answer, Outbox, Save, Timer
from multipaxos.chain.events import Event, EventKind
from multipaxos.chain.links import Chosen, DurableState, RequestID, Update, Updates
from multipaxos.chain.messages import Envelope
from multipaxos.composition import compose, describe_strategies, strategy_names
from multipaxos.trace import (
    ConsoleSink,
    FileSink,
    Silence,
    TraceError,
    TraceEvent,
    TraceObserver,
    read_trace,
    write_trace,
)
from multipaxos.trace.colours import STYLES, UID_STYLES
from multipaxos.trace.console import REMEMBERED_LINES_MAX, strategy_lines
from multipaxos.trace.file import format_line, parse_line

TWO_A = ProposalID(2, "A")
REQUEST = RequestID("client", 7)


def _link(value: str) -> Updates:
    """Return a link with one write. *since* is the earliest link that may contain that write."""
    return Updates(updates=(Update(request_id=REQUEST, command=("SET", value), since=1),))


ACCEPT_HELLO = Accept(proposal_id=TWO_A, value=_link("hello"))
CHOSEN = Chosen(link=5, result=None)


def _envelope(sender: str, receiver: str, message: Accept | Accepted) -> Envelope:
    return Envelope(
        cluster="main",
        chain_id="c1",
        instance=5,
        sender=sender,
        receiver=receiver,
        message=message,
    )


def _resolved(value: str) -> Event:
    return Event(
        kind=EventKind.RESOLVED,
        template="link 5 is decided",
        details={
            "instance": 5,
            "link": _link(value),
            "proposal_id": TWO_A,
            "acceptors": ("A", "B"),
        },
    )


class _RecordingSink:
    def __init__(self) -> None:
        self.events: list[TraceEvent] = []

    def write(self, event: TraceEvent) -> None:
        self.events.append(event)

    def close(self) -> None:
        self.events.clear()


def _emit_every_event_kind(observer: TraceObserver) -> None:
    # *clock* identifies the source of the timestamps, and *about* holds metadata.
    observer.header("server", cluster="main", servers=["A", "B"], clock="boot", about={})
    observer.started(memory=True)  # The server found a saved state.
    observer.delivered(_envelope("B", "A", ACCEPT_HELLO))
    observer.sent(
        _envelope("A", "B", Accepted(acceptor="A", proposal_id=TWO_A, value=_link("hello")))
    )
    observer.saved(Outbox(save=Save(state=DurableState(birth="b"))))
    observer.happened(_resolved("hello"))
    observer.timer_set(Timer.SYNC, 10.0)  # The timer for announcing the server's position.
    observer.timer_cancelled(Timer.SYNC)
    observer.timer_fired(Timer.SYNC)
    observer.called(REQUEST, ("SET", "hello"))
    observer.answered(Answer(request_id=REQUEST, outcome=CHOSEN))
    observer.returned(REQUEST, ("SET", "hello"), CHOSEN)
    observer.dropped(_envelope("A", "B", ACCEPT_HELLO), "lost")
    observer.duplicated(_envelope("A", "B", ACCEPT_HELLO))
    observer.datagram_refused("malformed datagram: no JSON", "127.0.0.1:9")
    observer.stopped()
    observer.halted("the disk is full")


def test_every_event_goes_to_every_sink() -> None:
    first = _RecordingSink()
    second = _RecordingSink()

    _emit_every_event_kind(TraceObserver("A", lambda: 1.5, [first, second]))

    assert first.events == second.events
    assert {(event.seconds, event.server) for event in first.events} == {(1.5, "A")}
    assert [event.kind for event in first.events] == [
        "trace",
        "started",
        "delivered",
        "sent",
        "saved",
        "resolved",
        "timer set",
        "timer cancelled",
        "timer fired",
        "called",
        "answered",
        "returned",
        "dropped",
        "duplicated",
        "datagram refused",
        "stopped",
        "halted",
    ]


def test_the_silent_observer_records_nothing() -> None:
    silence = Silence()
    recorder = _RecordingSink()
    silence.sinks = (recorder,)

    _emit_every_event_kind(silence)

    assert recorder.events == []


def test_file_has_one_object_a_line_and_reads_back(tmp_path: Path) -> None:
    recorder = _RecordingSink()
    path = tmp_path / "trace"
    observer = TraceObserver("A", lambda: 1.5, [recorder, FileSink(path)])

    _emit_every_event_kind(observer)

    lines = path.read_text(encoding="ascii").splitlines()
    assert json.loads(lines[2]) == {
        "time": 1.5,
        "server": "A",
        "kind": "delivered",
        "sender": "B",
        "receiver": "A",
        "chain": "c1",
        "instance": 5,
        "message": {
            "type": "Accept",
            "proposal_id": "2.A",
            "value": {
                "type": "Updates",
                "passed": 0,  # How far the link advances the replicated clock.
                "updates": [
                    {
                        "type": "Update",
                        "request_id": "client/7",
                        "command": ["SET", "hello"],
                        "since": 1,
                    }
                ],
            },
        },
    }
    assert list(read_trace(path)) == recorder.events
    observer.close()


def _header() -> TraceEvent:
    recorder = _RecordingSink()
    observer = TraceObserver("A", lambda: 0.5, [recorder])
    observer.header("server", cluster="main", servers=["A"], clock="boot", about={})
    return recorder.events[0]


def test_file_of_an_earlier_run_is_continued(tmp_path: Path) -> None:
    """A restarted server first removes the partial line that its crash left behind."""
    path = tmp_path / "trace"
    halted = TraceEvent(seconds=1.0, server="A", kind="halted", fields={"reason": "\ud800"})
    for _ in range(2):
        sink = FileSink(path)
        sink.write(_header())
        sink.write(halted)
        sink.close()
        sink.write(halted)
        with path.open("a") as file:
            file.write('{"time": 3, "ser' + "x" * 100_000)
    FileSink(path).close()

    assert list(read_trace(path)) == [_header(), halted, _header(), halted]


@pytest.mark.parametrize("text", ["short", "x" * 200_000])
def test_a_whole_event_without_its_line_end_is_kept(tmp_path: Path, text: str) -> None:
    """Some editors remove the final newline."""
    path = tmp_path / "trace"
    halted = TraceEvent(seconds=1.0, server="A", kind="halted", fields={"reason": text})
    write_trace(path, [_header(), halted])
    path.write_text(path.read_text().removesuffix("\n"))

    sink = FileSink(path)
    sink.write(_header())
    sink.close()

    assert list(read_trace(path)) == [_header(), halted, _header()]


@pytest.mark.parametrize("half", ["", "{", '{"time": 1' + "0" * 200_000])
def test_a_file_with_only_half_a_line_is_started_again(tmp_path: Path, half: str) -> None:
    path = tmp_path / "trace"
    path.write_text(half)

    FileSink(path).close()

    assert path.read_text() == ""


def test_a_file_that_is_no_trace_is_left_alone(tmp_path: Path) -> None:
    path = tmp_path / "letter"
    path.write_text("Dear all")

    with pytest.raises(OSError, match="the file exists and is not a trace"):
        FileSink(path)

    assert path.read_text() == "Dear all"


def test_events_of_a_run_can_be_written_at_once(tmp_path: Path) -> None:
    recorder = _RecordingSink()
    sink = FileSink(tmp_path / "one")
    _emit_every_event_kind(TraceObserver("A", lambda: 1.5, [recorder, sink]))

    write_trace(tmp_path / "two", recorder.events)

    sink.close()
    assert (tmp_path / "one").read_bytes() == (tmp_path / "two").read_bytes()


@pytest.mark.parametrize("line", ["", "1", "[]", "{}", '{"time": 1, "server": "A"}', "[" * 10**5])
def test_malformed_lines_are_not_events(line: str) -> None:
    with pytest.raises(TraceError, match="not a trace event"):
        parse_line(line)


def test_a_field_may_not_be_named_time() -> None:
    """The field would collide with the event's own timestamp."""
    event = TraceEvent(seconds=1.0, server="A", kind="x", fields={"time": 2})
    with pytest.raises(AssertionError):
        format_line(event)


@pytest.mark.skipif(sys.platform != "linux", reason="/dev/full needs Linux")
def test_full_disk_ends_the_trace_and_not_the_server(capsys: pytest.CaptureFixture[str]) -> None:
    sink = FileSink(Path("/dev/full"))
    event = TraceEvent(seconds=1.0, server="A", kind="halted", fields={})

    sink.write(event)
    sink.write(event)
    sink.close()

    assert capsys.readouterr().err.count("The trace ends here") == 1


def test_console_shows_traffic_and_resolutions() -> None:
    stream = io.StringIO()

    _emit_every_event_kind(
        TraceObserver("A", lambda: 1.5, [ConsoleSink(stream, on_closed=lambda _: None)])
    )

    assert stream.getvalue().splitlines() == [
        'A <- B  link 5  Accept 2.A  "hello"',
        'A -> B  link 5  Accepted 2.A  "hello"',
        'A  link 5 = "hello"  (accepted by A, B)',
        "A  dropped traffic with 127.0.0.1:9: malformed datagram: no JSON",
    ]


def test_a_terminal_gets_the_same_lines_as_a_pipe_but_in_colour(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delenv("FORCE_COLOR", raising=False)
    monkeypatch.delenv("NO_COLOR", raising=False)
    plain = io.StringIO()
    _emit_every_event_kind(TraceObserver("A", lambda: 1.5, [ConsoleSink(plain)]))
    monkeypatch.setenv("FORCE_COLOR", "1")
    monkeypatch.setenv("TERM", "xterm-256color")
    coloured = io.StringIO()

    _emit_every_event_kind(TraceObserver("A", lambda: 1.5, [ConsoleSink(coloured)]))

    assert "\x1b[" in coloured.getvalue()
    assert "\x1b[" not in plain.getvalue()
    assert Text.from_ansi(coloured.getvalue()).plain.rstrip() == plain.getvalue().rstrip()


def test_console_escapes_values() -> None:
    stream = io.StringIO()
    observer = TraceObserver("A", lambda: 0.0, [ConsoleSink(stream, on_closed=lambda _: None)])

    observer.happened(_resolved("[bold]:smile:\x1b[2J\n\ud800"))

    assert stream.getvalue() == (
        'A  link 5 = "[bold]:smile:\\x1b[2J\\n\\ud800"  (accepted by A, B)\n'
    )


def test_console_shows_the_refused_message_and_why() -> None:
    stream = io.StringIO()
    observer = TraceObserver("A", lambda: 0.0, [ConsoleSink(stream, on_closed=lambda _: None)])
    message = Accept(proposal_id=TWO_A, value=_link("x"))

    observer.happened(
        Event(
            kind=EventKind.REFUSED,
            template="refused Accept 2.A: promised 3.C",
            details={"instance": 5, "message": message, "sender": "B"},
        )
    )

    assert stream.getvalue() == 'A  refuses Accept 2.A  "x" of B: promised 3.C\n'


def _emit_events(observer: TraceObserver, *texts: str, kind: EventKind = EventKind.FOUNDED) -> None:
    for text in texts:
        observer.happened(Event(kind=kind, template=text, details={}))


def test_repeated_traffic_is_counted() -> None:
    stream = io.StringIO()
    observer = TraceObserver("A", lambda: 0.0, [ConsoleSink(stream, on_closed=lambda _: None)])
    accept = _envelope("A", "B", Accept(proposal_id=TWO_A, value=_link("x")))
    other = _envelope("A", "C", Accept(proposal_id=TWO_A, value=_link("x")))

    for _ in range(3):
        observer.sent(accept)
        observer.sent(other)
    _emit_events(observer, "waits", kind=EventKind.WAITING)
    observer.sent(accept)
    _emit_events(observer, "founds")
    observer.sent(accept)

    assert stream.getvalue().splitlines() == [
        'A -> B  link 5  Accept 2.A  "x"',
        'A -> C  link 5  Accept 2.A  "x"',
        "A  ... the same again: 4 lines not shown",
        "A  waits",
        "A  ... the same again: one line not shown",
        "A  founds",
        'A -> B  link 5  Accept 2.A  "x"',
    ]


def test_long_repetition_is_reported_at_growing_intervals() -> None:
    stream = io.StringIO()
    times = iter(range(100_000))
    observer = TraceObserver(
        "A", lambda: float(next(times)), [ConsoleSink(stream, on_closed=lambda _: None)]
    )

    for _ in range(3600):
        observer.sent(_envelope("A", "B", Accept(proposal_id=TWO_A, value=_link("x"))))

    first, *reminders = stream.getvalue().splitlines()
    assert first == 'A -> B  link 5  Accept 2.A  "x"'
    assert reminders[:2] == [
        "A  ... the same again: 11 lines not shown",
        "A  ... the same again: 21 lines not shown",
    ]
    assert len(reminders) < 20


def test_file_has_every_repetition(tmp_path: Path) -> None:
    path = tmp_path / "trace"
    observer = TraceObserver("A", lambda: 0.0, [FileSink(path)])
    observer.header("server", cluster="main", servers=["A"], clock="boot", about={})
    for _ in range(5):
        observer.sent(_envelope("A", "B", Accept(proposal_id=TWO_A, value=_link("x"))))
    observer.close()

    assert len(list(read_trace(path))) == 6


def test_the_memory_of_repeated_lines_is_bounded() -> None:
    stream = io.StringIO()
    observer = TraceObserver("A", lambda: 0.0, [ConsoleSink(stream, on_closed=lambda _: None)])
    for number in range(2 * REMEMBERED_LINES_MAX):
        observer.datagram_refused("no JSON", f"127.0.0.1:{number}")
    observer.datagram_refused("no JSON", f"127.0.0.1:{2 * REMEMBERED_LINES_MAX - 1}")

    assert len(stream.getvalue().splitlines()) == 2 * REMEMBERED_LINES_MAX + 1


@pytest.mark.parametrize("width", [60, 80])
def test_the_strategy_list_is_wrapped_on_a_terminal(width: int) -> None:
    console = Console(file=io.StringIO(), width=width, force_terminal=True)
    description = describe_strategies(compose(strategy_names(master=True)))

    _, *lines = [line.plain for line in strategy_lines(description, console)]

    assert all(len(line) <= width for line in lines)
    assert " ".join(lines).split() == description.split()


def test_the_strategy_list_is_not_wrapped_in_a_pipe() -> None:
    description = describe_strategies(compose(strategy_names(master=True)))

    _, *lines = [line.plain for line in strategy_lines(description, Console(file=io.StringIO()))]

    assert [line.strip() for line in lines] == description.splitlines()


def _luminance(colour: str) -> float:
    parts = [int(colour[offset : offset + 2], 16) / 255 for offset in (1, 3, 5)]
    linear = [p / 12.92 if p <= 0.03928 else ((p + 0.055) / 1.055) ** 2.4 for p in parts]
    return 0.2126 * linear[0] + 0.7152 * linear[1] + 0.0722 * linear[2]


@pytest.mark.parametrize("style", sorted({*STYLES.values(), *UID_STYLES}))
def test_colours_can_be_read_on_white_and_on_black(style: str) -> None:
    """WCAG requires a contrast ratio of 4.5."""
    luminance = _luminance(style.removeprefix("bold "))

    assert (luminance + 0.05) / 0.05 >= 4.5
    assert 1.05 / (luminance + 0.05) >= 4.5


class _ClosedPipe(io.StringIO):
    @override
    def write(self, text: str) -> int:
        raise BrokenPipeError(text)


def test_a_broken_pipe_is_reported_once() -> None:
    closed: list[OSError] = []
    sink = ConsoleSink(_ClosedPipe(), on_closed=closed.append)

    _emit_every_event_kind(TraceObserver("A", lambda: 0.0, [sink]))

    assert [type(error) for error in closed] == [BrokenPipeError]


@pytest.mark.skipif(sys.platform == "win32", reason="the folder's permissions apply")
def test_only_its_owner_may_read_a_new_or_continued_trace(tmp_path: Path) -> None:
    new, old = tmp_path / "new", tmp_path / "old"
    old.touch()
    old.chmod(0o644)

    for path in (new, old):
        FileSink(path).close()

    assert [path.stat().st_mode & 0o777 for path in (new, old)] == [0o600, 0o600]
