"""A Django project with four pages, and a task that records its beginning and its end."""

import os
import time
from pathlib import Path
from typing import Any

from celery import Celery
from django.core.cache import cache
from django.http import HttpResponse
from django.urls import path

app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")


def _work(name: str, seconds: float) -> None:
    for step, pause in (("began", seconds), ("ended", 0)):
        with Path(f"{step}.txt").open("a") as file:
            file.write(f"{name} {time.monotonic()} {os.environ['REPLICA']}\n")
        time.sleep(pause)


work = app.task(name="work")(_work)


def use_nothing(_request: Any) -> Any:
    """Answer without the cluster."""
    return HttpResponse()


def use_cache(_request: Any) -> Any:
    """Read the cache, and sometimes write it."""
    return HttpResponse(cache.get_or_set("time", time.ctime, timeout=1))


def use_session(request: Any) -> Any:
    """Count this visitor's requests."""
    request.session["visits"] = request.session.get("visits", 0) + 1
    return HttpResponse(str(request.session["visits"]))


def send_task(request: Any) -> Any:
    """Send the task that the query describes."""
    arguments = request.GET["name"], float(request.GET["seconds"])
    work.apply_async(arguments, countdown=float(request.GET["countdown"]) or None)
    return HttpResponse()


urlpatterns = [
    path("nothing", use_nothing),
    path("cache", use_cache),
    path("session", use_session),
    path("task", send_task),
]
