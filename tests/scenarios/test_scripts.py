"""Tests the script language of scenario files, and its error messages."""

from pathlib import Path

import pytest

from multipaxos.instruments.simulation.scenario import ScenarioError, read_scenario
from multipaxos.instruments.simulation.stage import COMMANDS, SETTINGS


def run_script(directory: Path, script: str) -> str:
    """Write *script* into a file, run it, and return the trace."""
    path = directory / "play.txt"
    path.write_text(script, encoding="utf-8")
    return read_scenario(path).run()


@pytest.mark.parametrize(
    "line, expected_error",
    [
        ("jump A", "'jump' is not a command; the commands are: servers, seed"),
        ("x" * 2000, f"'{'x' * 60}...' is not a command; the commands are: "),
        ("propose A", "write: propose SERVER VALUE"),
        ("propose A x as ann", "'ann' is not a request id: write CLIENT/SEQUENCE"),
        ("ask A", "write: ask SERVER COMMAND"),
        ("ask A FCALL n", "ERR unknown command 'FCALL'"),
        ("state list", "there is no state machine 'list': use register or dictionary"),
        ("heal\nstate dictionary", "'state' must come before all events"),
        ("propose Z x", "'Z' is not a server; the servers are: A, B, C"),
        ("deliver A->B Prepare", "no Prepare from A to B is in flight; in flight: nothing"),
        ("deliver A->B *", "nothing like 'A->B *' is in flight"),
        ("propose A x\ndrop A->B *, A->B *", "nothing like 'A->B *' is in flight"),
        ("deliver A B", "'A' is not a pair: write SENDER->RECEIVER"),
        ("deliver A->A Prepare", "what A tells itself never travels: name two servers"),
        ("set lease_seconds -1", "a setting is 0 or more, not '-1'"),
        ("deliver A->Z Prepare", "'Z' is not a server"),
        ("advance 3", "'3' is not a duration: write 3s or 250ms"),
        ("advance xs", "'x' is not a number"),
        ("advance infs", "'inf' is not a number"),
        ("set queue_max nan", "'nan' is not a number"),
        ("fire A lunch", "'lunch' is not a timer; the timers are: "),
        ("fire A takeover", "takeover does not run on A"),
        ("wipe A", "A is running: crash it first"),
        ("crash A on monday", "write: crash B, crash B before save"),
        ("stall A", "write: stall SERVER 12s at reading 2"),
        ("after 3s jump", "write: after 12s COMMAND"),
        ("heal B", "nothing may follow here, not even 'B'"),
        ("servers", "name at least one server"),
        ("servers A B A", "name each server once: 'A' is there more than once"),
        ("set lunch_seconds 3", "there is no setting 'lunch_seconds'"),
        ("without lunch", "'lunch' cannot be left out; these can: "),
        ("with lunch", "there is no strategy 'lunch'; the strategies are "),
        ("with fixed-order\nwithout forwarding", "'fixed-order' needs 'forwarding'"),
        ("without lease", "'lease' cannot be left out; these can: "),
        ("heal\nwithout sync", "'without' must come before all events"),
        ("heal\nmaster", "'master' must come before all events"),
    ],
)
def test_an_error_names_the_file_and_line(tmp_path: Path, line: str, expected_error: str) -> None:
    number = 2 + line.count("\n")

    with pytest.raises(ScenarioError) as error:
        run_script(tmp_path, f"# A comment.\n{line}\n")

    assert str(error.value).startswith(f"play.txt, line {number}: ")
    assert expected_error in str(error.value)


def test_every_command_has_a_docstring() -> None:
    assert len(COMMANDS) > 20
    assert COMMANDS.keys() > SETTINGS
    assert all(method.__doc__ for method in COMMANDS.values())


def test_a_script_can_leave_strategies_out(tmp_path: Path) -> None:
    """With the strategy "brevity", acceptors send Accepted only to the proposer."""
    script = "master\n{}fire A election\ndeliver all\n"

    with_all = run_script(tmp_path, script.format(""))
    without = run_script(tmp_path, script.format("without brevity group-commit\n"))

    assert "B->C #1 Accepted 2.A" in without
    assert "B->C #1 Accepted 2.A" not in with_all
    assert "is master and trusts its lease" in without


def test_a_script_can_add_strategies(tmp_path: Path) -> None:
    """The strategy "thrifty" sends Accept only to a quorum. Unhurried is a custom strategy."""
    script = "with thrifty tests.strategies.own:Unhurried\npropose A x\nfire A later\ndeliver all\n"

    trace = run_script(tmp_path, script)

    assert "> fire A later\n  A is woken by its timer 'later'\n" in trace
    assert "*** link 1 is chosen" in trace
    assert "A->C #1 Accept " not in trace


def test_the_same_script_gives_the_same_trace(tmp_path: Path) -> None:
    script = "propose A x\npropose B y\ndeliver all\nadvance 3s\ndeliver all\nshow\n"

    assert run_script(tmp_path, script) == run_script(tmp_path, script)


def test_rewriting_keeps_the_script_and_replaces_the_trace(tmp_path: Path) -> None:
    path = tmp_path / "play.txt"
    path.write_text("# Why.\npropose A x  # ask\n----\nold\n", encoding="utf-8")

    scenario = read_scenario(path)
    scenario.rewrite(scenario.run())

    reread = read_scenario(path)
    assert reread.script == "# Why.\npropose A x  # ask\n"
    assert reread.golden == reread.run()
    assert reread.golden.startswith("> propose A x\n")


def test_servers_with_empty_disks_bootstrap_their_chain_in_a_script(tmp_path: Path) -> None:
    """The setting ``newborn`` starts the servers with empty disks."""
    trace = run_script(tmp_path, "newborn\ndeliver all\nadvance 1s\ndeliver all\nshow\n")

    assert "founds a chain with A, B, C" in trace
    assert "*** link 0 is chosen" in trace


def test_commands_fill_a_disk_and_slow_a_clock(tmp_path: Path) -> None:
    trace = run_script(
        tmp_path,
        "disk-full A\nclock B 1.01\npropose A x\ndisk-ok A\nrestart A\nblock A->B\nread B\n"
        "pause B\nresume B\ndeliver all\nshow\n",
    )

    assert "A stops for good: the disk is full" in trace
    assert "B answers client-2/1: chosen at link 1" in trace


@pytest.mark.parametrize("end", ["----\n> golden\n", "----"])
def test_only_a_line_of_four_dashes_ends_a_script(tmp_path: Path, end: str) -> None:
    path = tmp_path / "play.txt"
    path.write_text(f"# Two values.\n# ----\npropose A x\n{end}", encoding="utf-8")

    scenario = read_scenario(path)

    assert scenario.script == "# Two values.\n# ----\npropose A x\n"
    assert scenario.golden == end.removeprefix("----").removeprefix("\n")
    assert "> propose A x" in scenario.run()
