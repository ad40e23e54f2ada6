"""The console trace hides idle traffic, such as lease renewals, so that real events stand out."""

import io

from multipaxos.instruments.simulation.stage import Stage
from multipaxos.trace import ConsoleSink
from multipaxos.trace.idle_filter import IdleTrafficFilter


def printed_lines(*commands: str) -> list[str]:
    """Return what three idle servers with a master print while *commands* run."""
    stage = Stage()
    for command in ("master", "automatic", "advance 5s"):
        stage.perform(command)
    idle_from = len(stage.events)
    for command in commands:
        stage.perform(command)
    stream = io.StringIO()
    sinks = {uid: IdleTrafficFilter(ConsoleSink(stream)) for uid in "ABC"}
    for index, event in enumerate(stage.events):
        if index == idle_from:
            stream.seek(0)
            stream.truncate()
        # Only the simulator, not a real server, can observe the moment when a value is chosen.
        if event.server in sinks and event.kind != "chosen":
            sinks[event.server].write(event)
    return stream.getvalue().splitlines()


def test_an_idle_cluster_prints_nothing() -> None:
    assert printed_lines("advance 12s") == []


def test_a_write_is_printed_with_its_messages() -> None:
    lines = printed_lines("propose A hello", "advance 2s")

    assert {line[0] for line in lines if '= "hello"' in line} == {"A", "B", "C"}
    assert any("Accepted 1." in line for line in lines)  # The master's proposal number is 1.
    assert not any("is master" in line or "no longer master" in line for line in lines)


def test_a_change_of_master_is_printed() -> None:
    lines = printed_lines("partition A | B C", "advance 3s", "partition A C | B", "advance 3s")
    lines += printed_lines("partition A B | C", "advance 3s")

    assert any("is no longer master" in line for line in lines)
    assert any("Prepare" in line for line in lines)
    assert any("is master for 1 s  (" in line for line in lines)
