"""Django's system checks for the app. They need neither variables nor a cluster."""

from collections.abc import Iterator
from importlib.util import find_spec

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.management import get_commands
from django.urls import get_resolver

from multipaxos.django import isolation, options
from multipaxos.django.scheduling import jobs
from multipaxos.joining.application.stores import supervisors
from multipaxos.joining.settings import ENVIRONMENT_VARIABLES, is_isolated, peer_list_warning

SETTINGS = (
    "MULTIPAXOS_CACHE_MIB",
    "MULTIPAXOS_DATABASES",
    "MULTIPAXOS_LOCAL_CACHE_MIB",
    "MULTIPAXOS_WEB_SCHEDULES",
)


def check_settings(**_: object) -> list[checks.CheckMessage]:
    """Return what is wrong with the settings. A test runner calls this before its first test."""
    isolation.refuse_tests_on_real_data()
    _import_views()
    errors = [checks.Error(text, id=f"multipaxos.{code}") for code, text in _errors()]
    warnings = [*_project_warnings(), *_part_warnings(), *_job_warnings()]
    return errors + [checks.Warning(text, id=f"multipaxos.{code}") for code, text in warnings]


def _import_views() -> None:
    """
    Import the views, or wait until runserver's reloader has imported them in its own thread.

    The checks look at the modules that the views import, and must not find one half loaded.
    """
    if getattr(settings, "ROOT_URLCONF", None):
        _ = get_resolver().urlconf_module


def _errors() -> Iterator[tuple[str, str]]:
    validators = {
        "E001": options.cache_bytes_max,
        "E002": options.databases,
        "E003": options.runs_schedules_in_web_processes,
        "E004": _check_sessions_are_kept,
        "E005": jobs.declared_keys,
        "E006": options.check_no_celery_urls,
        "E008": _check_channel_layers,
        "E009": options.local_cache_bytes_max,
        "E010": options.task_queues,
    }
    for code, validate in validators.items():
        try:
            validate()
        except ImproperlyConfigured as error:
            yield code, f"{error}."
    yield from (("E007", problem) for problem in _misspellings())


def _misspellings() -> Iterator[str]:
    transport = getattr(settings, "CELERY_BROKER_TRANSPORT", "")
    if _names_us(transport) and not options.uses_broker():
        yield f'CELERY_BROKER_TRANSPORT is misspelt. Write "{options.TRANSPORT}".'
    if _names_us(getattr(settings, "CELERY_RESULT_BACKEND", "")) and not options.uses_results():
        yield f'CELERY_RESULT_BACKEND is misspelt. Write "{options.RESULT_BACKEND}".'
    if _names_us(settings.SESSION_ENGINE) and not options.uses_sessions():
        yield f'SESSION_ENGINE is misspelt. Write "{options.SESSION_ENGINE}".'
    for alias, entry in getattr(settings, "CHANNEL_LAYERS", {}).items():
        if _names_us(entry.get("BACKEND")) and entry not in options.channel_layers():
            yield f'The channel layer {alias!r} is misspelt. Write "{options.CHANNEL_LAYER}".'
    for alias, entry in getattr(settings, "TASKS", {}).items():
        if _names_us(entry.get("BACKEND")) and entry["BACKEND"] != options.TASK_BACKEND:
            yield f'The task backend {alias!r} is misspelt. Write "{options.TASK_BACKEND}".'


def _names_us(setting: object) -> bool:
    return str(setting).startswith("multipaxos")


def _check_channel_layers() -> None:
    for entry in options.channel_layers():
        options.check_no_channel_hosts(entry.get("CONFIG", {}))


def _check_sessions_are_kept() -> None:
    if settings.SESSION_ENGINE != "django.contrib.sessions.backends.cache":
        return
    alias = settings.SESSION_CACHE_ALIAS
    location = str(settings.CACHES.get(alias, {}).get("LOCATION"))
    evicting_urls = tuple(
        f"@{supervisor.settings.proxy_address}/{database}"
        for supervisor in supervisors.values()
        for database, cache_mib in supervisor.declared_databases.items()
        if cache_mib is not None
    )
    if alias in options.cache_aliases() or location.endswith(evicting_urls):
        raise ImproperlyConfigured(
            f"The cache {alias!r} evicts entries, which would log visitors out. "
            f'Set SESSION_ENGINE to "{options.SESSION_ENGINE}"'
        )


def _project_warnings() -> Iterator[tuple[str, str]]:
    if options.MIDDLEWARE not in settings.MIDDLEWARE:
        problem = "An idle voter runs no server, and the web server runs no schedules or tasks"
        yield "W001", f'{problem}. Add "{options.MIDDLEWARE}" to MIDDLEWARE.'
    if (other_app := get_commands()["test"]) != options.APP:
        problem = f'{other_app} replaces the command "test", which will refuse to start'
        yield "W002", f'{problem}. Put "{options.APP}" before it in INSTALLED_APPS.'
    if apps.get_app_config("multipaxos").had_joined and not is_isolated():
        problem = "The project joins its cluster while Django loads, so tests will refuse to start"
        yield "W003", f"{problem}. Use multipaxos.django.store instead of join(), inside functions."
    for name in dir(settings):
        if name in ENVIRONMENT_VARIABLES.values():
            yield "W004", f"The setting {name} is ignored. Set the environment variable instead."
        elif name.startswith("MULTIPAXOS_") and name not in SETTINGS:
            yield "W004", f"The setting {name} is unknown. The settings are {', '.join(SETTINGS)}."


def _part_warnings() -> Iterator[tuple[str, str]]:
    first_aliases: dict[tuple[str, str], str] = {}
    for alias, entry in options.cache_aliases().items():
        if ignored := sorted({*entry.get("OPTIONS", ())} - {"IGNORE_EXCEPTIONS"}):
            problem = f"The cache {alias!r} ignores the OPTIONS {', '.join(ignored)}"
            yield "W005", f"{problem}. Its size is MULTIPAXOS_CACHE_MIB."
        location = str(entry.get("LOCATION", ""))
        if "://" in location:
            yield "W006", f"The LOCATION of the cache {alias!r} is only a name. Remove its URL."
        first_alias = first_aliases.setdefault((location, entry.get("KEY_PREFIX", "")), alias)
        if first_alias != alias:
            problem = f"The caches {first_alias!r} and {alias!r} are cleared together"
            yield "W007", f"{problem}. Give each its own LOCATION."
    uses_celery = options.uses_broker() or options.uses_results()
    if uses_celery and not (find_spec("celery") and find_spec("redis")):
        yield (
            "W008",
            "Celery's broker and results need the packages celery and redis. Install them.",
        )
    if options.channel_layers() and not find_spec("channels_redis"):
        yield "W008", "The channel layer needs the package channels-redis. Install it."


def _job_warnings() -> Iterator[tuple[str, str]]:
    yield from (("W009", warning) for warning in jobs.misplaced_job_warnings())


def check_deployment(**_: object) -> list[checks.CheckMessage]:
    """For ``check --deploy``: judge the list of voters, if the environment has it."""
    warning = peer_list_warning()
    return [checks.Warning(warning, id="multipaxos.W010")] if warning else []
