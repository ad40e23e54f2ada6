"""The page's view, and its entry in the admin's index."""

from typing import Any

from django.apps.registry import Apps
from django.contrib import admin, messages
from django.core.exceptions import BadRequest, PermissionDenied
from django.db import models
from django.http import HttpRequest, HttpResponse, HttpResponseNotAllowed, HttpResponseRedirect
from django.template.response import TemplateResponse
from django.urls import path
from typing_extensions import override

from multipaxos.client import ClientError


class Cluster(models.Model):
    """Gives the page its entry in the admin's index, which lists only models."""

    class Meta:
        """With a registry of its own, the model gets no table, migration or permission."""

        apps = Apps()
        app_label = "multipaxos"
        managed = False
        verbose_name_plural = "cluster"

    @override
    def __str__(self) -> str:
        return "cluster"


@admin.register(Cluster)
class ClusterAdmin(admin.ModelAdmin):
    """Shows the page to superusers, and has no other view."""

    def get_urls(self) -> list[Any]:
        # This requires the login, and the CSRF token even without Django's middleware.
        view = self.admin_site.admin_view(self.changelist_view)
        return [path("", view, name="multipaxos_cluster_changelist")]

    def get_queryset(self, request: HttpRequest) -> Any:
        """Spare the missing table from extensions that search all of the admin's models."""
        return super().get_queryset(request).none()

    def has_view_permission(self, request: HttpRequest, obj: object = None) -> bool:  # noqa: ARG002
        return bool(request.user.is_active and getattr(request.user, "is_superuser", False))

    def has_change_permission(self, request: HttpRequest, obj: object = None) -> bool:  # noqa: ARG002
        return False

    has_module_permission = has_view_permission
    has_add_permission = has_delete_permission = has_change_permission

    def changelist_view(self, request: HttpRequest) -> HttpResponse:
        from multipaxos.django.admin.overview import read_overview  # noqa: PLC0415 - slow to import

        if not self.has_view_permission(request):
            raise PermissionDenied
        if request.method == "POST":
            _handle_button(request)
            return HttpResponseRedirect(request.get_full_path())
        if request.method not in ("GET", "HEAD"):
            return HttpResponseNotAllowed(["GET", "HEAD", "POST"])
        request.current_app = self.admin_site.name
        overview = read_overview(shows_all_queues=request.GET.get("queues") == "all")
        context = self.admin_site.each_context(request) | {"title": "Cluster"} | overview
        return TemplateResponse(request, "multipaxos/cluster.html", context)


def _handle_button(request: HttpRequest) -> None:
    from multipaxos.django.admin.queue_overview import parse_request  # noqa: PLC0415 - slow to import

    try:
        change = parse_request(request.POST)
    except (KeyError, ValueError):
        raise BadRequest("this is not a form of the cluster's page") from None
    try:
        count = change.apply()
    except ClientError as error:
        messages.error(request, f"Some items may not have been {change.participle}: {error}")
        return
    if count:
        messages.success(request, f"Failed items {change.participle}: {count}.")
    else:
        messages.warning(request, "Nothing was done: the items are no longer kept as failed.")
