"""The lab needs no Twisted or C extensions, so it can run in a browser."""

import subprocess
import sys

IMPORT_BLOCKER = """
import sys

class Block:
    def find_spec(self, name, path=None, target=None):
        absent = {"twisted", "msgspec", "hiredis", "rich", "immutables"}
        if name.partition(".")[0] in absent:
            raise ModuleNotFoundError(f"{name} is blocked here")

sys.meta_path.insert(0, Block())
"""


def run_with_imports_blocked(program: str) -> str:
    """Run *program* in a fresh interpreter in which Twisted and msgspec cannot be imported."""
    process = subprocess.run(
        [sys.executable, "-c", IMPORT_BLOCKER + program],
        capture_output=True,
        text=True,
        check=False,
    )
    assert process.returncode == 0, process.stderr
    return process.stdout


def test_the_import_blocker_works() -> None:
    program = "try:\n    import twisted\nexcept ImportError as error:\n    print(error)\n"

    assert run_with_imports_blocked(program) == "twisted is blocked here\n"


def test_a_script_is_run_and_forked_without_twisted_and_msgspec() -> None:
    program = """
import composable_paxos
import multipaxos.chain, multipaxos.strategies, multipaxos.instruments.simulation
from multipaxos.instruments.lab.catalogue import build_catalogue
from multipaxos.instruments.lab.forking import fork
script = "master\\nfaults rough 3s\\nclients 2 5 3s\\nadvance 3s\\n"
forked = fork(script, event_count=100, commands=["crash A"], keep_duration=True)
print(len(forked.script_run.stage.events) > 100, len(build_catalogue()["bugs"]) > 30)
"""

    assert run_with_imports_blocked(program) == "True True\n"


def test_a_run_is_explained_without_twisted_and_msgspec() -> None:
    program = """
from multipaxos.instruments.lab.explain import RULES, explain
from multipaxos.instruments.lab.script_runner import run_script
played = run_script("master\\nfaults rough 3s\\nclients 2 5 3s\\nadvance 3s\\n")
plain = explain(played.stage.events).plain()
print(len(plain["why"]) > 100, all(rule.code.source for rule in RULES.values()))
"""

    assert run_with_imports_blocked(program) == "True True\n"


def test_a_run_is_explained_and_made_into_a_test_without_twisted_and_msgspec() -> None:
    program = """
from multipaxos.instruments.lab.regression_export import generate_scenario_file
from multipaxos.instruments.lab.regression_export import generate_test_source
from multipaxos.instruments.lab.gallery import scenarios
from multipaxos.instruments.lab.notebook import Simulation
story = scenarios()[0]
run = Simulation(seconds=2).run()
test_source = generate_test_source(story.script)
print(len(run.explained["said"]) == len(run.events), "def test_" in test_source)
print("----" in generate_scenario_file(story.script))
"""

    assert run_with_imports_blocked(program) == "True True\nTrue\n"
