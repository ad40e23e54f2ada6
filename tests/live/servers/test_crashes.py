"""Real servers lose no acknowledged write when they are killed and restarted."""

import threading
from pathlib import Path

import pytest
from harness.live.cluster import UIDS, LiveCluster, running_cluster

from multipaxos.client import Chosen, Refused

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]
with_and_without_master = pytest.mark.parametrize("master", [False, True], ids=["plain", "master"])


@with_and_without_master
def test_every_server_sets_and_gets(tmp_path: Path, *, master: bool) -> None:
    with running_cluster(tmp_path, master=master) as cluster:
        for uid in UIDS:
            cluster.propose(uid, f"from {uid}")

            assert {cluster.get(reader) for reader in UIDS} == {f"from {uid}"}


@with_and_without_master
def test_killed_server_returns_and_catches_up(tmp_path: Path, *, master: bool) -> None:
    with running_cluster(tmp_path, master=master) as cluster:
        cluster.propose("B", "before")
        cluster.kill("A")
        during = cluster.propose("B", "during")
        assert cluster.get("C") == "during"
        cluster.start("A")

        cluster.wait_for_status("A", lambda status: status.get("link", 0) >= during.link)

        assert cluster.get("A") == "during"
        assert not any(
            "no memory" in line or "no state" in line for line in cluster.processes["A"].lines
        )


@with_and_without_master
def test_a_value_survives_a_crash_of_all_servers(tmp_path: Path, *, master: bool) -> None:
    with running_cluster(tmp_path, master=master) as cluster:
        first = cluster.propose("A", "survivor")
        cluster.kill(*UIDS)
        cluster.start(*UIDS)

        assert {cluster.get(uid) for uid in UIDS} == {"survivor"}
        assert cluster.propose("C", "next").link > first.link


def test_master_leases_can_be_switched_on_and_off(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, master=False)
    try:
        for number, options in enumerate([[], ["--elect-master"], []]):
            cluster.start(*UIDS, options=options)
            cluster.propose("A", f"run {number}")
            assert {cluster.get(uid) for uid in UIDS} == {f"run {number}"}
            assert [cluster.processes[uid].terminate() for uid in UIDS] == [0, 0, 0]
    finally:
        cluster.close()


def test_another_master_takes_over(tmp_path: Path) -> None:
    with running_cluster(tmp_path, master=True) as cluster:
        cluster.propose("A", "old")
        cluster.wait_for_status("A", lambda status: bool(status.get("lease")))
        old_master = cluster.status("A")["master"]
        cluster.kill(old_master)
        other = next(uid for uid in UIDS if uid != old_master)

        cluster.wait_for_status(other, lambda status: status["master"] not in (None, old_master))

        assert cluster.get(other) == "old"
        cluster.propose(other, "new")


@with_and_without_master
def test_restart_under_load_loses_nothing(tmp_path: Path, *, master: bool) -> None:
    with running_cluster(tmp_path, master=master, options=["--quiet"]) as cluster:
        acknowledged: list[tuple[int, str]] = []
        unexpected: list[object] = []
        stop = threading.Event()

        def write(uid: str, writer: int) -> None:
            with cluster.client(uid) as client:
                number = 0
                while not stop.is_set():
                    value = f"{writer}-{number}"
                    outcome = client.propose(value, timeout_seconds=10)
                    if isinstance(outcome, Chosen):
                        acknowledged.append((outcome.link, value))
                    elif isinstance(outcome, Refused):
                        unexpected.append(outcome)
                    number += 1

        writers = [
            threading.Thread(target=write, args=(uid, writer))
            for writer, uid in enumerate(["A", "A", "B", "B"])
        ]
        for thread in writers:
            thread.start()
        try:
            _wait_for_more(cluster, acknowledged, 20)
            cluster.kill("C")
            _wait_for_more(cluster, acknowledged, 20)
            cluster.start("C", options=["--quiet"])
            _wait_for_more(cluster, acknowledged, 20)
        finally:
            stop.set()
            for thread in writers:
                thread.join()

        assert not unexpected
        newest = max(link for link, _ in acknowledged)
        for uid in UIDS:
            cluster.wait_for_status(uid, lambda status: status["link"] >= newest)
        _assert_all_in_history(cluster, acknowledged)


def _wait_for_more(cluster: LiveCluster, acknowledged: list[tuple[int, str]], count: int) -> None:
    target = len(acknowledged) + count
    cluster.wait_for_status("A", lambda _: len(acknowledged) >= target)


def _assert_all_in_history(cluster: LiveCluster, acknowledged: list[tuple[int, str]]) -> None:
    links_by_value: dict[str, list[int]] = {}
    content_by_link: dict[int, object] = {}
    for uid in UIDS:
        for link in cluster.history(uid):
            link_content = link.holds
            assert content_by_link.setdefault(link.number, link_content) == link_content, (
                link.number
            )
    for number, content in content_by_link.items():
        assert isinstance(content, dict)
        for update in content.get("updates", ()):  # The client requests in this link.
            if update["command"][0] == "SET":
                links_by_value.setdefault(update["command"][-1], []).append(number)
    for number, value in acknowledged:
        assert links_by_value.get(value) == [number], (
            f"{value} is in {links_by_value.get(value)}, not in {number}"
        )
    last_set = max(number for numbers in links_by_value.values() for number in numbers)
    # A link may contain several writes, and the last one wins.
    *_, newest = (value for value, numbers in links_by_value.items() if last_set in numbers)
    assert {cluster.get(uid) for uid in UIDS} == {newest}
