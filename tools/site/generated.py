"""
Fills the generated sections of Markdown pages from the code.

A section is enclosed by ``<!-- generated: NAME -->`` and ``<!-- end -->``. The long lists are only
on the site: each top-level heading of ``lists/pages.md`` begins a page in ``docs/lists``. A few
short sections are checked in, and ``pytest tests/docs --rewrite-docs`` updates them.
"""

import re
from collections.abc import Callable, Mapping

from tools.site.lists import bounds, commands, hook_order, instruments, redis, servers, strategies
from tools.site.paths import ROOT

SECTION = re.compile(r"<!-- generated: (?P<name>[\w-]+) -->\n.*?<!-- end -->", re.DOTALL)

GENERATORS: Mapping[str, Callable[[], str]] = {
    "alarms": servers.alarms,
    "bounds": bounds.bounds,
    "bugs": instruments.bugs,
    "commands": commands.commands,
    "hook-order": hook_order.hook_order,
    "hooks": strategies.hooks,
    "invariants": instruments.invariants,
    "label-values": servers.label_values,
    "metrics": servers.metrics,
    "redis-command-names": redis.command_names,
    "redis-differences": redis.differences,
    "redis-syntax": redis.syntax,
    "script-commands": instruments.script_commands,
    "script-settings": instruments.script_settings,
    "settings": servers.settings,
    "strategies": strategies.strategies,
    "trace-events": instruments.trace_events,
    "unexplored": strategies.unexplored,
}
"""The function that generates each section, by the section's name."""


def fill_sections(text: str) -> str:
    """Return *text* with the current contents in each of its generated sections."""
    return SECTION.sub(lambda match: _section(match["name"]), text)


def _section(name: str) -> str:
    return f"<!-- generated: {name} -->\n\n{GENERATORS[name]().strip()}\n\n<!-- end -->"


def list_pages() -> dict[str, str]:
    """Return the text of each page under "Lists" by its path, in the order of the menu."""
    templates = (ROOT / "tools/site/lists/pages.md").read_text(encoding="utf-8")
    pages = {}
    for template in re.split(r"(?m)^# ", templates)[1:]:
        name = template.partition("\n")[0].lower().replace(" ", "-")
        pages[f"docs/lists/{name}.md"] = fill_sections(f"# {template}")
    return pages
