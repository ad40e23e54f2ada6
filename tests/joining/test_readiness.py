"""``multipaxos ready``, the readiness probe that lets a rolling update continue."""

from itertools import count
from pathlib import Path

import pytest
from click.testing import CliRunner
from harness.virtual.cluster import Cluster
from tests.statuses import status_with

from multipaxos.cli import main
from multipaxos.joining import identity, readiness
from multipaxos.joining.directory import ProcessStatus, write_status
from multipaxos.joining.peer_list import ResolvedAddresses
from multipaxos.joining.readiness import ProbeResult

UNREACHABLE = ProbeResult(status_with(), failure="Connection refused")


class Deployment:
    """The voters a, b and c, whose *probe_results* are initially those of a healthy cluster."""

    def __init__(self, directory: Path):
        self.directory = directory
        self.dns = ResolvedAddresses(local=("10.0.0.1",))
        self.status = Cluster().server.status().to_dict()
        for member in self.status["members"]:
            member["uid"] = member["client"] = member["uid"].lower()
        self.probe_results = dict.fromkeys("abc", self.probe_result())

    def probe_result(self, connected_peers="abc", **overrides):
        """Return the probe result of a server whose status has these *overrides*."""
        return ProbeResult(status_with(**self.status | overrides), [*connected_peers])

    def run_ready(self, **overrides):
        """Return the exit code and the output of the command, in the replica a."""
        defaults = {
            "peers": "a b c",
            "me": "a",
            "secret": "s" * 32,
            "state_dir": str(self.directory),
        }
        variables = {
            f"MULTIPAXOS_{name.upper()}": value for name, value in (defaults | overrides).items()
        }
        result = CliRunner().invoke(main, ["ready"], env=variables, catch_exceptions=False)
        return f"{result.exit_code} {result.output.strip()}"


@pytest.fixture
def deployment(tmp_path, monkeypatch):
    """Return a healthy deployment."""
    deployment = Deployment(tmp_path)
    monkeypatch.setattr(identity, "resolve_entry", lambda _: deployment.dns)
    monkeypatch.setattr(
        readiness,
        "_probe",
        lambda *arguments: deployment.probe_results.get(arguments[-1].uid, UNREACHABLE),
    )
    monkeypatch.setattr(readiness, "CATCH_UP_POLL_SECONDS", 0)
    return deployment


def test_a_voter_is_ready_even_if_another_voter_is_down(deployment):
    """Otherwise no replica could restart during an outage of one voter."""
    deployment.probe_results = dict.fromkeys("ab", deployment.probe_result("ab"))

    assert (
        deployment.run_ready()
        == "0 Ready: a has caught up, and every voter that answers is in contact with it."
    )


@pytest.mark.parametrize("peers", ["a b c", "a"])
def test_a_voter_is_not_ready_until_every_running_voter_sees_it(deployment, peers):
    """The only voter that sees it may stop next. Voters that have left the peer list count too."""
    deployment.probe_results["c"] = deployment.probe_result("bc")

    assert (
        deployment.run_ready(peers=peers)
        == "1 Not ready: a is not seen as an up-to-date voter by c."
    )


def test_a_voter_is_not_ready_if_it_cannot_reach_a_voter_that_others_reach(deployment):
    """DNS may still give this replica the other voter's old address."""
    deployment.probe_results = {
        "a": deployment.probe_result("ab"),
        "b": deployment.probe_result("abc"),
    }

    assert deployment.run_ready() == "1 Not ready: a does not hear c."


def test_a_voter_must_have_its_vote_and_have_caught_up(deployment):
    deployment.probe_results["a"] = deployment.probe_result(phase="joining")
    assert deployment.run_ready() == "1 Not ready: a does not serve (joining)."

    deployment.probe_results["a"] = deployment.probe_result(
        alarms={"MultipaxosServerMissing": "is at link 3"}
    )
    assert deployment.run_ready() == "1 Not ready: a is at link 3."


@pytest.mark.parametrize(
    "lag, output",
    [(20, "0 Ready: a has"), (900, "1 Not ready: a is catching up: at link 150 of 1000")],
)
def test_a_voter_must_soon_reach_the_link_at_which_the_others_were(
    deployment, monkeypatch, lag, output
):
    """All servers advance, as under steady writes."""
    links = {"a": count(1000 - lag, 10), "b": count(1000, 10), "c": count(990, 10)}
    monkeypatch.setattr(
        readiness,
        "_probe",
        lambda *arguments: deployment.probe_result(link=next(links[arguments[-1].uid])),
    )

    assert deployment.run_ready().startswith(output)


@pytest.mark.parametrize("heard", ["abc", "a"])
def test_a_voter_is_not_ready_if_no_other_voter_tells_its_link(deployment, heard):
    """A server that has just lost its majority still reports that it serves."""
    deployment.probe_results = {"a": deployment.probe_result(heard)}

    assert deployment.run_ready().startswith("1 Not ready: cannot tell whether a has caught up")


def test_a_voter_without_a_server_says_why(deployment):
    del deployment.probe_results["a"]
    # This file records which voter the state directory belongs to.
    (deployment.directory / "replica").write_text("a")
    assert deployment.run_ready(peers="b c").startswith(
        "1 Not ready: this replica's server, a, does not"
    )

    deployment.dns = ResolvedAddresses()
    assert deployment.run_ready() == "1 Not ready: its own name, a, does not resolve yet."


def test_a_voter_without_a_directory_says_that_join_has_not_run(deployment):
    """The first probe often comes before the program's imports have ended."""
    assert "has not called join yet" in deployment.run_ready(
        state_dir=str(deployment.directory / "new")
    )


def test_a_running_server_is_not_said_to_wait_for_its_name(deployment):
    """Another DNS lookup would also exceed the probe's timeout."""
    del deployment.probe_results["a"]
    deployment.dns = ResolvedAddresses()
    write_status(deployment.directory, ProcessStatus(has_ended=False))

    assert deployment.run_ready().endswith("a, does not answer: Connection refused.")


def test_a_listed_replica_that_has_yet_to_be_added_is_ready(deployment):
    """The operator adds the replica to the cluster after the rollout."""
    output = deployment.run_ready(peers="a b c d", me="d")

    assert output == "0 Ready: this replica is not among the voters, a, b, c."


def test_only_a_declared_client_or_a_stopped_replica_needs_no_cluster(deployment):
    deployment.probe_results = {
        "a": deployment.probe_result("", members=None, phase="no memory: waiting for b, c")
    }

    assert deployment.run_ready(me="d").startswith("0 Ready: this replica is only a client")
    # This variable keeps the replica from starting its server.
    assert deployment.run_ready(stopped="1") == "0 Ready: MULTIPAXOS_STOPPED is set."
    assert deployment.run_ready().startswith(
        "1 Not ready: no server of a founded cluster answers (a: no m"
    )
    deployment.dns = ResolvedAddresses()
    assert deployment.run_ready(me="").endswith("If it is only a client, set MULTIPAXOS_ME.")


def test_a_voter_of_a_new_cluster_says_that_a_rolling_update_cannot_start_it(deployment):
    """The rollout waits for this voter, which waits for the voters that the rollout would mend."""
    deployment.probe_results = {
        "a": deployment.probe_result("", members=None, phase="no memory: waiting for b, c")
    }

    assert deployment.run_ready().endswith("replace all replicas together.")


def test_a_missing_variable_is_named(deployment):
    assert deployment.run_ready(peers="").startswith("2 Error: MULTIPAXOS_PEERS is not set")
    assert deployment.run_ready(secret="short").startswith("2 Error: MULTIPAXOS_SECRET must have")
