"""Start three servers, a proxy and Celery's workers; kill the master, and count the tasks."""

import shutil
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from harness.live.programs import Processes, RedisCompatibleCluster, wait_for
from tools.celery.workload import Workload, default_settings, settings_for

from multipaxos.instruments.cli.server_harness import (
    interrupt_on_first_signal,
    loopback_servers,
    wait_until,
)

LAST_TASKS_SECONDS = 60


def fail_over(
    directory: Path, *, tasks: int = 1000, workers: int = 2, has_proxy: bool = True
) -> bool:
    """Run the failover in *directory*; return whether every task ran and has its result."""
    with Processes(directory) as processes:
        print("Starting three servers and Celery's workers ...", flush=True)
        servers = RedisCompatibleCluster(processes, loopback_servers("ABC"))
        servers.start_all()
        settings = default_settings(servers.start_proxy()) if has_proxy else settings_for(servers)
        workload = Workload(servers, settings, workers)
        workload.start()

        workload.send(tasks)
        wait_for("the first tasks", lambda: len(workload.acknowledged) >= tasks // 3)
        master = servers.wait_for_master()
        servers.kill(master)
        print(f"Killed the master, {master}, after {len(workload.acknowledged)} tasks.", flush=True)

        wait_for("the other tasks", lambda: len(workload.acknowledged) == tasks)
        print(f"All {tasks} are sent. Waiting for the workers ...", flush=True)
        wait_for("the workers to finish", workload.is_idle)
        # By default, Celery acknowledges a task before it runs.
        wait_until(lambda: not workload.without_result(), seconds=LAST_TASKS_SECONDS)
        lost = workload.lost()
        without_result = workload.without_result()
        print(
            f"{lost} are lost, {workload.repeated()} ran twice, and {without_result} lack a result."
        )
        return lost == without_result == 0


def run_in_temporary_directory(play: Callable[[Path], bool]) -> None:
    """Exit with 1 unless the *play* succeeds. After a failure, the logs stay."""
    interrupt_on_first_signal()
    directory = Path(tempfile.mkdtemp(prefix="celery-"))
    try:
        if not play(directory):
            sys.exit(1)
    except KeyboardInterrupt:
        shutil.rmtree(directory)
        sys.exit(130)
    except BaseException:
        print(f"The logs are in {directory}.", file=sys.stderr)
        raise
    shutil.rmtree(directory)


if __name__ == "__main__":
    run_in_temporary_directory(fail_over)
