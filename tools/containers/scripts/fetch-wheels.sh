#!/bin/bash
# fetch-wheels.sh PYTHON FOLDER: fill FOLDER/wheels with all that the images install, in the versions that FOLDER/source pins.
set -euo pipefail
python=$1
cd "$2"

download() { "$python" -m pip download --quiet --dest wheels --python-version 3.11 --only-binary :all: "$@"; }

download --no-deps --requirement source/requirements/build.txt
download --no-deps --requirement source/requirements/runtime.txt
sed -n 's/^\([a-z].*\) \\$/\1/p' source/requirements/test.txt >constraints.txt
download --constraint constraints.txt fastapi uvicorn django gunicorn celery redis rq==3.1.0
# pip reads a marker such as "python_full_version < '3.11.3'" for this machine's Python, which may be newer than the images'.
download --no-deps --requirement <(sed -n "s/ ; .*python_full_version <.*//p" constraints.txt)
"$python" -m pip wheel --quiet --no-deps --no-build-isolation --wheel-dir wheels ./source
