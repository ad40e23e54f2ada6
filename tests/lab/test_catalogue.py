"""Tests of the catalogue: the options offered by the lab."""

import json

from multipaxos.composition import STRATEGIES
from multipaxos.instruments.bugs import BUGS
from multipaxos.instruments.bugs.beginners import BEGINNER_DEMOS
from multipaxos.instruments.lab.catalogue import build_catalogue
from multipaxos.instruments.lab.script_runner import run_script


def test_the_catalogue_is_json_and_lists_all_strategies_and_bugs() -> None:
    catalogue = build_catalogue()

    assert json.loads(json.dumps(catalogue)) == catalogue
    assert [strategy["name"] for strategy in catalogue["strategies"]] == list(STRATEGIES)
    operations_bugs = (
        "outsider-is-helped",
        "old-chain-serves",
        "copy-succeeds",
        "users-left-behind",
    )
    slow_command_bugs = ("patient-by-the-clock", "held-keeps-its-place", "forgotten-in-queue")
    hidden = (*operations_bugs, *slow_command_bugs, "copies-not-awaited")
    # Bugs that are injected by patching a server or proxy (`plant`) are not listed either.
    listed = [name for name in BUGS if not (BUGS[name].plant or name in hidden)]
    names = [bug["name"] for bug in catalogue["bugs"]]
    assert sorted(names) == sorted(listed)
    assert names[: len(BEGINNER_DEMOS)] == list(BEGINNER_DEMOS)
    # "met" says where the mistake occurs in practice.
    assert all(bug["rule"] and bug["mistake"] and bug["met"] for bug in catalogue["bugs"])


def test_each_option_in_the_catalogue_can_be_run() -> None:
    catalogue = build_catalogue()

    for strategy in catalogue["strategies"]:
        if strategy["removable"]:
            assert run_script(f"master\nwithout {strategy['name']}\npropose A x\n").stage.events
    for bug in catalogue["bugs"]:
        master = "master\n" if bug["master"] else ""
        assert run_script(f"{master}bug {bug['name']}\npropose A x\ndeliver all\n").stage.events
    for level in catalogue["levels"]:
        assert run_script(f"faults {level} 1s\nadvance 1s\n").stage.events
