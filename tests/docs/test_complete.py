"""The tables of the documents are complete, and what they say of the code is so."""

import dataclasses
import json
import re
import shlex
import tomllib
from pathlib import Path
from random import Random

import pytest
from tests.docs.commands import SUBCOMMANDS, WRAPPERS, check_command
from tests.docs.documents import LOCAL_LAB, ROOT, documents, prose_of, read, section
from tests.docs.tables import rows
from tests.docs.traces import TRACE_PAGE, documented_kinds, documented_reasons
from tests.docs.wire import links, messages
from tests.users.server import running

from composable_paxos import LOWEST
from multipaxos.chain.events import Reason
from multipaxos.chain.links import DurableState
from multipaxos.chain.messages import SHARED
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.settings import Membership, Settings
from multipaxos.composition import MASTER_ONLY, NOT_PLAIN, ON_REQUEST, compose, strategy_names
from multipaxos.configuration.config import ConfigError, read_config
from multipaxos.configuration.limits import HISTORY_MAX, TABLES
from multipaxos.front_end.commands.actions import CommandRules, ConnectionState
from multipaxos.front_end.commands.interpreter import TABLE, interpret
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.register import FirstRegister, Register
from multipaxos.machines.texts.sizes import VALUE_LIMIT_DEFAULT
from multipaxos.runtime import codec
from multipaxos.runtime.codec import wire
from multipaxos.runtime.monitoring.metrics import OUTCOMES
from multipaxos.runtime.peers.arrivals import Refusal as DatagramRefusal
from multipaxos.trace import KINDS, VERSION
from multipaxos.trace.schema import DISK_FAULTS, ENGINES, REFUSAL_DATA, STATUSES

COMMANDS_PAGE = "docs/reference/commands.md"
STRATEGIES_PAGE = "docs/reference/strategies.md"
REDIS_PAGE = "docs/reference/redis.md"
MEMORY_PAGE = "docs/explanation/memory.md"
INVARIANTS_PAGE = "docs/reference/invariants.md"
METRICS_PAGE = "docs/reference/metrics.md"
WRAPPERS_TYPED = [["python", wrapper] for wrapper in WRAPPERS]


def code_words(text: str) -> list[str]:
    """Return what stands in backticks."""
    return re.findall(r"`([^`]+)`", text)


# -------------------------------------------------------------------------------- settings and keys


def accepted_keys(table: str = "") -> set[str]:
    """Return the keys in *table* and below it, as the parser lists them for an unknown one."""
    server = 'servers.UID.peer = "a:1"\nservers.UID.client = "a:2"'
    document = tomllib.loads(f'cluster = "main"\n{server}\n{table}unknown = 1')
    with pytest.raises(ConfigError, match="the keys are ") as refused:
        read_config(document, Path(), reads_password=False)
    keys = {table + name for name in str(refused.value).partition("the keys are ")[2].split(", ")}
    tables = [f"{key}." for key in keys & {*TABLES} - {"servers", "settings"}]
    return keys.union(*map(accepted_keys, tables)) - {*TABLES}


def test_the_keys_of_a_configuration_are_those_that_are_read() -> None:
    """The manual lists each with its default. The settings have a table of their own."""
    text = read("docs/reference/configuration.md").partition("## Addresses")[0]
    defaults = dict(re.findall(r"(?m)^\| `([\w.]+)` \| (.+?) \|", text))

    assert defaults.keys() == {"settings.NAME", *accepted_keys(), *accepted_keys("servers.UID.")}
    assert defaults["history.links_max"] == str(HISTORY_MAX)
    assert defaults["limits.value_bytes_max"] == str(VALUE_LIMIT_DEFAULT)


# ----------------------------------------------------------------------------------------- commands


def test_every_field_of_the_status_is_described(tmp_path: Path) -> None:
    """What ``status --json`` prints can be looked up."""
    with running(tmp_path, None) as site:
        printed = json.loads(site.server.status())
    table = rows(section(COMMANDS_PAGE, "## Fields of a status"), ("field", "meaning"))
    described = {word for names, _ in table for word in code_words(names)}

    assert described == printed.keys() | {"reachable"}


def test_every_request_of_clients_is_described() -> None:
    """Each command of the port stands in the reference as it says itself that it is written."""
    described = [request.strip("`") for request, _ in rows(read(REDIS_PAGE), ("request", "reply"))]
    for _, commands in rows(read(REDIS_PAGE), ("purpose", "commands")):
        described += code_words(commands)
    usages = [row.form.usage for rows_of_one in TABLE.values() for row in rows_of_one.values()]

    assert sorted(described) == sorted(usages)


def test_documented_differences_from_redis_still_hold() -> None:
    """Each difference that the reference explains is there still."""
    rules = CommandRules(machine=Dictionary(), value_bytes_max=100)
    differences = rows(read(REDIS_PAGE), ("request", "reply begins with", "why"))
    assert len(differences) > 5

    for request, reply, _ in differences[:-1]:
        words = [word.encode() for word in shlex.split(request.strip("`"))]
        said = interpret(words, caller=ConnectionState(), rules=rules)
        assert isinstance(said, bytes), request
        assert said.decode().startswith(f"-{reply.strip('`')}"), request


def test_every_command_without_a_key_is_described() -> None:
    """As it was written in the first release; those with a key stem from the program itself."""
    (listed,) = re.findall(r"- (.*) work without a key", read(REDIS_PAGE))
    described = code_words(listed)

    assert described == [form.usage for form in FirstRegister.forms.values()]


# ------------------------------------------------------------------------------------------ metrics


def test_the_values_of_labels_are_described() -> None:
    """Where they are not those of another page."""
    values = {
        label.strip("`"): code_words(text)
        for label, text in rows(read(METRICS_PAGE), ("label", "values"))
    }

    assert values["outcome"] == list(OUTCOMES.values())
    assert values["reason"] == [reason.value for reason in DatagramRefusal]


# ------------------------------------------------------------------------ messages, links and state


def test_every_shared_message_has_a_valid_example() -> None:
    """Decoding and encoding it again gives the same fields with the same values."""
    shown = set()
    for text in messages().values():
        envelope = codec.decode_envelope(text.encode())
        assert json.loads(codec.encode_envelope(envelope)) == json.loads(text)
        shown.add(type(envelope.message).__name__)

    assert shown >= {kind.__name__ for kind in SHARED}


def test_every_link_has_a_valid_example() -> None:
    """Decoding and encoding it again gives the same fields with the same values."""
    shown = set()
    for text in links().values():
        link = codec.decode_link(text.encode())
        assert json.loads(codec.encode_link(link)) == json.loads(text)
        shown.add(type(link).__name__)

    assert shown == {structure.__name__ for structure in wire.Link.__args__}


def test_every_field_of_the_durable_state_is_described() -> None:
    """What survives a crash is listed whole."""
    text = section(MEMORY_PAGE, "## What must survive")
    described = [name.strip("`") for name, _ in rows(text, ("field", "meaning"))]

    assert described == [field.name for field in dataclasses.fields(DurableState)]


# -------------------------------------------------------------------------------------- strategies


def test_documented_methods_for_strategies_exist() -> None:
    """Strategies of users' own rely on it."""
    (sentence,) = re.findall(r"Strategies can also use ([^.]*)\.", read(STRATEGIES_PAGE))
    offered = code_words(sentence)

    assert "take_later" in offered
    for name in offered:
        assert hasattr(BaseReplicatedValue, name) or name == "rng"


# -------------------------------------------------------------------------------------------- trace


def test_the_reference_of_the_trace_says_what_the_schema_says() -> None:
    """Each kind has its fields, neither more nor fewer; a refusal's data stand with its reason."""
    data = {name for names in documented_reasons().values() for name in names}
    kinds = {kind: {name.strip("?") for name in fields} for kind, fields in KINDS.items()}

    assert {kind: set(fields) for kind, fields in documented_kinds().items()} == {
        **kinds,
        "refused": kinds["refused"] - data,
    }
    assert list(documented_reasons()) == [reason.value for reason in Reason]
    assert {reason: (name,) for reason, name in REFUSAL_DATA.items()} == {
        reason: names for reason, names in documented_reasons().items() if names
    }
    assert {f"{name}?" for name in data} == {n for n in KINDS["refused"] if n.endswith("?")}


def test_the_reference_of_the_trace_names_its_version_engines_and_words() -> None:
    """What a field may hold is listed where the field is explained."""
    text = read(TRACE_PAGE)

    assert f"**version {VERSION}** of the schema" in text
    for word in (*ENGINES, *STATUSES, *DISK_FAULTS):
        assert f"`{word}`" in text, word


# -------------------------------------------------------------------- invariants, bounds and claims


def test_every_invariant_that_the_code_names_is_described() -> None:
    """A name in an assertion or in a checker leads to the page on invariants."""
    text = read(INVARIANTS_PAGE)
    numbered = [
        f"{number} {name}" for number, name, _, _ in rows(text, ("", "name", "rule", "kept by"))
    ]
    named = {name for name, _, _ in rows(text, ("name", "rule", "where"))}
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


def test_every_defect_of_the_ancestor_is_tested() -> None:
    """Each of them has a file of tests that is named after it."""
    tested = {int(path.name[5:7]) for path in (ROOT / "tests/defects").glob("test_*.py")}

    assert tested == set(range(1, 24))
    assert f"each of the {len(tested)} defects" in " ".join(read("docs/divergences.md").split())


def test_every_scenario_has_a_topic() -> None:
    """The table of topics covers each scenario's number once."""
    listed = [
        number
        for numbers, _ in rows(read("docs/scenarios.md"), ("numbers", "topic"))
        for first, last in re.findall(r"(\d+)(?: to (\d+))?", numbers)
        for number in range(int(first), int(last or first) + 1)
    ]
    files = (ROOT / "src/multipaxos/instruments/scenarios").glob("*.txt")

    assert sorted(listed) == sorted({int(path.name[:2]) for path in files})


def test_the_reading_order_leaves_nothing_out() -> None:
    """It names each package, and each module of the algorithm not named after a strategy."""
    page = read("docs/reading-the-code.md")
    by_strategy = {f"{name.replace('-', '_')}.py" for name in NOT_PLAIN + ON_REQUEST + MASTER_ONLY}
    product = ROOT / "src/multipaxos"
    packages = [path.parent for path in product.glob("instruments/*/__init__.py")]
    algorithm = [product / name for name in ("chain", "machines", "speed", "strategies")]
    for path in (
        *product.iterdir(),
        *packages,
        *(file for each in algorithm for file in each.iterdir()),
    ):
        if path.name not in ("__init__.py", "__main__.py", "py.typed", "__pycache__", *by_strategy):
            assert re.search(rf"\b{re.escape(path.name)}\b", page), path


# ---------------------------------------------------------------------------------- links and paths


def anchors(document: str) -> set[str]:
    """Return the anchors that the headings of *document* make."""
    headings = re.findall(r"^#+ (.+)$", read(document), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_the_manual_s_first_page_lists_every_page() -> None:
    """Whoever looks for a topic finds it there, and so does the site's menu."""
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
def test_links_lead_somewhere(document: str) -> None:
    """A link to a file or to a heading finds it, in the repository and on the site."""
    for target in re.findall(r"\]\(([^)\s]+)\)", read(document)):
        if target.startswith(("https://", f"{LOCAL_LAB}/")):
            continue
        name, _, anchor = target.partition("#")
        path = (ROOT / document).parent / name if name else ROOT / document
        assert path.exists(), target
        if anchor:
            assert "--" not in anchor, f"{target}: the site gives that heading another anchor"
            assert anchor in anchors(str(path.resolve().relative_to(ROOT))), target


@pytest.mark.parametrize("document", documents())
def test_paths_that_are_named_exist(document: str) -> None:
    """What a document calls by its path is there."""
    for path in re.findall(r"`((?:src|tests|docs|packaging|tools)/[\w./-]+)`", read(document)):
        assert (ROOT / path).exists(), path


def test_files_that_are_named_without_a_path_exist() -> None:
    """The pages that guide a reader through the source name no module that is gone."""
    modules = [path.as_posix() for path in (ROOT / "src").rglob("*.py")]
    for document in ("docs/reading-the-code.md", INVARIANTS_PAGE, STRATEGIES_PAGE):
        for name in re.findall(r"`([\w/]+\.py)`", read(document)):
            assert any(module.endswith(f"/{name}") for module in modules), f"{document}: {name}"


def test_lowest_is_written_as_the_trace_s_reference_says() -> None:
    """Nothing promised, nothing accepted: ``0.``."""
    assert str(LOWEST) == "0."
    membership = Membership(cluster="main", uid="A", servers=("A",))
    value = compose(strategy_names(master=False))(
        membership=membership, settings=Settings(), machine=Register(), state=None, rng=Random(1)
    )
    assert value.paxos.state.promised_id == LOWEST


@pytest.mark.parametrize("document", documents())
def test_commands_in_the_text_are_ones(document: str) -> None:
    """A command that is named in passing, or in a table, can be typed as it stands."""
    for _, line in prose_of(document):
        for typed in code_words(line):
            code = typed.removeprefix(".venv/bin/").partition(" | ")[0]
            words = code.split()
            if words[:1] != ["multipaxos"] and words[:2] not in WRAPPERS_TYPED:
                continue
            is_form = re.search(r"\[|\.\.\.|\b(COMMAND|NAME|N)\b", code)
            if len(words) == 2 and words[0] == "multipaxos":
                assert words[1] in {*SUBCOMMANDS, "--version"}, code
            elif len(words) > 1 and not is_form:
                check_command(code)
