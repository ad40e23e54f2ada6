"""
Run Patroni's own behaviour suite on multipaxos, while our master is killed again and again.

It needs a checkout of Patroni, PostgreSQL's programs on the PATH, a user other than root, and
``pip install ".[patroni]" behave``. The checkout is copied, and stays as it is. Set
``BUILD_NUMBER=1`` for the longer time limits of Patroni's CI.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).parent


def main() -> int:
    """Return the exit code of the suite."""
    parser = argparse.ArgumentParser(description=__doc__, epilog="Other arguments go to behave.")
    parser.add_argument("checkout", type=Path, help="Patroni's source, with its folder features")
    parser.add_argument("--embedded", action="store_true", help="run servers inside the Patronis")
    parser.add_argument("--kill-seconds", default="30", help="between kills (default: 30)")
    parser.add_argument("--port", default="26420", help="the first of six (default: 26420)")
    options, others = parser.parse_known_args()
    if not (options.checkout / "features" / "environment.py").is_file():
        parser.error(f"{options.checkout} is not a checkout of Patroni")
    if os.geteuid() == 0:
        parser.error("PostgreSQL does not run as root: start this as another user")

    copy = Path(tempfile.mkdtemp(prefix="patroni-suite-"))
    shutil.copytree(options.checkout, copy, ignore=lambda *_: [".git"], dirs_exist_ok=True)
    shutil.copy(HERE / "controller.py", copy)
    shutil.copy(HERE / "launcher.py", copy / "coverage.py")
    with (copy / "features" / "environment.py").open("a", encoding="utf-8") as file:
        file.write("\nfrom controller import add_to\n")
        file.write("MultipaxosController = add_to(AbstractDcsController, PatroniController)\n")
    environment = {
        **os.environ,
        "DCS": "multipaxos",
        "SUITE_EMBEDDED": "yes" if options.embedded else "",
        "SUITE_KILL_SECONDS": options.kill_seconds,
        "SUITE_PORT": options.port,
    }
    print(f"The logs are in {copy}/features/output.", flush=True)
    command = [sys.executable, "-m", "behave", *others]
    return subprocess.call(command, cwd=copy, env=environment)  # noqa: S603 - the user's arguments


if __name__ == "__main__":
    sys.exit(main())
