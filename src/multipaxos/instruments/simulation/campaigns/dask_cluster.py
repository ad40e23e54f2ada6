"""
Runs a campaign on a Dask cluster, to use more than one machine.

Dask is an optional dependency, installed with the extra ``campaign``. Only this module imports
it, and only when a campaign is to run on Dask.
"""

import importlib
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from importlib.metadata import version
from itertools import islice
from typing import Any, TypeVar

from multipaxos.instruments.simulation.campaigns.workers import WorkerLostError

Task = TypeVar("Task")
Report = TypeVar("Report")

CONNECT_TIMEOUT_SECONDS = 5.0
WORKERS_TIMEOUT_SECONDS = 5.0
TASKS_PER_THREAD = 3
"""Runs queued per worker thread, so that no thread sits idle."""


class DaskClusterError(Exception):
    """A Dask cluster cannot be used; the message says why, and what to do."""


def run_on_dask(
    address: str, work: Callable[[Task], Report], batches: Iterable[Iterable[Task]]
) -> Iterator[Report]:
    """
    Yield the results of tasks on the Dask cluster at *address*, as they finish.

    Each of *batches* is a group of tasks. The next group is requested only once all results of
    the previous group are consumed.

    Raises DaskClusterError if the cluster is unusable from the start, and WorkerLostError if a task
    fails or is lost.
    """
    distributed = _import_dask()
    client = _connect(distributed, address)
    try:
        _check_workers(client, address)
        # Without pure=False, Dask would treat equal tasks as one, with one result.
        submit = partial(client.submit, work, pure=False)
        for pending_tasks in map(iter, batches):
            window = TASKS_PER_THREAD * sum(client.nthreads().values())
            # The futures are not kept in a list, so that Dask can free each report once it is
            # fetched.
            first_futures = map(submit, islice(pending_tasks, window))
            done = distributed.as_completed(first_futures, loop=client.loop)
            for future in done:
                report = _fetch_report(future, address)
                done.update([submit(task) for task in islice(pending_tasks, 1)])
                yield report
    finally:
        # Tasks that are still running are no longer needed.
        client.close()


def installed_version() -> str:
    """Return the installed version of this package. Runs on each worker."""
    return version("multipaxos")


def _import_dask() -> Any:
    try:
        return importlib.import_module("distributed")
    except ImportError as error:
        raise DaskClusterError(
            f"Dask is not installed here ({error}): pip install distributed"
        ) from error


def _connect(distributed: Any, address: str) -> Any:
    try:
        return distributed.Client(address, timeout=CONNECT_TIMEOUT_SECONDS, set_as_default=False)
    except (OSError, ValueError) as error:
        raise DaskClusterError(f"no Dask scheduler answers at {address}: {error}") from error


def _check_workers(client: Any, address: str) -> None:
    try:
        client.wait_for_workers(1, timeout=WORKERS_TIMEOUT_SECONDS)
    except TimeoutError as error:
        raise DaskClusterError(f"the Dask cluster at {address} has no workers") from error
    local_version = installed_version()
    try:
        worker_versions = client.run(installed_version)
    except Exception as error:
        raise DaskClusterError(
            f"a worker of {address} cannot run it ({error}): "
            f"install multipaxos {local_version} there"
        ) from error
    for worker, installed in worker_versions.items():
        if installed != local_version:
            raise DaskClusterError(
                f"worker {worker} has multipaxos {installed}, but this is {local_version}: "
                "a seed may mean something else there"
            )


def _fetch_report(future: Any, address: str) -> Any:
    if future.status == "finished":
        return future.result()
    problem = "did not finish: it went away, or somebody cancelled the runs"
    if future.status == "error":
        problem = f"failed at a run: {future.exception()}"
    raise WorkerLostError(f"the Dask cluster at {address} {problem}")
