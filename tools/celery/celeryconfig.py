"""Celery's settings for three multipaxos servers."""

import os

servers = os.environ.get("SERVERS", "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003").split(",")
cluster = os.environ.get("CLUSTER", "main-of-3")
timeouts = {"socket_connect_timeout": 1, "socket_timeout": 3}
sentinels = {"master_name": cluster, "sentinel_kwargs": timeouts}
retries = {"max_retries": 100, "interval_start": 0.1, "interval_step": 0.1, "interval_max": 0.5}

broker_url = ";".join(f"sentinel://{server}" for server in servers)
broker_transport_options = {
    **sentinels,
    **timeouts,
    **retries,
    "health_check_interval": 2,
    "visibility_timeout": 3600,
    "unacked_restore_throttle": 1,
    "unacked_mutex_expire": 30,
}
broker_channel_error_retry = True
broker_connection_max_retries = None
task_publish_retry_policy = retries
task_acks_late = True
task_reject_on_worker_lost = True

result_backend = broker_url
result_backend_transport_options = {**sentinels, "retry_policy": retries}
result_backend_always_retry = True
redis_socket_connect_timeout = timeouts["socket_connect_timeout"]
redis_socket_timeout = timeouts["socket_timeout"]
