"""The configuration of the storm's gunicorn."""

import atexit

workers = 4
max_requests, max_requests_jitter = 300, 100
graceful_timeout = 10


def post_worker_init(_worker: object) -> None:
    """Let each worker campaign, also if the application was preloaded."""
    from tools.join_storm.app import election, lead  # noqa: PLC0415 - only a worker joins

    election.start(lead)
    atexit.register(election.stop)
