"""The server and the proxy of ``join`` find their libraries, but never load the application."""

import subprocess
import sys
import sysconfig
import venv
import zipfile
from pathlib import Path

import pytest
from tests.docs.commands import environment
from tests.docs.documents import ROOT
from tests.live.join_harness import WAIT_SECONDS_MAX, machine
from tests.live.joining.test_join import single_peer_list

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
IMPORT_HOOK = """
import sys
from importlib.machinery import PathFinder

class Finder:
    def find_spec(name, path=None, target=None):
        return None if path else PathFinder.find_spec(name, {folders!r})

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


def use_server_and_proxy(machine, arguments=("-c", PROGRAM), **variables):
    variables |= {"MULTIPAXOS_PEERS": single_peer_list(machine), "PYTHONPATH": str(machine.folder)}
    subprocess.run(
        [machine.folder / "venv/bin/python", *arguments],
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


def test_the_dependencies_may_be_installed_through_any_import_hook(machine, site_packages):
    """That is how ``pip install --editable`` installs many projects."""
    folders = [machine.folder / f"checkout-{library.name}" for library in site_packages.iterdir()]
    for folder in folders:
        library = site_packages / folder.name.removeprefix("checkout-")
        if library.suffix not in (".pth", ".dist-info"):
            folder.mkdir()
            library.rename(folder / library.name)
    (site_packages / "hook.py").write_text(IMPORT_HOOK.format(folders=[*map(str, folders)]))
    (site_packages / "hook.pth").write_text("import hook")

    use_server_and_proxy(machine)


def test_a_folder_may_have_any_name(machine, site_packages):
    name = "12:30 'a\" \\n é "
    if sys.version_info < (3, 12):  # Newer ones load no C module from a path that is not UTF-8.
        name += "\udcff"
    libraries = site_packages.rename(machine.folder / name)
    site_packages.mkdir()
    program = f"import site; site.addsitedir({str(libraries)!a})\n{PROGRAM}"

    use_server_and_proxy(machine, ("-c", program), LC_ALL="C")


@pytest.mark.usefixtures("site_packages")
def test_the_directory_may_have_a_name_that_is_not_utf_8(machine):
    use_server_and_proxy(machine, MULTIPAXOS_STATE_DIR=str(machine.folder / "caf\udce9"))


def test_the_package_needs_no_metadata(machine, site_packages):
    for metadata in site_packages.glob("multipaxos*.dist-info"):
        metadata.unlink()

    use_server_and_proxy(machine)


def test_a_dependency_may_lie_in_the_programs_zip_file(machine, site_packages):
    library = site_packages / "typing_extensions.py"
    with zipfile.ZipFile(machine.folder / "app.pyz", "w") as archive:
        archive.writestr("__main__.py", PROGRAM)
        archive.write(library, library.name)
    library.unlink()

    use_server_and_proxy(machine, ["app.pyz"])


@pytest.mark.usefixtures("site_packages")
def test_variables_that_the_program_ignores_do_not_reach_its_server(machine):
    use_server_and_proxy(machine, ("-I", "-c", PROGRAM), PYTHONHASHSEED="invalid")


@pytest.mark.usefixtures("site_packages")
def test_the_program_may_set_pythonhome_for_its_own_children(machine):
    program = f"import os; os.environ['PYTHONHOME'] = '/nonexistent'\n{PROGRAM}"

    use_server_and_proxy(machine, ("-c", program))
