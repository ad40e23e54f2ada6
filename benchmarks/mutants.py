"""
Mutation testing: ``python benchmarks/mutants.py``; needs ``pip install cosmic-ray``.

Cosmic Ray makes the mutants. Each meets the tests that run its line, and a short campaign. All
this happens in a copy of the checkout, and a run that was interrupted resumes where it stopped. The
parts ``atomic`` and ``term`` run only their tests. A mutant that survives needs a test, shows code
that can be deleted, or changes nothing that matters.

A campaign with Redis clients is too slow to repeat for each mutant of the service. So these mutants
are planted in groups, and a run that fails is repeated with half of them until it fails with only
one. One mutant may hide another, so the number of kills is a lower bound.
"""

# This is mutation testing. A campaign is a series of seeded random runs of the cluster simulator.
# The service is the Redis-compatible layer above the consensus protocol.

import argparse
import ast
import difflib
import json
import os
import random
import resource
import shutil
import signal
import sys
import time
import traceback
from collections import defaultdict
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from functools import cache, partial
from importlib.util import cache_from_source
from pathlib import Path
from typing import Any

import coverage
import hypothesis.strategies  # noqa: F401 - imported once, for all mutants
import pytest
from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code
from cosmic_ray.plugins import get_operator, operator_names
from rich.console import Console

CHECKOUT = Path(__file__).resolve().parent.parent
COPIED = ("src", "spec", "example", "tests", "harness", "benchmarks", "docs", "tools")
SPARE_SECONDS = 5
"""A mutant hangs if a test takes this much more processor time than it took under coverage."""
IDLE_SECONDS = 15
"""A blocked mutant uses no processor time, so each test also has a wall-clock limit."""
QUICK_SECONDS = 0.01
MEMORY_BYTES_MAX = 4 * 2**30
ONLY_FOR_TYPES = ("override", "final", "overload", "abstractmethod")
CURRENT_CHECK_FILE = Path("verdict.txt")
"""What a child process is trying at the moment, and so what has killed the mutant if it fails."""
SURVIVED = "survived"
CAMPAIGN = "the campaign"
CAMPAIGN_SECONDS_MAX = 60
SERVICE_RUNS = 60
"""The length of the default campaign, whose runs with Redis clients test the service's mutants."""
SERVICE_RUN_SECONDS_MAX = 40
GROUP_SIZE = 10
"""How many mutants share a campaign. In a larger group, one often switches off another's code."""

console = Console(markup=False, highlight=False, soft_wrap=True)


@dataclass(frozen=True, kw_only=True)
class Target:
    """The files that are *mutated*, and their *tests*."""

    mutated: tuple[str, ...]
    tests: tuple[str, ...]
    needs_redis_clients: bool = False
    """If true, the campaign comes first, and the tests run only on the mutants that survive it."""
    is_protocol: bool = False
    """If true, a mutant that passes the tests also gets a campaign without Redis clients."""

    def paths(self) -> list[Path]:
        """Return the mutated files."""
        return sorted(
            path for pattern in self.mutated for path in Path("src/multipaxos").glob(pattern)
        )


TARGETS = {
    "protocol": Target(
        mutated=("chain/*.py", "strategies/**/*.py", "speed/*.py", "runtime/driver.py"),
        tests=(
            *("tests/chain", "tests/strategies", "tests/test_composition.py"),
            *(
                f"tests/runtime/test_{name}.py"
                for name in ("driver", "early_votes", "rollback_detection")
            ),
            *(f"tests/runtime/test_{name}.py" for name in ("codec", "large_messages", "requests")),
        ),
        is_protocol=True,
    ),
    "service": Target(
        mutated=(
            "machines/**/*.py",
            "runtime/node/*.py",
            "runtime/serving/*.py",
            "runtime/scripting/*.py",
            "front_end/**/*.py",
            "proxy/*.py",
        ),
        # These tests check the replies to clients.
        tests=(
            *("tests/commands", "--ignore=tests/commands/test_costs.py"),
            *("tests/proxy", "tests/scripting", "tests/users", "tests/waiting"),
            *(f"tests/runtime/test_{name}.py" for name in ("client_port", "redis_replies")),
        ),
        needs_redis_clients=True,
    ),
    "atomic": Target(mutated=("objects/atomic/*.py",), tests=("tests/atomic",)),
    "term": Target(mutated=("valkey/term.py",), tests=("tests/valkey",)),
}


@dataclass(kw_only=True)
class Mutant:
    """The text *before* at *line* of a file becomes *after*. *fate* names what killed it."""

    path: str
    line: int
    before: str
    after: str
    fate: str | None = None

    def find(self, source: str) -> int | None:
        """Return the current line number of *before*, since the file may have changed."""
        lines = source.splitlines(keepends=True)
        length = self.before.count("\n")
        found = [n + 1 for n in range(len(lines)) if "".join(lines[n : n + length]) == self.before]
        return min(found, key=lambda line: abs(line - self.line), default=None)

    def apply_to(self, source: str) -> str:
        """Return *source* with this mutation."""
        lines = source.splitlines(keepends=True)
        lines[self.line - 1 : self.line - 1 + self.before.count("\n")] = [self.after]
        return "".join(lines)


# -- the sample ------------------------------------------------------------------------------------


def typing_only(source: str) -> Iterator[ast.expr]:
    """Yield the expressions that only a type checker reads."""
    for node in ast.walk(ast.parse(source)):
        yield from filter(None, (getattr(node, name, None) for name in ("annotation", "returns")))
        decorators = getattr(node, "decorator_list", ())
        yield from (
            decorator for decorator in decorators if ast.unparse(decorator) in ONLY_FOR_TYPES
        )


def mutation_sites(path: Path) -> list[list[tuple[Path, Any, int]]]:
    """Return Cosmic Ray's mutations of a file, grouped by the place that they change."""
    source = path.read_text(encoding="utf-8")
    nodes = list(ast_nodes(get_ast(source)))
    skipped = [
        (
            (expression.lineno, expression.col_offset - len("@")),
            (expression.end_lineno, expression.end_col_offset),
        )
        for expression in typing_only(source)
    ]
    by_span = defaultdict(list)
    for kind in map(get_operator, sorted(operator_names())):
        if not kind.arguments():
            operator = kind()
            spans = (span for node in nodes for span in operator.mutation_positions(node))
            for occurrence, span in enumerate(spans):
                if not any(start <= span[0] < end for start, end in skipped):
                    by_span[span].append((path, operator, occurrence))
    return list(by_span.values())


def sample_mutants(target: Target, count: int, seed: int) -> list[Mutant]:
    """Sample sites, and one mutation for each, lest the eleven mutations of a ``+`` dominate."""
    rng = random.Random(seed)
    population = [site for path in target.paths() for site in mutation_sites(path)]
    count = min(count, len(population))
    console.print(f"Drawing {count} of {len(population):,} places.")
    return [mutant_of(*rng.choice(site)) for site in rng.sample(population, count)]


def mutant_of(path: Path, operator: object, occurrence: int) -> Mutant:
    """Let Cosmic Ray mutate a file, and keep the lines that differ."""
    source = path.read_text(encoding="utf-8")
    old = source.splitlines(keepends=True)
    new = mutate_code(source, operator, occurrence).splitlines(keepends=True)
    opcodes = difflib.SequenceMatcher(a=old, b=new, autojunk=False).get_opcodes()
    changes = [opcode for opcode in opcodes if opcode[0] != "equal"]
    _, first, _, start, _ = changes[0]
    _, _, last, _, end = changes[-1]
    before = "".join(old[first:last])
    after = "".join(new[start:end])
    return Mutant(path=str(path), line=first + 1, before=before, after=after)


# -- which tests run which line --------------------------------------------------------------------


class CoverageRecorder:
    """A pytest plugin that notes the lines and the processor time of each test."""

    def __init__(self, target: Target) -> None:
        self.target = target
        include = [*map(str, target.paths())]
        self.coverage = coverage.Coverage(data_file=None, config_file=False, include=include)
        self.seconds: dict[str, float] = {}

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        """Run one test in a context of its own."""
        self.coverage.switch_context(item.nodeid)
        began = time.process_time()
        result = yield
        self.seconds[item.nodeid] = time.process_time() - began
        return result

    def write(self, path: Path) -> bool:
        """Run all tests; if they and the campaign pass, write the coverage map to *path*."""
        with self.coverage.collect():
            failed = pytest.main([*self.target.tests, "-x", "-q"], plugins=[self])
        if failed or (self.target.is_protocol and not passes_protocol_campaign()):
            return False
        measured = self.coverage.get_data()
        lines = {
            os.path.relpath(file): measured.contexts_by_lineno(file)
            for file in measured.measured_files()
        }
        path.write_text(json.dumps({"seconds": self.seconds, "lines": lines}), encoding="utf-8")
        return True


def tests_of(mutant: Mutant, coverage_map: dict[str, Any]) -> list[dict[str, float]]:
    """Return the tests that can notice *mutant*, with their seconds: the likeliest file first."""
    lines = coverage_map["lines"].get(mutant.path, {})
    tests = {*lines.get(str(mutant.line), ())} - {""}
    if not tests:  # The line runs at import, as that of a constant does: any test may depend on it.
        tests = {test for line_tests in lines.values() for test in line_tests} - {""}
        tests |= {
            test for test, seconds in coverage_map["seconds"].items() if seconds < QUICK_SECONDS
        }
    files: dict[str, dict[str, float]] = defaultdict(dict)
    for test in sorted(tests):
        files[test.partition("::")[0]][test] = coverage_map["seconds"][test]
    matching_file = f"test_{Path(mutant.path).name}"
    order = sorted(
        files, key=lambda file: (not file.endswith(matching_file), sum(files[file].values()))
    )
    return [files[file] for file in order]


# -- checking one mutant ---------------------------------------------------------------------------


@dataclass
class Selection:
    """A pytest plugin that runs only the tests in *seconds*, the quickest first."""

    seconds: dict[str, float]

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        """Drop the other tests."""
        chosen = (item for item in items if item.nodeid in self.seconds)
        items[:] = sorted(chosen, key=lambda item: self.seconds[item.nodeid])

    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        """Set the test's time limit."""
        begin_check(item.nodeid, self.seconds[item.nodeid] + SPARE_SECONDS)


def begin_check(what: str, seconds: float) -> None:
    """Note *what* is tried next. A signal ends this process after *seconds* of processor time."""
    CURRENT_CHECK_FILE.write_text(what, encoding="utf-8")
    signal.setitimer(signal.ITIMER_PROF, seconds)


def passes_protocol_campaign() -> bool:
    """Run a short campaign without Redis clients. A failing run is not shrunk."""
    # Only a child may import the mutated code.
    from multipaxos.cli import main  # noqa: PLC0415
    from multipaxos.instruments.simulation.campaigns.shrink import Shrinker  # noqa: PLC0415

    Shrinker.shrink = lambda self: self.plan  # type: ignore[method-assign]
    begin_check(CAMPAIGN, CAMPAIGN_SECONDS_MAX)
    # That makes two runs for each level of faults and each combination of strategies.
    options = "--runs", "56", "--protocol-only"
    sys.argv = ["multipaxos", "simulate", "--seed", "1", "--jobs", "1", *options]
    try:
        main()
    except SystemExit as end:
        return not end.code
    return True


def passes(target: Target, files: list[dict[str, float]]) -> bool:
    """Run the tests file by file, and then the protocol's campaign; stop at the first failure."""
    for tests in files:
        file = next(iter(tests)).partition("::")[0]
        begin_check(file, 4 * SPARE_SECONDS)
        limit = f"time_limit={IDLE_SECONDS + 10 * max(tests.values())}"
        options = "-x", "-q", "--tb=no", "--assert=plain", "-o", limit
        if pytest.main([file, *options], plugins=[Selection(tests)]):
            return False
    return not target.is_protocol or passes_protocol_campaign()


def in_child(work: Callable[[], bool]) -> int:
    """Do *work* in a process of its own, and return its wait status: zero for success."""
    if pid := os.fork():
        return os.waitpid(pid, 0)[1]
    try:
        resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
        with Path("output.txt").open("wb") as output:
            os.dup2(output.fileno(), sys.stdout.fileno())
            os.dup2(output.fileno(), sys.stderr.fileno())
        has_passed = work()
        sys.stdout.flush()
        os._exit(not has_passed)
    except Exception:  # noqa: BLE001 - it is what has killed the mutant
        traceback.print_exc()
    finally:
        os._exit(1)


def check_mutant(target: Target, mutant: Mutant, coverage_map: dict[str, Any]) -> str:
    """Inject *mutant* into the copy, run its checks, and return the outcome."""
    with injected([mutant]):
        status = in_child(partial(passes, target, tests_of(mutant, coverage_map)))
    if status == 0:
        return SURVIVED
    outcome = "hangs in" if os.WIFSIGNALED(status) else "killed by"
    return f"{outcome} {CURRENT_CHECK_FILE.read_text('utf-8')}"


@contextmanager
def injected(mutants: Sequence[Mutant]) -> Iterator[None]:
    """Apply *mutants* to the copy while the block runs."""
    try:
        # A mutant may change the number of lines, so later lines go first.
        for mutant in sorted(mutants, key=lambda mutant: -mutant.line):
            path = Path(mutant.path)
            rewrite(path, mutant.apply_to(path.read_text(encoding="utf-8")))
        yield
    finally:
        for mutant in mutants:
            rewrite(Path(mutant.path), original_of(mutant.path))


def original_of(path: str | Path) -> str:
    """Return the source of a module without any mutant."""
    return Path("original", path).read_text(encoding="utf-8")


def rewrite(path: Path, source: str) -> None:
    """Change a module. Python could take its cached bytecode for current, so delete that."""
    path.write_text(source, encoding="utf-8")
    Path(cache_from_source(str(path))).unlink(missing_ok=True)


# -- the campaign that the service's mutants share -------------------------------------------------


def passes_service_runs(numbers: range) -> bool:
    """Simulate the runs of the default campaign that have these *numbers* and Redis clients."""
    begin_check(str(numbers.start), SERVICE_RUN_SECONDS_MAX)
    # Only a child may import the mutated code.
    from multipaxos.instruments.simulation.campaigns.campaign import CampaignPlan  # noqa: PLC0415
    from multipaxos.instruments.simulation.random_run import RandomRun  # noqa: PLC0415

    for number in numbers:
        begin_check(str(number), SERVICE_RUN_SECONDS_MAX)
        plan = CampaignPlan(seed=1, runs=SERVICE_RUNS).plan_run(number).plan
        if plan.has_redis_clients:
            RandomRun(plan).play()
    return True


def first_failure(mutants: Sequence[Mutant], numbers: range) -> int | None:
    """Return the first of the runs with these *numbers* that fails with all *mutants*, if any."""
    with injected(mutants):
        status = in_child(partial(passes_service_runs, numbers))
    return int(CURRENT_CHECK_FILE.read_text("utf-8")) if status else None


def culprit(suspects: Sequence[Mutant], number: int) -> Mutant | None:
    """Bisect *suspects* for a mutant that makes run *number* fail on its own."""
    run = range(number, number + 1)
    while len(suspects) > 1:
        half = suspects[: len(suspects) // 2]
        suspects = half if first_failure(half, run) is not None else suspects[len(half) :]
    return suspects[0] if first_failure(suspects, run) is not None else None


def outcomes_in_campaign(mutants: Sequence[Mutant]) -> Iterator[tuple[Mutant, str]]:
    """Yield each of the *mutants* that the default campaign kills, with its outcome."""
    alive = [*mutants]
    first = 0
    checked = None
    while alive and (number := first_failure(alive, range(first, SERVICE_RUNS))) is not None:
        if number != checked and first_failure([], range(number, number + 1)) is not None:
            sys.exit(f"Run {number + 1} fails without a mutant: see {Path.cwd() / 'output.txt'}.")
        first = checked = number
        if mutant := culprit(alive, number):
            alive.remove(mutant)
            yield mutant, f"killed by run {number + 1} of {CAMPAIGN}"
        else:
            first += 1  # This run fails only with several mutants together.


# -- the whole run ---------------------------------------------------------------------------------


def enter_copy(target: Target, copy: Path) -> None:
    """Make *copy* the source that is imported. Create it if need be."""
    if not (copy / "original").exists():
        shutil.rmtree(copy, ignore_errors=True)
        for name in COPIED:
            shutil.copytree(CHECKOUT / name, copy / name, ignore=lambda *_: ["__pycache__"])
        shutil.copy(CHECKOUT / "pyproject.toml", copy)
        shutil.copytree(copy / "src", copy / "original/src")
    os.chdir(copy)
    sys.path.insert(0, str(copy / "src"))
    sys.dont_write_bytecode = False
    os.environ |= {"PYTHONPATH": str(copy / "src"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    os.environ["PYTEST_PLUGINS"] = "pytest_multipaxos"  # pyproject.toml has one of its settings.
    for path in target.paths():  # A run that was killed leaves its mutant behind.
        if path.read_text(encoding="utf-8") != original_of(path):
            rewrite(path, original_of(path))


@cache
def coverage_map_of(target: Target) -> dict[str, Any]:
    """Return which tests run which line. The first call for a copy runs all tests."""
    coverage_map = Path("survey.json")
    if not coverage_map.exists() and in_child(lambda: CoverageRecorder(target).write(coverage_map)):
        sys.exit(f"The checks fail even without a mutant: see {Path.cwd() / 'output.txt'}.")
    return dict(json.loads(coverage_map.read_text(encoding="utf-8")))


def outcomes(
    target: Target, mutants: Sequence[Mutant], *, runs_tests: bool
) -> Iterator[tuple[Mutant, str]]:
    """Yield each of the *mutants* with its outcome, as soon as that is known."""
    alive = []
    for mutant in mutants:
        if line := mutant.find(original_of(mutant.path)):
            mutant.line = line
            alive.append(mutant)
        else:
            yield mutant, "its code is gone"
    for first in range(0, len(alive), GROUP_SIZE):
        group = alive[first : first + GROUP_SIZE]
        if target.needs_redis_clients:
            for mutant, outcome in outcomes_in_campaign(group):
                group.remove(mutant)
                yield mutant, outcome
        for mutant in group:
            if runs_tests:
                yield mutant, check_mutant(target, mutant, coverage_map_of(target))
            else:
                yield mutant, SURVIVED


def save(mutants: Sequence[Mutant], path: Path) -> None:
    """Write *mutants* to *path*. An interruption leaves the old file intact."""
    temporary = path.with_suffix(".new")
    temporary.write_text(json.dumps([*map(asdict, mutants)], indent=1), encoding="utf-8")
    temporary.replace(path)


def main() -> None:
    """Check each mutant that has no outcome yet, and print the survivors."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", nargs="?", choices=TARGETS, default="protocol")
    parser.add_argument("--seed", type=int, default=1, help="default: 1")
    parser.add_argument("--sample", type=int, default=300, help="default: 300")
    parser.add_argument("--keep", type=Path, default=CHECKOUT / "build/mutants", metavar="FOLDER")
    parser.add_argument("--again", action="store_true", help="retry the survivors on a new copy")
    parser.add_argument("--no-tests", action="store_true", help="for the service: only a campaign")
    options = parser.parse_args()
    target = TARGETS[options.part]
    if options.no_tests and not target.needs_redis_clients:
        parser.error("--no-tests is only for the service")
    folder = options.keep.resolve() / f"{options.part}-{options.sample}-of-seed-{options.seed}"
    results_file = folder / "mutants.json"
    if options.again:
        shutil.rmtree(folder / "copy", ignore_errors=True)
    enter_copy(target, folder / "copy")
    if results_file.exists():
        mutants = [
            Mutant(**fields) for fields in json.loads(results_file.read_text(encoding="utf-8"))
        ]
    else:
        mutants = sample_mutants(target, options.sample, options.seed)
        save(mutants, results_file)
    for mutant in mutants:
        if options.again and mutant.fate == SURVIVED:
            mutant.fate = None
    untried = [mutant for mutant in mutants if mutant.fate is None]
    for mutant, outcome in outcomes(target, untried, runs_tests=not options.no_tests):
        mutant.fate = outcome
        console.print(f"{mutants.index(mutant) + 1:3} {mutant.path}:{mutant.line} {outcome}")
        save(mutants, results_file)
    survivors = [mutant for mutant in mutants if mutant.fate == SURVIVED]
    for mutant in survivors:
        console.print(f"\n{mutant.path}:{mutant.line}")
        console.print(f"- {mutant.before.strip()}\n+ {mutant.after.strip()}")
    console.print(f"\n{len(survivors)} of {len(mutants)} mutants survived.")
    if target.needs_redis_clients and not options.no_tests:
        alone = sum(str(mutant.fate).endswith(CAMPAIGN) for mutant in mutants)
        console.print(
            f"Of the {len(mutants) - len(survivors)} others, the campaign killed {alone}."
        )


if __name__ == "__main__":
    main()
