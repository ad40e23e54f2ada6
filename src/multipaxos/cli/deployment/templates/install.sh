#!/bin/sh
# Brings this host up to date with the folder that this script is in, and then deletes that copy.
# Run it as root, on one host at a time. If it is interrupted, run it again.
#
#   --check         change nothing; exit with code 4 if the host has files from a newer folder
#   --serves        with --check: exit with code 5 unless the program serves
#   --has-data      with --check: exit with code 6 unless the server has data or a backup, and 7 if it has lost its state
#   --origin=NAME   the cluster whose data the folder's servers have, or "unknown" or "several"
#   --keep-running  exit with code 3 rather than restart a server or proxy that runs
#   --no-start      do not start the server, because it has yet to get a backup
#   --may-go-back   install an earlier release, which is known to be able to read the state
#   --force         do that, and install although the host has another CA, newer files or another cluster
set -eu
umask 022
cd "$(dirname "$0")"

server=@NAME@
role=@ROLE@  # server, proxy or valkey
wheel="@WHEEL@"
users="@USERS@"
reloaded="@RELOADED@"  # The running program notices when these files change.
read_at_start="@READ_AT_START@"

options=" $* "
case $role in
    server) program=multipaxos unit=multipaxos@.service service=multipaxos@$server.service ;;
    *) program=multipaxos-$role unit=multipaxos-$role.service service=multipaxos-$role.service ;;
esac
etc=/etc/$program
units=/etc/systemd/system
venv=/opt/$program/.venv
beside=$venv.new  # The next program is installed here, while the old one runs.
failed_start=$etc/.failed-start
start_seconds_max=1800
turn_seconds_max=600
proxy_seconds_max=30
proxy_steady_seconds=3
[ $role != valkey ] || [ -z "$read_at_start" ] || proxy_seconds_max=600  # It loads all its data first.
changed=

# ------------------------------------------------------------------------------------------ helpers

say() { echo "$server: $*" || :; }
fail() { say "$*" >&2; log warning "gives up: $*"; exit 2; }
did() { say "$*"; log info "$*"; changed=yes; }
is_given() { case $options in *" $1 "*) ;; *) return 1 ;; esac; }
differs() { ! cmp -s "$1" "$2/$1"; }
shown() { systemctl show --value --property "$1" $service; }

# Print the Python expression $2, where "file" is the content of the TOML or JSON file $1. Print nothing if that fails.
read_from() {
    for python in python3 $venv/bin/python; do
        $python -I -c '
import json, os, sys, tomllib
path, expression = sys.argv[1:]
content = open(path, "rb").read()
text = content.decode("utf-16" if content[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig")
file = tomllib.loads(text) if path.endswith(".toml") else json.loads(text)
print(eval(expression))' "$@" 2>/dev/null && break
    done || :
}

servers_in() { read_from "$1" '"\n".join(server["client"] for server in file["servers"].values())'; }
origin_in() { read_from "$1" 'file["chain_id"].partition(".")[0]'; }
state_dir_in() { read_from "$1" "os.path.join('$etc', file['options']['state_dir'])"; }

# Add the text $2 to the server's log, at the level $1.
log() {
    printf 'SYSLOG_IDENTIFIER=multipaxos-install\nOBJECT_SYSTEMD_UNIT=%s\nMESSAGE=%s %-7s %s\n' $service \
        "$(date -u +%FT%T.%3N+00:00)" "$1" "Installer on $server: $2" | logger --journald || :
}

# Put the files $3... into the folder $1 with the mode $2. A reader never sees half of one.
put() {
    folder=$1 mode=$2 names=
    shift 2
    for name; do
        if differs "$name" "$folder"; then
            install -m "$mode" -g multipaxos "$name" "$folder/.$name.new"
            sync "$folder/.$name.new"
            names="$names $name"
        fi
    done
    for name in $names; do mv "$folder/.$name.new" "$folder/$name"; done
    [ -z "$names" ] || { sync "$folder"; did "updated$names"; }
}

# Delete our files in the folder $1, if that is a copy and not part of the set-up itself.
delete_copy() {
    [ -e "$1/install.sh" ] && [ ! -e "$1/../clients" ] && [ "$1" != $etc ] || return 1
    for name in $reloaded $read_at_start $unit admin.password requirements.txt revisions install.sh; do
        rm -f "$1/$name"
    done
    rm -f "$1"/multipaxos-*.whl "$1/cluster.toml.old"
    rmdir "$1" 2>/dev/null || :
}

# -------------------------------------------------------------------------------------- the program

pip_install() { $beside/bin/python -m pip install --quiet --disable-pip-version-check --no-deps "$@"; }
install_dependencies() { pip_install --require-hashes --requirement requirements.txt "$@"; }
wheel_hash() { sha256sum <"$wheel" | cut -c1-64; }

# Succeed if the wheel is not the one whose hash pip has recorded.
needs_program() {
    [ -n "$wheel" ] || return 1
    [ ! -x $venv/bin/multipaxos ] || ! grep -qs "$(wheel_hash)" \
        $venv/lib/python*/site-packages/multipaxos-*.dist-info/direct_url.json
}

# Install into a copy of the environment, which keeps the dependencies and the operator's own packages.
prepare_program() {
    rm -rf $beside
    if [ -x $venv/bin/pip ]; then
        cp -a $venv/. $beside
    else
        python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null ||
            fail "this host needs Python 3.11 or newer, on Debian with python3-venv."
        python3 -m venv $beside
    fi
    [ ! -d wheels ] || export PIP_FIND_LINKS="$PWD/wheels"
    if ! install_dependencies --no-index 2>/dev/null; then
        say "needs a package index for the program's dependencies"
        install_dependencies --retries 1 || fail "cannot get the dependencies. Give the host an index, or" \
            "run this in the set-up's folder: pip download --requirement requirements.txt --dest wheels"
    fi
    pip_install --no-index --force-reinstall "file://$PWD/$wheel#sha256=$(wheel_hash)" || fail "cannot install $wheel."
    # The scripts name their interpreter by the path that it has now.
    grep -rlIF $beside $beside/bin | xargs -r sed -i "s|$beside|$venv|g"
    sync --file-system $beside
}

# Exchange the two folders in one step, so that a power cut leaves one whole program or the other.
switch_program() {
    $beside/bin/python -c '
import ctypes, os, sys
CURRENT_DIRECTORY, EXCHANGE = -100, 2
new, old = map(os.fsencode, sys.argv[1:])
rename = getattr(ctypes.CDLL(None), "renameat2", None)
if rename is None or rename(CURRENT_DIRECTORY, new, CURRENT_DIRECTORY, old, EXCHANGE) != 0:
    sys.exit(1)' $beside $venv 2>/dev/null || {
        # This is the first installation, or the system cannot exchange.
        rm -rf $venv.old
        [ ! -e $venv ] || mv $venv $venv.old
        mv $beside $venv
    }
    sync /opt/$program
    did "installed $wheel"
}

# ---------------------------------------------------------------------------------------- the steps

has_other_ca() { [ -e $etc/ca.crt ] && [ -e ca.crt ] && differs ca.crt $etc; }

refuse_wrong_host() {
    [ "$(id -u)" = 0 ] || fail "run this as root."
    for other in "$units"/*.wants/multipaxos@*.service; do
        [ $role != server ] || [ ! -L "$other" ] || [ "${other##*/}" = $service ] ||
            fail "this host has another server. To give that up: systemctl disable --now ${other##*/}"
    done
    if has_other_ca && ! is_given --force; then
        fail "this host has another ca.crt, so it may belong to another cluster. If not, use --force."
    fi
}

# The folder must list the revision that this host got last.
refuse_old_folder() {
    [ -s $etc/revisions ] && ! has_other_ca && ! is_given --force || return 0
    last=$(tail -n 1 $etc/revisions)
    ! grep -qs "^${last%% *} " revisions || return 0
    say "has files of ${last##* } from another copy of the set-up, and refuses this one, which lacks them." >&2
    log warning "refuses an older copy of the set-up"
    exit 4
}

origin=$(echo "$options" | sed -n 's/.* --origin=\([^ ]*\).*/\1/p')

# A drill's copy of the set-up lists the real proxies and keepers, so an address proves nothing. A cluster keeps its
# origin through every restore and recovery, and a copy gets a new one. The host remembers which origin it serves.
refuse_other_cluster() {
    [ $role != server ] && [ -e $etc/cluster.toml ] && ! is_given --force || return 0
    own=$(cat $etc/origin 2>/dev/null || origin_in $etc/cluster.chain)
    new=${origin:-$(origin_in cluster.chain)}
    advice="so nothing was changed. If it is not the folder of a drill, use --force."
    if ! servers_in cluster.toml | grep -qxF "$(servers_in $etc/cluster.toml)"; then
        [ -e cluster.chain ] && differs cluster.chain $etc && [ "$new" = "$(origin_in cluster.chain)" ] ||
            fail "this folder has none of the $role's servers, and no chain that replaces theirs, $advice"
        case $new in copy-*) own=${own:-unknown} ;; esac  # Release 0.8.0 has noted no origin.
    fi
    [ -z "$own" ] || [ "${new:-unknown}" = unknown ] || [ "$new" = "$own" ] ||
        fail "this folder's servers have another cluster's data ($new) than the $role serves ($own), $advice"
}

keep_origin() {
    case $origin in "" | unknown | several) ! is_given --force || rm -f $etc/origin; return ;; esac
    echo "$origin" >$etc/.origin.new
    sync $etc/.origin.new
    mv $etc/.origin.new $etc/origin
}

# Start a Valkey with the new settings, beside the one that serves.
refuse_bad_settings() {
    [ $role = valkey ] && [ -n "$read_at_start" ] || return 0
    needs_program && python=$beside/bin/python || python=$venv/bin/python
    settings=$PWD/valkey.conf words=$(sed -n 's/^ExecStart=[^ ]* //p' $unit)
    said=$(set -f; cd $etc && $python -m multipaxos $words --valkey-config "$settings" --check 2>&1) ||
        fail "a keeper could not start here, so none was stopped. $(echo "$said" | sed "s|$PWD/||")"
}

# The revision comes before its files, so that an interrupted run protects them too.
keep_revisions() {
    install -m 640 -g multipaxos revisions $etc/.revisions.new
    sync $etc/.revisions.new
    mv $etc/.revisions.new $etc/revisions
}

name_changed_users() {
    [ -n "$users" ] && differs "$users" $etc || return 0
    [ -x $venv/bin/python ] && python=$venv/bin/python || python=python3
    changes=$($python -c '
import sys, tomllib
def users_in(path):
    try:
        content = open(path, "rb").read()
        wide = content[:2] in (b"\xff\xfe", b"\xfe\xff")
        return dict(tomllib.loads(content.decode("utf-16" if wide else "utf-8-sig"))["users"])
    except (OSError, LookupError, TypeError, ValueError):
        return {}
old, new = map(users_in, sys.argv[1:])
said = [f"removes the user {name}" for name in old if name not in new]
said += [f"adds the user {name}" for name in new if name not in old]
for name in filter(old.__contains__, new):
    if keys := [key for key in {**old[name], **new[name]} if old[name].get(key) != new[name].get(key)]:
        said.append("changes the user %s: %s" % (name, ", ".join(keys)))
print("; ".join(said))' "$etc/$users" "$users" 2>/dev/null) || changes="cannot tell which users change"
    [ -z "$changes" ] || did "$changes"
}

# An older release refuses the keys that it does not know.
refuse_unreadable_files() {
    PYTHONPATH=$wheel $venv/bin/python -c '
import sys
try:
    from multipaxos.configuration.config import ConfigError, load_config
    from multipaxos.configuration.users import read_users
except ImportError:
    sys.exit()  # The wheel needs a dependency that is not installed yet.
try:
    if users := load_config("cluster.toml").users_file:
        read_users(users)
except ConfigError as error:
    sys.exit(str(error))' || fail "${wheel:-the installed release} refuses the users or the configuration, so nothing was changed."
}

# Succeed if the server has a file with one of these endings, in its present state directory or in its next one.
has_file() {
    for config in $etc/cluster.toml cluster.toml; do
        folder=$(state_dir_in $config)
        for end; do [ ! -e "$folder/$server.$end" ] || return 0; done
    done
    return 1
}

has_state() { has_file state sqlite3 json; }

# A server that waits to form a cluster has a state too, but no data.
has_data() { has_state && ! shown StatusText | grep -q "no memory"; }

check_data() {
    if has_data || has_file backup copy; then exit 0; fi
    for link in "$units"/*.wants/$service; do [ ! -L "$link" ] || [ -e $failed_start ] || has_state || exit 7; done
    exit 6
}

# "multipaxos restore" refuses to replace servers that were last seen serving, but only those that this host knew of.
refuse_unchecked_restore() {
    [ $role = server ] && has_file backup && ! has_data && ! is_given --force || return 0
    for peer in $(grep -s '# last seen serving' cluster.former | cut -d' ' -f1); do
        grep -qsF "$peer  # last seen serving" $etc/cluster.former ||
            fail "its backup would stop the cluster that was last seen serving at $peer, so nothing was changed." \
                "For a drill, restore with --copy. To replace that cluster, use --force."
    done
}

# Only the servers know whether the chain has switched to a version that an earlier release lacks.
refuse_going_back() {
    [ -n "$wheel" ] && has_state && ! is_given --may-go-back && ! is_given --force || return 0
    new=$(echo "$wheel" | cut -d- -f2)
    old=$($venv/bin/python -c 'from importlib.metadata import version; print(version("multipaxos"))' 2>/dev/null) || :
    printf '%s\n' "$old" "$new" | sort --version-sort --check=quiet ||
        fail "release $new may be unable to read the state of $old, and no server has said that it can," \
            "so nothing was changed. Start the servers. If the upgrade was never finished, use --force."
}

# A copy in the new directory is not enough: it may lack the latest votes.
refuse_leaving_state() {
    [ -e $etc/cluster.toml ] || return 0
    old=$(state_dir_in $etc/cluster.toml)
    if [ -n "$old" ] && [ ! "$old" -ef "$(state_dir_in cluster.toml)" ] && ls "$old/$server".* >/dev/null 2>&1; then
        fail "its state is in $old, not in the new state_dir. Stop the server and move its files first."
    fi
}

# systemd makes only the default directory. One that has other people's files is not ours to take.
prepare_state_dir() {
    folder=$(state_dir_in cluster.toml)
    [ -n "$folder" ] && [ "$(stat -L -c %U "$folder" 2>/dev/null)" != multipaxos ] || return 0
    [ ! -e "$folder" ] || [ -z "$(find -H "$folder" -mindepth 1 -maxdepth 1 ! -name "$server.*" ! -name lost+found)" ] ||
        fail "its state_dir $folder has other files, and does not belong to the user multipaxos. Name an empty directory."
    mkdir -p "$folder"
    chmod 700 "$folder"
    find -H "$folder" -maxdepth 1 ! -name lost+found -exec chown multipaxos: {} +
}

needs_restart() {
    for name in $read_at_start; do ! differs "$name" $etc || return 0; done
    differs $unit $units || needs_program
}

replace_server() {
    trap '' HUP PIPE  # A lost connection must not leave the server stopped.
    case $(shown ActiveState) in activ*)
        did "stops the $role, to update it"
        systemctl stop $service
    esac
    ! needs_program || switch_program
    if [ -e $etc/cluster.toml ] && differs cluster.toml $etc; then
        cp -p $etc/cluster.toml $etc/cluster.toml.old
        lines=$(diff $etc/cluster.toml cluster.toml | sed -n 's/^< \([^#]\)/ -\1/p; s/^> \([^#]\)/ +\1/p')
        did "changes the configuration:$(printf %s "${lines:- only comments}" | tr '\n' ';')"
    fi
    put $etc 640 $read_at_start
    put $units 644 $unit
}

# Release 0.5.0 left these behind.
delete_old_secrets() {
    if [ -e $etc/admin.password ] && [ "$(read_from $etc/cluster.toml '"admin.password" in repr(file)')" = False ]; then
        rm $etc/admin.password
        did "deleted $etc/admin.password: commands on this host now need --user and --password-file"
    fi
    for copy in "$HOME/multipaxos-$server/$server" "$HOME/multipaxos-$server"; do
        if [ "$copy" != "$PWD" ] && delete_copy "$copy"; then did "deleted the secrets in $copy"; fi
    done
}

# Such a server may have a wrong state. One that failed when this script started it has not served since.
has_halted() {
    [ "$before $(shown ExecMainStatus)" = "failed 5" ] && has_state && ! shown InvocationID | cmp -s - $failed_start
}

# Start the server. If it served before, wait until it does again; otherwise it may need the others first.
start_server() {
    systemctl daemon-reload
    systemctl enable --quiet --now --no-block $service
    did "starts the $role"
    trap 'exit 1' HUP PIPE
    seconds=0
    while sleep 1; do
        state=$(shown SubState) status=$(shown StatusText)
        case $state in
            running) [ $role != server ] || say "$status"; return ;;
            failed | auto-restart)
                shown InvocationID >$failed_start
                journalctl --unit $service --lines 8 --output cat >&2
                fail "the $role does not start; its log is above." ;;
        esac
        case $status in "Not ready"*)
            [ "$before" = running ] || [ $seconds -lt 5 ] || { say "$status"; return; }
        esac
        seconds=$((seconds + 1))
        [ $seconds -lt $start_seconds_max ] || fail "the server is not ready after $seconds s, and keeps trying. $status"
        [ $((seconds % 15)) != 0 ] || say "is still starting. $status"
    done
}

# A script that deletes the server's files before a restore, as a drill does, must find a file to delete.
await_backup() {
    systemctl daemon-reload
    prepare_state_dir
    lock=$(state_dir_in cluster.toml)/$server.lock
    [ -e "$lock" ] || { install -m 600 /dev/null "$lock"; chown multipaxos: "$lock"; }
}

# The operator's machine cannot ask a proxy, so it is watched here.
watch_proxy() {
    run=$(shown InvocationID) seconds=0 steady=0
    while [ $steady -lt $proxy_steady_seconds ]; do
        sleep 1
        [ "$(shown SubState) $(shown InvocationID)" = "running $run" ] || fail "the $role did not stay up; see its log."
        status=$(shown StatusText) seconds=$((seconds + 1))
        case $status in Serving*) steady=$((steady + 1)) ;; *) steady=0 ;; esac
        [ $steady != 0 ] || [ $seconds -lt $proxy_seconds_max ] || fail "the $role does not serve. $status"
    done
    [ -z "$started" ] || say "$status"
}

trap 'delete_copy "$PWD" || :' EXIT
trap 'exit 1' HUP INT PIPE TERM
if is_given --serves; then case "$(shown SubState) $(shown StatusText)" in "running Serving"*) exit ;; *) exit 5 ;; esac; fi
if is_given --has-data; then check_data; fi
if is_given --check; then refuse_old_folder; exit; fi
refuse_wrong_host
exec 9<$units
flock --wait $turn_seconds_max 9 || fail "another installation is running on this host."
refuse_old_folder
refuse_other_cluster
refuse_going_back
[ ! -x $venv/bin/multipaxos ] || refuse_unreadable_files
refuse_leaving_state
refuse_unchecked_restore
before=$(shown SubState)
if [ -z "$wheel" ] && [ ! -x $venv/bin/multipaxos ]; then
    for wheel in multipaxos-*.whl; do
        [ -e "$wheel" ] || fail "this host lacks the program: give its wheel to 'multipaxos setup', with --wheel."
    done
fi

id multipaxos >/dev/null 2>&1 || useradd --system --user-group --shell /usr/sbin/nologin multipaxos
install -d -m 750 -g multipaxos $etc
keep_revisions
keep_origin
name_changed_users
put $etc 640 $reloaded

if needs_restart; then
    if [ "$before" = running ] && is_given --keep-running; then exit 3; fi
    ! needs_program || prepare_program
    refuse_bad_settings
    prepare_state_dir
    replace_server
fi
! has_halted || fail "the server has halted. Fix the cause in its log, and run: systemctl start $service"
[ -e /usr/local/bin/multipaxos ] || ln -sf $venv/bin/multipaxos /usr/local/bin/multipaxos
delete_old_secrets
if [ $role = server ] && is_given --no-start; then
    await_backup
else
    case $(shown SubState) in running | start) started= ;; *) started=yes; start_server ;; esac
fi
rm -rf $beside $venv.old
[ $role = server ] || watch_proxy
[ -n "$changed" ] || say "is up to date"
