"""
Generates the manual's reference sections from the code.

Each section is enclosed by ``<!-- generated: NAME -->`` and ``<!-- end -->``, where NAME is a
function in ``GENERATORS``. ``test_generated.py`` compares or rewrites the sections.

Strategies are the mixins that make up a replica, and hooks are the methods that they override.
``Express`` is the fast-path strategy. ``Dictionary.forms`` declares the syntax of the Redis
commands.
"""

import ast
import inspect
import re
import textwrap
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, fields
from functools import cache
from itertools import chain

import click
import yaml
from tests.docs.bounds import BOUNDS, PLACEHOLDER, constant_value
from tests.docs.commands import SUBCOMMANDS
from tests.docs.documents import ROOT, read
from tests.docs.hook_order import hook_order
from tests.runtime.monitored_server import MonitoredServer

from multipaxos.chain.effects import Timer
from multipaxos.chain.messages import CORE_MESSAGES
from multipaxos.chain.settings import Settings
from multipaxos.cli import main
from multipaxos.cli.framework.parameters import RenamedOption
from multipaxos.composition import (
    INDISPENSABLE,
    MASTER_ONLY_STRATEGIES,
    OPT_IN,
    STRATEGIES,
    TIMERS,
    messages_of,
    strategy_names,
    timers_of,
)
from multipaxos.instruments.bugs.registry import bugs_by_topic
from multipaxos.instruments.cli.bugs import invariant_numbers
from multipaxos.instruments.exploration.chain.case import explored_strategies
from multipaxos.instruments.simulation.scenario import COMMANDS, SETTINGS
from multipaxos.instruments.simulation.workloads.redis.command_generator import STREAM_COMMANDS
from multipaxos.machines.commands import (
    bit_fields,
    bitmaps,
    blocking_pops,
    geo,
    hashes,
    hyperloglogs,
    lists,
    sets,
    sorted_set_ranges,
    sorted_sets,
)
from multipaxos.machines.dictionary import Dictionary
from multipaxos.speed.express import Express
from multipaxos.speed.hooks import SpeedHooks

_BEGIN = "<!-- generated: {} -->\n"
_SECTION = re.compile(r"<!-- generated: (?P<name>\w+) -->\n(?P<text>.*?)<!-- end -->", re.DOTALL)


@dataclass(frozen=True, slots=True, kw_only=True)
class GeneratedSection:
    """The generated section *name* of *document*, with its current *text*."""

    document: str
    name: str
    text: str


def generated_sections(document: str) -> list[GeneratedSection]:
    return [
        GeneratedSection(document=document, name=match["name"], text=match["text"])
        for match in _SECTION.finditer(read(document))
    ]


def rewrite_section(section: GeneratedSection, text: str) -> None:
    """Replace the contents of *section* with *text* in its document."""
    path = ROOT / section.document
    before, begin, rest = path.read_text(encoding="utf-8").partition(_BEGIN.format(section.name))
    assert rest.startswith(section.text), f"{section.document} has changed: run this again"
    path.write_text(f"{before}{begin}{text}{rest[len(section.text) :]}", encoding="utf-8")


# ----------------------------------------------------------------------------------------- Markdown


def _table(header: Sequence[str], lines: Iterable[Sequence[str]]) -> str:
    """Return a table, with an empty line before and after it."""
    escaped = ([cell.replace("|", "\\|") for cell in line] for line in lines)
    written = (f"| {' | '.join(line)} |\n" for line in (header, ["---"] * len(header), *escaped))
    return f"\n{''.join(written)}\n"


def _list(items: Iterable[str]) -> str:
    """Return a list, with an empty line before and after it."""
    return "\n" + "".join(f"- {item}\n" for item in items) + "\n"


def _code_list(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _format_number(value: float) -> str:
    return f"{value:,}" if isinstance(value, int) else f"{value:g}"


def _first_line(documented: object) -> str:
    """Return the first line of a docstring, with Markdown's backticks."""
    return (inspect.getdoc(documented) or "").partition("\n")[0].replace("``", "`")


def _attribute_docstrings(cls: type) -> Mapping[str, str]:
    """Return the docstrings of the attributes of *cls*, by attribute name."""
    (tree,) = ast.parse(textwrap.dedent(inspect.getsource(cls))).body
    assert isinstance(tree, ast.ClassDef)
    docstrings = {}
    for attribute, below in zip(tree.body, tree.body[1:], strict=False):
        match attribute, below:
            case (
                ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)),
                ast.Expr(value=ast.Constant(value=str(text))),
            ):
                docstrings[name] = text
    return docstrings


# ----------------------------------------------------------------------------------------- commands

_OPTION_GROUPS = {
    "credentials": (
        "--user",
        "--password-file",
        "--tls-ca-file",
        "--tls-certificate-file",
        "--tls-key-file",
    ),
    "client": ("--config", "--via", "--timeout", "--json", "credentials"),
    "strategy": ("--with", "--without", "--plain"),
}
"""Shared options that usually come together. A group may include an earlier one."""

_DEFAULT = re.compile(r"  \[default: (.*)\]$")
_RANGE = re.compile(r"  \[(\d+)<=x<=(\d+)\]$")


def _option_help(name: str) -> Mapping[str, str]:
    """Return what ``--help`` says of each option of a command."""
    command = SUBCOMMANDS[name]
    context = click.Context(command, info_name=name)
    options = [param for param in command.params if isinstance(param, click.Option)]
    records = (option.get_help_record(context) for option in options)
    return {
        usage: _RANGE.sub(r" From \1 to \2.", _DEFAULT.sub(r" Default: \1.", help_text))
        for usage, help_text in filter(None, records)
    }


@cache
def _shared_options() -> Mapping[str, str]:
    """Return the options that several commands have, and describe alike."""
    counted = Counter(option for name in SUBCOMMANDS for option in _option_help(name).items())
    return dict(sorted(option for option, count in counted.items() if count > 1))


def _collapse_groups(options: Sequence[str]) -> Sequence[str]:
    """Replace each complete group among *options* with its name."""
    for group, members in _OPTION_GROUPS.items():
        if set(members) <= set(options):
            options = [*(option for option in options if option not in members), group]
    return options


def _option_names(options: Iterable[str]) -> str:
    return ", ".join(f"*{name}*" if name in _OPTION_GROUPS else f"`{name}`" for name in options)


_TOOLS = (
    "attack",
    "bench",
    "bugs",
    "conform",
    "course",
    "demo",
    "diagram",
    "explore",
    "lab",
    "linearizable",
    "practice",
    "simulate",
)
"""Commands for study and testing. The page names their options, and ``--help`` explains them."""


def _describe_command(name: str) -> str:
    command = SUBCOMMANDS[name]
    # Click keeps the first help option that a command makes, so this one must have -h too.
    context = click.Context(command, info_name=name, **main.context_settings)
    pieces = command.collect_usage_pieces(context)
    usage = " ".join([name, *(piece for piece in pieces if piece != "[OPTIONS]")])
    specific_options = {
        option: help_text
        for option, help_text in _option_help(name).items()
        if _shared_options().get(option) != help_text
    }
    described = {} if name in _TOOLS else specific_options
    named = [usage.split()[0] for usage in _option_help(name) if usage not in described]
    help_text = " ".join((command.help or "").strip().partition("\n\n")[0].split())
    text = f"### {name}\n\n"
    if usage != name:
        text += f"`{usage}`: "
    text += help_text
    if named:
        text += f" Options: {_option_names(_collapse_groups(named))}"
        text += ", and:" if described else "."
    if described:
        return f"{text}\n{_definition_list(described)}"
    return f"{text}\n\n"


def _definition_list(described: Mapping[str, str]) -> str:
    return _list(f"`{name}`: {help_text}" for name, help_text in described.items())


def commands() -> str:
    """Describe the commands that run or use a cluster, with their own options."""
    return "\n" + "".join(_describe_command(name) for name in SUBCOMMANDS if name not in _TOOLS)


def tools() -> str:
    """Describe the commands for study and testing."""
    return "\n" + "".join(map(_describe_command, _TOOLS))


def shared_options() -> str:
    """List the options that several commands have."""
    former = {
        option.opts[0]: option.former
        for command in SUBCOMMANDS.values()
        for option in command.params
        if isinstance(option, RenamedOption)
    }
    names = ", ".join(f"`{old}` for `{new}`" for new, old in sorted(former.items()))
    groups = [(f"*{group}*", _option_names(members)) for group, members in _OPTION_GROUPS.items()]
    return (
        f"{_definition_list(_shared_options())}Former names still work: {names}.\n\n"
        f"The commands below refer to these groups:\n{_table(('group', 'options'), groups)}"
    )


# ------------------------------------------------------------------------------- what a server does


_COLLECTION_MODULES = (lists, hashes, sets, sorted_sets, sorted_set_ranges, blocking_pops)
_COLLECTION_COMMANDS = [
    *chain.from_iterable(module.COMMANDS for module in _COLLECTION_MODULES),
    "SORT",
    "SORT_RO",
    *STREAM_COMMANDS,
]


_OTHER_TYPE_COMMANDS = [
    *bitmaps.COMMANDS,
    *bit_fields.COMMANDS,
    *hyperloglogs.COMMANDS,
    *geo.COMMANDS,
]


def strings() -> str:
    """List the syntax of the commands on strings and keys."""
    # The state machine has EVALSHA only to replay the links of older releases.
    others = (*_COLLECTION_COMMANDS, *_OTHER_TYPE_COMMANDS, "EVALSHA")
    return _syntax_table(name for name in Dictionary.forms if name not in others)


def other_types() -> str:
    """List the syntax of the commands on bitmaps, HyperLogLogs and geo indexes."""
    return _syntax_table(_OTHER_TYPE_COMMANDS, by_kind=True)


def collections() -> str:
    """List the syntax of the commands on collections."""
    return _syntax_table(_COLLECTION_COMMANDS, by_kind=True)


def _syntax_table(commands: Iterable[str], *, by_kind: bool = False) -> str:
    """Return a table in which commands with the same arguments share a row."""
    by_arguments = defaultdict(list)
    for name in commands:
        # The first letter stands for the data type. List commands begin with L or R.
        kind = name[0].replace("R", "L") if by_kind else ""
        by_arguments[kind, Dictionary.forms[name].usage.partition(" ")[2]].append(name)
    return _table(
        ("commands", "arguments"),
        [
            (_code_list(names), f"`{arguments}`" if arguments else "")
            for (_, arguments), names in by_arguments.items()
        ],
    )


def settings() -> str:
    """List the settings."""
    help_text = _attribute_docstrings(Settings)
    names = [field.name for field in fields(Settings)]
    retired = [name for name in names if help_text[name].startswith("No effect")]
    table = _table(
        ("setting", "default", "meaning"),
        [
            (f"`{name}`", _format_number(getattr(Settings(), name)), help_text[name])
            for name in names
            if name not in retired
        ],
    )
    return f"{table}Accepted, but without effect: {_code_list(retired)}.\n\n"


def unexplored() -> str:
    """List the default strategies that the model checker leaves out."""

    def left_out(*, master: bool, has_bug: bool = False) -> str:
        explored = explored_strategies(master=master, has_bug=has_bug)
        return _code_list(name for name in strategy_names(master=master) if name not in explored)

    return _table(
        ("servers", "left out unless `--with` names them"),
        [
            ("with a master", left_out(master=True)),
            ("with a master, and a bug or another strategy", left_out(master=True, has_bug=True)),
            ("without a master", left_out(master=False)),
        ],
    )


def strategies() -> str:
    """List the strategies, outermost first, with their timers and their own messages."""
    obsolete_timers = {Timer.VOUCH}
    assert set(Timer) - obsolete_timers <= TIMERS.keys()
    return _table(
        ("strategy", "purpose", "enabled", "timers", "own messages"),
        [
            (
                f"`{name}`",
                _first_line(mixin),
                _when_enabled(name),
                _code_list(list(timers_of(mixin))),
                _code_list(
                    [kind.__name__ for kind in messages_of(mixin) if kind not in CORE_MESSAGES]
                ),
            )
            for name, mixin in STRATEGIES.items()
        ],
    )


def _when_enabled(name: str) -> str:
    if name in OPT_IN:
        return "on request"
    if name in INDISPENSABLE:
        return "always"
    return "with a master" if name in MASTER_ONLY_STRATEGIES else "by default"


_MAIN_HOOKS = (
    "start",
    "receive",
    "take_update",
    "whose_turn",
    "leader_is_late",
    "may_propose",
    "propose_next",
    "next_link",
    "start_round",
    "vote_refusal",
    "send_accept",
    "round_lost",
    "tell_acceptance",
    "learn_link",
)
"""The hooks that a user's strategy is most likely to need, in the order of a write."""


def hooks() -> str:
    """List the methods that strategies extend, and describe the main ones."""
    extended = {
        name
        for mixin in STRATEGIES.values()
        if mixin is not Express  # It handles whole events, and extends no hook.
        for name, value in vars(mixin).items()
        if getattr(value, "__override__", False)
    } | {"may_propose", "receive_from_ahead"}  # Only users' strategies extend these.
    # These serve the fast path and heartbeats, which a user's strategy turns off.
    extended -= {"is_steady", "add_learners"}
    base_classes = reversed(SpeedHooks.__mro__)  # These define the hooks' defaults.
    on_base = dict.fromkeys(name for base in base_classes for name in vars(base))
    assert not extended - on_base.keys(), "an overridden method must be a hook of the base class"
    names = [name for name in on_base if name in extended and name[0] != "_"]
    assert set(_MAIN_HOOKS) <= set(names)
    receiving = [name for name in names if re.match(r"receive_(?!from_)", name)]
    others = [name for name in names if name not in (*_MAIN_HOOKS, *receiving)]
    summaries = {name: _first_line(getattr(SpeedHooks, name)) for name in _MAIN_HOOKS}
    return (
        f"{_definition_list(summaries)}"
        f"The other hooks are {_code_list(others)}, and the `receive_` methods for "
        "[messages](wire-format.md#messages), such as `receive_prepare`.\n\n"
    )


def metrics() -> str:
    """List the metrics by type, with their help texts."""
    server = MonitoredServer()
    server.peer_silence_seconds = {"B": 1.0}
    server.sample_peer_clock("B")
    suffixes = {"counter": "_total", "info": "_info"}
    headings = {
        "counter": "Counters",
        "histogram": "Histograms",
        "gauge": "Gauges",
        "info": "Gauges",
    }
    by_heading: dict[str, dict[str, str]] = defaultdict(dict)
    standard = []
    for family in server.metrics.registry.collect():
        labels = {label for sample in family.samples for label in sample.labels} - {"le"}
        name = family.name + suffixes.get(family.type, "")
        name += f"{{{','.join(sorted(labels))}}}" if labels else ""
        if name.startswith("process_"):
            standard.append(name)
        else:
            by_heading[headings[family.type]][name] = family.documentation
    lists = "".join(
        f"## {heading}\n{_definition_list(descriptions)}"
        for heading, descriptions in by_heading.items()
    )
    return f"\n{lists}Servers also export the standard {_code_list(standard)}.\n\n"


def alarms() -> str:
    """List the Prometheus alerting rules."""
    (group,) = yaml.safe_load(read("packaging/monitoring/alarms.yml"))["groups"]
    return _table(
        ("alarm", "after", "meaning", "what to do"),
        [
            (
                f"`{rule['alert']}`",
                rule.get("for", "at once"),
                rule["annotations"]["description"],
                rule["annotations"]["action"],
            )
            for rule in group["rules"]
        ],
    )


def bounds() -> str:
    """List the limits, with their values from the code."""
    return "\n" + "".join(
        f"### {heading}\n" + _list(PLACEHOLDER.sub(_format_bound, line) for line in lines)
        for heading, lines in BOUNDS.items()
    )


def _format_bound(placeholder: re.Match[str]) -> str:
    value = constant_value(placeholder["constant"])
    for unit, size in (("MiB", 2**20), ("MB", 10**6), ("KiB", 2**10), ("KB", 10**3)):
        if placeholder["bytes"] and value % size == 0:
            return f"{value // size} {unit}"
    if value == 2**63 - 1:
        return "2<sup>63</sup>-1"
    return _format_number(value) + (placeholder["bytes"] or "")


# ------------------------------------------------------------------------------------ testing tools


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
    return _table(("bug", "breaks", "a server ..."), rows)


def script_settings() -> str:
    """List the settings of the simulator's scenario scripts."""
    return _commands_of_scripts(are_settings=True)


def script_commands() -> str:
    """List the commands of the simulator's scenario scripts."""
    return _commands_of_scripts(are_settings=False)


def _commands_of_scripts(*, are_settings: bool) -> str:
    help_text = {
        name: _first_line(handler)
        for name, handler in COMMANDS.items()
        if (name in SETTINGS) is are_settings
    }
    return _list(
        line if line.startswith(f"`{name}") else f"`{name}`: {line[0].lower()}{line[1:]}"
        for name, line in help_text.items()
    )


GENERATORS: Mapping[str, Callable[[], str]] = {
    generator.__name__: generator
    for generator in (
        alarms,
        bounds,
        bugs,
        collections,
        other_types,
        commands,
        hooks,
        hook_order,
        metrics,
        script_commands,
        script_settings,
        settings,
        shared_options,
        strategies,
        strings,
        tools,
        unexplored,
    )
}
"""The function that generates each section, by the section's name."""
