"""The settings of ``shop.py``."""

SECRET_KEY = "only for this play"  # noqa: S105
ALLOWED_HOSTS = ["127.0.0.1"]
ROOT_URLCONF = "shop"
INSTALLED_APPS = ["multipaxos.django"]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "multipaxos.django.middleware",
]
CACHES = {"default": {"BACKEND": "multipaxos.django.Cache"}}
SESSION_ENGINE = "multipaxos.django.sessions"
CELERY_BROKER_TRANSPORT = "multipaxos.django.broker:Transport"
