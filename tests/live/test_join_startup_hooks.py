"""The server and the proxy of ``join`` skip the start-up hooks that load an application."""

import subprocess
import sysconfig
import venv
from pathlib import Path

import pytest
from tests.docs.commands import environment
from tests.docs.documents import ROOT
from tests.live.join_harness import WAIT_SECONDS_MAX, machine
from tests.live.test_join import single_peer_list

__all__ = ["machine"]

pytestmark = pytest.mark.live

SETTINGS = """
with open("loads", "a") as file:
    file.write("x")

class OwnWarning(Warning):
    pass
"""
RECORDS_SERVERS = """
import pathlib, sys
if sys.flags.no_site:
    pathlib.Path(__file__).with_name("loads").touch()
raise ImportError
"""
PROGRAM = """
import redis
from multipaxos import join, redis_url
store = join(timeout_seconds=100)
store.get("key")
assert redis.Redis.from_url(redis_url(store), socket_timeout=None).incr("key") == 1
"""
EDITABLE_FINDER = """
import sys
from importlib.machinery import PathFinder

class Finder:
    def find_spec(name, path=None, target=None):
        return PathFinder.find_spec(name, {folders!r}) if name == "twisted" else None

def install():
    sys.meta_path.append(Finder)
"""
LIBRARIES = Path(sysconfig.get_path("purelib"))


@pytest.fixture
def site_packages(machine):
    """Return the libraries' folder of a new environment, which has links to all of ours."""
    venv.create(machine.folder / "venv", symlinks=True)
    (folder,) = machine.folder.glob("venv/lib/*/site-packages")
    for library in LIBRARIES.iterdir():
        if library.suffix != ".pth" and library.name != "__pycache__":
            (folder / library.name).symlink_to(library)
    (folder / "source.pth").write_text(str(ROOT / "src"))
    return folder


def use_server_and_proxy(machine, **variables):
    variables |= {"MULTIPAXOS_PEERS": single_peer_list(machine), "PYTHONPATH": str(machine.folder)}
    subprocess.run(
        [machine.folder / "venv/bin/python", "-c", PROGRAM],
        cwd=machine.folder,
        env=environment(machine.folder) | variables,
        timeout=WAIT_SECONDS_MAX,
        check=True,
    )


def test_only_the_application_loads_its_settings(machine, site_packages):
    """Settings that call ``join`` would otherwise start servers without end."""
    (machine.folder / "settings.py").write_text(SETTINGS)
    (machine.folder / "sitecustomize.py").write_text("import settings")
    (site_packages / "agent.pth").write_text("import settings")

    use_server_and_proxy(machine, PYTHONWARNINGS="ignore::settings.OwnWarning")

    assert (machine.folder / "loads").read_text() == "x"


def test_a_library_that_tries_an_optional_import_does_not_find_the_application(
    machine, site_packages
):
    """The module copy tries to import org, and cryptography tries bcrypt."""
    (site_packages / "bcrypt").unlink(missing_ok=True)
    for name in "org", "bcrypt":
        (machine.folder / f"{name}.py").write_text(RECORDS_SERVERS)

    use_server_and_proxy(machine)

    assert not (machine.folder / "loads").exists()


def test_the_dependencies_may_lie_beside_the_application(machine, site_packages):
    for library in site_packages.iterdir():
        if library.suffix not in (".pth", ".dist-info"):
            library.rename(machine.folder / library.name)

    use_server_and_proxy(machine)


def test_a_dependency_may_be_installed_through_an_import_hook(machine, site_packages):
    """That is how ``pip install --editable`` installs many projects."""
    (site_packages / "twisted").unlink()
    finder = "__editable___twisted_finder"
    (site_packages / f"{finder}.py").write_text(EDITABLE_FINDER.format(folders=[str(LIBRARIES)]))
    (site_packages / "twisted.pth").write_text(f"import {finder}; {finder}.install()")

    use_server_and_proxy(machine)
