"""Celery's broker and results, and the channel layer."""

import pytest
from tests.docs.documents import blocks_in
from tests.live.join_harness import SECRET
from tests.live.joining.test_join_guide import DJANGO_GUIDE

pytestmark = pytest.mark.live

SETTINGS, URL_SETTINGS = (
    block.text for block in blocks_in(DJANGO_GUIDE) if block.kind == "python settings"
)
CHORD_TASKS = """
import time

@app.task
def square(number):
    print(f"squaring {number}")
    while number == 2 and not os.path.exists("killed"):
        time.sleep(0.05)
    return number**2

@app.task
def total(numbers):
    return sum(numbers)
"""
CHAT = """
from channels.layers import get_channel_layer

async def chat():
    layer = get_channel_layer()
    me = await layer.new_channel()
    await layer.group_add("room", me)
    print("joined")
    heard = []
    for step in ("ready", "killed"):
        while not os.path.exists(step):
            await asyncio.sleep(0.05)
        for number in range(20):
            cache.set(f"{me}/{step}/{number}", "x" * 20_000)
            await layer.group_send("room", dict(type="say", text=f"{me} {step} {number}"))
        heard += [(await layer.receive(me))["text"] for _ in range(40)]
        print("heard", len(set(heard)))

asyncio.run(chat())
"""
CHORD = """
from celery import chord
from hall.tasks import square, total
result = chord(square.s(number) for number in range(4))(total.s())
print("total:", result.get(timeout=100))
"""
PRIVATE_TESTS = """
import os
from asgiref.sync import async_to_sync
from channels.layers import get_channel_layer
from hall.tasks import app

class First(TestCase):
    def test_first(self):
        # Channels would wait only for a second.
        self.assertIn("proxy.lock", os.listdir(os.path.dirname(os.environ["MULTIPAXOS_CONFIG"])))
        self.assertEqual(app.AsyncResult("id").state, "PENDING")
        app.backend.mark_as_done("id", 7)
        layer = get_channel_layer()
        async_to_sync(layer.send)("room", dict(type=self.id()))
        async_to_sync(layer.send)("room", dict(type="left over"))
        self.assertEqual(async_to_sync(layer.receive)("room"), dict(type=self.id()))

    test_second = test_first

class Second(First):
    pass
"""


@pytest.mark.release
def test_a_chat_and_a_chord_go_on_through_a_killed_master_and_a_full_cache(project):
    project.configure(f"{SETTINGS}\nMULTIPAXOS_CACHE_MIB = 0.1")
    project.append("hall/tasks.py", CHORD_TASKS)
    machine = project.machine
    entries = [f"127.0.0.1:{machine.free_port()}" for _ in range(3)]
    a, b, c = (
        {"peers": " ".join(entries), "secret": SECRET, "me": entry, "state_dir": directory}
        for entry, directory in zip(entries, "abc", strict=True)
    )
    worker = project.start("celery --app hall.tasks worker --concurrency 2", **c)
    chats = [project.start_script(CHAT, **replica) for replica in (a, b)]
    for chat in chats:
        chat.wait_for("joined")
    (machine.folder / "ready").touch()
    chord = project.start_script(CHORD, **a)
    worker.wait_for("squaring 2")
    for chat in chats:
        chat.wait_for("heard 40")

    master = (
        project.start_script(
            "wait_until(lambda: store.status()['master'])\nprint(store.status()['master'])", **a
        )
        .finish()
        .split()[-1]
    )
    (state_file,) = machine.folder.glob(f"[abc]/{master}.lock")
    machine.kill_server(state_file.parent.name)
    (machine.folder / "killed").touch()

    assert "total: 14" in chord.finish()
    assert "hostname" not in worker.printed
    assert all("heard 80" in chat.finish() for chat in chats)


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("option", ["", "--parallel 2"])
def test_tests_of_channels_and_results_stay_private(project, option):
    project.configure(SETTINGS)
    project.append("test_hall.py", PRIVATE_TESTS)

    printed = project.start(f"python manage.py test {option}", peers=project.peers).finish()

    assert "Ran 6 tests" in printed
    assert not (project.machine.folder / ".multipaxos").exists()


@pytest.mark.release
def test_nothing_joins_before_it_sends(project):
    project.configure(f"{SETTINGS}\nCELERY_TASK_ALWAYS_EAGER = True")
    project.append("hall/tasks.py", CHORD_TASKS)

    project.start("python manage.py check --fail-level WARNING").finish()
    project.start("celery --app hall.tasks report").finish()
    project.start_script(
        """
from celery import chord
from channels.layers import get_channel_layer
from hall.tasks import square, total
get_channel_layer()
assert square.delay(3).get() == square.apply([3]).get() == square(3) == 9
assert chord([square.s(1), square.s(3)])(total.s()).get() == 10
""",
        peers="",
    ).finish()

    assert "set MULTIPAXOS_PEERS" in project.run_failing("celery --app hall.tasks worker")


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize(
    "leftover", ["", "CELERY_BROKER_USE_SSL = {'ssl_cert_reqs': 'none'}; CELERY_BROKER_USER = 'a'"]
)
def test_broadcasts_use_the_channels_of_0_14_whatever_an_earlier_redis_needed(project, leftover):
    project.configure(leftover)

    project.run_script("""
import redis
from hall.tasks import app
from multipaxos.django.stores import broker_url
subscriber = redis.from_url(broker_url(), socket_timeout=None).pubsub()
subscriber.psubscribe("*pidbox*")
subscriber.get_message(timeout=None)
app.control.revoke("id")
assert subscriber.get_message(timeout=None)["channel"] == b"/13.celery.pidbox"
""")
