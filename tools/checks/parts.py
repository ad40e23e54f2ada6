"""
The parts of all checks, in three tiers.

Each tier has the name of the make target that runs it. CI runs the first two.
"""

import re
import shlex
import sys
from collections.abc import Collection
from dataclasses import dataclass, replace
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PYTHONS: list[str] = re.findall(
    r"Python :: (3\.\d+)", (ROOT / "pyproject.toml").read_text(encoding="utf-8")
)
"""The supported versions, oldest first."""
NEWEST_FOR_CI = "3.15"
"""The newest Python on which nothing in requirements/test.txt takes minutes to compile."""

# What a part may read of the Markdown files. Each entry is the beginning of a path.
ALL_MARKDOWN = ("",)
NO_MARKDOWN = ()
README = ("README.md",)
"""Each installation of the project copies this file into the package's metadata."""
MANUAL = (*README, "docs/")
PACKAGED = ("src/", "example/")
"""The Markdown in these folders belongs to the product, and so counts as code."""


@dataclass(frozen=True)
class Tests:
    """A selection of tests. A path names a folder, a file, or ``file::function``."""

    paths: tuple[str, ...]
    without: tuple[str, ...] = ()
    marked: tuple[str, ...] = ()
    """A test must have all of these markers."""
    unmarked: tuple[str, ...] = ("release",)
    """A test must have none of these markers."""
    options: tuple[str, ...] = ()
    """Further options of pytest, which must not change the selection."""

    def arguments(self) -> str:
        """Return the arguments with which pytest runs these tests."""
        markers = " and ".join([*self.marked, *(f"not {name}" for name in self.unmarked)])
        left_out = [f"--{'deselect' if '::' in path else 'ignore'}={path}" for path in self.without]
        return shlex.join(["--color=no", *self.options, "-m", markers, *left_out, *self.paths])

    def selects(self, node_id: str, markers: Collection[str]) -> bool:
        """Return whether :meth:`arguments` selects the test with this *node_id* and *markers*."""
        return (
            _is_within(node_id, self.paths)
            and not _is_within(node_id, self.without)
            and all(name in markers for name in self.marked)
            and not any(name in markers for name in self.unmarked)
        )


def _is_within(node_id: str, paths: tuple[str, ...]) -> bool:
    prefixes = tuple(path + separator for path in paths for separator in ("/", "::", "["))
    return node_id in paths or node_id.startswith(prefixes)


@dataclass(frozen=True)
class Part:
    """A check that can run by itself. Its commands are for bash, in the root of the checkout."""

    name: str
    tests: tuple[Tests, ...] = ()
    command: str = ""
    """Runs after the tests, if they have passed."""
    needs: str = "true"
    """A command that fetches or looks for the part's tools. If it fails, the part could not run."""
    pytest: str = ".venv/bin/pytest"
    runs_alone: bool = False
    """Whether the part needs the whole machine. Otherwise two parts run at a time."""
    minutes_max: float = 45
    """After this time, the part counts as hanging."""
    markdown: tuple[str, ...] = ALL_MARKDOWN
    """The Markdown files that it may read. After a change to any other, its pass still holds."""

    def depends_on(self, path: str) -> bool:
        """Return whether a change to the file at *path* could change the part's result."""
        return not path.endswith(".md") or path.startswith((*PACKAGED, *self.markdown))

    def commands(self) -> list[str]:
        """Return the commands that must all succeed."""
        test_runs = [f"{self.pytest} {tests.arguments()}" for tests in self.tests]
        return [*test_runs, self.command] if self.command else test_runs


def _paths(names: str) -> tuple[str, ...]:
    return tuple(f"tests/{name}" for name in names.split())


def _in_workers(count: int) -> tuple[str, ...]:
    # The tests of a file stay together, because they may share servers.
    return f"--numprocesses={count}", "--dist=loadfile"


def _with_versions(name: str, python: str, versions: str, *tests: Tests) -> Part:
    """Return a part that repeats *tests* in an environment of its own, in ``build/NAME``."""
    needs = f"sh tools/try-versions.sh python{python} {versions} build/{name}"
    return Part(name, tests, needs=needs, pytest=f"build/{name}/bin/pytest")


def _on_python(name: str, python: str, versions: str) -> Part:
    """
    Return a part that repeats the unit tests, and the first look at real servers and at Django.

    From Python 3.14 on, those use the stand-in for ``immutables``. Only afterwards is that package
    compiled, for the tests that compare both.
    """
    maps = "tests/chain/test_maps.py"
    units = replace(UNITS, without=(*UNITS.without, maps))
    install = f"build/uv/bin/uv pip install --quiet --system-certs --python build/{name} immutables"
    command = f"{install} && build/{name}/bin/pytest --color=no {maps}"
    return replace(_with_versions(name, python, versions, units, SMOKE_AND_DJANGO), command=command)


def _marked_release(paths: tuple[str, ...]) -> Tests:
    return Tests(paths, marked=("release",), unmarked=())


# The tests that cover every branch of the algorithm. Coverage makes tests three times slower, so
# the others skip it.
ALGORITHM = _paths("""
    chain commands composable_paxos internal_errors paper scripting strategies
    proxy/test_large_request_threads.py proxy/test_memory.py
    runtime/test_codec.py runtime/test_custom_machine.py runtime/test_early_votes.py
    runtime/test_redis_replies.py runtime/test_rollback_detection.py
    test_composition.py test_machines.py waiting/test_watch.py
""")
# Half a minute of them: the algorithm and its strategies, following the paper clause by clause.
QUICK = _paths("composable_paxos paper strategies test_composition.py")
# The model checker, the random runs, and the tools that record and check runs.
SEARCHES = _paths("exploration simulation")
SIMULATED = _paths("invariants trace")
# What learners run: the course, the example, the lab, the exercises and the proof.
TEACHING = _paths("attack example lab practice spec")
# The search for costly requests, the campaigns of the fuzzer and the recipes, and deployment.
COSTS = _paths("commands/test_costs.py::test_a_command_pays_for_its_work_as_it_goes")
CAMPAIGNS = _paths("fuzz recipes/test_campaign.py cli/test_install.py")
DEPLOYMENT_FILES = _paths("""
    packaging/test_containers.py packaging/test_containers_checker.py packaging/test_monitoring.py
    packaging/test_pytest_plugin.py packaging/test_service_files.py
""")
# All other tests are unit tests.
NOT_UNITS = (*SEARCHES, *SIMULATED, *TEACHING, *CAMPAIGNS, *_paths("browser live packaging"))
SMOKE = _paths("live/redis/test_redis.py live/redis/test_proxy.py")
WINDOWS = _paths("live/platforms/test_windows.py")
STORM_TESTS = _paths("live/storms")

UNITS = Tests(("tests",), NOT_UNITS, unmarked=("slow", "release"), options=_in_workers(2))
# Live tests often wait, so they get more workers than there are cores.
LIVE = Tests(_paths("live"), (*SMOKE, *WINDOWS, *STORM_TESTS), options=_in_workers(3))
DJANGO = Tests(_paths("live/django browser/test_django_admin.py"), options=_in_workers(3))
DJANGO_WITHOUT_TASKS = replace(DJANGO, without=_paths("live/django/test_tasks.py"))
"""For the oldest Django, which has no ``django.tasks``."""
SMOKE_AND_DJANGO = replace(DJANGO, paths=(*SMOKE, *DJANGO.paths))
# The demo takes minutes under Wine, and may need several attempts.
UNDER_WINE = Tests(WINDOWS, options=("-o", "time_limit=1200", "-o", "faulthandler_timeout=1500"))

PYTHON = ".venv/bin/python"
OWN_VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"
NAMESPACES = "hash ip bridge nsenter && unshare --net --mount true"

# Parts start in this order. Long ones come early, so that no core is idle for long at the end.
TIERS = {
    "test": [
        Part("format-check", command="make format-check"),
        Part("lint", command="make lint"),
        Part("layers", command="make layers"),
        Part("units", (UNITS,)),
        Part("types", command="make types"),
        Part("live-smoke", (Tests(SMOKE),)),
    ],
    "test-slow": [
        Part("live", (LIVE,)),
        Part(
            "coverage",
            (Tests(ALGORITHM, COSTS),),
            command=".venv/bin/coverage report",
            pytest=".venv/bin/coverage run -m pytest",
        ),
        Part("others", (Tests(("tests",), (*ALGORITHM, *NOT_UNITS), marked=("slow",)),)),
        Part("teaching", (Tests(TEACHING),)),
        Part("search-sample", (Tests(SEARCHES),)),
        Part("browser", (Tests(_paths("browser")),)),
        # This Python also gets the newest Django, which the tests of Django's tasks need.
        _with_versions(
            "newest-python",
            NEWEST_FOR_CI,
            "pinned",
            replace(SMOKE_AND_DJANGO, paths=(*SMOKE_AND_DJANGO.paths, *QUICK)),
        ),
        Part("slow", (Tests((*COSTS, *CAMPAIGNS, *DEPLOYMENT_FILES)),)),
        Part("simulated", (Tests(SIMULATED),)),
    ],
    "release-check": [
        # These storms mostly wait. The parts beside them cannot take their servers' ports.
        Part("join-storm", command=f"{PYTHON} -m tools.join_storm", needs=NAMESPACES),
        Part("searches", (_marked_release(SEARCHES),)),
        Part("lock-storm", command=f"{PYTHON} tools/periods.py"),
        Part("course-mistakes", (_marked_release(TEACHING),)),
        Part(
            "valkey-storm",
            command=f"{PYTHON} -m tools.valkey_storm",
            needs=f"hash nft valkey-server && {NAMESPACES}",
        ),
        Part("pythons", command="make pythons", needs="make build/uv"),
        Part("storm", command=f"{PYTHON} -m tools.storm", runs_alone=True),
        Part("storm-tests", (Tests(STORM_TESTS, options=_in_workers(3)),)),
        *(
            _on_python(f"python-{version}", version, "pinned")
            for version in PYTHONS
            if version != OWN_VERSION
        ),
        _on_python("newest", NEWEST_FOR_CI, "newest"),
        _with_versions("oldest", PYTHONS[0], "oldest", UNITS, Tests(SMOKE)),
        _with_versions("oldest-django", PYTHONS[0], "oldest-django", DJANGO_WITHOUT_TASKS),
        Part("wheels", (Tests(_paths("packaging"), DEPLOYMENT_FILES),)),
        Part("windows", (UNDER_WINE,), needs="hash wine && tools/wine.sh install", runs_alone=True),
        Part("surroundings", command="make surroundings", needs=NAMESPACES, runs_alone=True),
        Part(
            "containers",
            command="make containers",
            needs=f"{PYTHON} -m tools.containers --fetch-only",
            runs_alone=True,
            minutes_max=120,
        ),
        Part(
            "hosts",
            # A failed play would leave its machines running.
            command=f"trap '{PYTHON} -m tools.hosts down' EXIT && {PYTHON} -m tools.hosts play",
            needs=f"{PYTHON} -m tools.hosts image",
            runs_alone=True,
            minutes_max=120,
        ),
    ],
}
QUICK_TESTS = Part("quick-tests", (Tests(QUICK),))
"""For ``make quick``. It is in no tier, because other parts run the same tests."""
