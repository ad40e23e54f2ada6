"""
Runs the replicas in one sandbox of gVisor, where they talk over the loopback of its network stack.

They cannot each have a sandbox on their own host. On a recent kernel, Debian's runsc takes every
network namespace for the machine's own, and refuses to use its devices.
"""

import json
import subprocess
from pathlib import Path

from tools.surroundings.deployment import NAMES, Deployment
from tools.surroundings.results import SetupError

RUNSC = ("runsc", "--network=none", "--ignore-cgroups")
SANDBOX = "replicas"


def start_sandbox(deployment: Deployment) -> None:
    """Start the sandbox, and let each replica of the *deployment* run in it."""
    bundle = deployment.directory / "sandbox"
    _write_bundle(bundle)
    # runsc reaches its sandbox through an abstract socket, so it always runs on the same host.
    # It is killed with that host's processes, and the sandbox ends with it.
    runsc = [*deployment.hosts.network.enter(NAMES[0]), *RUNSC, f"--root={bundle / 'state'}"]
    command = [*runsc, "run", f"--bundle={bundle}", SANDBOX]
    sandbox = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)  # noqa: S603
    deployment.cleanup.enter_context(sandbox)
    assert sandbox.stdout is not None
    if not sandbox.stdout.readline():
        raise SetupError("runsc did not start its sandbox")
    for name in NAMES:
        variables = [f"--env={key}={value}" for key, value in deployment.variables(name).items()]
        cwd = f"--cwd={deployment.project}"
        deployment.wrappers[name] = [*runsc, "exec", cwd, *variables, SANDBOX]


def _write_bundle(bundle: Path) -> None:
    """Describe a sandbox that sees this machine's files, and has an address for each replica."""
    bundle.mkdir()
    hosts_file = bundle / "hosts"
    hosts_file.write_text("".join(f"127.0.0.{n} {name}\n" for n, name in enumerate(NAMES, 2)))
    config = {
        "ociVersion": "1.0.2",
        "root": {"path": "/"},
        "mounts": [
            {"type": "bind", "source": str(hosts_file), "destination": "/etc/hosts"},
            # gVisor would otherwise hide a checkout that is in /tmp.
            {"type": "bind", "source": "/tmp", "destination": "/tmp"},  # noqa: S108
        ],
        "process": {"args": ["/bin/sh", "-c", "echo ready; exec /bin/sleep infinity"], "cwd": "/"},
    }
    (bundle / "config.json").write_text(json.dumps(config))
