"""Under pytest and unittest, ``join`` gets a private cluster, which starts only on demand."""

import pytest
from tests.live.join_harness import WAIT_SECONDS_MAX, machine, poll_until
from tests.live.joining.test_join import single_peer_list

__all__ = ["machine"]

pytestmark = pytest.mark.live

WRITING_TEST = """
def test_it():
    import multipaxos
    multipaxos.join(timeout_seconds=100).set("key", "value")
"""


@pytest.fixture
def run_pytest(machine):
    """Return a function that runs the given tests, and says if they have used the real cluster."""

    def run(tests, *options, **variables):
        (machine.folder / "test_it.py").write_text(tests)
        (temporary := machine.folder / "temporary").mkdir()
        variables |= {"peers": single_peer_list(machine), "TMPDIR": str(temporary)}

        assert " passed" in machine.start("-m", "pytest", *options, **variables).finish()

        assert not [*temporary.glob("multipaxos-*")]
        return (machine.folder / ".multipaxos").exists()

    return run


def test_only_a_setting_lets_tests_reach_the_real_cluster(run_pytest):
    assert run_pytest(WRITING_TEST, "-o", "multipaxos_isolate=false")


def test_tests_that_never_join_start_nothing(run_pytest):
    tests = """
import os, threading, psutil
from multipaxos import join

def test_it():
    assert not os.path.exists(os.environ["MULTIPAXOS_ISOLATED"])
    assert (threading.active_count(), psutil.Process().net_connections()) == (1, [])
    assert os.environ["MULTIPAXOS_CONFIG"] == "for connect.toml"
"""
    assert not run_pytest(tests, config="for connect.toml")


@pytest.mark.release
def test_subprocesses_are_isolated_even_if_the_tests_never_import_the_package(run_pytest):
    tests = """
import subprocess, sys
import pytest

@pytest.mark.parametrize("turn", range(2))
def test_it(turn):
    program = "import multipaxos; print(multipaxos.join().call('INCR', 'n'))"
    command = [sys.executable, "-c", program]
    assert [subprocess.check_output(command).strip() for _ in range(2)] == [b"1", b"2"]
"""
    assert not run_pytest(tests)


def test_a_test_that_clears_the_environment_before_the_import_is_isolated(run_pytest):
    tests = """
import os
from unittest import mock

def test_it():
    peers = os.environ["MULTIPAXOS_PEERS"]
    with mock.patch.dict(os.environ, clear=True):
        import multipaxos
        multipaxos.join(peers).set("key", "value")
"""
    assert not run_pytest(tests)


@pytest.mark.release
def test_the_first_join_may_happen_in_frozen_time(run_pytest):
    tests = """
import freezegun
from multipaxos import join

def use_the_cluster():
    assert join().call("INCR", "n") == 1

test_frozen = freezegun.freeze_time("2020-01-01")(use_the_cluster)
test_in_real_time = use_the_cluster
"""
    assert not run_pytest(tests)


def test_a_plugin_that_a_conftest_loads_isolates_too(machine, run_pytest):
    conftest = "from multipaxos import join; pytest_plugins = ['pytest_multipaxos']"
    (machine.folder / "conftest.py").write_text(conftest)

    assert not run_pytest(WRITING_TEST, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")


def test_commands_reach_the_same_cluster_before_and_after_a_join(run_pytest):
    tests = f"""{WRITING_TEST}

def test_later():
    import os
    assert os.environ["MULTIPAXOS_CONFIG"] == "for commands.toml"
"""
    assert not run_pytest(tests, config="for commands.toml")


def test_a_test_that_misses_the_data_of_a_wider_fixture_is_told_why(run_pytest, machine):
    (machine.folder / "conftest.py").write_text("""
import pytest

@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(call):
    report = (yield).get_result()
    if call.when == "call":
        assert "function scope" in dict(report.sections)["Captured multipaxos setup"]
""")
    tests = """
import multipaxos, pytest

@pytest.fixture(scope="module")
def store():
    store = multipaxos.join(timeout_seconds=100)
    store.set("key", "value")
    return store

def test_it(store):
    assert store.get("key") is None
"""
    assert not run_pytest(tests)


@pytest.mark.release
@pytest.mark.parametrize(
    "first, second",
    [
        ("'127.0.0.1:1'", "'127.0.0.1:2'"),
        ("'localhost', directory='source'", "'localhost', directory='target'"),
    ],
)
def test_two_clusters_that_a_test_names_apart_are_refused(run_pytest, first, second):
    tests = f"""
import pytest
from multipaxos import BadArgumentError, join

def test_it():
    join({first})
    with pytest.raises(BadArgumentError, match="temporary_store.*multipaxos_isolate"):
        join({second})
"""
    assert not run_pytest(tests)


def test_each_test_may_name_a_cluster_and_its_replicas(run_pytest):
    tests = """
import pytest
from multipaxos import join
join()

@pytest.mark.parametrize("port", [1, 3])
def test_it(tmp_path, port):
    peers = [f"127.0.0.1:{port}", f"127.0.0.1:{port + 1}"]
    join(peers, me=peers[0], directory=tmp_path / "a")
    same_peers = ",".join(reversed(peers)).replace("127.0.0.1", "localhost")
    join(same_peers, me=peers[1], directory=tmp_path / "b")
"""
    assert not run_pytest(tests)


AFTER_TESTS = """
import atexit, subprocess, sys, threading, pytest
from multipaxos import ClosedError, join

assert pytest.main(["-q"]) == 0
from shop import store
for write in (lambda: store.set("key", "late"), join):
    with pytest.raises(ClosedError, match="a process of their own"):
        write()
child = [sys.executable, "-c", "import shop"]
assert b"a process of their own" in subprocess.run(child, capture_output=True).stderr

assert pytest.main(["-q"]) == 0
atexit.register(lambda: print("at the exit:", store.get("key")))
threading.Thread(target=lambda: threading.main_thread().join() or store.set("key", "late")).start()
"""


def test_the_private_cluster_takes_no_writes_after_the_tests(machine):
    (machine.folder / "shop.py").write_text("import multipaxos; store = multipaxos.join()")
    tests = "from shop import store\ndef test_it(): store.set('key', 'test', timeout_seconds=100)"
    (machine.folder / "test_it.py").write_text(tests)

    printed = machine.start("-c", AFTER_TESTS, peers=single_peer_list(machine)).finish()

    assert "at the exit: test" in printed


ORPHAN = """
import os, time, multipaxos
store = multipaxos.join(timeout_seconds=100)
while not os.path.exists("go"):
    time.sleep(0.05)
store.set("key", "late")
"""


@pytest.mark.release
def test_a_process_that_outlives_the_tests_cannot_write(machine):
    tests = f"""
import subprocess, sys
def test_it():
    subprocess.Popen([sys.executable, "-c", {ORPHAN!r}], stderr=open("orphan.log", "w"))
"""
    (machine.folder / "test_it.py").write_text(tests)
    machine.start("-m", "pytest", TMPDIR=str(machine.folder)).finish()

    (machine.folder / "go").touch()

    poll_until(lambda: "unset MULTIPAXOS_ISOLATED" in (machine.folder / "orphan.log").read_text())


UNITTESTS = """
import unittest
{at_import}

class Tests(unittest.TestCase):
    def test_first(self):
        import shop
        self.assertEqual(shop.store.increment("n"), 1)

    test_second = test_first

if __name__ == "__main__":
    unittest.main()
"""
each_time_of_import = pytest.mark.parametrize("at_import", ["import shop", ""])


def start_unittest(machine, *arguments, at_import, **variables):
    shop = "import multipaxos; store = multipaxos.join(timeout_seconds=100)"
    (machine.folder / "shop.py").write_text(shop)
    (machine.folder / "test_it.py").write_text(UNITTESTS.format(at_import=at_import))
    variables |= {"peers": single_peer_list(machine), "TMPDIR": str(machine.folder)}
    return machine.start(*arguments, **variables)


@pytest.mark.sampled(every=2)
@each_time_of_import
def test_unittest_gets_a_private_cluster_that_is_emptied_for_each_test(machine, at_import):
    assert "Ran 2 tests" in start_unittest(machine, "-m", "unittest", at_import=at_import).finish()

    assert not [*machine.folder.glob("*multipaxos*")]


@each_time_of_import
def test_a_test_file_that_runs_itself_is_refused(machine, at_import):
    tests = start_unittest(machine, "test_it.py", at_import=at_import)

    assert tests.process.wait(WAIT_SECONDS_MAX) == 1
    assert "would reach real data. Run them with 'python -m unittest'" in tests.printed
    assert "AssertionError" not in tests.printed


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("arguments", [["-m", "unittest"], ["test_it.py"]])
def test_a_variable_lets_unittest_reach_the_real_cluster(machine, arguments):
    tests = start_unittest(machine, *arguments, at_import="import shop", isolated="0")

    tests.wait_for("AssertionError: 2 != 1")
    assert (machine.folder / ".multipaxos").exists()
