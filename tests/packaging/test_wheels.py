"""
``composable_paxos`` and the client each install from a wheel of their own: alone, or with the rest.

Everything happens offline: a wheel is built with the build backend that is installed here.
"""

import os
import subprocess
import sys
import tomllib
import venv
import zipfile
from importlib.metadata import distribution
from itertools import combinations
from pathlib import Path
from typing import Any

import pytest

from multipaxos import Value

ROOT = Path(__file__).parents[2]
STANDALONE = ROOT / "packaging" / "composable-paxos"
CLIENT = ROOT / "packaging" / "multipaxos-client"

USE_THE_CLIENT = """
import asyncio, pkgutil, sys, multipaxos, multipaxos.recipes
for package in (multipaxos.client, multipaxos.recipes):
    for found in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
        __import__(found.name)
import multipaxos.patroni.config_section
with multipaxos.connect(sys.argv[1]) as store, multipaxos.recipes.Lock(store, key="job"):
    names = multipaxos.ReplicatedDict(store, type=str)
    store.set("holder", store.atomic(names.setdefault)("name", "the wheel"))
try:
    multipaxos.ReplicatedValue
except ImportError as error:
    print(error)
"""

PRINT_MISSING_NAMES = """
import composable_paxos
print([name for name in composable_paxos.__all__ if not hasattr(composable_paxos, name)])
"""

FIND_MULTIPAXOS = """
import importlib.util
print(importlib.util.find_spec("multipaxos"))
"""

PRINT_NON_STDLIB_MODULES = """
import sys
before = set(sys.modules)
import composable_paxos
loaded = {name.partition(".")[0] for name in set(sys.modules) - before}
print(sorted(loaded - sys.stdlib_module_names))
"""


def run(*command: str | Path, cwd: Path | None = None) -> str:
    """Run *command* apart from this process's Python settings and return what it printed."""
    environment = {name: text for name, text in os.environ.items() if name != "PYTHONPATH"}
    completed = subprocess.run(
        command, cwd=cwd, env=environment, capture_output=True, text=True, check=False, timeout=100
    )
    assert completed.returncode == 0, completed.stdout + completed.stderr
    return completed.stdout.strip()


def read_project(directory: Path) -> dict[str, Any]:
    """Read the project table of the pyproject.toml in *directory*."""
    text = (directory / "pyproject.toml").read_text(encoding="utf-8")
    project: dict[str, Any] = tomllib.loads(text)["project"]
    return project


def build(project: Path, wheels: Path) -> Path:
    """Build the wheel of *project* in the empty directory *wheels*, without network access."""
    hatchling = (sys.executable, "-m", "hatchling")
    run(*hatchling, "build", "--target", "wheel", "--directory", wheels, cwd=project)
    (wheel,) = wheels.iterdir()
    return wheel


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the wheel of composable_paxos."""
    return build(STANDALONE, tmp_path_factory.mktemp("wheels"))


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the wheel of the client."""
    return build(CLIENT, tmp_path_factory.mktemp("wheels"))


@pytest.fixture(scope="module")
def whole(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the wheel of everything."""
    return build(ROOT, tmp_path_factory.mktemp("wheels"))


@pytest.fixture(scope="module")
def python(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Install *wheel*, and nothing else, in an empty virtual environment; return its Python."""
    directory = tmp_path_factory.mktemp("empty")
    venv.create(directory, symlinks=True)
    python = directory / "bin" / "python"
    pip = (sys.executable, "-m", "pip", "--disable-pip-version-check", "--python", python)
    run(*pip, "install", "--no-index", wheel)
    return python


def test_wheel_holds_the_typed_source_and_nothing_else(wheel: Path) -> None:
    """The wheel holds every source file of composable_paxos, its type marker, and its loader."""
    source = ROOT / "src" / "composable_paxos"
    expected = {
        f"composable_paxos-standalone/composable_paxos/{path.relative_to(source).as_posix()}"
        for path in source.rglob("*")
        if path.suffix == ".py" or path.name == "py.typed"
    }

    names = {name for name in zipfile.ZipFile(wheel).namelist() if ".dist-info/" not in name}

    assert names == expected | {"composable_paxos.py", "composable-paxos.pth"}


def test_every_public_name_is_there(python: Path) -> None:
    """Each name that composable_paxos promises in ``__all__`` can be used where it stands alone."""
    assert run(python, "-I", "-c", PRINT_MISSING_NAMES) == "[]"


def test_the_standalone_wheel_does_not_install_multipaxos(python: Path) -> None:
    """Whoever installs composable_paxos alone gets no part of multipaxos."""
    assert run(python, "-I", "-c", FIND_MULTIPAXOS) == "None"


def test_importing_it_loads_only_the_standard_library(python: Path) -> None:
    """Importing composable_paxos loads itself and modules of the standard library."""
    assert run(python, "-I", "-c", PRINT_NON_STDLIB_MODULES) == "['composable_paxos']"


@pytest.mark.live
def test_the_client_needs_only_what_it_declares(
    multipaxos_store: Value, client: Path, tmp_path: Path
) -> None:
    """With its dependencies it takes a lock, and says where the server has gone."""
    packages = tmp_path / "packages"
    zipfile.ZipFile(client).extractall(packages)
    dependencies = read_project(CLIENT)["dependencies"]
    names = (
        requirement.partition(">")[0] for requirement in dependencies if "win32" not in requirement
    )
    for dependency in map(distribution, names):
        for name in {file.parts[0] for file in dependency.files or ()} - {"__pycache__"}:
            (packages / name).symlink_to(str(dependency.locate_file(name)))
    program = f"import sys; sys.path.append({str(packages)!r}){USE_THE_CLIENT}"

    output = run(sys.executable, "-I", "-S", "-c", program, *multipaxos_store.addresses)

    assert len(dependencies) == 6
    assert multipaxos_store.get("holder") == "the wheel"
    assert output == "ReplicatedValue is not in multipaxos-client: install multipaxos"


def test_no_two_wheels_own_the_same_file(wheel: Path, client: Path, whole: Path) -> None:
    """So uninstalling one leaves the others as they were."""
    for archive, other in combinations(map(zipfile.ZipFile, (wheel, client, whole)), 2):
        assert set(archive.namelist()) & set(other.namelist()) == set()


def test_the_full_package_takes_precedence_over_the_client_while_installed(
    client: Path, whole: Path, tmp_path: Path
) -> None:
    """Afterwards the client is, although a folder with bytecode stays behind."""
    program = "import multipaxos, composable_paxos; print(multipaxos.__path__[0])"
    command = (sys.executable, "-S", "-c", program)
    for archive in (whole, client):
        zipfile.ZipFile(archive).extractall(tmp_path)
    assert Path(run(*command, cwd=tmp_path)) == tmp_path / "multipaxos"

    for name in zipfile.ZipFile(whole).namelist():
        (tmp_path / name).unlink()

    assert Path(run(*command, cwd=tmp_path)) == tmp_path / "multipaxos-standalone" / "multipaxos"


def test_the_client_says_that_it_has_no_commands(client: Path, tmp_path: Path) -> None:
    """Python runs the file that loads the client."""
    zipfile.ZipFile(client).extractall(tmp_path)

    command = (sys.executable, "-E", "-S", "-m", "multipaxos")
    process = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert process.returncode == 1
    assert process.stderr.endswith("install the distribution multipaxos\n")


@pytest.mark.parametrize("before", ["pass", "import multipaxos, composable_paxos"])
def test_pytest_does_not_rewrite_the_installed_package(
    whole: Path, tmp_path: Path, before: str
) -> None:
    """It neither recompiles the package, nor warns that it comes too late for that."""
    zipfile.ZipFile(whole).extractall(tmp_path)
    test = "import multipaxos.errors as errors\ndef test(): assert '@pytest_ar' not in vars(errors)"
    (tmp_path / "test_it.py").write_text(test)
    options = ["-W", "error", "-p", "no:hypothesispytest", "test_it.py"]

    output = run(
        sys.executable, "-c", f"{before}; import pytest; pytest.main({options})", cwd=tmp_path
    )

    assert "1 passed" in output


@pytest.mark.parametrize("directory", [STANDALONE, CLIENT], ids=lambda path: path.name)
def test_each_subproject_has_the_main_project_s_version_and_bounds(directory: Path) -> None:
    """It has the same version, and the same bounds for Python and for what it depends on."""
    subproject, main_project = read_project(directory), read_project(ROOT)

    assert subproject["version"] == main_project["version"]
    assert subproject["requires-python"] == main_project["requires-python"]
    assert set(subproject["dependencies"]) <= set(main_project["dependencies"])
    for extra, requirement in subproject.get("optional-dependencies", {}).items():
        assert requirement == main_project["optional-dependencies"][extra]
