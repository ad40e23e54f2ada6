"""
Every code block in the documentation is executed, or checked against the code.

A block's kind is the info string of its fence, and selects a check in ``CHECKS``. "Live" blocks
need real servers.
"""

import contextlib
import io
import itertools
import json
import linecache
import re
import shutil
import subprocess
import sys
import types
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import yaml
from tests.docs.commands import assert_valid_command_line, check_shell, run_in_process
from tests.docs.documents import (
    ROOT,
    Block,
    all_blocks,
    blocks_in,
    documents,
    files_defined_before,
    read,
    rewrite,
)
from tests.docs.write_diagram import diagram_of_a_write

from multipaxos import trace
from multipaxos.configuration.config import load_config
from multipaxos.configuration.users import parse_users
from multipaxos.instruments.attack.cluster import init_line
from multipaxos.instruments.attack.protocol import Message, parse_control_message
from multipaxos.joining.settings import ENVIRONMENT_VARIABLES
from multipaxos.patroni.config_section import read_section
from multipaxos.runtime.storage.backup_file import BackupReader

# -------------------------------------------------------------------------- one check for each kind


def check_python(_block: Block, _directory: Path) -> None:
    """Do nothing. Other tests run all of a document's Python in order, and compare the output."""


def check_live_python(block: Block, _directory: Path) -> None:
    """Compile the block. tests/live runs it, and compares the output."""
    compile(block.text, block.location, "exec")


def check_toml(block: Block, directory: Path) -> None:
    """Load the block as a configuration, without reading its password file."""
    path = directory / "cluster.toml"
    path.write_text(block.text, encoding="utf-8")
    assert load_config(path, reads_password=False).servers


def check_users(block: Block, _directory: Path) -> None:
    assert parse_users(block.text)


def check_backup(block: Block, _directory: Path) -> None:
    assert list(BackupReader(io.BytesIO(block.text.encode())).entries())


def check_trace(block: Block, _directory: Path) -> None:
    """Check that the block is a valid protocol event log."""
    assert list(trace.check_trace(map(trace.parse_line, block.text.splitlines())))


def check_prometheus(block: Block, _directory: Path) -> None:
    """Check that the alerting rules exist, and match the servers' job but not our Redis proxy's."""
    settings = yaml.safe_load(block.text)
    alarms = ROOT / "packaging/monitoring" / settings["rule_files"][0]
    servers, proxies = (job["job_name"] for job in settings["scrape_configs"])
    alerting_rules = alarms.read_text(encoding="utf-8")
    assert 'up{job=~".*multipaxos.*", job!~".*(proxy|valkey).*"}' in alerting_rules
    assert ("multipaxos" in servers, "proxy" in servers) == (True, False)
    assert ("multipaxos" in proxies, "proxy" in proxies) == (True, True)


def check_patroni(block: Block, _directory: Path) -> None:
    """Read our section of the configuration of Patroni, the PostgreSQL failover manager."""
    # tests/patroni gives the whole file to Patroni's validator.
    settings = yaml.safe_load(block.text)
    assert read_section({**settings["multipaxos"], "name": settings["name"]}).directory


def check_compose(block: Block, _directory: Path) -> None:
    """Check that each voter has a Docker Compose service, with its host name and a volume."""
    services = yaml.safe_load(block.text)["services"]
    variables = services["app-0"]["environment"]
    for voter in variables[ENVIRONMENT_VARIABLES["peers"]].split(", "):
        assert services[voter]["hostname"] == voter
        assert services[voter]["volumes"][0].endswith(
            f":{variables[ENVIRONMENT_VARIABLES['directory']]}"
        )


def check_stateful_set(block: Block, _directory: Path) -> None:
    """Check that the pods are listed as voters, and that the directory is on their volume."""
    service, budget, pods = yaml.safe_load_all(block.text)
    (container,) = pods["spec"]["template"]["spec"]["containers"]
    variables = {variable["name"]: variable.get("value") for variable in container["env"]}
    name, domain = pods["metadata"]["name"], service["metadata"]["name"]
    peers = ", ".join(f"{name}-{number}.{domain}" for number in range(3))
    assert variables[ENVIRONMENT_VARIABLES["peers"]] == peers
    mount_path = container["volumeMounts"][0]["mountPath"]
    assert variables[ENVIRONMENT_VARIABLES["directory"]].startswith(mount_path)
    assert variables[ENVIRONMENT_VARIABLES["me"]] == f"$(POD_NAME).{domain}"
    assert budget["spec"]["selector"] == pods["spec"]["selector"]


def check_one_off_pod(block: Block, _directory: Path) -> None:
    """Check for the StatefulSet's image, peers and secret. tools/containers runs the pod."""
    (pods,) = (
        other_block
        for other_block in blocks_in("docs/deploy.md")
        if other_block.kind == "yaml kubernetes"
    )
    assert all(yaml.safe_load_all(block.text))
    for line in re.findall(r"(?:image:|MULTIPAXOS_PEERS|MULTIPAXOS_SECRET).*", pods.text):
        assert line in block.text


def check_service(block: Block, _directory: Path) -> None:
    """Check that the systemd unit's command is in the Django guide. tools/hosts runs the unit."""
    (command,) = re.findall(r"ExecStart=/opt/hall/.venv/bin/(.*)", block.text)
    assert any(command in other_block.text for other_block in blocks_in("docs/django.md"))
    assert "KillMode=process" in block.text.splitlines()


def check_procedure(block: Block, _directory: Path) -> None:
    """Check the shell syntax and our commands. tools/containers or tools/hosts runs the block."""
    if bash := shutil.which("bash"):
        pasted = re.sub(r"(?m)^\$ ", "", block.text)
        subprocess.run([bash, "-n", "-c", pasted], check=True)
    for command in re.findall(r" (multipaxos [\w -]+)", block.text):
        assert_valid_command_line(command)


def checked_by_another_test(_block: Block, _directory: Path) -> None:
    """Do nothing. See test_generated_blocks_match_the_code, or the test that ``CHECKS`` names."""


def check_box_widths(block: Block, _directory: Path) -> None:
    """Require that the right edge of a drawing's box is straight."""
    widths = {len(line) for line in block.text.splitlines() if line.startswith(("|", "+"))}
    assert len(widths) == 1


def check_layers(block: Block, _directory: Path) -> None:
    """Compare the layers with those that import-linter enforces, the highest first."""
    pyproject = (ROOT / "pyproject.toml").read_text(encoding="utf-8")
    _, found, rest = pyproject.partition(f'id = "{block.kind.removeprefix("text ")}"')
    assert found, "pyproject.toml has no contract of that id"
    enforced = re.findall(r'"([^"]+)"', rest.partition("layers = [")[2].partition("]")[0])
    boxes = [line.split("|")[1:-1] for line in block.text.splitlines() if line.startswith("|")]
    documented = [" | ".join(name.strip() for name in layer) for layer in boxes]
    assert documented == enforced


def check_example_commands(block: Block, _directory: Path) -> None:
    """Check that the example's guide has each command, for some server. tests/example runs it."""
    commands = re.findall(r"python [^#\n]*\w", block.text)
    assert commands
    for command in commands:
        pattern = re.sub(r"\b[ABC]\b", "[ABC]", re.escape(command))
        assert re.search(rf"(?m)^\$ {pattern}( +#|$)", read("example/README.md")), command


def check_example_output(block: Block, _directory: Path) -> None:
    """Check that the block is a part of the output in the example's guide."""
    assert block.text in read("example/README.md")


def check_live_console(block: Block, _directory: Path) -> None:
    """Check that the commands parse. tests/live runs them."""
    check_command_lines(block)


def check_serverless_console(block: Block, _directory: Path) -> None:
    """Check that the commands parse. Another test runs them."""
    check_command_lines(block)


def check_attack_transcript(block: Block, _directory: Path) -> None:
    """Check that the init message is the real one, and that each reply matches its request."""
    lines = [json.loads(line[2:]) for line in block.text.splitlines()]
    assert lines[0] == init_line("n1", lines[0]["body"]["node_ids"])
    for before, line in itertools.pairwise(lines):
        if line["dest"] == "attack":
            parse_control_message(Message(**line))
        elif line["dest"].startswith("c"):
            assert line["dest"] == before["src"]
            assert line["body"]["in_reply_to"] == before["body"]["msg_id"]


def check_unit(block: Block, _directory: Path) -> None:
    """Check that the command in a systemd override parses. tools/hosts installs the override."""
    section, cleared, command = block.text.splitlines()
    assert (section, cleared) == ("[Service]", "ExecStart=")
    assert_valid_command_line(
        command.removeprefix("ExecStart=/opt/multipaxos/.venv/bin/").replace("%i", "A")
    )


def check_shell_block(block: Block, _directory: Path) -> None:
    """Check that the files, make targets and options in the commands exist."""
    for line in block.text.replace(" && \\\n", "\n").replace("\\\n", " ").splitlines():
        check_shell(line.removeprefix("$ "))


def check_command_lines(block: Block) -> None:
    commands = [line for line in block.text.splitlines() if line.startswith("$ ")]
    assert commands, "a console block has lines that begin with $"
    for line in commands:
        assert_valid_command_line(line.removeprefix("$ "))


CHECKS: dict[str, Callable[[Block, Path], None]] = {
    "python": check_python,
    "text output": check_python,
    "python file": check_live_python,
    "python join": check_live_python,  # Calls multipaxos.join; tests/live/joining runs it.
    "python settings": check_live_python,  # Optional; tests/live/django uses them.
    "python live": check_live_python,
    "text output live": check_python,
    "python embedded": check_live_python,  # Starts servers in its own process.
    "text output embedded": check_python,
    "ini": check_unit,
    "ini service": check_service,
    "toml": check_toml,
    "toml users": check_users,
    "yaml prometheus": check_prometheus,
    "yaml patroni": check_patroni,
    "yaml compose": check_compose,
    "yaml kubernetes": check_stateful_set,
    "yaml pod": check_one_off_pod,
    "yaml cronjob": check_one_off_pod,
    "json backup": check_backup,
    "json trace": check_trace,
    "text picture": checked_by_another_test,
    "text one-value": checked_by_another_test,  # tests/spec compares it.
    "text exchange": check_attack_transcript,
    "text processes": check_box_widths,
    "text layers": check_layers,
    "text runtime-layers": check_layers,
    "text machine-layers": check_layers,
    "text example": check_example_output,
    "console example": check_example_commands,
    "console": check_serverless_console,
    "console live": check_live_console,
    "console course": check_serverless_console,  # From our Paxos course; tests/attack runs it.
    "console join": checked_by_another_test,  # tests/live/joining/test_join_guide.py runs it.
    "console compose": check_procedure,
    "console kubernetes": check_procedure,
    "console systemd": check_procedure,
    "console shell": check_shell_block,
}
"""The check for each kind of block. Documents may contain no other kinds."""


@pytest.mark.parametrize(
    "block", [pytest.param(block, id=block.location) for block in all_blocks()]
)
def test_each_block_passes_the_check_for_its_kind(block: Block, tmp_path: Path) -> None:
    assert block.kind in CHECKS, (
        f"{block.location}: no test knows blocks of the kind {block.kind!r}"
    )

    with importable(files_defined_before(block), tmp_path):
        CHECKS[block.kind](block, tmp_path)


@contextlib.contextmanager
def importable(files: dict[str, str], directory: Path) -> Iterator[None]:
    """Write the *files* that a reader has saved into *directory*, where Python finds them."""
    for name, text in files.items():
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_text(text, encoding="utf-8")
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(directory)
        try:
            yield
        finally:
            for name in files:
                sys.modules.pop(Path(name).stem, None)


BLOCK_GENERATORS = {
    "text picture": diagram_of_a_write,
}


@pytest.mark.parametrize(
    "block",
    [
        pytest.param(block, id=block.location)
        for block in all_blocks()
        if block.kind in BLOCK_GENERATORS
    ],
)
def test_generated_blocks_match_the_code(block: Block, request: pytest.FixtureRequest) -> None:
    assert_or_rewrite(block, BLOCK_GENERATORS[block.kind](), request)


@pytest.mark.parametrize(
    "block",
    [pytest.param(block, id=block.location) for block in all_blocks() if block.kind == "console"],
)
def test_a_session_prints_what_is_shown(
    block: Block, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    printed = run_in_process(block, tmp_path)
    pattern = session_pattern(strip_measurements(block.text))
    if not re.fullmatch(pattern, strip_measurements(printed)):
        assert_or_rewrite(block, printed, request)


def session_pattern(documented: str) -> re.Pattern[str]:
    """Return a pattern for a *documented* transcript, in which a line ``...`` matches any lines."""
    parts = re.split(r"^\.\.\.\n", documented, flags=re.MULTILINE)
    return re.compile("(?:.*\n)*".join(map(re.escape, parts)))


def strip_measurements(text: str) -> str:
    """Return *text* without the figures for speed and memory, which vary between runs."""
    return re.sub(r"^( +(?:speed|memory) +).*$", r"\1", text, flags=re.MULTILINE)


def assert_or_rewrite(block: Block, text: str, request: pytest.FixtureRequest) -> None:
    """Assert that *block* contains *text*, or rewrite the block under ``--rewrite-docs``."""
    if block.text != text and request.config.getoption("--rewrite-docs", default=False):
        rewrite(block, text)
        pytest.skip(f"{block.location} was rewritten: run this again")
    assert block.text == text, "after a wanted change: pytest tests/docs --rewrite-docs"


def test_no_block_is_hidden_from_the_checks() -> None:
    """
    An indented block, or a block fenced with tildes, would escape the checks.

    A line must not start with a plus sign either: Markdown would turn a wrapped sum into a list.
    """
    for document in documents():
        fenced = {
            number
            for block in blocks_in(document)
            for number in range(block.line, block.line + len(block.text.splitlines()) + 2)
        }
        lines = (ROOT / document).read_text(encoding="utf-8").splitlines()
        for number, line in enumerate(lines, start=1):
            if number not in fenced:
                follows_blank = not lines[number - 2].strip()
                is_code = line.startswith(("    ", "\t")) and follows_blank
                assert not is_code, f"{document}:{number}"
                assert not line.lstrip().startswith(("~~~", "+ ")), f"{document}:{number}"


# ------------------------------------------------------------------------------------------- python


@pytest.mark.parametrize("document", documents())
def test_python_runs_and_prints_what_is_shown(
    document: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    request: pytest.FixtureRequest,
) -> None:
    """A document's blocks share one namespace. Any output must be shown in the next block."""
    monkeypatch.chdir(tmp_path)
    name = f"document_{document.replace('/', '_').removesuffix('.md')}"
    module = types.ModuleType(name)
    monkeypatch.setitem(sys.modules, name, module)

    blocks = [block for block in blocks_in(document) if block.kind in ("python", "text output")]
    for index, block in enumerate(blocks):
        if block.kind == "python":
            with importable(files_defined_before(block), tmp_path):
                printed = _execute(block, module)
            following = blocks[index + 1] if index + 1 < len(blocks) else None
            if following is None or following.kind == "python":
                assert printed == "", f"{block.location} prints what the document does not show"
            else:
                assert_or_rewrite(following, printed, request)


def test_each_output_block_follows_a_python_block() -> None:
    """An output block that no Python block precedes would be compared with nothing."""
    for document in documents():
        before = ""
        for block in blocks_in(document):
            if block.kind.startswith("text output"):
                assert before == block.kind.replace("text output", "python"), block.location
            before = block.kind


def _execute(block: Block, module: types.ModuleType) -> str:
    # The lines keep their numbers, so that a traceback points into the document.
    source = "\n" * block.line + block.text
    lines = source.splitlines(keepends=True)
    linecache.cache[block.location] = (len(source), None, lines, block.location)
    printed = io.StringIO()
    with contextlib.redirect_stdout(printed):
        exec(compile(source, block.location, "exec"), module.__dict__)  # noqa: S102 - our own documents
    return printed.getvalue()


# ------------------------------------------------------------------------------------- style checks


def test_python_in_documents_is_formatted_as_the_code_is(tmp_path: Path) -> None:
    ruff = shutil.which("ruff", path=str(Path(sys.executable).parent))
    assert ruff, "the test extras install ruff"
    for block in all_blocks():
        if block.kind.startswith("python"):
            name = f"{block.document.replace('/', '_')}_{block.line}.py"
            (tmp_path / name).write_text(block.text, encoding="utf-8")

    checked = subprocess.run(
        [ruff, "format", "--diff", "--config", str(ROOT / "pyproject.toml"), str(tmp_path)],
        capture_output=True,
        text=True,
        check=False,
    )

    assert checked.returncode == 0, checked.stdout
