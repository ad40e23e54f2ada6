"""Views that the container tests add to the project of docs/django.md."""

import secrets

from django.contrib.auth import login, user_logged_in
from django.contrib.auth.models import User
from django.core.cache import cache
from django.http import HttpRequest, HttpResponse
from django.urls import path
from django.views.decorators.cache import cache_page

# The SQL database is a file in the image, which is read-only.
user_logged_in.disconnect(dispatch_uid="update_last_login")


def page(request: HttpRequest) -> HttpResponse:
    """Return a random string of the requested size."""
    return HttpResponse(secrets.token_hex(int(request.GET["bytes"]) // 2))


def fragments(_request: HttpRequest) -> HttpResponse:
    """Call the cache twenty times, and return how many of the ten calls of ``get`` have hit."""
    hits = 0
    for number in range(5):
        cache.set(f"header-{number}", "text")
        cache.get_or_set(f"footer-{number}", "text")
        hits += cache.get(f"header-{number}") == "text"
        hits += cache.get(f"footer-{number}") == "text"
    return HttpResponse(str(hits))


def log_in(request: HttpRequest) -> HttpResponse:
    """Log in the only user."""
    login(request, User.objects.get())
    return HttpResponse()


def user_name(request: HttpRequest) -> HttpResponse:
    """Return the name of the logged-in user."""
    return HttpResponse(request.user.get_username())


urlpatterns = [
    path("page", cache_page(3600)(page)),
    path("fragments", fragments),
    path("login", log_in),
    path("user", user_name),
]
