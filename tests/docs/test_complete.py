"""
The manual's handwritten tables, hyperlinks and paths are complete and match the code.

Strategies are the mixins that make up a replica. ``Dictionary`` and ``Register`` are state
machines, whose ``forms`` declare the syntax of their commands. A trace is the event log of a run, a
scenario is a script for the simulator, and the lab is the browser tool that shows both.
"""

import dataclasses
import json
import re
import shlex
import tomllib
from pathlib import Path
from random import Random

import pytest
from harness.virtual.users import ServerWithUsers
from tests.docs.commands import SUBCOMMANDS, WRAPPER_SCRIPTS, assert_valid_command_line
from tests.docs.documents import LOCAL_LAB_URL, ROOT, documents, prose_lines, read, section
from tests.docs.tables import table_rows
from tests.docs.traces import TRACE_PAGE, documented_kinds, documented_reasons
from tests.docs.wire import link_examples, message_examples

from composable_paxos import LOWEST
from multipaxos.chain.events import Reason
from multipaxos.chain.links import DurableState
from multipaxos.chain.messages import CORE_MESSAGES
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.settings import Membership, Settings
from multipaxos.composition import (
    MASTER_ONLY_STRATEGIES,
    NON_TEXTBOOK_STRATEGIES,
    OPT_IN,
    compose,
    strategy_names,
)
from multipaxos.configuration.config import ConfigError, read_config
from multipaxos.configuration.limits import HISTORY_MAX, TABLES
from multipaxos.front_end.commands.actions import CommandConfig, ConnectionState
from multipaxos.front_end.commands.interpreter import COMMAND_TABLE, interpret
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.register import FirstRegister, Register
from multipaxos.machines.texts.sizes import VALUE_LIMIT_DEFAULT
from multipaxos.runtime import codec
from multipaxos.runtime.codec import wire
from multipaxos.runtime.monitoring.metrics import OUTCOME_LABELS
from multipaxos.runtime.peers.receiving import DropReason
from multipaxos.trace import KINDS, VERSION
from multipaxos.trace.schema import DISK_FAULTS, ENGINES, REFUSAL_FIELDS, STATUSES

COMMANDS_PAGE = "docs/reference/commands.md"
STRATEGIES_PAGE = "docs/reference/strategies.md"
REDIS_PAGE = "docs/reference/redis.md"
MEMORY_PAGE = "docs/explanation/memory.md"
INVARIANTS_PAGE = "docs/reference/invariants.md"
METRICS_PAGE = "docs/reference/metrics.md"
WRAPPER_COMMANDS = [["python", wrapper] for wrapper in WRAPPER_SCRIPTS]


def code_spans(text: str) -> list[str]:
    """Return the strings between backticks."""
    return re.findall(r"`([^`]+)`", text)


# -------------------------------------------------------------------------------- settings and keys


def accepted_keys(table: str = "") -> set[str]:
    """Return the keys in and below *table*, from the parser's error message for an unknown key."""
    server = 'servers.UID.peer = "a:1"\nservers.UID.client = "a:2"'
    document = tomllib.loads(f'cluster = "main"\n{server}\n{table}unknown = 1')
    with pytest.raises(ConfigError, match="the keys are ") as refused:
        read_config(document, Path(), reads_password=False)
    keys = {table + name for name in str(refused.value).partition("the keys are ")[2].split(", ")}
    tables = [f"{key}." for key in keys & {*TABLES} - {"servers", "settings"}]
    return keys.union(*map(accepted_keys, tables)) - {*TABLES}


def test_documented_configuration_keys_match_the_parser() -> None:
    text = read("docs/reference/configuration.md").partition("## Addresses")[0]
    defaults = dict(re.findall(r"(?m)^\| `([\w.]+)` \| (.+?) \|", text))

    assert defaults.keys() == {"settings.NAME", *accepted_keys(), *accepted_keys("servers.UID.")}
    assert defaults["history.links_max"] == str(HISTORY_MAX)
    assert defaults["limits.value_bytes_max"] == str(VALUE_LIMIT_DEFAULT)


# ----------------------------------------------------------------------------------------- commands


def test_every_field_of_the_status_is_described(tmp_path: Path) -> None:
    with ServerWithUsers(tmp_path, None) as deployment:
        printed = json.loads(deployment.server.status())
    table = table_rows(section(COMMANDS_PAGE, "## Fields of a status"), ("field", "meaning"))
    described = {word for names, _ in table for word in code_spans(names)}

    assert described == printed.keys() | {"reachable"}


def test_every_request_of_clients_is_described() -> None:
    described = [
        request.strip("`") for request, _ in table_rows(read(REDIS_PAGE), ("request", "reply"))
    ]
    for _, commands in table_rows(read(REDIS_PAGE), ("purpose", "commands")):
        described += code_spans(commands)
    usages = [row.form.usage for variants in COMMAND_TABLE.values() for row in variants.values()]

    assert sorted(described) == sorted(usages)


def test_documented_differences_from_redis_still_hold() -> None:
    config = CommandConfig(machine=Dictionary(), value_bytes_max=100)
    differences = table_rows(read(REDIS_PAGE), ("request", "reply begins with", "why"))
    assert len(differences) > 5

    for request, reply, _ in differences[:-1]:
        arguments = [word.encode() for word in shlex.split(request.strip("`"))]
        actual = interpret(arguments, client_state=ConnectionState(), config=config)
        assert isinstance(actual, bytes), request
        assert actual.decode().startswith(f"-{reply.strip('`')}"), request


def test_every_command_without_a_key_is_described() -> None:
    """The keyless commands are those of version 1. The table of keyed commands is generated."""
    (listed,) = re.findall(r"- (.*) work without a key", read(REDIS_PAGE))
    described = code_spans(listed)

    assert described == [form.usage for form in FirstRegister.forms.values()]


# ------------------------------------------------------------------------------------------ metrics


def test_the_values_of_labels_are_described() -> None:
    values = {
        label.strip("`"): code_spans(text)
        for label, text in table_rows(read(METRICS_PAGE), ("label", "values"))
    }

    assert values["outcome"] == list(OUTCOME_LABELS.values())
    assert values["reason"] == [reason.value for reason in DropReason]


# ------------------------------------------------------------------------ messages, links and state


def test_every_shared_message_has_a_valid_example() -> None:
    documented = set()
    for text in message_examples().values():
        envelope = codec.decode_envelope(text.encode())
        assert json.loads(codec.encode_envelope(envelope)) == json.loads(text)
        documented.add(type(envelope.message).__name__)

    assert documented >= {kind.__name__ for kind in CORE_MESSAGES}


def test_every_link_has_a_valid_example() -> None:
    documented = set()
    for text in link_examples().values():
        link = codec.decode_link(text.encode())
        assert json.loads(codec.encode_link(link)) == json.loads(text)
        documented.add(type(link).__name__)

    assert documented == {
        structure.__name__.removeprefix("Wire") for structure in wire.WireLink.__args__
    }


def test_every_field_of_the_durable_state_is_described() -> None:
    text = section(MEMORY_PAGE, "## What must survive")
    described = [name.strip("`") for name, _ in table_rows(text, ("field", "meaning"))]

    assert described == [field.name for field in dataclasses.fields(DurableState)]


# -------------------------------------------------------------------------------------- strategies


def test_documented_methods_for_strategies_exist() -> None:
    """Strategies that users write rely on these methods."""
    (sentence,) = re.findall(r"Strategies can also use ([^.]*)\.", read(STRATEGIES_PAGE))
    documented = code_spans(sentence)

    # One known method, to show that the right sentence was parsed.
    assert "take_later" in documented
    for name in documented:
        assert hasattr(BaseReplicatedValue, name) or name == "rng"


# -------------------------------------------------------------------------------------------- trace


def test_the_trace_reference_matches_the_schema() -> None:
    reason_fields = {name for names in documented_reasons().values() for name in names}
    # In the schema, a trailing "?" marks an optional field.
    kinds = {kind: {name.strip("?") for name in fields} for kind, fields in KINDS.items()}

    assert {kind: set(fields) for kind, fields in documented_kinds().items()} == {
        **kinds,
        "refused": kinds["refused"] - reason_fields,
    }
    assert list(documented_reasons()) == [reason.value for reason in Reason]
    assert {reason: (name,) for reason, name in REFUSAL_FIELDS.items()} == {
        reason: names for reason, names in documented_reasons().items() if names
    }
    optional_fields = {name for name in KINDS["refused"] if name.endswith("?")}
    assert {f"{name}?" for name in reason_fields} == optional_fields


def test_the_trace_reference_lists_its_version_and_enum_values() -> None:
    text = read(TRACE_PAGE)

    assert f"**version {VERSION}** of the schema" in text
    # ENGINES are the kinds of program that write traces; STATUSES are outcomes of requests.
    for word in (*ENGINES, *STATUSES, *DISK_FAULTS):
        assert f"`{word}`" in text, word


# -------------------------------------------------------------------- invariants, bounds and claims


def test_every_invariant_that_the_code_names_is_described() -> None:
    text = read(INVARIANTS_PAGE)
    numbered = [
        f"{number} {name}"
        for number, name, _, _ in table_rows(text, ("", "name", "rule", "kept by"))
    ]
    named = {name for name, _, _ in table_rows(text, ("name", "rule", "where"))}
    named |= {name.split()[1] for name in numbered}
    for path in (ROOT / "src").rglob("*.py"):
        source = path.read_text(encoding="utf-8")
        for name in re.findall(r'"(I\d+ [A-Za-z]+)"', source):
            assert name in numbered, f"{path}: {name}"
        asserted = re.findall(r'assert .*, f?"([A-Z][a-z]+[A-Z][A-Za-z]+): ', source)
        stated = re.findall(r"Invariants? \(([A-Za-z]+)", source)
        assert set(asserted) | set(stated) <= named, path

    assert numbered[0] == "I1 Agreement"
    assert len(numbered) == 23


def test_every_defect_of_the_original_implementation_is_tested() -> None:
    """The original is the example of "Understanding Paxos", on which this project is based."""
    tested = {int(path.name[5:7]) for path in (ROOT / "tests/defects").glob("test_*.py")}

    assert tested == set(range(1, 24))
    assert f"each of the {len(tested)} defects" in " ".join(read("docs/divergences.md").split())


def test_every_scenario_has_a_topic() -> None:
    listed = [
        number
        for numbers, _ in table_rows(read("docs/scenarios.md"), ("numbers", "topic"))
        for first, last in re.findall(r"(\d+)(?: to (\d+))?", numbers)
        for number in range(int(first), int(last or first) + 1)
    ]
    files = (ROOT / "src/multipaxos/instruments/scenarios").glob("*.txt")

    assert sorted(listed) == sorted({int(path.name[:2]) for path in files})


def test_the_reading_order_leaves_nothing_out() -> None:
    page = read("docs/reading-the-code.md")
    # The modules of optional strategies need not be listed.
    by_strategy = {
        f"{name.replace('-', '_')}.py"
        for name in NON_TEXTBOOK_STRATEGIES + OPT_IN + MASTER_ONLY_STRATEGIES
    }
    product = ROOT / "src/multipaxos"
    packages = [path.parent for path in product.glob("instruments/*/__init__.py")]
    algorithm = [product / name for name in ("chain", "machines", "speed", "strategies")]
    for path in (
        *product.iterdir(),
        *packages,
        *(file for package in algorithm for file in package.iterdir()),
    ):
        if path.name not in ("__init__.py", "__main__.py", "py.typed", "__pycache__", *by_strategy):
            assert re.search(rf"\b{re.escape(path.name)}\b", page), path


# ---------------------------------------------------------------------------------- links and paths


def anchors(document: str) -> set[str]:
    """Return the anchors that the headings of *document* make."""
    headings = re.findall(r"^#+ (.+)$", read(document), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_the_manual_s_first_page_lists_every_page() -> None:
    """The site's menu is built from this list."""
    listed = set(re.findall(r"^\| \[[^]]+\]\(([^)]+)\)", read("docs/README.md"), re.MULTILINE))
    pages = {str(path.relative_to(ROOT / "docs")) for path in (ROOT / "docs").rglob("*.md")}

    assert listed == pages - {"README.md"} | {
        "../ARCHITECTURE.md",
        "../example/README.md",
        "../example/store/README.md",
        "../spec/README.md",
    }


@pytest.mark.parametrize(
    "document",
    [
        *documents(),
        "benchmarks/README.md",
        "example/README.md",
        "example/store/README.md",
        "spec/README.md",
    ],
)
def test_no_hyperlink_is_broken(document: str) -> None:
    for target in re.findall(r"\]\(([^)\s]+)\)", read(document)):
        if target.startswith(("https://", f"{LOCAL_LAB_URL}/")):
            continue
        name, _, anchor = target.partition("#")
        path = (ROOT / document).parent / name if name else ROOT / document
        assert path.exists(), target
        if anchor:
            assert "--" not in anchor, f"{target}: the site gives that heading another anchor"
            assert anchor in anchors(str(path.resolve().relative_to(ROOT))), target


@pytest.mark.parametrize("document", documents())
def test_paths_that_are_named_exist(document: str) -> None:
    for path in re.findall(r"`((?:src|tests|docs|packaging|tools)/[\w./-]+)`", read(document)):
        assert (ROOT / path).exists(), path


def test_files_that_are_named_without_a_path_exist() -> None:
    modules = [path.as_posix() for path in (ROOT / "src").rglob("*.py")]
    for document in ("docs/reading-the-code.md", INVARIANTS_PAGE, STRATEGIES_PAGE):
        for name in re.findall(r"`([\w/]+\.py)`", read(document)):
            assert any(module.endswith(f"/{name}") for module in modules), f"{document}: {name}"


def test_the_lowest_proposal_id_is_formatted_as_documented() -> None:
    assert str(LOWEST) == "0."
    membership = Membership(cluster="main", uid="A", servers=("A",))
    value = compose(strategy_names(master=False))(
        membership=membership, settings=Settings(), machine=Register(), state=None, rng=Random(1)
    )
    assert value.paxos.state.promised_id == LOWEST


@pytest.mark.parametrize("document", documents())
def test_commands_in_the_prose_are_valid(document: str) -> None:
    for _, line in prose_lines(document):
        for span in code_spans(line):
            code = span.removeprefix(".venv/bin/").partition(" | ")[0]
            arguments = code.split()
            if arguments[:1] != ["multipaxos"] and arguments[:2] not in WRAPPER_COMMANDS:
                continue
            has_placeholders = re.search(r"\[|\.\.\.|\b(COMMAND|NAME|N)\b", code)
            if len(arguments) == 2 and arguments[0] == "multipaxos":
                assert arguments[1] in {*SUBCOMMANDS, "--version"}, code
            elif len(arguments) > 1 and not has_placeholders:
                assert_valid_command_line(code)
