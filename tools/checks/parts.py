"""
The parts of all checks, in three tiers.

Each tier has the name of the make target that runs it. CI runs the first two.
GitHub's workflow imports this file before it has installed anything.
"""

import re
import shlex
import sys
from collections.abc import Collection
from dataclasses import dataclass, replace
from pathlib import Path

from tools.containers.cache import PRODUCT

ROOT = Path(__file__).resolve().parents[2]
PYTHONS: list[str] = re.findall(
    r"Python :: (3\.\d+)", (ROOT / "pyproject.toml").read_text(encoding="utf-8")
)
"""The supported versions, oldest first."""
OLDEST, NEWEST = PYTHONS[0], PYTHONS[-1]
NEWEST_FOR_CI = "3.15"
"""The newest Python on which nothing in requirements/test.txt takes minutes to compile."""

# What a part may read of the Markdown files. Each entry is the beginning of a path.
ALL_MARKDOWN = ("",)
NO_MARKDOWN = ()
README = ("README.md",)
"""Each installation of the project copies this file into the package's metadata."""
MANUAL = (*README, "docs/", "packaging/")
"""What a play reads. It also builds all wheels, each with its README."""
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

    def leaving_out(self, *paths: str) -> "Tests":
        """Return this selection without *paths*."""
        # pytest runs a file that is named as an argument, even if it is told to ignore that file.
        kept = tuple(path for path in self.paths if path not in paths)
        return replace(self, paths=kept, without=(*self.without, *paths))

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
    mostly_waits: bool = False
    """One such part at a time runs beside those two."""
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
    """
    Return a part that repeats *tests* in an environment of its own, in ``build/NAME``.

    From Python 3.14 on, the tests use the stand-in for ``immutables``. If they include MAPS, which
    compares both, that package is compiled after all other tests.
    """
    needs = f"sh tools/try-versions.sh python{python} {versions} build/{name}"
    pytest = f"build/{name}/bin/pytest"
    if not any(selection.selects(MAPS, ()) for selection in tests):
        return Part(name, tests, needs=needs, pytest=pytest)
    others = tuple(selection.leaving_out(MAPS) for selection in tests)
    install = f"build/uv/bin/uv pip install --quiet --system-certs --python build/{name} immutables"
    command = f"{install} && {pytest} --color=no {MAPS}"
    return Part(name, others, command, needs=needs, pytest=pytest)


def _whole_suite(name: str, python: str, versions: str) -> list[Part]:
    """Return the parts that repeat WHOLE_SUITE with another Python."""
    skipped = DJANGO_TASKS if python == OLDEST else ()
    return [
        _with_versions(f"{name}-{piece}", python, versions, tests.leaving_out(*skipped))
        for piece, tests in WHOLE_SUITE.items()
    ]


def _on_hosts(play: str) -> Part:
    hosts = f"{PYTHON} -m tools.hosts --folder build/hosts/{play}"
    # A failed play would leave its machines running.
    command = f"trap '{hosts} down' EXIT && {hosts} play {play}"
    needs = f"{hosts} image"
    return Part(f"hosts-{play}", command=command, needs=needs, mostly_waits=True, markdown=MANUAL)


def _in_containers(suite: str) -> Part:
    containers = f"{PYTHON} -m tools.containers"
    # Otherwise a pass for the last commit would count for the working tree.
    is_committed = (
        f"! git status --porcelain --untracked-files {shlex.join(PRODUCT)} | grep . "
        "|| ! echo 'The images are built from HEAD, so commit these changes.'"
    )
    return Part(
        f"containers-{suite}",
        command=f"{containers} {suite}",
        needs=f"{{ {is_committed}; }} && {containers} --fetch-only",
        markdown=MANUAL,
    )


def _in_surroundings(name: str, rows: str) -> Part:
    command = f"{PYTHON} -m tools.surroundings {rows}"
    needs = f"{NAMESPACES} && make build/uv"
    return Part(name, command=command, needs=needs, runs_alone=True, markdown=README)


def _storm(name: str, arguments: str, needs: str = "true") -> Part:
    """Return the part for a storm whose servers' ports no other part can take."""
    command = f"{PYTHON} {arguments}"
    return Part(name, command=command, needs=needs, mostly_waits=True, markdown=NO_MARKDOWN)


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
COURSE_MISTAKES = _paths("attack/test_hints.py attack/test_lockstep.py")
MAPS = "tests/chain/test_maps.py"
DJANGO_TASKS = _paths("live/django/test_tasks.py live/releases/test_rolling_tasks.py")
"""These need Django 6, which the oldest Python does not get."""
ONLY_IN_VENV = _paths("""
    live/joining/test_join_forks.py::test_join_names_the_option_that_uwsgi_needs
    live/joining/test_join_forks.py::test_writes_and_leader_election_work_under_uwsgi
    live/joining/test_join_forks.py::test_connect_works_with_the_defaults_of_uwsgi
    live/recipes/test_web_servers.py::test_no_job_runs_in_the_master_of_uwsgi
    live/recipes/test_recipes.py::test_the_recipes_continue_on_the_keys_of_release_0_2
""")
"""
Only .venv has uWSGI, which must be linked against a Python with its library. Release 0.2.0 needs
``immutables``, which the newest Pythons lack.
"""

UNITS = Tests(("tests",), NOT_UNITS, unmarked=("slow", "release"), options=_in_workers(2))
# Live tests often wait, so they get more workers than there are cores.
LIVE = Tests(_paths("live"), (*SMOKE, *WINDOWS, *STORM_TESTS), options=_in_workers(3))
DJANGO = Tests(
    _paths("live/django browser/test_django_admin.py"), unmarked=(), options=_in_workers(3)
)
LONG_CASES = _marked_release(("tests",)).leaving_out(*SEARCHES, *COURSE_MISTAKES, *LIVE.paths)
LONG_LIVE = replace(LIVE, without=(*LIVE.without, *DJANGO.paths), marked=("release",), unmarked=())
"""Django's long cases run with the oldest and the newest Django instead."""
WHOLE_SUITE = {
    "units": Tests(("tests",), NOT_UNITS),
    "teaching": Tests((*TEACHING, *SEARCHES, *SIMULATED)),
    "others": Tests((*_paths("browser"), *CAMPAIGNS, *DEPLOYMENT_FILES), DJANGO.paths),
    "live": Tests(
        LIVE.paths, (*WINDOWS, *STORM_TESTS, *DJANGO.paths, *ONLY_IN_VENV), options=_in_workers(2)
    ),
    "django": DJANGO,
}
"""All that CI runs and Django's long cases, in pieces. The oldest and the newest Python run it."""
PYTHON_DIFFERENCES = Tests(
    (
        # The two kinds of maps, and the copy of an enum.
        MAPS,
        *_paths("chain/test_effects.py runtime/test_slow_map_warning.py"),
        *_paths("scripting/test_changed_keys.py"),
        # Results that all servers must share, despite Unicode tables, errors and recursion limits.
        *_paths("chain/test_determinism.py chain/test_fresh_stack.py simulation/test_digests.py"),
        *_paths("commands/test_old_links.py commands/test_python_independence.py"),
        # Code that reads annotations.
        *_paths("atomic runtime/test_codec.py runtime/test_conversion.py"),
        *_paths("trace/test_json_round_trip.py trace/test_schema.py"),
        # asyncio, threads, forks, and the private hooks for the end of a process.
        *_paths("client recipes live/embedding live/recipes/test_process_end.py"),
        *_paths("live/stores/test_forking.py live/stores/test_callers_without_a_loop.py"),
        *_paths("live/joining/test_join_forks.py"),
        # Import hooks, and the private state of unittest and multiprocessing.
        *_paths("patroni live/testing/test_pytest_isolation.py live/django/test_isolation.py"),
        # The garbage collector, and the defaults of ssl.
        *_paths("runtime/test_garbage_collection.py runtime/test_reference_cycles.py tls"),
        # Syntax trees, frames, tracing and audit hooks.
        *_paths("lab/test_exercises.py practice/test_attempts.py"),
        *_paths("practice/test_subprocess_check.py"),
        *SMOKE,
    ),
    (*CAMPAIGNS, *ONLY_IN_VENV),
    options=_in_workers(2),
)
"""The tests of what differs between Pythons. Those between the oldest and the newest run them."""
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
            Tests((*DJANGO_TASKS, *SMOKE), options=_in_workers(2)),
        ),
        Part("slow", (Tests((*COSTS, *CAMPAIGNS, *DEPLOYMENT_FILES)),)),
        Part("simulated", (Tests(SIMULATED),)),
    ],
    "release-check": [
        _storm("join-storm", "-m tools.join_storm", NAMESPACES),
        _storm("lock-storm", "tools/periods.py"),
        _storm("valkey-storm", "-m tools.valkey_storm", f"hash nft valkey-server && {NAMESPACES}"),
        *map(_on_hosts, ("upgrade", "changes", "restores", "recoveries", "members", "valkey")),
        Part("long-live", (LONG_LIVE,)),
        Part("long-cases", (LONG_CASES,)),
        *_whole_suite("newest", NEWEST, "newest"),
        # CI runs the whole suite with the Python of .venv.
        *(_whole_suite(f"python-{OLDEST}", OLDEST, "pinned") if OLDEST != OWN_VERSION else ()),
        Part("searches", (_marked_release(SEARCHES),), markdown=NO_MARKDOWN),
        Part("course-mistakes", (_marked_release(COURSE_MISTAKES),), markdown=NO_MARKDOWN),
        _with_versions("oldest", OLDEST, "oldest", UNITS, Tests(SMOKE)),
        _with_versions("oldest-django", OLDEST, "oldest-django", DJANGO.leaving_out(*DJANGO_TASKS)),
        *(
            _with_versions(f"python-{version}", version, "pinned", PYTHON_DIFFERENCES)
            for version in PYTHONS[1:-1]
            if version != OWN_VERSION
        ),
        Part("storm-tests", (Tests(STORM_TESTS, options=_in_workers(3)),), markdown=NO_MARKDOWN),
        Part(
            "pythons",
            command=f"{PYTHON} -m tools.fuzz.pythons --uv build/uv/bin/uv {OLDEST} {NEWEST}",
            needs="make build/uv",
            markdown=README,
        ),
        Part("wheels", (Tests(_paths("packaging"), DEPLOYMENT_FILES),)),
        # These do not mostly wait: three engines at a time would starve their servers.
        *map(_in_containers, ("rollouts", "compose", "voters", "procedures", "faults")),
        *map(_in_containers, ("servers-compose", "servers-kubernetes")),
        # No call of Django's replicas may fail, and they need both cores.
        replace(_in_containers("django"), runs_alone=True),
        Part("storm", command=f"{PYTHON} -m tools.storm", runs_alone=True, markdown=NO_MARKDOWN),
        Part("windows", (UNDER_WINE,), needs="hash wine && tools/wine.sh install", runs_alone=True),
        _in_surroundings("surroundings-limits", "gvisor slow-disks distance half-core memory"),
        _in_surroundings("surroundings-setups", "plain mtu read-only ipv6 odd-paths oldest"),
    ],
}
QUICK_TESTS = Part("quick-tests", (Tests(QUICK),))
"""For ``make quick``. It is in no tier, because other parts run the same tests."""
