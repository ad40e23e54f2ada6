"""The channel layer's batches, limits and keys."""

import textwrap

import pytest

pytestmark = pytest.mark.live

PREAMBLE = """
from channels.exceptions import ChannelFull
from channels_redis.core import RedisChannelLayer
from multipaxos.django.channels import ChannelLayer
from multipaxos.django.stores import broker_url

def say(number):
    return dict(type="say", number=number)

async def hear(layer, channel, count):
    return [(await layer.receive(channel))["number"] for _ in range(count)]

async def member(layer, group="room"):
    channel = await layer.new_channel()
    await layer.group_add(group, channel)
    return channel

async def main():
"""


def run(project, body):
    return project.run_script(f"{PREAMBLE}{textwrap.indent(body, '    ')}\nasyncio.run(main())")


@pytest.mark.release
def test_the_backlog_of_a_failover_arrives_whole_and_in_order_with_few_writes(project):
    printed = run(project, """
sender, receiver = ChannelLayer(), ChannelLayer()
a, b = await member(receiver), await member(receiver)
for number in range(400):
    await sender.group_send("room", say(number))
link = lambda: open_database(13, 100).execute("SET", "probe", "").link
before = link()
assert await hear(receiver, a, 400) == await hear(receiver, b, 400) == [*range(400)]
assert link() - before < 100
""")  # fmt: skip

    assert "drops" not in printed


def test_a_cancelled_consumer_loses_no_message_of_another(project):
    run(project, """
layer = ChannelLayer()
stays = await member(layer)
for number in range(30):
    leaves = asyncio.create_task(layer.receive(await layer.new_channel()))
    await asyncio.sleep(0.001)
    hears = asyncio.create_task(layer.receive(stays))
    await layer.group_send("room", say(number))
    await asyncio.sleep(number / 10_000)
    leaves.cancel()
    assert await hears == say(number)
""")  # fmt: skip


FULL_KEY = "for number in range(4): await layer.group_send('room', say(number))"
FULL_QUEUE = """
other = await layer.new_channel()
for number in range(4):
    await layer.send(channel, say(number))
    await layer.send(other, say(number))
    await layer.receive(other)
"""
LATE = """
await layer.send(channel, say(1))
now = time.time()
time.time = lambda: now + 61
await layer.send(channel, say(2))
"""


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(
    "steps, warning",
    [
        (FULL_KEY, "a channel was full"),
        (FULL_QUEUE, "a channel was full"),
        (LATE, "nobody"),
    ],
    ids=["in the cluster", "in the process", "expired"],
)
def test_a_dropped_message_is_logged(project, steps, warning):
    printed = run(
        project, f"layer = ChannelLayer(capacity=3)\nchannel = await member(layer)\n{steps}"
    )

    assert f"the channel layer drops messages (1 since its last warning): {warning}" in printed


def test_an_old_release_of_channels_is_refused(project):
    run(project, """
from channels.layers import BaseChannelLayer
from django.core.exceptions import ImproperlyConfigured
del BaseChannelLayer.require_valid_channel_name  # As in Channels 4.2.0.
with raises(ImproperlyConfigured, "pip install --upgrade channels"):
    ChannelLayer()
""")  # fmt: skip


@pytest.mark.release
def test_channels_redis_and_our_layer_hear_each_other_with_their_config(project):
    # The layer of 0.14.0 was channels-redis's own.
    run(project, """
config = dict(prefix="site", symmetric_encryption_keys=["key"], channel_capacity={"jobs": 2})
old = RedisChannelLayer(hosts=[dict(address=broker_url(), socket_timeout=None)], **config)
new = ChannelLayer(**config)
for sender, receiver in [(old, new), (new, old)]:
    channel = await receiver.new_channel()
    await sender.group_add("room", channel)
    await sender.group_send("room", say(1))
    await sender.send(channel, say(2))
    assert await hear(receiver, channel, 2) == [1, 2]
    await receiver.group_discard("room", channel)

    await sender.send("jobs", say(3))
    await sender.send("jobs", say(4))
    with raises(ChannelFull, ""):
        await sender.send("jobs", say(5))
    assert await hear(receiver, "jobs", 2) == [3, 4]
    await receiver.wait_received()
""")  # fmt: skip


def test_more_calls_than_connections_wait_for_a_pause(project):
    run(project, """
layer = ChannelLayer()
await member(layer)
signal_server(signal.SIGSTOP)
calls = asyncio.gather(*(member(layer) for _ in range(150)))
await asyncio.sleep(0.5)
signal_server(signal.SIGCONT)
await calls
assert open_database(13, 100).call("ZCARD", "asgi:group:room") == 151
""")  # fmt: skip


def test_each_of_many_sends_at_once_arrives_or_raises(project):
    run(project, """
layer = ChannelLayer(capacity=5)
sends = [layer.send("jobs", say(number)) for number in range(20)]
errors = await asyncio.gather(*sends, return_exceptions=True)
sent = [number for number, error in enumerate(errors) if error is None]
assert open_database(13, 100).call("ZCARD", "asgijobs") == len(sent) >= 5
""")  # fmt: skip


def test_a_loop_whose_consumers_have_left_takes_no_message_of_the_next_loop(project):
    run(project, """
layer = ChannelLayer()
layer.brpop_timeout = 1000

async def come_and_go():
    consumers = [asyncio.create_task(layer.receive(await layer.new_channel())) for _ in "ab"]
    await asyncio.sleep(0.5)
    for consumer in consumers:
        consumer.cancel()
    await asyncio.wait(consumers)

idle_loop = asyncio.new_event_loop()
await asyncio.to_thread(idle_loop.run_until_complete, come_and_go())
assert not asyncio.all_tasks(idle_loop)
channel = await member(layer)
await layer.send(channel, say(1))
assert await hear(layer, channel, 1) == [1]
""")  # fmt: skip


@pytest.mark.release
def test_a_worker_outlives_a_broken_connection(project):
    run(project, """
import redis
layer = ChannelLayer()
worker = asyncio.create_task(layer.receive("jobs"))
client = redis.from_url(broker_url(), socket_timeout=None)
while not (blocked := [each for each in client.client_list() if each["cmd"] == "bzpopmin"]):
    await asyncio.sleep(0.05)
client.client_kill_filter(_id=blocked[0]["id"])
await ChannelLayer().send("jobs", say(1))
assert await worker == say(1)
""")  # fmt: skip
