"""Turns a run into a scenario file, or into a regression test that asserts what happened."""

import re
from collections.abc import Iterable

from multipaxos.instruments.lab.play import play, play_unchecked
from multipaxos.instruments.lab.run import title_of
from multipaxos.instruments.simulation.scenario import SEPARATOR, script_in


def scenario_of(script: str) -> str:
    """Return a scenario file with *script* and its trace. Raises ScriptError."""
    played = play(script)
    return "\n".join([*script_in(script).splitlines(), SEPARATOR, *played.stage.lines, ""])


TITLE_LENGTH_MAX = 80
NAME_LENGTH_MAX = 60
NOTABLE = "[*]{3}| refuses |!!!"
"""Finds the lines of a run that say what was chosen, refused or broken."""
TEMPLATE = '''\
"""Holds a run that was played in the lab."""

import re

from multipaxos.instruments.simulation.scenario import Stage

SCRIPT = [{script}]


def test_{name}() -> None:
    """{title}."""
    stage = Stage(tolerant=True)
    for command in SCRIPT:
        stage.perform(command)

    assert [line.strip() for line in stage.lines if re.search({notable!r}, line)] == [{told}]
    assert len(stage.events) == {count}
'''


def source_of_test(script: str) -> str:
    """Return the source of a pytest that passes: it plays *script*. Raises ScriptError."""
    # The lab checks linearizability at the end of a run; a bare stage does not.
    played, title = play_unchecked(script), title_of(script)
    return TEMPLATE.format(
        title=_sentence(title),
        name=_identifier(title),
        script=_lines(line.command for line in played.lines),
        notable=NOTABLE,
        told=_lines(line.strip() for line in played.stage.lines if re.search(NOTABLE, line)),
        count=len(played.stage.events),
    )


def _lines(items: Iterable[object]) -> str:
    """Format *items* as the body of a list, one per line."""
    shown = "".join(f"\n        {item!r}," for item in items)
    return f"{shown}\n    " if shown else ""


def _sentence(title: str) -> str:
    """Make *title* safe for a docstring: no quote or backslash may end it early."""
    kept = re.sub(r"[^\w ,:;()'-]", "", title[:TITLE_LENGTH_MAX]).strip()
    return kept or "A run of your own"


def _identifier(title: str) -> str:
    words = re.sub(r"[^a-z0-9]+", "_", title.lower()).strip("_")
    return words[:NAME_LENGTH_MAX].strip("_") or "the_run"
