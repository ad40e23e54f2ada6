"""
Tests that the three wheels work both alone and side by side.

They contain the single-decree Paxos library ``composable_paxos``, the client library, and the full
package. They are built offline, with the installed build backend.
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
from packaging.requirements import Requirement

from multipaxos import Store

ROOT = Path(__file__).parents[2]
STANDALONE = ROOT / "packaging" / "composable-paxos"
CLIENT = ROOT / "packaging" / "multipaxos-client"

# The recipes are client-side locks and the like. ReplicatedValue is the embedded server.
USE_THE_CLIENT = """
import asyncio, pkgutil, sys, multipaxos, multipaxos.recipes
for package in (multipaxos.client, multipaxos.objects, multipaxos.stores, multipaxos.recipes):
    for found in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
        __import__(found.name)
import multipaxos.patroni.config_section
with multipaxos.connect(sys.argv[1]) as store, multipaxos.recipes.Lock(store, key="job"):
    names = multipaxos.ReplicatedDict(store, "dict/", type=str)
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
    """Run *command* without PYTHONPATH, and return its output."""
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
    (path,) = wheels.iterdir()
    return path


@pytest.fixture(scope="module")
def paxos_wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build(STANDALONE, tmp_path_factory.mktemp("wheels"))


@pytest.fixture(scope="module")
def client_wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build(CLIENT, tmp_path_factory.mktemp("wheels"))


@pytest.fixture(scope="module")
def full_wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build(ROOT, tmp_path_factory.mktemp("wheels"))


@pytest.fixture(scope="module")
def python(paxos_wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Install only *paxos_wheel* in a new virtual environment, and return its interpreter."""
    directory = tmp_path_factory.mktemp("empty")
    venv.create(directory, symlinks=True)
    python = directory / "bin" / "python"
    pip = (sys.executable, "-m", "pip", "--disable-pip-version-check", "--python", python)
    run(*pip, "install", "--no-index", paxos_wheel)
    return python


def test_wheel_holds_the_typed_source_and_nothing_else(paxos_wheel: Path) -> None:
    source = ROOT / "src" / "composable_paxos"
    expected = {
        f"composable_paxos-standalone/composable_paxos/{path.relative_to(source).as_posix()}"
        for path in source.rglob("*")
        if path.suffix == ".py" or path.name == "py.typed"
    }

    names = {name for name in zipfile.ZipFile(paxos_wheel).namelist() if ".dist-info/" not in name}

    assert names == expected | {"composable_paxos.py", "composable-paxos.pth"}


def test_every_public_name_is_there(python: Path) -> None:
    assert run(python, "-I", "-c", PRINT_MISSING_NAMES) == "[]"


def test_the_standalone_wheel_does_not_install_multipaxos(python: Path) -> None:
    assert run(python, "-I", "-c", FIND_MULTIPAXOS) == "None"


def test_importing_it_loads_only_the_standard_library(python: Path) -> None:
    assert run(python, "-I", "-c", PRINT_NON_STDLIB_MODULES) == "['composable_paxos']"


@pytest.mark.live
def test_the_client_needs_only_what_it_declares(
    multipaxos_store: Store, client_wheel: Path, tmp_path: Path
) -> None:
    packages = tmp_path / "packages"
    zipfile.ZipFile(client_wheel).extractall(packages)
    dependencies = read_project(CLIENT)["dependencies"]
    requirements = map(Requirement, dependencies)
    names = (one.name for one in requirements if not one.marker or one.marker.evaluate())
    for dependency in map(distribution, names):
        for name in {file.parts[0] for file in dependency.files or ()} - {"__pycache__"}:
            (packages / name).symlink_to(str(dependency.locate_file(name)))
    program = f"import sys; sys.path.append({str(packages)!r}){USE_THE_CLIENT}"

    output = run(sys.executable, "-I", "-S", "-c", program, *multipaxos_store.addresses)

    assert len(dependencies) == 7
    assert multipaxos_store.get("holder") == "the wheel"
    assert output == "ReplicatedValue is not in multipaxos-client: install multipaxos"


def test_no_two_wheels_own_the_same_file(
    paxos_wheel: Path, client_wheel: Path, full_wheel: Path
) -> None:
    """Uninstalling one wheel must not break the others."""
    for archive, other in combinations(
        map(zipfile.ZipFile, (paxos_wheel, client_wheel, full_wheel)), 2
    ):
        assert set(archive.namelist()) & set(other.namelist()) == set()


def test_the_full_package_takes_precedence_over_the_client_while_installed(
    client_wheel: Path, full_wheel: Path, tmp_path: Path
) -> None:
    """The client must work again afterwards, although a folder with bytecode is left behind."""
    program = "import multipaxos, composable_paxos; print(multipaxos.__path__[0])"
    command = (sys.executable, "-S", "-c", program)
    for archive in (full_wheel, client_wheel):
        zipfile.ZipFile(archive).extractall(tmp_path)
    assert Path(run(*command, cwd=tmp_path)) == tmp_path / "multipaxos"

    for name in zipfile.ZipFile(full_wheel).namelist():
        (tmp_path / name).unlink()

    assert Path(run(*command, cwd=tmp_path)) == tmp_path / "multipaxos-standalone" / "multipaxos"


def test_the_client_says_that_it_has_no_commands(client_wheel: Path, tmp_path: Path) -> None:
    zipfile.ZipFile(client_wheel).extractall(tmp_path)

    command = (sys.executable, "-E", "-S", "-m", "multipaxos")
    process = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert process.returncode == 1
    assert process.stderr.endswith("install the distribution multipaxos\n")


@pytest.mark.parametrize("before", ["pass", "import multipaxos, composable_paxos"])
def test_pytest_does_not_rewrite_the_installed_package(
    full_wheel: Path, tmp_path: Path, before: str
) -> None:
    zipfile.ZipFile(full_wheel).extractall(tmp_path)
    test = "import multipaxos.errors as errors\ndef test(): assert '@pytest_ar' not in vars(errors)"
    (tmp_path / "test_it.py").write_text(test)
    options = ["-W", "error", "-p", "no:hypothesispytest", "test_it.py"]

    output = run(
        sys.executable, "-c", f"{before}; import pytest; pytest.main({options})", cwd=tmp_path
    )

    assert "1 passed" in output


@pytest.mark.parametrize("directory", [STANDALONE, CLIENT], ids=lambda path: path.name)
def test_each_subproject_has_the_main_project_s_version_and_bounds(directory: Path) -> None:
    subproject = read_project(directory)
    main_project = read_project(ROOT)

    assert subproject["version"] == main_project["version"]
    assert subproject["requires-python"] == main_project["requires-python"]
    assert set(subproject["dependencies"]) <= set(main_project["dependencies"])
    for extra, requirement in subproject.get("optional-dependencies", {}).items():
        assert requirement == main_project["optional-dependencies"][extra]


def test_the_client_wheel_installs_each_source_file_under_its_own_name():
    text = (ROOT / "packaging/multipaxos-client/pyproject.toml").read_text(encoding="utf-8")
    included = tomllib.loads(text)["tool"]["hatch"]["build"]["targets"]["wheel"]["force-include"]
    sources = [source for source in included if source.startswith("../../src/")]

    assert sources
    for source in sources:
        assert included[source] == source.replace("../../src/", "multipaxos-standalone/")
