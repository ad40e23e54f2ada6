"""``put`` and ``aset`` of an asyncio store, called by a thread that cannot await them."""

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest
from harness.live.cluster import WAIT_SECONDS_MAX
from tests.live.embedding.test_embedding import make_config
from tests.live.recipes.test_recipes import LONG_LEASE_SECONDS, cluster

from multipaxos import (
    ClosedError,
    CommandError,
    NotRunningError,
    ReplicatedDict,
    ReplicatedValue,
    connect_async,
)
from multipaxos.instruments.cli.server_harness import write_config
from multipaxos.recipes import AsyncQueue

__all__ = ["cluster"]

pytestmark = pytest.mark.live

numbers = count()


@pytest.fixture(params=["client", "embedded"])
def open_store(request, cluster, tmp_path):
    if request.param == "client":
        return lambda: connect_async(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX)
    options = {"directory": tmp_path, "timeout_seconds": WAIT_SECONDS_MAX}
    return lambda: ReplicatedValue("A", make_config("A"), **options)


def new_queue(store):
    return AsyncQueue(store, key=f"mails {next(numbers)}", lease_seconds=LONG_LEASE_SECONDS)


def test_threads_write_at_once(open_store):
    async def main():
        async with open_store() as store:
            mails = new_queue(store)
            seen = ReplicatedDict(store, "seen/", type=int)

            def view(number):
                mails.put("welcome")
                seen.aset(str(number), number, expires_seconds=3600)

            await asyncio.gather(*(asyncio.to_thread(view, number) for number in range(20)))

            assert (await mails.length(), await seen.aget("19")) == (20, 19)
            assert await store.seconds_left("seen/19") <= 3600

    asyncio.run(main())


def test_a_plain_job_puts_the_next_job(open_store):
    async def main():
        async with open_store() as store:
            invoices, mails = new_queue(store), new_queue(store)
            await invoices.put("17")

            invoices.start(lambda item: mails.put(f"invoice {item.text}"))
            mail = await mails.take()
            await invoices.stop()

            assert (mail.text, await invoices.length(), await mails.length()) == (
                "invoice 17",
                0,
                1,
            )

    asyncio.run(main())


def test_the_result_can_still_be_given_to_a_loop(open_store):
    async def main():
        async with open_store() as store:
            mails = new_queue(store)
            loop = asyncio.get_running_loop()

            def put_twice():
                first = asyncio.run_coroutine_threadsafe(mails.put("a"), loop).result()
                return [first, asyncio.run(mails.put("b"))]

            put_numbers = await asyncio.to_thread(put_twice)

            items = [await mails.take(), await mails.take()]
            assert [item.number for item in items] == put_numbers
            assert await mails.length() == 2

    asyncio.run(main())


def test_errors_are_raised_in_the_thread(open_store):
    async def main():
        async with open_store() as store:
            mails = new_queue(store)
            await store.set(mails.layout.waiting, "no list")
            with pytest.raises(CommandError, match="WRONGTYPE"):
                await asyncio.to_thread(mails.put, "a")
        with pytest.raises((ClosedError, NotRunningError)):
            await asyncio.to_thread(new_queue(store).put, "a")

    asyncio.run(main())


def test_a_client_writes_while_its_loop_waits_for_the_thread_and_after_its_end(cluster):
    async def connect_and_put():
        store = await connect_async(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX)
        mails = new_queue(store)
        with ThreadPoolExecutor() as threads:
            threads.submit(mails.put, "a").result()
        return mails

    async def count_and_close():
        async with mails.store:
            return await mails.length()

    with asyncio.Runner() as runner:
        mails = runner.run(connect_and_put())
        mails.put("b")

        assert runner.run(count_and_close()) == 2


TWISTED_PROGRAM = """
import sys
from twisted.internet.defer import Deferred
from twisted.internet.task import react
from twisted.internet.threads import deferToThread
from multipaxos import ReplicatedValue
from multipaxos.recipes import AsyncQueue

async def main():
    store = ReplicatedValue("A", sys.argv[1], directory=sys.argv[2], timeout_seconds=60)
    async with store:
        mails = AsyncQueue(store, key="mails")
        await mails.put("from the reactor")
        await deferToThread(lambda: mails.put("from a thread") and None)
        print(await mails.length())

react(lambda reactor: Deferred.fromCoroutine(main()))
"""


def test_under_twisted_the_reactor_awaits_and_a_thread_writes_at_once(tmp_path):
    write_config(tmp_path / "cluster.toml", make_config("A"))
    command = [sys.executable, "-c", TWISTED_PROGRAM, tmp_path / "cluster.toml", tmp_path / "state"]

    output = subprocess.check_output(command, stderr=subprocess.STDOUT, timeout=300)

    assert output == b"2\n"
