#!/bin/bash
# Runs the Windows build of Python under Wine, with this checkout installed. All files are in build/wine.
#
#   tools/wine.sh install        needs wine, ld, micromamba and .venv; repeat it after a change
#   tools/wine.sh python ARG...  give it a terminal or pipes, because Wine cannot pass a Linux file on
#   tools/wine.sh stop           ends all its processes
set -euo pipefail
root=$(realpath "$(dirname "$0")/..")
work=$root/build/wine
# A student's path may look like this too.
python="$work/Python für Ω"
export WINEPREFIX=$work/prefix WINEDEBUG=-all LC_ALL=C.UTF-8 WINEPATH=Z:${python//\//\\}
export WINEDLLOVERRIDES='mscoree,mshtml,winemenubuilder.exe='  # No downloads, and no menus.

unset PYTHONDONTWRITEBYTECODE  # Each start would take ten seconds.

pip_install() {
    "$root/.venv/bin/python" -m pip install --quiet --disable-pip-version-check --upgrade --no-compile --only-binary :all: \
        --platform win_amd64 --python-version 3.13 --target "$python/Lib/site-packages" "$@"
}

install_python() {
    rm -rf "$work/new" "$python"
    micromamba create --yes --quiet --root-prefix "$work/mamba" --platform win-64 --prefix "$work/new" --channel conda-forge python=3.13
    rm -rf "$work/new/lib"  # Wine would confuse it with Lib.
    rm "$work/new/DLLs/_wmi.pyd"  # It crashes Wine 8, and the module platform can do without it.
    mv "$work/new" "$python"
    # The package cryptography needs ProcessPrng, which Wine 8 lacks.
    printf 'LIBRARY bcryptprimitives.dll\nEXPORTS\nProcessPrng=advapi32.SystemFunction036\n' >"$work/random.def"
    ld -m i386pep --shared -e 0 -o "$python/bcryptprimitives.dll" "$work/random.def"
    sed -n 's/^\([a-z].*\) \\$/\1/p' "$root/requirements/test.txt" >"$work/constraints.txt"
    # pip chooses dependencies for this machine, so it would leave out the last two.
    pip_install --constraint "$work/constraints.txt" "$work"/wheel/*.whl pytest redis colorama tzdata
    cp "$root/requirements/test.txt" "$work/installed"
}

case ${1:-} in
install)
    rm -rf "$work/wheel"
    (cd "$root" && .venv/bin/python -m hatchling build --target wheel --directory "$work/wheel")
    cmp -s "$root/requirements/test.txt" "$work/installed" || install_python
    pip_install --no-deps "$work"/wheel/*.whl
    ;;
python)
    # Wine's services would keep the first program's output open, so they start apart from it.
    mkdir -p "$WINEPREFIX"
    { wineserver -p60 && wine wineboot; } </dev/null >/dev/null 2>&1 || :
    exec wine "$python/python.exe" "${@:2}"
    ;;
stop) wineserver -k || : ;;
*) sed -n 's/^#   //p' "$0" >&2; exit 2 ;;
esac
