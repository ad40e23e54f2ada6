"""
A Django site, with its cache, sessions and Channels in database 0, and Celery in 1 and 2.

It tests multipaxos as a replacement for Redis. Each job is a page visit, which increments counters
in the session and the cache, and sends a task that notifies the WebSockets of all web servers.
``notes`` records each job in a file.
"""

import json
import os
import secrets
import time
from contextlib import suppress
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

import notes
from asgiref.sync import async_to_sync
from celery import Celery
from channels.generic.websocket import AsyncJsonWebsocketConsumer
from channels.layers import get_channel_layer
from channels.routing import ProtocolTypeRouter
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.cache import cache
from django.http import HttpRequest, JsonResponse
from django.urls import path
from websockets import InvalidHandshake
from websockets.sync.client import ClientConnection, connect

settings.configure(
    SECRET_KEY=secrets.token_hex(),
    ALLOWED_HOSTS=["127.0.0.1"],
    ROOT_URLCONF=__name__,
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    CACHES={
        "default": {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": f"{notes.URL}/0",
        }
    },
    CHANNEL_LAYERS={
        "default": {
            "BACKEND": "channels_redis.core.RedisChannelLayer",
            "CONFIG": {"hosts": [f"{notes.URL}/0"]},
        }
    },
)
app = Celery(broker=f"{notes.URL}/1", backend=f"{notes.URL}/2")


class Listener(AsyncJsonWebsocketConsumer):
    """A WebSocket that is notified of each visit."""

    groups = ("all",)

    async def visited(self, event: dict[str, object]) -> None:
        """Pass on the visit's number."""
        await self.send_json(event["number"])


@app.task
def announce(number: int) -> int:
    """Notify all WebSockets of a visit."""
    async_to_sync(get_channel_layer().group_send)("all", {"type": "visited", "number": number})
    return notes.run(number)


def visit(request: HttpRequest, number: int) -> JsonResponse:
    """Return the numbers of visits in the session and in the cache, and the id of a new task."""
    request.session["visits"] = request.session.get("visits", 0) + 1
    cache.add("visits", 0, timeout=None)
    counts = [request.session["visits"], cache.incr("visits")]
    return JsonResponse({"counts": counts, "task": announce.delay(number).id})


urlpatterns = [path("<int:number>", visit)]
application = ProtocolTypeRouter({"http": get_asgi_application(), "websocket": Listener.as_asgi()})


def send() -> None:
    """Visit the web servers in turn. Then clear the cache, which must keep tasks and results."""
    ports = os.environ["PORTS"].split()
    listeners = [*map(_listen, ports)]
    tasks = []
    browser = build_opener(HTTPCookieProcessor(), ProxyHandler({}))
    earlier = cache.get("visits", 0) if notes.FIRST else 0  # Visits by an earlier sender.
    for visits, number in enumerate(notes.numbers(), start=1):
        page = json.load(browser.open(f"http://127.0.0.1:{ports[number % len(ports)]}/{number}"))
        assert page["counts"] == [visits, earlier + visits], (number, page)
        tasks.append(app.AsyncResult(page["task"]))
    for listener in listeners:
        notes.check(sorted(int(listener.recv()) for _ in tasks))
        listener.close()

    tasks.append(announce.apply_async([notes.FIRST + len(tasks)], queue="later"))
    cache.clear()
    assert cache.get("visits") is None
    app.control.add_consumer("later")
    notes.check([task.get() for task in tasks])


def _listen(port: str) -> ClientConnection:
    while True:
        with suppress(OSError, InvalidHandshake):  # The instance is starting.
            return connect(f"ws://127.0.0.1:{port}", proxy=None, max_queue=None)
        time.sleep(0.1)
