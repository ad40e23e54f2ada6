"""The links, paths, commands and configuration keys in the manual match the repository."""

import re
import tomllib
from pathlib import Path
from random import Random

import pytest
from tests.docs.commands import SUBCOMMANDS, assert_valid_command_line
from tests.docs.documents import LOCAL_LAB_URL, ROOT, documents, prose_lines, read

from composable_paxos import LOWEST
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.settings import Membership, Settings
from multipaxos.composition import (
    compose,
    strategy_names,
)
from multipaxos.configuration.config import ConfigError, read_config
from multipaxos.configuration.limits import HISTORY_MAX
from multipaxos.machines.register import Register
from multipaxos.machines.texts.sizes import VALUE_LIMIT_DEFAULT

STRATEGIES_PAGE = "docs/own-strategy.md"


def code_spans(text: str) -> list[str]:
    """Return the strings between backticks."""
    return re.findall(r"`([^`]+)`", text)


def accepted_keys(table: str = "") -> set[str]:
    """Return the keys in and below *table*, from the parser's error message for an unknown key."""
    server = 'servers.UID.peer = "a:1"\nservers.UID.client = "a:2"'
    document = tomllib.loads(f'cluster = "main"\n{server}\n{table}unknown = 1')
    with pytest.raises(ConfigError, match="the keys are ") as refused:
        read_config(document, Path(), reads_password=False)
    keys = {table + name for name in str(refused.value).partition("the keys are ")[2].split(", ")}
    tables = keys & {"options", "history", "limits", "tls"}
    nested = [accepted_keys(f"{key}.") for key in tables]
    return keys.union(*nested) - tables - {"servers", "settings"}


def test_documented_configuration_keys_match_the_parser() -> None:
    text = read("docs/reference/configuration.md").partition("## Addresses")[0]
    defaults = dict(re.findall(r"(?m)^\| `([\w.]+)` \| (.+?) \|", text))

    assert defaults.keys() == {"settings.NAME", *accepted_keys(), *accepted_keys("servers.UID.")}
    assert defaults["history.links_max"] == str(HISTORY_MAX)
    assert defaults["limits.value_bytes_max"] == str(VALUE_LIMIT_DEFAULT)


def test_documented_methods_for_strategies_exist() -> None:
    """Strategies that users write rely on these methods."""
    (sentence,) = re.findall(r"Strategies can also use ([^.]*)\.", read(STRATEGIES_PAGE))
    documented = code_spans(sentence)

    # One known method, to show that the right sentence was parsed.
    assert "take_later" in documented
    for name in documented:
        assert hasattr(BaseReplicatedValue, name) or name == "rng"


def test_every_defect_of_the_original_implementation_is_tested() -> None:
    """The original is the example of "Understanding Paxos", on which this project is based."""
    tested = {int(path.name[5:7]) for path in (ROOT / "tests/defects").glob("test_*.py")}

    assert tested == set(range(1, 24))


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
        "../CHANGELOG.md",
        "../benchmarks/README.md",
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
        "tools/celery/README.md",
    ],
)
def test_no_hyperlink_is_broken(document: str) -> None:
    for target in re.findall(r"\]\(([^)\s]+)\)", read(document)):
        if target.startswith(("https://", f"{LOCAL_LAB_URL}/")):
            continue
        name, _, anchor = target.partition("#")
        path = (ROOT / document).parent / name if name else ROOT / document
        assert path.is_file(), f"{target} is missing, or a folder, which the site cannot show"
        if anchor:
            assert "--" not in anchor, f"{target}: the site gives that heading another anchor"
            assert anchor in anchors(str(path.resolve().relative_to(ROOT))), target


@pytest.mark.parametrize("document", documents())
def test_paths_that_are_named_exist(document: str) -> None:
    for path in re.findall(r"`((?:src|tests|docs|packaging|tools)/[\w./-]+)`", read(document)):
        assert (ROOT / path).exists(), path


def test_files_that_are_named_without_a_path_exist() -> None:
    modules = [path.as_posix() for path in (ROOT / "src").rglob("*.py")]
    for document in (
        "docs/reading-the-code.md",
        "docs/design.md",
        "docs/checking.md",
        STRATEGIES_PAGE,
    ):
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
            if arguments[:1] != ["multipaxos"]:
                continue
            has_placeholders = re.search(r"\[|\.\.\.|\b(COMMAND|NAME|N)\b", code)
            if len(arguments) == 2 and arguments[0] == "multipaxos":
                assert arguments[1] in {*SUBCOMMANDS, "--version"}, code
            elif len(arguments) > 1 and not has_placeholders:
                assert_valid_command_line(code)
