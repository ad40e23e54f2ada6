"""Views that the container tests add to the project of docs/django.md: large pages, and a login."""

import secrets

from django.contrib.auth import login, user_logged_in
from django.contrib.auth.models import User
from django.http import HttpRequest, HttpResponse
from django.urls import path
from django.views.decorators.cache import cache_page

# The SQL database is a file in the image, which is read-only.
user_logged_in.disconnect(dispatch_uid="update_last_login")


def page(request: HttpRequest) -> HttpResponse:
    """Return a random string of the requested size."""
    return HttpResponse(secrets.token_hex(int(request.GET["bytes"]) // 2))


def log_in(request: HttpRequest) -> HttpResponse:
    """Log in the only user."""
    login(request, User.objects.get())
    return HttpResponse()


def user_name(request: HttpRequest) -> HttpResponse:
    """Return the name of the logged-in user."""
    return HttpResponse(request.user.get_username())


urlpatterns = [
    path("page", cache_page(3600)(page)),
    path("login", log_in),
    path("user", user_name),
]
