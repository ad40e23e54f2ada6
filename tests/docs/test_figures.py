"""The line counts in README.md and ARCHITECTURE.md, and the limits in docs/, match the code."""

import re

import pytest
from tests.docs.documents import ROOT, read
from tools.site.lists.bounds import with_values


def count_lines(*folders: str) -> int:
    """Return the number of lines of Python and of web pages below *folders*."""
    files = (path for folder in folders for path in (ROOT / folder).rglob("*"))
    sources = (path for path in files if path.suffix in (".py", ".js", ".css", ".html"))
    return sum(path.read_bytes().count(b"\n") for path in sources)


def test_the_documents_say_how_large_each_part_is() -> None:
    lab = count_lines("src/multipaxos/instruments/lab")
    instruments = count_lines("src/multipaxos/instruments")
    # The replicated log, its protocol extensions, and its optimizations.
    protocol = count_lines(*(f"src/multipaxos/{name}" for name in ("chain", "strategies", "speed")))
    example = count_lines("example") - count_lines("example/store")
    example_test = read("example/test_agreement.py").count("\n")
    sizes = {
        "all of multi-Paxos in # lines": example - example_test,
        "# for Paxos itself": count_lines("src/composable_paxos"),
        "The lab has # lines": lab,
        "# for the simulator": instruments - lab,
        "The service has # lines": count_lines("src/multipaxos") - instruments,
        "the protocol takes #": protocol,
    }
    text = " ".join((read("README.md") + read("ARCHITECTURE.md")).split())

    for phrase, lines in sizes.items():
        (stated,) = re.findall(phrase.replace("#", r"([\d,]+)"), text)
        assert int(stated.replace(",", "")) == pytest.approx(lines, rel=0.1), phrase


@pytest.mark.parametrize(
    "statement",
    [
        "a cluster | <machines.charter.MEMBERS_MAX> |",
        "a key | <machines.declaring.command_parser.KEY_CHARACTERS_MAX> bytes",
        "a value | <machines.texts.sizes.VALUE_LIMIT_DEFAULT> bytes",
        "this limit to <configuration.limits.VALUE_BYTES_MAX> bytes",
        "never over <machines.collections.data_types.LARGE_ELEMENT_BYTES_MAX> bytes",
        "a field | <machines.collections.data_types.ELEMENT_BYTES_MAX> bytes",
        "as JSON | <machines.texts.sizes.COMMAND_BYTES_MAX> bytes",
        "`MGET` | <machines.texts.sizes.REPLY_CHARACTERS_MAX> bytes",
        "to a server | <front_end.port.context.CONNECTIONS_MAX> |",
        "time | <front_end.commands.script_protocol.SECONDS_MAX> s",
        "up to <front_end.commands.script_protocol.SECONDS_WITH_COMMANDS_MAX> s",
        "Lua memory | <front_end.commands.script_protocol.MEMORY_BYTES_MAX> bytes",
        "subscriber | <front_end.port.channels.BACKLOG_BYTES_MAX> bytes",
        "watchers | <runtime.node.change_log.CHANGES_MAX> changes",
        "changes, and <runtime.node.change_log.CHARACTERS_MAX> bytes",
        "a result of up to <machines.requests.RESULT_CHARACTERS_MAX> bytes",
        "the limit is <machines.requests.POPPED_RESULT_BYTES_MAX> bytes",
    ],
)
def test_the_manual_states_the_limits_of_the_code(statement) -> None:
    assert with_values(statement) in " ".join(read("docs/limits.md").split())
