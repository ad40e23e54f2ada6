"""Under plain pytest, ``join`` gets a private cluster, which starts only when it is needed."""

import pytest
from tests.live.join_harness import machine
from tests.live.test_join import single_peer_list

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
