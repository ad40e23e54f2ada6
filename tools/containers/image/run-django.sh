#!/bin/bash
# Runs all processes of one replica. At a stop, each worker finishes its task.
export HOME=/tmp DJANGO_SETTINGS_MODULE=hall.settings
gunicorn hall.wsgi --bind 0.0.0.0:8001 &
celery --app hall.tasks worker --include django_writer --concurrency 1 --prefetch-multiplier 1 &
python3 -c 'import django_writer; django_writer.work()' &
uvicorn --factory django_writer:with_writers --host 0.0.0.0 --no-access-log &
trap 'kill $(jobs -p); wait' TERM
# A worker that gives up ends its replica, so the play notices.
wait -n
