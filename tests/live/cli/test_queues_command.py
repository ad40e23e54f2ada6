"""``multipaxos queues`` shows the queues, and retries or deletes their failed items."""

import json
import re
import time

import pytest
from click.testing import CliRunner
from tests.live.cli.test_lock_command import config_path, store
from tests.live.join_harness import poll_until

from multipaxos.cli import main
from multipaxos.recipes import Queue
from multipaxos.recipes.queueing.inspection import QueueInspector

__all__ = ["config_path", "store"]

pytestmark = pytest.mark.live


@pytest.fixture
def run_cli(config_path):
    return lambda *arguments: CliRunner().invoke(
        main, ["queues", *arguments, f"--config={config_path}"]
    )


def cells(result, line):
    return re.split(r"  +", result.stdout.splitlines()[line].strip())


def queue_with_failed_items(store, key, *texts):
    """Return the queue, and the numbers of its items, whose jobs have raised their texts."""
    queue = Queue(store, key=key, attempts=1, lease_seconds=3600)
    numbers = [queue.put(text) for text in texts]

    def job(item):
        raise OSError(item.text)

    queue.start(job, concurrency=8)
    poll_until(lambda: not len(queue))
    queue.stop()
    return queue, numbers


def test_items_are_counted_by_their_state(store, run_cli):
    queue = Queue(store, key="counted/a", lease_seconds=3600)
    for text in "abcde":
        queue.put(text)
    queue.put("later", delay_seconds=3600)
    queue.put("due", delay_seconds=0.001)
    running, abandoned = queue.take(), queue.take()
    store.delete(abandoned.hold.key)

    listing = run_cli("counted/", "--check")

    assert cells(listing, 0) == ["key", "waiting", "delayed", "running", "failed", "oldest"]
    assert (listing.exit_code, cells(listing, 1)[:5]) == (0, ["counted/a", "5", "1", "1", "0"])
    number, _, worker, task = cells(listing, 5)
    assert (number, worker, task) == (str(running.number), queue.name, "-")
    assert queue.done(running)
    assert run_cli("counted/b", "--check").stdout == "no queue with this prefix has items\n"


@pytest.mark.parametrize("minutes, exit_code", [(2, 0), (11, 1)])
@pytest.mark.parametrize("place", ["waiting", "delayed", "ready", "later", "behind"])
def test_the_check_fails_if_a_due_item_has_waited_long(store, run_cli, place, minutes, exit_code):
    key = f"aged/{place}/{minutes}/q"
    due_ms = int(1000 * (time.time() - 60 * minutes))
    if place == "waiting":
        store.call("RPUSH", f"{key}/#waiting", f"1 {due_ms} 0 0 text")
    elif place == "behind":  # An item of a higher priority is newer.
        store.call("ZADD", f"{key}/#ready", due_ms, "1")
        Queue(store, key=key).put("urgent", priority=1)
    else:
        store.call("ZADD", f"{key}/#{place}", due_ms, "1")

    checked = run_cli(key, "--check")

    assert (checked.exit_code, "has waited for" in checked.stderr) == (exit_code, bool(exit_code))


def test_the_items_of_the_last_release_are_shown(store, run_cli):
    items = {"old/q/item/7": "a", "old/q/item/8": "b", "old/q/item/9": "c", "old/q/worker/7": "w"}
    others = {"old/name/first": "Ada", "old/name/last": "Lovelace", "old/score/last": "3"}
    store.set_many(items | others | {"old/q/first": "7", "old/q/last": "9"})

    listing = run_cli("old/")

    assert len(listing.stdout.splitlines()) == 2
    assert cells(listing, 1) == ["old/q", "3", "0", "0", "0", "unknown"]


def test_a_failed_item_is_shown_as_text_and_fails_the_check(store, run_cli):
    text = "\x1b[2J[red]né\udcff\n" + 100 * "x"
    _, (number,) = queue_with_failed_items(store, "shown[1]", text)

    listing = run_cli("shown[1]")
    checked = run_cli("shown[1]", "--check", "--json")

    assert (listing.exit_code, checked.exit_code) == (0, 1)
    assert cells(listing, 1) == ["shown[1]", "0", "0", "0", "1", "-"]
    shown_number, _, attempts, shown_text, error = cells(listing, 5)
    assert (shown_number, attempts, error) == (str(number), "1", r"OSError: \x1b[2J[red]né\udcff")
    assert (shown_text[:4], shown_text[-4:]) == (r"\x1b", "x...")
    (item,) = json.loads(checked.stdout)["queues"][0]["failed_items"]
    assert (item["text"], "raise OSError(item.text)" in item["traceback"]) == (text, True)


def test_the_largest_items_are_failed_listed_and_retried_together(store, run_cli):
    texts = [letter * 16 * 2**20 for letter in "ab"]
    queue, _ = queue_with_failed_items(store, "largest", *texts)

    items = json.loads(run_cli("largest", "--json").stdout)["queues"][0]["failed_items"]
    assert {item["text"] for item in items} == {*texts}
    assert run_cli("largest", "--retry", "all").stdout == "retried: 2\n"

    assert all(queue.done(queue.take()) for _ in texts)
    assert store.keys("largest/#[rt]*") == []


def test_one_or_all_failed_items_are_retried_or_deleted(store, run_cli):
    queue, numbers = queue_with_failed_items(store, "mended", *map(str, range(40)))
    assert "the newest 20 of 40:" in run_cli("mended").stdout

    assert run_cli("mended", "--retry", str(numbers[3])).stdout == "retried: 1\n"
    item = queue.take()
    assert (item.number, item.text, item.attempt, queue.done(item)) == (numbers[3], "3", 1, True)
    assert run_cli("mended", "--delete", str(numbers[4]), "--json").stdout == '{"deleted": 1}\n'
    again = run_cli("mended", "--retry", str(numbers[4]))
    assert (again.exit_code, f"no failed item {numbers[4]}" in again.stderr) == (3, True)
    assert run_cli("mended", "--retry", "all").stdout == "retried: 38\n"

    assert (len(queue), store.keys("mended/#spent")) == (38, [])
    assert run_cli("mended", "--delete", "all").exit_code == 3


def test_two_operators_retry_an_item_once(store, monkeypatch):
    queue, numbers = queue_with_failed_items(store, "raced", "a", "b")
    inspector = QueueInspector(store, "raced")
    read_failures = inspector._read_failures  # noqa: SLF001

    def read_before_the_other_operator(chunk):
        failures = read_failures(chunk)
        QueueInspector(store, "raced").retry(numbers[:1])
        return failures

    monkeypatch.setattr(inspector, "_read_failures", read_before_the_other_operator)

    assert (inspector.retry(numbers), len(queue)) == (1, 2)


@pytest.mark.parametrize(
    "arguments, message",
    [
        (["--delete", "all"], "Name the queue"),
        (["q", "--retry", "x"], "give the number of a failed item"),
        (["q", "--retry", "1", "--delete", "1"], "only one of"),
    ],
)
def test_a_wrong_command_line_is_refused(run_cli, arguments, message):
    result = run_cli(*arguments)

    assert (result.exit_code, message in result.stderr) == (2, True)
