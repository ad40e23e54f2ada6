"""Start three servers and Celery's workers, send tasks, kill the master, and count the tasks."""

import shutil
import sys
import tempfile
from pathlib import Path

from tools.celery.servers import Multipaxos, Processes, wait_for
from tools.celery.workload import Workload, settings_for

from multipaxos.instruments.cli.processes import interrupt_once, loopback_servers


def fail_over(directory: Path, *, tasks: int = 1000, workers: int = 2) -> bool:
    """Run it all in *directory*; return whether every task ran and has its result."""
    with Processes(directory) as processes:
        print("Starting three servers and Celery's workers ...", flush=True)
        servers = Multipaxos(processes, loopback_servers("ABC"))
        servers.start_all()
        work = Workload(servers, settings_for(servers), workers)
        work.start()

        work.send(tasks)
        wait_for("the first tasks", lambda: len(work.acknowledged) >= tasks // 3)
        master = servers.wait_for_master()
        servers.kill(master)
        print(f"Killed the master, {master}, after {len(work.acknowledged)} tasks.", flush=True)

        wait_for("the other tasks", lambda: len(work.acknowledged) == tasks)
        print(f"All {tasks} are sent. Waiting for those that the kill interrupted ...", flush=True)
        wait_for("the workers to finish", work.is_idle)
        lost, without_result = work.lost(), work.without_result()
        print(f"{lost} are lost, {work.repeated()} ran twice, and {without_result} lack a result.")
        return lost == without_result == 0


def main() -> None:
    """Exit with 1 if a task or a result is lost. After a failure, the logs stay."""
    interrupt_once()
    directory = Path(tempfile.mkdtemp(prefix="celery-"))
    try:
        if not fail_over(directory):
            sys.exit(1)
    except KeyboardInterrupt:
        shutil.rmtree(directory)
        sys.exit(130)
    except BaseException:
        print(f"The logs are in {directory}.", file=sys.stderr)
        raise
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
