"""
Export a simulation script as a golden scenario file, or as a pytest that asserts what happened.

The script comes from the lab, our browser UI. A ``Stage`` executes it on a simulated cluster. If
``tolerant``, the stage records invariant violations instead of raising them.
"""

import re
from collections.abc import Iterable

from multipaxos.instruments.lab.run_json import script_title
from multipaxos.instruments.lab.script_runner import run_script, run_script_unchecked
from multipaxos.instruments.simulation.scenario import SEPARATOR, extract_script


def generate_scenario_file(script: str) -> str:
    """Return a scenario file with *script* and its trace. Raises ScriptError."""
    script_run = run_script(script)
    return "\n".join([*extract_script(script).splitlines(), SEPARATOR, *script_run.stage.lines, ""])


TITLE_LENGTH_MAX = 80
NAME_LENGTH_MAX = 60
ASSERTED_LINE_PATTERN = "[*]{3}| refuses |!!!"
"""Matches the trace lines that report a chosen value, a refusal or a violation."""
TEST_TEMPLATE = '''\
"""Holds a run that was played in the lab."""

import re

from multipaxos.instruments.simulation.scenario import Stage

SCRIPT = [{script}]


def test_{name}() -> None:
    """{title}."""
    stage = Stage(tolerant=True)
    for command in SCRIPT:
        stage.perform(command)

    assert [line.strip() for line in stage.lines if re.search({pattern!r}, line)] == [{expected}]
    assert len(stage.events) == {count}
'''


def generate_test_source(script: str) -> str:
    """Return the source of a passing test that runs *script*. Raises ScriptError."""
    # The generated test uses a bare Stage, which does not check linearizability at the end.
    script_run = run_script_unchecked(script)
    title = script_title(script)
    asserted_lines = [
        line.strip() for line in script_run.stage.lines if re.search(ASSERTED_LINE_PATTERN, line)
    ]
    return TEST_TEMPLATE.format(
        title=_safe_docstring(title),
        name=_to_identifier(title),
        script=_format_list_items(line.command for line in script_run.lines),
        pattern=ASSERTED_LINE_PATTERN,
        expected=_format_list_items(asserted_lines),
        count=len(script_run.stage.events),
    )


def _format_list_items(items: Iterable[object]) -> str:
    """Format *items* as the body of a list, one per line."""
    body = "".join(f"\n        {item!r}," for item in items)
    return f"{body}\n    " if body else ""


def _safe_docstring(title: str) -> str:
    """Make *title* safe for a docstring: no quote or backslash may end it early."""
    safe_title = re.sub(r"[^\w ,:;()'-]", "", title[:TITLE_LENGTH_MAX]).strip()
    return safe_title or "A run of your own"


def _to_identifier(title: str) -> str:
    slug = re.sub(r"[^a-z0-9]+", "_", title.lower()).strip("_")
    return slug[:NAME_LENGTH_MAX].strip("_") or "the_run"
