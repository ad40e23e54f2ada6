"""``multipaxos queues``: show the queues of jobs, and retry or delete their failed items."""

from collections.abc import Iterator, Sequence
from dataclasses import asdict

import click

from multipaxos.cli.cluster_access.printing import exit_as_not_done, print_result
from multipaxos.cli.cluster_access.requests import connect_for_request
from multipaxos.cli.cluster_access.targets import ClientCommand, TargetServers, client_options
from multipaxos.cli.framework.entry_point import EXIT_FAILED
from multipaxos.cli.framework.output import format_local_time, table_lines
from multipaxos.client.transport.backend import run_blocking
from multipaxos.recipes.execution.thread_runner import ThreadRunner
from multipaxos.recipes.queueing.inspection import QueueInspector, QueueStatus, find_queues
from multipaxos.trace import printable

QUEUE_COLUMNS = ("key", "waiting", "delayed", "running", "failed", "oldest")
ITEM_COLUMNS = ("number", "failed", "attempts", "item", "error")
RUNNING_COLUMNS = ("number", "since", "worker", "task")
RUNNING_ITEMS_MAX = 20
TEXT_CHARACTERS_MAX = 60
ALL = "all"


def _check_number(
    _context: click.Context, _option: click.Parameter, text: str | None
) -> str | None:
    if text not in (None, ALL) and not (text and text.isascii() and text.isdigit()):
        raise click.BadParameter(f"give the number of a failed item, or {ALL!r}")
    return text


@click.command(cls=ClientCommand)
@click.argument("prefix", default="")
@click.option(
    "--check",
    is_flag=True,
    help="Exit with code 1 if an item has failed, or a due item has waited for ten minutes.",
)
@click.option(
    "--failed",
    "failed_items_max",
    type=click.IntRange(0, 10**9),
    default=20,
    metavar="COUNT",
    help="List this many of each queue's newest failed items. Default: 20.",
)
@click.option(
    "--retry",
    metavar="NUMBER|all",
    callback=_check_number,
    help="Put a failed item, or all, back into the queue whose whole key is PREFIX.",
)
@click.option(
    "--delete",
    metavar="NUMBER|all",
    callback=_check_number,
    help="Delete a failed item, or all, of the queue whose whole key is PREFIX.",
)
@client_options
def queues(
    targets: TargetServers,
    prefix: str,
    check: bool,
    failed_items_max: int,
    retry: str | None,
    delete: str | None,
) -> None:
    """
    Show the queues whose keys start with PREFIX, and their running and failed items.

    An empty queue is not stored, and so not shown. "oldest" is how long the oldest waiting item has
    been due. With --json, the items are shown whole, with their tracebacks.

    \b
    multipaxos queues
    multipaxos queues mails --retry all
    """  # noqa: D301 - click does not rewrap a paragraph that follows a backspace
    if sum(map(bool, (check, retry, delete))) > 1:
        raise click.UsageError("Give only one of --check, --retry and --delete.")
    if selection := retry or delete:
        _retry_or_delete(targets, prefix, selection, is_retry=bool(retry))
        return
    with connect_for_request(targets, prefix, key=prefix, is_read=True) as store:
        now = run_blocking(ThreadRunner(store).servers_time())
        inspectors = [QueueInspector(store, key) for key in find_queues(store, prefix)]
        statuses = [
            each.read_status(now=now, failed_items_max=failed_items_max) for each in inspectors
        ]
    lines = "\n".join(_format_queues(statuses, prefix))
    print_result(targets, lines, done="The queues were read", queues=[*map(asdict, statuses)])
    if check and (problems := "; ".join(_problems(statuses))):
        if not targets.as_json:
            click.echo(printable(f"The check has failed: {problems}."), err=True)
        raise click.exceptions.Exit(EXIT_FAILED)


def _retry_or_delete(targets: TargetServers, key: str, selection: str, *, is_retry: bool) -> None:
    if not key:
        raise click.UsageError("Name the queue, as in 'multipaxos queues mails --retry all'.")
    with connect_for_request(targets, key, key=key) as store:
        inspector = QueueInspector(store, key)
        numbers = inspector.failed_numbers() if selection == ALL else [int(selection)]
        count = inspector.retry(numbers) if is_retry else inspector.delete(numbers)
    action = "retried" if is_retry else "deleted"
    if count or targets.as_json:
        print_result(targets, f"{action}: {count}", done=f"Items were {action}", **{action: count})
    if not count:
        item = "item" if selection == ALL else f"item {selection}"
        exit_as_not_done(targets, printable(f"the queue {key!r} has no failed {item}"))


def _problems(statuses: Sequence[QueueStatus]) -> Iterator[str]:
    for queue in statuses:
        if queue.failed:
            yield f"{queue.key!r} has failed items"
        if queue.is_stuck:
            yield f"an item of {queue.key!r} has waited for {queue.oldest_as_text}"


def _format_queues(statuses: Sequence[QueueStatus], prefix: str) -> Iterator[str]:
    if not statuses:
        yield "no queue with this prefix has items" if prefix else "no queue has items"
        return
    rows = [
        (
            queue.key,
            queue.waiting,
            queue.delayed,
            queue.running,
            queue.failed,
            queue.oldest_as_text,
        )
        for queue in statuses
    ]
    yield from table_lines([QUEUE_COLUMNS, *rows])
    for queue in statuses:
        if queue.running_items:
            yield from _format_running_items(queue)
        if queue.failed_items:
            yield from _format_failed_items(queue)


def _format_running_items(queue: QueueStatus) -> Iterator[str]:
    items = queue.running_items[:RUNNING_ITEMS_MAX]
    extent = f", the oldest {len(items)} of {queue.running}" if len(items) < queue.running else ""
    yield ""
    yield printable(f"running items of {queue.key!r}{extent}:")
    rows = [
        (item.number, format_local_time(item.since), item.worker, item.task or "-")
        for item in items
    ]
    yield from table_lines([RUNNING_COLUMNS, *rows])


def _format_failed_items(queue: QueueStatus) -> Iterator[str]:
    shown_count = len(queue.failed_items)
    extent = f", the newest {shown_count} of {queue.failed}" if shown_count < queue.failed else ""
    yield ""
    yield printable(f"failed items of {queue.key!r}{extent}:")
    rows = [
        (
            item.number,
            format_local_time(item.failed_at),
            item.attempts,
            _shorten(item.call),
            item.error,
        )
        for item in queue.failed_items
    ]
    yield from table_lines([ITEM_COLUMNS, *rows])


def _shorten(text: str) -> str:
    return text if len(text) <= TEXT_CHARACTERS_MAX else text[:TEXT_CHARACTERS_MAX] + "..."
