"""A real server that other hosts can reach starts only if it is secured, or trusts its network."""

import pytest
from tests.live.join_harness import machine
from tests.live.joining.test_join_deployed import run_in_linux_namespaces

__all__ = ["machine"]

pytestmark = pytest.mark.live

CONFIG = """
cluster = "main"
[servers.A]
peer = "192.0.2.1:7101"
client = "192.0.2.1:7001"
"""
PROGRAM = """
sh("ip address add 192.0.2.1/32 dev lo")

def run_command(*options):
    words = ["server", "A", "--config=cluster.toml", "--state-dir=state", "--end-with-stdin"]
    command = [sys.executable, "-m", "multipaxos", *words, *options]
    print("exit code", subprocess.run(command, input="").returncode)

def embed(config):
    try:
        with BlockingReplicatedValue("A", config, directory="state") as server:
            print("embedded with", config)
    except NotStartedError as error:
        print("not embedded:", error)

run_command()
run_command("--trusted-network")
embed("cluster.toml")
embed("trusting.toml")
os.environ["MULTIPAXOS_TRUSTED_NETWORK"] = "1"
run_command()
embed("cluster.toml")
"""


def test_the_command_and_an_embedded_server_start_only_in_a_trusted_network(machine):
    (machine.folder / "cluster.toml").write_text(CONFIG)
    (machine.folder / "trusting.toml").write_text(f"{CONFIG}[options]\ntrusted_network = true")

    printed = run_in_linux_namespaces(machine, PROGRAM)

    outcomes = [line for line in printed.splitlines() if line.startswith(("exit", "embedded"))]
    assert outcomes == [
        "exit code 2",
        "exit code 0",
        "embedded with trusting.toml",
        "exit code 0",
        "embedded with cluster.toml",
    ]
    assert "Server A stops: anybody in its network could read and change everything" in printed
    assert "not embedded: anybody in its network could read and change everything" in printed
