"""Test a user's copy of our small Paxos server under faults, and show the shortest failing run."""

import re
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import redirect_stdout
from difflib import get_close_matches
from importlib import import_module
from inspect import isfunction
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from multipaxos.instruments.example.nemesis import NemesisAction
from multipaxos.instruments.example.random_runs import ExampleRun
from multipaxos.instruments.example.refinement import BrokenRule
from multipaxos.instruments.example.run_diagram import draw_diagram
from multipaxos.instruments.example.translation import installed_paxos_hidden
from multipaxos.instruments.simulation.delta_debugging import minimize

RUNS = 800
SHRINK_EVENTS_MAX = 120_000
"""After the first failure, the search for a shorter one ends after this many events."""

SIMILARITY_MIN = 0.8
"""How much a method's name must resemble a hook's to count as a misspelling, from 0 to 1."""
OUR_CLASSES = ("BaseReplicatedValue", "ResolutionStrategy", "SyncStrategy", "MasterStrategy")
"""The example's own classes. A user may well leave one out, or replace its methods."""


def first_failure(folder: Path, *, warn: Callable[[str], None]) -> str | None:
    """Import and check the copy in *folder*. Return a description of its failure, or None."""
    sys.path.insert(0, str(folder))
    with redirect_stdout(None), installed_paxos_hidden():
        try:
            core = import_module("replicated_value")
            messenger = import_module("messenger")
            servers = import_module("server")
        except (Exception, SystemExit) as error:  # noqa: BLE001 - it is the user's code.
            return f"It cannot be imported.\n{_format_error(error, folder)}"
        example = SimpleNamespace(**vars(servers) | vars(core) | vars(messenger))
        for warning in (*_misspelt_hooks(example, folder), *_hidden_hooks(example)):
            warn(warning)
        try:
            run = shortest_failure(generate_runs(example, range(RUNS)))
        except KeyboardInterrupt as error:  # The copy may be in an endless loop, so show where.
            sys.stderr.write(f"{_format_error(error, folder)}\n")
            raise
    return format_failure(run, folder) if run else None


def _misspelt_hooks(example: Any, folder: Path) -> Iterator[str]:
    """Describe each method that nothing calls, and whose name resembles an inherited one."""
    source = "\n".join(path.read_text("utf-8", "replace") for path in folder.glob("*.py"))
    called = set(re.findall(r"[.\"'](\w+)", source))
    # A message is dispatched by the name of its class, so no source names the method for it.
    for kind in re.findall(r"\b[A-Z]\w*", source):
        called.add("receive" + re.sub("([A-Z])", r"_\1", kind).lower())
    servers = (getattr(example, name, object) for name in ("Server", "MasterServer"))
    classes = dict.fromkeys(cls for server in servers for cls in server.__mro__[:-1])
    for cls in classes:
        hooks = {name for other in classes if other is not cls for name in vars(other)}
        for name, method in vars(cls).items():
            if isfunction(method) and name not in hooks | called and not name.startswith("__"):
                for hook in get_close_matches(name, hooks, n=1, cutoff=SIMILARITY_MIN):
                    yield f"nothing calls {cls.__name__}.{name}. Did you mean {hook}?"


def _hidden_hooks(example: Any) -> Iterator[str]:
    """Describe each of the user's mixins, or its methods, that no server ever calls."""
    base = example.BaseReplicatedValue
    lines = [getattr(example, name, base).__mro__[:-1] for name in ("Server", "MasterServer")]
    mixins = dict.fromkeys((*lines[0], *lines[1], *base.__subclasses__()))
    for mixin in (cls for cls in mixins if cls.__name__ not in OUR_CLASSES):
        classes_ahead = [line[: line.index(mixin)] for line in lines if mixin in line]
        if not classes_ahead:
            yield f"nothing calls {mixin.__name__}. Add it to the bases of Server, first in line."
            continue
        for name, method in vars(mixin).items():
            hiders = [_first_to_hide(name, classes) for classes in classes_ahead]
            if isfunction(method) and all(hiders):
                yield (
                    f"nothing calls {mixin.__name__}.{name}, because {hiders[0]} is before it in "
                    f"line. Write 'class {mixin.__name__}(BaseReplicatedValue)', and put it first."
                )


def _first_to_hide(name: str, classes: Iterable[type]) -> str | None:
    """Return the first of our *classes* whose method *name* does not call ``super()``."""
    for cls in classes:
        method = vars(cls).get(name)
        is_ours = cls.__name__ in OUR_CLASSES
        if is_ours and isfunction(method) and "super" not in method.__code__.co_names:
            return cls.__name__
    return None


def generate_runs(example: Any, seeds: Iterable[int]) -> Iterator[ExampleRun]:
    """Yield a fault-free run that measures the lease duration, then a run with faults per seed."""
    # trusted_seconds, for which a master relies on its lease, is not known yet.
    fault_free_run = ExampleRun(example, seed=1, trusted_seconds=None).run_idle()
    yield fault_free_run
    lease_seconds = None
    if not fault_free_run.error:
        lease_seconds = fault_free_run.cluster.checker.longest_lease_seconds
    for seed in seeds:
        yield ExampleRun(example, seed, trusted_seconds=lease_seconds).run_with_faults()


def shortest_failure(completed_runs: Iterator[ExampleRun]) -> ExampleRun | None:
    """Shrink failing runs until SHRINK_EVENTS_MAX is reached. Return the simplest, or None."""
    run: ExampleRun
    best: ExampleRun | None = None
    events = 0

    def still_fails(actions: tuple[NemesisAction, ...]) -> bool:
        nonlocal run, events
        if events > SHRINK_EVENTS_MAX:
            return False
        shorter = run.replay(actions)
        events += shorter.cluster.event_count
        if shorter.error:
            run = shorter
        return bool(shorter.error)

    for run in completed_runs:
        if best:
            events += run.cluster.event_count
        # `still_fails` replaces `run` with each shorter failure. Repeat until it finds none.
        before = None
        while run.error and run is not before:
            before = run
            minimize(tuple(run.actions), still_fails)
            best = min(best or run, run, key=ExampleRun.complexity)
        if events > SHRINK_EVENTS_MAX:
            break
    return best


def format_failure(run: ExampleRun, folder: Path) -> str:
    """Return the diagram of *run*, and then what went wrong in the copy in *folder*."""
    with_or_without_master = run.mode
    return (
        f"The shortest failing run that was found begins {with_or_without_master}.\n"
        "An arrow is a message that arrives; all others are lost, or still on their way.\n\n"
        f"{draw_diagram(run.uids, run.rows())}\n\n{_format_error(run.error, folder)}"
    )


def _format_error(error: Any, folder: Path) -> str:
    if isinstance(error, BrokenRule):  # A violation of the protocol needs no traceback.
        return str(error)
    frames = traceback.extract_tb(error.__traceback__)
    user_frames = [frame for frame in frames if Path(frame.filename).is_relative_to(folder)]
    lines = traceback.format_list(user_frames) + traceback.format_exception_only(error)
    return "".join(lines).rstrip()
