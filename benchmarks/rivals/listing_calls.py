"""The data and the calls of ``listings.py``, for a worker of ``lone_calls.py``."""

from collections.abc import Callable, Iterator
from itertools import count
from typing import Any
from zlib import crc32

from multipaxos import ReplicatedDict, Store
from multipaxos.recipes import Barrier, Configuration, Election, Party

LARGE = "large/"
TEN = {str(number): number for number in range(10)}
KEYS_PER_CUSTOMER = 100
CUSTOMER = "customer 000000/"
PAGE_ITEMS = 20
VALUE = '"' + "x" * 98 + '"'

COUNT = "`len` of the large dict"
PAGE = "a page of 20 from it"
CUSTOMER_COUNT = "a count of 100"


def items(numbers: range, batch_size: int) -> Iterator[dict[str, str]]:
    """Yield these records of the large dict in batches. Their keys are in no particular order."""
    for start in range(0, len(numbers), batch_size):
        yield {_key(number): VALUE for number in numbers[start : start + batch_size]}


def _key(number: int) -> str:
    customer, record = divmod(number, KEYS_PER_CUSTOMER)
    checksum = crc32(b"%d" % number)
    return f"{LARGE}customer {customer and checksum % 999_999 + 1:06}/{checksum:08x}{record:02}"


def our_calls(store: Store) -> dict[str, Callable[[], Any]]:
    """Return the calls on ten keys, and those on the large dict."""
    small = ReplicatedDict(store, "small/", type=int)
    scratch = ReplicatedDict(store, "scratch/", type=int)
    large = ReplicatedDict(store, LARGE, type=str)
    customer = ReplicatedDict(store, LARGE + CUSTOMER, type=str, allow_overlap=True)
    small.update(TEN)
    barriers = (Barrier(store, key=f"barrier-{number}", parties=1) for number in count())

    def load_configuration() -> None:
        with Configuration(store, prefix="small/", type=int) as view:
            len(view)

    return {
        "`len`": lambda: len(small),
        "iteration": lambda: [*iter(small)],
        "`copy`": small.copy,
        "`len` and `copy` in an atomic function": store.atomic(lambda: (small.copy(), len(small))),
        "`update`, which lists nothing": lambda: scratch.update(TEN),
        "`update` and `popitem`": lambda: (scratch.update(TEN), scratch.popitem()),
        "`update` and `clear`": lambda: (scratch.update(TEN), scratch.clear()),
        "`scan`": lambda: [*store.scan("small/*")],
        "`Election.candidates`": Election(store, key="election").candidates,
        "`Party.members`": Party(store, key="party").members,
        "`Barrier.wait`": lambda: next(barriers).wait(),
        "loading a `Configuration`": load_configuration,
        COUNT: lambda: len(large),
        PAGE: lambda: _check(len(large.page(CUSTOMER, limit=PAGE_ITEMS, reverse=True)), PAGE_ITEMS),
        CUSTOMER_COUNT: lambda: _check(len(customer), KEYS_PER_CUSTOMER),
    }


def etcd_calls(client: Any) -> dict[str, Callable[[], Any]]:
    """Return the range reads of aetcd's *client*, whose own methods take no limit."""
    from aetcd.rpc import RangeRequest  # noqa: PLC0415 - only etcd's worker has it

    def read(prefix: str, **options: object) -> Any:
        start = prefix.encode()
        return client.kvstub.Range(RangeRequest(key=start, range_end=start + b"\xff", **options))

    async def page() -> None:
        reply = await read(LARGE + CUSTOMER, limit=PAGE_ITEMS, sort_order=RangeRequest.DESCEND)
        _check(len(reply.kvs), PAGE_ITEMS)

    async def count_customer() -> None:
        _check((await read(LARGE + CUSTOMER, count_only=True)).count, KEYS_PER_CUSTOMER)

    return {COUNT: lambda: read(LARGE, count_only=True), PAGE: page, CUSTOMER_COUNT: count_customer}


def _check(actual: int, expected: int) -> None:
    if actual != expected:
        raise SystemExit(f"A listing has {actual} items instead of {expected}.")
