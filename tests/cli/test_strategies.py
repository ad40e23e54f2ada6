"""Tests that ``--with`` and ``--without`` work the same in every command that runs servers."""

import shlex
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from tests.lab.pages import ParsedPage, use_fake_static_files

from multipaxos.cli import main
from multipaxos.composition import dependencies_of, strategy_names
from multipaxos.instruments.simulation.nemesis.swarm import random_swarm_config

# In this module, Favourite and Backwards change which server proposes, Elective needs a master,
# Hoarder keeps an object that cannot be copied, and Gambling makes random decisions.
CUSTOM_MODULE = "tests.strategies.own"
STRATEGY_SOURCE = '''\
"""A strategy of my own."""

from multipaxos.chain.replicated_value import BaseReplicatedValue


class Mine(BaseReplicatedValue):
    """Does nothing new."""
'''


def run(*arguments: object) -> Result:
    """Run a command inside this process."""
    return CliRunner().invoke(main, [*map(str, arguments)])


def state_counts(result: Result) -> list[str]:
    """Return the lines that count what was explored."""
    lines = [line.split() for line in result.output.splitlines()]
    return [" ".join(words) for words in lines if words[:1] in (["states"], ["transitions"])]


def test_a_strategy_loads_from_the_current_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "file_of_mine.py").write_text(STRATEGY_SOURCE, encoding="utf-8")
    monkeypatch.chdir(tmp_path)

    result = run("simulate", "--seed", "3", "--seconds", "5", "--with", "file_of_mine:Mine")

    assert result.exit_code == 0
    assert "3 servers, without masters, with file_of_mine:Mine, " in result.output


def test_a_script_finds_a_strategy_in_the_current_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "file_of_a_script.py").write_text(STRATEGY_SOURCE, encoding="utf-8")
    (tmp_path / "run.txt").write_text("with file_of_a_script:Mine\npropose A x\n", encoding="utf-8")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("sys.path", [path for path in sys.path if path])

    assert run("lab", "--script", "run.txt", "--save", "run.html").exit_code == 0


def test_a_strategy_that_needs_a_master_is_simulated_with_masters() -> None:
    """Otherwise a run would take strategies away that a cluster with a master depends on."""
    result = run("simulate", "--seed", "1", "--seconds", "1", "--with", f"{CUSTOM_MODULE}:Elective")

    assert "3 servers, with masters, " in result.output


def test_a_simulation_is_repeated_with_its_strategies(tmp_path: Path) -> None:
    trace = tmp_path / "run.ndjson"
    options = ("--with", f"{CUSTOM_MODULE}:Favourite", "--without", "replay")

    result = run("simulate", "--bug", "no-phase-one", "--seed", "3", "--faults", "none", *options)

    assert result.exit_code == 1
    command = shlex.split(result.output.splitlines()[-1])[1:]
    assert " ".join(options) in " ".join(command)
    again = run(*command, "--trace", trace)
    assert again.exit_code == 1
    assert run("conform", trace, *options).exit_code == 1


@pytest.mark.slow
def test_a_campaign_keeps_the_dependencies_of_an_added_strategy() -> None:
    # "fixed-order" needs "forwarding", so no run may leave that out. It does not need "reads".
    campaign = ("--runs", "24", "--seconds", "1", "--jobs", "1", "--seed", "1")

    result = run("simulate", *campaign, "--with", "fixed-order")

    assert result.exit_code == 0, result.output
    assert "no reads" in result.output
    assert "no forwarding" not in result.output


def test_swarm_configs_keep_the_dependencies_of_an_added_strategy() -> None:
    # In swarm testing, each run leaves out random strategies. "express" is the fast path.
    strategies = strategy_names(master=True, extra=("fixed-order",))
    configs = [random_swarm_config(number, "ABC", strategies) for number in range(100)]

    for server in (server for swarm in configs for server in swarm.servers.values()):
        for name in {*strategies} - server.missing_strategies - {"express"}:
            assert server.missing_strategies.isdisjoint(dependencies_of(name)), name


def test_explore_uses_an_added_strategy() -> None:
    small = ("explore", "--model", "chain", "--links", "1", "--writes", "2")

    default = run(*small)
    custom = run(*small, "--with", f"{CUSTOM_MODULE}:Backwards")

    assert (default.exit_code, custom.exit_code) == (0, 0)
    assert "Complete: no invariant breaks" in custom.output
    output = " ".join(custom.output.split())
    assert f"kept by the real servers with {CUSTOM_MODULE}:Backwards" in output
    assert state_counts(default) != state_counts(custom)


@pytest.mark.parametrize(
    "name, message",
    [
        ("Hoarder", "The explorer cannot compare objects of type object: servers may keep"),
        ("Hoarder", "(attribute '"),
        ("Gambling", "The explorer supports randomness only in timer delays"),
    ],
)
def test_a_strategy_that_cannot_be_explored_is_refused(name: str, message: str) -> None:
    result = run("explore", "--model", "chain", "--links", "1", "--with", f"{CUSTOM_MODULE}:{name}")

    assert result.exit_code == 2
    assert message in result.output


def test_the_lab_runs_a_script_with_an_added_strategy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_fake_static_files(monkeypatch)
    script, page = tmp_path / "mine.txt", tmp_path / "run.html"
    # The last line of this simulator script checks which link A has reached.
    script.write_text("# Mine\nservers A B C\npropose A x\nexpect at A 1\n", encoding="utf-8")

    result = run("lab", "--script", script, "--save", page, "--with", f"{CUSTOM_MODULE}:Favourite")

    assert result.exit_code == 0, result.output
    written = ParsedPage(page.read_text(encoding="utf-8")).scripts[0][1]
    assert rf"# Mine\nwith {CUSTOM_MODULE}:Favourite\nservers A B C\npropose A x\n" in written


def test_the_lab_simulates_an_added_strategy_without_a_script(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With other strategies, servers may not send the messages that a script delivers."""
    use_fake_static_files(monkeypatch)

    result = run("lab", "--save", tmp_path / "run.html", "--with", "thrifty", "--without", "replay")

    assert result.exit_code == 0, result.output
    written = ParsedPage((tmp_path / "run.html").read_text(encoding="utf-8")).scripts[0][1]
    assert "A simulation: 3 servers, seed 0, with thrifty, without replay" in written


@pytest.fixture(scope="module")
def trace(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the trace of a short run with one strategy added and another removed."""
    path = tmp_path_factory.mktemp("traces") / "run.ndjson"
    options = ("--seed", "1", "--seconds", "2", "--with", "thrifty", "--without", "replay")
    assert run("simulate", *options, "--trace", path).exit_code == 0
    return path


@pytest.mark.parametrize(
    "options, message",
    [
        (("--with", "thrifty", "--without", "replay"), ""),
        (("--with", "reads"), "is of servers without the strategy reads"),
        (("--without", "thrifty"), "is of servers with the strategy thrifty"),
    ],
)
def test_conform_checks_the_strategies_of_a_trace(
    trace: Path, options: tuple[str, ...], message: str
) -> None:
    result = run("conform", trace, *options)

    assert result.exit_code == (2 if message else 0)
    assert message in " ".join(result.output.split())


@pytest.mark.parametrize(
    "command",
    [
        ("server", "A"),
        ("cluster",),
        ("simulate",),
        ("explore", "--model", "chain"),
        ("lab", "--no-browser"),
    ],
)
@pytest.mark.parametrize(
    "options, message",
    [
        (("--with", "luck"), "There is no strategy 'luck'; the strategies are "),
        (("--with", "no.such:Thing"), "Cannot import no.such: No module named 'no'"),
        (
            ("--with", f"{CUSTOM_MODULE}:Broken"),
            "No server can be made with these strategies: TypeError",
        ),
        (("--without", "luck"), 'There is no strategy "luck". You can leave out: pipelining'),
        (("--without", "lease"), "Strategy 'lease' cannot be left out; these can: pipelining"),
        (
            ("--with", "fixed-order", "--without", "forwarding"),
            "Strategy 'fixed-order' needs 'forwarding', which is left out",
        ),
    ],
)
def test_all_commands_refuse_a_bad_strategy_with_the_same_error(
    command: tuple[str, ...], options: tuple[str, ...], message: str
) -> None:
    result = run(*command, *options)

    assert result.exit_code == 2
    assert message in " ".join(result.output.split())


@pytest.mark.parametrize(
    "arguments, message",
    [
        (("explore", "--with", "thrifty"), "--with needs the chain model"),
        (("explore", "--without", "reads"), "--without needs the chain model"),
        (("explore", "--plain"), "--plain needs the chain model"),
    ],
)
def test_strategies_are_refused_without_the_chain_model(
    arguments: tuple[str, ...], message: str
) -> None:
    """The default model has only the single-decree Paxos roles."""
    result = run(*arguments)

    assert (result.exit_code, message in result.output) == (2, True)


def test_the_strategies_of_a_recorded_trace_cannot_be_changed(trace: Path) -> None:
    result = run("lab", trace, "--with", "thrifty", "--no-browser")

    assert (result.exit_code, "cannot change a recorded trace" in result.output) == (2, True)
