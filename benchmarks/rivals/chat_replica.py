"""
A replica for ``group_rates.py``: ``chat_replica.py send|receive RATE SECONDS``.

It prints a line when it is ready, and begins at the first line of its input. The variable
BENCHMARK_REDIS_URL makes it use channels-redis instead of our layer.
"""
# ruff: noqa: T201 - it talks through its output

import asyncio
import os
import sys
from contextlib import suppress
from typing import Any

import django
from channels.layers import get_channel_layer
from django.conf import settings

from multipaxos.django import store

REDIS_URL_VARIABLE = "BENCHMARK_REDIS_URL"
SENDERS = 50
"""How many calls of ``group_send`` may be in progress."""
LATE_SECONDS_MAX = 3.0
START_SECONDS_MAX = 120


async def send(layer: Any, rate: int, seconds: int) -> None:
    """Send *rate* messages a second to the group."""
    loop = asyncio.get_running_loop()
    numbers = iter(range(rate * seconds))
    await layer.group_send("nobody", {"type": "tick"})
    await _await_start()
    began_at = loop.time()

    async def send_some() -> None:
        for number in numbers:
            await asyncio.sleep(began_at + number / rate - loop.time())
            await layer.group_send("room", {"type": "tick", "number": number})

    await asyncio.gather(*(send_some() for _ in range(SENDERS)))


async def receive(layer: Any, rate: int, seconds: int) -> None:
    """Print how many different messages have arrived in time."""
    channel = await layer.new_channel()
    await layer.group_add("room", channel)
    await _await_start()
    numbers: set[int] = set()
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds + LATE_SECONDS_MAX):
            while len(numbers) < rate * seconds:
                numbers.add((await layer.receive(channel))["number"])
    print(len(numbers), flush=True)


async def _await_start() -> None:
    print("ready", flush=True)
    await asyncio.to_thread(input)


def main(role: str, rate: str, seconds: str) -> None:
    """Play the *role*, and then stay a voter until the input ends."""
    layer: dict[str, Any] = {"BACKEND": "multipaxos.django.channels.ChannelLayer"}
    if url := os.environ.get(REDIS_URL_VARIABLE):
        config = {"hosts": [{"address": url, "socket_timeout": None}], "capacity": 1000}
        layer = {"BACKEND": "channels_redis.core.RedisChannelLayer", "CONFIG": config}
    settings.configure(INSTALLED_APPS=["multipaxos.django"], CHANNEL_LAYERS={"default": layer})
    django.setup()
    if not url:
        store.set("is up", "yes", timeout_seconds=START_SECONDS_MAX)
    play = {"send": send, "receive": receive}[role]
    asyncio.run(play(get_channel_layer(), int(rate), int(seconds)))
    sys.stdin.read()


if __name__ == "__main__":
    main(*sys.argv[1:])
