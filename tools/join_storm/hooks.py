"""The gunicorn configuration for app.py, the web application of this fault-injection test."""

import atexit

workers = 4
max_requests = 300
max_requests_jitter = 100
graceful_timeout = 10


def post_worker_init(_worker: object) -> None:
    """Enter each worker into the leader election, even if the application was preloaded."""
    from tools.join_storm.app import election, lead  # noqa: PLC0415 - only a worker joins

    election.start(lead)
    atexit.register(election.stop)
