"""Lists what the tools for study and testing know: bugs, invariants, scripts and trace events."""

from tools.site.lists.markdown import (
    bullet_list,
    first_line,
    table,
)

from multipaxos.instruments.bugs.registry import bugs_by_topic
from multipaxos.instruments.cli.bugs import invariant_numbers
from multipaxos.instruments.invariants.names import ALL_RULES
from multipaxos.instruments.simulation.stage import COMMANDS, SETTINGS
from multipaxos.trace import KINDS


def bugs() -> str:
    """List the bugs that can be injected on purpose, by topic."""
    rows = []
    for topic, members in bugs_by_topic().items():
        rows.append((f"**{topic}**", "", ""))
        rows += [
            (
                f"`{bug.name}`",
                invariant_numbers(bug),
                f"{bug.summary[:1].lower()}{bug.summary[1:-1]}",
            )
            for bug in members
        ]
    return table(("bug", "breaks", "a server ..."), rows)


def script_settings() -> str:
    """List the settings of the simulator's scenario scripts."""
    return _commands_of_scripts(are_settings=True)


def script_commands() -> str:
    """List the commands of the simulator's scenario scripts."""
    return _commands_of_scripts(are_settings=False)


def _commands_of_scripts(*, are_settings: bool) -> str:
    help_text = {
        name: first_line(handler)
        for name, handler in COMMANDS.items()
        if (name in SETTINGS) is are_settings
    }
    return bullet_list(
        line if line.startswith(f"`{name}") else f"`{name}`: {line[0].lower()}{line[1:]}"
        for name, line in help_text.items()
    )


def invariants() -> str:
    """List the numbered invariants."""
    return table(("invariant", "rule"), ALL_RULES.items())


def trace_events() -> str:
    """List the kinds of events in a trace, with their fields."""
    return table(
        ("kind", "fields and their types"),
        [
            (f"`{kind}`", ", ".join(f"`{name}` ({type_name})" for name, type_name in types.items()))
            for kind, types in KINDS.items()
        ],
    )
