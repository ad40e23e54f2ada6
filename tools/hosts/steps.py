"""
An end-to-end test of the operator's manual, as steps that run in order and print their docstrings.

Each step belongs to a play, and each play begins on bare hosts.

The procedures are read from the manual; this file adds faults and checks. A client, the load, keeps
writing. The hosts A to G are at 10.0.0.1 to 10.0.0.7, and G runs a proxy named "shop". The folder
~/main holds the deployment's configuration, which ``multipaxos install`` copies to the hosts.

A drill is a practice restore on a spare host. To recover is to force a new cluster after losing the
majority; the old chain is then "given up". A hold keeps an upgrade reversible until it is finished.
A keeper runs a Valkey and stores its log in the cluster, described by the "head" key. A forwarder
only relays clients to the primary keeper.
"""

import re
import shlex
import sys
import time
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path

from tools.hosts.machines import CHECKOUT, WAIT_SECONDS, fetch_wheels, run, wait_for
from tools.hosts.operator import Operator, blocks, manual_commands

LAST_RELEASE = "666d39ed"
LAST_VERSION = "0.15.0"

SETUP_SECTION = "running.md#Three servers on three hosts"
SET_UP, DOWNLOAD = manual_commands(SETUP_SECTION)
(INSTALL,) = manual_commands("running.md#Change a host")
(BACK_UP,) = manual_commands("running.md#Back up")
(RESTORE,) = manual_commands("disasters.md#Restore")
DRILL, WIPE = manual_commands("disasters.md#Drill")
UPGRADE, FINISH, GO_BACK = manual_commands("upgrading.md#The steps")
GO_BACK = [re.sub(r"\d+\.\d+\.\d+", LAST_VERSION, line) for line in GO_BACK]
(HAND_OVER,) = manual_commands("running.md#Move the master")
REPLACE, GROW, RETIRE = manual_commands("running.md#Change the members")
BEFORE_RECOVERY, RECOVER, REMOVE_LOST_SERVERS = manual_commands(
    "disasters.md#When a majority is gone for good"
)
(UNDO,) = manual_commands("disasters.md#Undo a recovery")
(ADD_PROXY,) = manual_commands("proxy.md#Run it as a service")
(ADD_VALKEY,) = manual_commands("valkey.md#Run it in production")
(CHANGE_KEY,) = manual_commands("security.md#Change the key")
ADD_PASSWORD, DROP_PASSWORD = manual_commands("security.md#Change a password")
(RENEW,) = manual_commands("security.md#Renew a certificate")
(ADD_USERS,) = manual_commands("users.md#Add users")
(CHANGE_USERS,) = manual_commands("users.md#Change users")

USERS = "multipaxos users ~/main/users.toml"
STATUS = "multipaxos status"
ON_PROXY = "ssh 10.0.0.7"
PROXY_LOG = f"{ON_PROXY} journalctl --unit multipaxos-proxy --output cat"
AS_APP = "--no-auth-warning --user app --pass $(cat ~/main/clients/app.password)"
WRITE_BY_PROXY = f"{ON_PROXY} redis-cli {AS_APP} SET by-proxy yes"
VALKEY_CLI = "redis-cli --no-auth-warning --pass $(sed -n 's/^requirepass //p' ~/main/valkey.conf)"

Step = Callable[[Operator], None]
ON_THIS_RELEASE = ("changes", "restores", "recoveries", "members", "valkey")
"""The plays that begin with a cluster and a proxy of this checkout."""
PLAYS: dict[str, dict[str, Step]] = {play: {} for play in (*ON_THIS_RELEASE, "upgrade")}


def step(*plays: str) -> Callable[[Step], Step]:
    """Make the decorated function the next step of these *plays*."""

    def add(function: Step) -> Step:
        for play in plays:
            PLAYS[play][function.__name__.replace("_", "-")] = function
        return function

    return add


@step(*ON_THIS_RELEASE)
def set_up(operator: Operator) -> None:
    """Set up three hosts that reach no package index."""
    operator.boot("ABC")
    *prepare, install, status = SET_UP
    operator.run(*prepare)
    operator.run(install, code=1, expect="needs a package index")
    operator.run(*DOWNLOAD, install)
    operator.await_serving("ABC")
    operator.run(status, install, expect="C: is up to date")
    _look_for_secrets(operator)
    operator.start_load()


@step(*ON_THIS_RELEASE)
def add_proxy(operator: Operator) -> None:
    """Give a bare host a proxy, twice."""
    operator.boot("G")
    operator.run(*ADD_PROXY, expect="shop: Serving.")
    operator.run(*ADD_PROXY, expect="shop: is up to date")
    _write_through_proxy(operator)


@step("changes")
def reboot(operator: Operator) -> None:
    """Reboot the master, and then cut its power."""
    host = operator.hosts["B"]
    query = "cat /proc/sys/kernel/random/boot_id"
    before = host.shell(query).stdout
    operator.run(*HAND_OVER, f"ssh {host.address} systemd-run --quiet --on-active=1 reboot")
    wait_for("the reboot", lambda: host.shell(query).stdout not in ("", before))
    operator.await_serving("ABC")
    operator.run(*HAND_OVER)
    operator.power_off("B")
    operator.await_writes()
    operator.boot("B")
    operator.await_serving("ABC")


@step("changes")
def change_password(operator: Operator) -> None:
    """Change the password that the load and the proxy use. The proxy keeps running."""
    invocation_id = _proxy_invocation_id(operator)
    operator.run("cp ~/main/clients/app.password ~/old.password")
    operator.run(*ADD_PASSWORD, expect="A: changes the user app: passwords")
    operator.await_writes()
    operator.run(*DROP_PASSWORD)
    _log_in(operator, "app", "~/old.password", works=False)
    operator.run(PROXY_LOG, expect="has reloaded its own login")
    operator.run(f"{PROXY_LOG} | grep 'wrong password for its own'", code=1)
    operator.run(f"test {_proxy_invocation_id(operator)} = {invocation_id}")
    _write_through_proxy(operator)


@step("changes")
def add_user(operator: Operator) -> None:
    """Add two users and remove one, who stays removed on a host that is installed anew."""
    operator.run(*(f"cd ~/main; {line}" for line in ADD_USERS[1:]), *INSTALL)
    _log_in(operator, "backup", "~/main/backup.password", works=True)
    operator.run(*(f"cd ~/main; {line}" for line in CHANGE_USERS), *INSTALL)
    operator.destroy("C")
    operator.boot("C")
    operator.run(*INSTALL)
    operator.await_serving("ABC")
    _log_in(operator, "billing", "~/main/billing.password", works=True)
    _log_in(operator, "backup", "~/main/backup.password", works=False)


@step("changes")
def old_folder(operator: Operator) -> None:
    """Remove a user while a host is down, and then install from a copy that still has that user."""
    _add_temporary_user(operator)
    operator.run("rm -rf ~/copy; cp -a ~/main ~/copy")
    operator.power_off("C")
    operator.run(f"{USERS} remove leaver")
    operator.run(*INSTALL, code=1, expect="A: removes the user leaver")
    operator.boot("C")
    operator.await_output(STATUS, "C ignores its users' file")
    _log_in(operator, "leaver", "~/leaver.password", works=False)
    for line in ("true", "multipaxos setup ~/copy --renew"):
        operator.run(line)
        operator.run("multipaxos install ~/copy C", code=1, expect="Nothing was changed")
    operator.run(*INSTALL, expect="C: removes the user leaver")


@step("changes")
def old_users(operator: Operator) -> None:
    """Cut off a user of the proxy. Then put the old users' file on all hosts, and restart one."""
    _add_temporary_user(operator)
    login = "--no-auth-warning --user leaver --pass $(cat ~/leaver.password)"
    operator.run(f"{ON_PROXY} systemd-run --quiet --collect redis-cli {login} SUBSCRIBE news")
    operator.await_output(f"{ON_PROXY} redis-cli {login} PUBLISH news hello", "1")
    operator.run(
        "cp ~/main/users.toml ~/old-users.toml", f"{USERS} remove leaver", f"{INSTALL[0]} A"
    )
    operator.await_output(PROXY_LOG, "closes the connections of user leaver")
    for name in "ABC":
        address = operator.hosts[name].address
        operator.run(f"ssh {address} 'cat >/etc/multipaxos/users.toml' <~/old-users.toml")
    operator.run("ssh 10.0.0.2 systemctl restart multipaxos@B")
    operator.await_output(STATUS, "A ignores its users' file")
    _log_in(operator, "leaver", "~/leaver.password", works=False)
    operator.run(f"{ON_PROXY} redis-cli {login} PING || :", expect="WRONGPASS")
    operator.run(*INSTALL, f"! {STATUS} | grep ignores")


@step("changes")
def two_installs(operator: Operator) -> None:
    """Install from two copies of the folder at once. One gets all hosts, and the other none."""
    operator.run("rm -rf ~/copy; cp -a ~/main ~/copy")
    for folder in ("main", "copy"):
        operator.run(f"echo '# From {folder}.' >>~/{folder}/users.toml")
    both = f"{INSTALL[0]} & multipaxos install ~/copy || :; wait"
    operator.run(both, expect="Either copy may still have a user")
    last_lines = {
        operator.hosts[name].shell("tail -1 /etc/multipaxos/users.toml").stdout for name in "ABC"
    }
    if len(last_lines) > 1:
        sys.exit(f"The hosts are split: {last_lines}")
    operator.run(f"{INSTALL[0]} --force")


@step("changes")
def removed_returns(operator: Operator) -> None:
    """Remove a user and a server while that server is down. It boots again."""
    secret = f"written-at-{time.time_ns()}"
    _add_temporary_user(operator)
    operator.power_off("C")
    operator.run(f"{USERS} remove leaver", RETIRE[0], f"multipaxos set secret {secret}")
    operator.run(*INSTALL)
    operator.boot("C")
    operator.await_output(STATUS, "C is not a member, but sends messages from 10.0.0.3")
    login = "--via rediss://10.0.0.3:7001 --user leaver --password-file ~/leaver.password"
    for command in ("get secret --stale", "history", "backup - --stale", "set secret mine"):
        operator.run(f"if multipaxos {command} {login} --timeout 2; then exit 1; fi")
    login = "--tls --cacert ~/main/ca.crt --user leaver --pass $(cat ~/leaver.password)"
    operator.run(
        f"redis-cli -h 10.0.0.3 -p 7001 {login} MULTIPAXOS STALE GET secret", expect="not a member"
    )
    operator.run(f"ssh 10.0.0.3 grep -rl {secret} /var/lib/multipaxos", code=1)
    _rejoin(operator, "C")
    operator.run(f"{STATUS} | grep -e refuses -e 'sends messages'", code=1)


@step("changes")
def renew(operator: Operator) -> None:
    """Renew the certificates."""
    operator.run(*RENEW, expect="C: updated server.crt server.key")
    for name in "ABC":
        query = f"openssl s_client -connect {operator.hosts[name].address}:7001 2>/dev/null"
        operator.run(f"{query} | openssl x509 | cmp - ~/main/{name}/server.crt")


@step("changes")
def misconfigure(operator: Operator) -> None:
    """Install a configuration with which no server starts, and take it back."""
    operator.run("""sed -i '1i audit_file = "audit.jsonl"' ~/main/cluster.toml""")
    operator.run(*INSTALL, code=1, expect="A: the server does not start")
    operator.await_writes()
    operator.run("sed -i 1d ~/main/cluster.toml", *INSTALL, expect="B: is up to date")
    operator.await_serving("ABC")


@step("changes")
def interrupt(operator: Operator) -> None:
    """Interrupt an installation while it restarts a server, and repeat it."""
    operator.run("echo '# Interrupted.' >>~/main/cluster.toml")
    until_stop = "until grep -qs 'B: stops' ~/said; do sleep 0.1; done; kill -- -$!"
    operator.run(f"rm -f ~/said; setsid {INSTALL[0]} >~/said 2>&1 & {until_stop}; cat ~/said")
    operator.await_serving("ABC")
    operator.run(*INSTALL, expect="C: stops the server")


@step("restores")
def restore(operator: Operator) -> None:
    """Back up, restore, and change the key. That gives up the writes after the backup."""
    since = time.time()
    operator.run("rm -f monday.backup", *BACK_UP, "multipaxos set later yes", *RESTORE)
    operator.allow_write_loss(since)
    operator.await_serving("ABC")
    operator.run("multipaxos execute EXISTS later | grep -w 0", *CHANGE_KEY, *CHANGE_KEY)
    operator.run(PROXY_LOG, expect="which was restored or recovered from")
    _write_through_proxy(operator)


@step("restores")
def mistype_backup(operator: Operator) -> None:
    """Paste the runbook with a wrong name, then type on after a failure. Nothing begins empty."""
    since = time.time()
    invocation_ids = _invocation_ids(operator)
    operator.run("rm -f monday.backup", "multipaxos set before-slip yes", *BACK_UP)
    pasted = blocks("disasters.md#Restore")[0].removeprefix("$ ")
    operator.run(f"bash -c {shlex.quote(pasted.replace('monday', 'mondya'))}", code=2)
    if _invocation_ids(operator) != invocation_ids:
        sys.exit("A server has stopped for a backup that does not exist.")
    _, stop, restore, install = RESTORE
    operator.run(stop)
    operator.run(restore.replace("monday", "mondya"), code=1)
    operator.run(install, code=1, expect="neither a state nor a backup on A, B, C")
    operator.run("mv ~/main/cluster.origin ~/origin; mv ~/main/cluster.chain ~/chain || :")
    # Without these two files, the folder looks like one from release 0.9.0.
    operator.run(install, code=1, expect="neither a state nor a backup")
    operator.run("mv ~/origin ~/main/cluster.origin; mv ~/chain ~/main/cluster.chain || :")
    operator.run(f"{STATUS} --check", code=1)
    operator.run(f"{install} A B C", expect="No server was started")
    for name in "ABC":  # As a reboot would.
        address = operator.hosts[name].address
        operator.run(f"ssh {address} systemctl start --no-block multipaxos@{name}")
    operator.await_serving("ABC")
    operator.run(install, code=1, expect="a new one has begun without data on A, B, C")
    operator.run(f"bash -c {shlex.quote(pasted)}")
    operator.await_serving("ABC")
    operator.run("multipaxos get before-slip", expect="yes")
    operator.await_writes()
    operator.allow_write_loss(since)
    _write_through_proxy(operator)


@step("restores")
def rebuild_all(operator: Operator) -> None:
    """Lose all hosts, rebuild them at their addresses, and restore. Nothing serves before that."""
    since = time.time()
    operator.run("rm -f monday.backup", "multipaxos set before-loss yes", *BACK_UP)
    operator.destroy("ABC")
    operator.boot("ABC")
    operator.run(*INSTALL, code=1, expect="neither a state nor a backup")
    operator.run(f"{INSTALL[0]} A B C", expect="No server was started")
    operator.power_off("C")
    operator.boot("C")
    for name in "ABC":
        query = f"ssh {operator.hosts[name].address} systemctl is-active multipaxos@{name}"
        operator.run(query, code=3, expect="inactive")
    operator.run(*RESTORE)
    operator.await_serving("ABC")
    operator.run("multipaxos get before-loss", expect="yes")
    operator.await_writes()
    operator.allow_write_loss(since)
    _write_through_proxy(operator)


@step("restores")
def drill_behind_firewall(operator: Operator) -> None:
    """Forget --copy on a spare host that cannot reach production. Then the firewall opens."""
    invocation_ids = _invocation_ids(operator)
    copy, set_up, *start, restore, install, status = DRILL
    restore_without_copy = restore.replace(" --copy", "")
    spare = operator.hosts["D"]
    operator.boot("D")
    spare.block(operator.hosts[name] for name in "ABC")
    operator.run("rm -rf monday.backup ~/drill", *BACK_UP, copy)
    operator.run(set_up.partition(" --remove")[0], *start, restore_without_copy)
    operator.run(set_up, expect="the cluster still serves there")
    operator.run(install, code=1, expect="its backup would stop the cluster")
    operator.run(start[-1], *start)
    operator.run(
        restore_without_copy, code=2, expect="was last seen serving at 10.0.0."
    )  # In any order.
    operator.run(restore, install)
    spare.block([])
    operator.run("sleep 5", f"{status} --check", f"{STATUS} --check", *WIPE)
    operator.run(
        "ssh 10.0.0.4 'ls -A /var/lib/multipaxos; ls /etc | grep multipaxos' | grep .", code=1
    )
    if _invocation_ids(operator) != invocation_ids:
        sys.exit("A real server or the proxy has stopped.")
    operator.destroy("D")


@step("restores")
def other_state_dir(operator: Operator) -> None:
    """Run a cluster of one with its state in unusual places, and give its server an option."""
    config = "~/other/cluster.toml"
    on_host = "ssh 10.0.0.4"
    operator.boot("D")
    operator.run("rm -rf ~/other", "multipaxos setup ~/other D=10.0.0.4 --wheel ~/main/*.whl")
    operator.run("cp -r ~/main/wheels ~/other")
    directories = ("/var/lib/multipaxos", "/srv/a 100%: b", "/home/paxos", "/var/tmp/own")  # noqa: S108
    for old, new in pairwise(directories):
        operator.run(f"""sed -i 's|^"*state_dir.*|"state_dir" = "{new}"|' {config}""")
        if old != "/var/lib/multipaxos":
            move = f"systemctl stop multipaxos@D; mkdir {new}; mv '{old}'/* {new}"
            operator.run(f"{on_host} {shlex.quote(move)}")
        operator.run(
            "multipaxos install ~/other", f"multipaxos execute INCR moves --config {config}"
        )
        operator.run(f"""{on_host} "test -s '{new}/D.state'" """)
    operator.run(f"multipaxos get moves --config {config}", expect="3")
    (override,) = blocks("running.md#As a systemd service", kind="ini")
    folder = operator.hosts["D"].root / "etc/systemd/system/multipaxos@D.service.d"
    folder.mkdir()
    (folder / "override.conf").write_text(override.replace("--restored", "--without reads"))
    operator.run(f"{on_host} 'systemctl daemon-reload && systemctl restart multipaxos@D'")
    operator.run(f"{on_host} systemctl show -P ExecStart multipaxos@D", expect="--without reads")
    operator.destroy("D")


@step("restores")
def drill(operator: Operator) -> None:
    """Restore a copy on a spare host, with the usual mistakes. No real server or client notices."""
    invocation_ids = _invocation_ids(operator)
    copy, set_up, *start, restore, install, status = DRILL
    operator.boot("D")
    operator.run("rm -rf monday.backup ~/drill", *BACK_UP, copy)
    operator.run(set_up, expect="the cluster still serves there")
    operator.run(*start)
    restore_without_copy = restore.replace(" --copy", "")
    operator.run("ssh 10.0.0.4 'echo 10.0.0.1:7101 >/etc/multipaxos/cluster.former'")
    operator.run(
        restore_without_copy, code=2, expect="the old cluster still runs at 10.0.0.1:7101, and"
    )
    operator.run(restore, install, status, f"{status} --json", expect="copy-")
    operator.run("multipaxos install ~/drill", code=1, expect="has none of the proxy's servers")
    operator.run("rm -rf ~/app; cp -a ~/drill/clients ~/app")
    operator.run(
        "multipaxos set drill yes --config ~/app/cluster.toml", "cp ~/main/clients/* ~/app"
    )
    operator.run("multipaxos execute EXISTS drill --config ~/app/cluster.toml | grep -w 0")
    operator.run("echo damaged >~/app/cluster.chains")
    operator.run(
        f"{STATUS} --config ~/app/cluster.toml", expect="Cannot read /root/app/cluster.chains"
    )
    _write_through_proxy(operator)
    if _invocation_ids(operator) != invocation_ids:
        sys.exit("A real server or the proxy has stopped.")
    operator.destroy("D")


@step("recoveries")
def recover_twice(operator: Operator) -> None:
    """Recover at B, lose it too, and recover at A. Then B returns, and yields."""
    since = time.time() - 1
    operator.power_off("AC")
    operator.run(RECOVER[-1], "multipaxos set only-at-b yes")
    operator.run("! ssh 10.0.0.2 journalctl -u multipaxos@B | grep 'refused MULTIPAXOS RECOVER'")
    operator.power_off("B")
    operator.boot("A")
    operator.await_output(STATUS, "was given up")
    operator.run(f"{RECOVER[-1]} --force")
    operator.boot("BC")
    _await_halt(operator, "BC")
    grep_stop_reason = (
        "ssh 10.0.0.2 journalctl -b -u multipaxos@B | grep 'stops because A at 10.0.0.1'"
    )
    operator.run(grep_stop_reason, expect="To undo that")
    _rejoin(operator, "BC")
    _write_through_proxy(operator)
    operator.await_writes()
    operator.allow_write_loss(since)


@step("recoveries")
def lost_hosts_return(operator: Operator) -> None:
    """Give up B and C, recover, and change the key. They return together, and boot once more."""
    since = time.time() - 1
    operator.power_off("BC")
    operator.run(RECOVER[-1])
    operator.allow_write_loss(since)
    operator.run(RECOVER[-1], code=1, expect="enough")
    operator.run(*REMOVE_LOST_SERVERS, *CHANGE_KEY, *CHANGE_KEY)
    operator.boot("BC")
    _await_halt(operator, "BC")
    since = time.time()
    operator.power_off("ABC")
    operator.boot("BC")
    _await_halt(operator, "BC")
    operator.boot("A")
    operator.await_serving("A")
    operator.allow_write_loss(since)
    _rejoin(operator, "BC")


@step("recoveries")
def recover_by_mistake(operator: Operator) -> None:
    """Recover while B and C are only frozen or cut off. The proxy reaches all. Then undo it."""
    operator.run("rm -rf ~/copy; cp -a ~/main ~/copy")  # Its client will not see the recovery.
    since = time.time() - 1
    first, second, third = (operator.hosts[name] for name in "ABC")
    for signal in ("STOP", "CONT"):
        for name in "BC":
            address = operator.hosts[name].address
            operator.run(f"ssh {address} systemctl kill -s {signal} multipaxos@{name}")
        if signal == "STOP":
            operator.run(RECOVER[-1], code=1, expect="a majority may be alive")
    operator.await_serving("ABC")
    first.block([second, third])
    for host in (second, third):
        host.block([first, operator.machine])
    operator.run(RECOVER[-1])
    _write_through_proxy(operator)
    for host in (second, third):
        host.block([first])
    operator.run(STATUS, code=1, expect="different chains")
    old_write = (
        "multipaxos set only-old yes --via rediss://10.0.0.2:7001 --config ~/copy/cluster.toml"
    )
    operator.run(old_write, "ssh 10.0.0.1 systemctl stop multipaxos@A")
    if ".chains" not in operator.run("multipaxos set only-old no", code=1, expect="given up"):
        sys.exit("The refusal does not name the client's record.")
    operator.run(f"{ON_PROXY} systemctl restart multipaxos-proxy")
    operator.await_output(f"{ON_PROXY} systemctl status multipaxos-proxy --lines 0", "given up")
    operator.run(f"{PROXY_LOG} --since @{since:.0f} | grep 'restart the proxy'", code=1)
    operator.run("ssh 10.0.0.1 systemctl start multipaxos@A")
    for host in (first, second, third):
        host.block([])
    _await_halt(operator, "BC")
    operator.await_writes()
    operator.run("rm -f *.backup reader.*", *UNDO)
    operator.check_writes_in_backups(since, ["recovered.backup", "old.backup"])
    operator.run(*(line.replace("monday", "old") for line in RESTORE))
    operator.await_writes()
    operator.allow_write_loss(since)
    operator.run("multipaxos get only-old", expect="yes")
    _write_through_proxy(operator)


@step("members")
def restore_elsewhere(operator: Operator) -> None:
    """Restore on a new host while all old ones are down. They know nothing of it, and return."""
    since = time.time()
    operator.run("rm -f monday.backup", *BACK_UP)
    operator.power_off("ABC")
    operator.boot("D")
    operator.run("multipaxos setup ~/main D=10.0.0.4 --remove A --remove B --remove C")
    operator.run(f"{INSTALL[0]} D")
    for line in RESTORE:
        moved = line.replace("10.0.0.1 10.0.0.2 10.0.0.3", "10.0.0.4").replace(" - A ", " - D ")
        operator.run(moved.replace("root@10.0.0.1", "root@10.0.0.4"))
    operator.run(*CHANGE_KEY, *CHANGE_KEY)
    _write_through_proxy(operator)
    operator.boot("ABC")
    _await_halt(operator, "ABC")
    _rejoin(operator, "ABC")
    operator.run(RETIRE[0].replace(" C", " D"), *INSTALL)
    operator.destroy("D")
    operator.await_writes()
    operator.allow_write_loss(since)


@step("members")
def replace(operator: Operator) -> None:
    """Replace a dead host. Until then, no other may restart."""
    operator.destroy("B")
    operator.boot("D")
    operator.run(REPLACE[0])
    operator.run(*INSTALL, code=1, expect="without it and B, nothing could be decided")
    operator.run(REPLACE[1], "ssh 10.0.0.4 systemctl stop multipaxos@D")
    operator.run(f"{REPLACE[2]} --wait 1", code=1, expect="does not vote yet")
    operator.run(*REPLACE[1:])
    operator.await_serving("ACD")
    operator.run("grep -F 10.0.0.2 ~/main/{.,clients,A,C,D}/cluster.toml", code=1)


@step("members")
def grow(operator: Operator) -> None:
    """Grow to five, and then retire one."""
    operator.boot("EF")
    operator.run(*GROW)
    operator.await_serving("ACDEF")
    operator.run(*RETIRE)
    operator.await_serving("ADEF")


@step("members")
def recover(operator: Operator) -> None:
    """Lose all but A, recover, and grow to three. That gives up what A had not yet seen."""
    since = time.time() - 1
    operator.destroy("DEF")
    back_up, dry_run, accept_loss = *BEFORE_RECOVERY, *RECOVER
    operator.run("rm -f survivor.backup", back_up)
    operator.run(dry_run, code=3)
    operator.run(accept_loss)
    operator.allow_write_loss(since)
    operator.run(
        *(line.replace("B --remove C", "D --remove E --remove F") for line in REMOVE_LOST_SERVERS)
    )
    operator.boot("EF")
    operator.run(*CHANGE_KEY, *CHANGE_KEY, *GROW)
    operator.await_serving("AEF")


@step("upgrade")
def last_release(operator: Operator) -> None:
    """Set up the last release, with its own manual. The load and later commands use this one."""
    operator.run("make wheels", "mkdir ~/old")
    operator.boot("ABCG")
    archive = run("git", "-C", CHECKOUT, "archive", LAST_RELEASE)
    run("tar", "-xC", operator.home / "old", stdin=archive)
    fetch_wheels(operator.machine.cache, operator.home / "old")
    (*prepare, install, _), download = manual_commands(SETUP_SECTION, operator.home / "old")
    for line in (*prepare, *download, install):
        operator.run(line if line.startswith("export ") else f"cd ~/old; {line}")
    operator.run("cp ~/old/dist/* dist", *ADD_PROXY)
    _write_through_proxy(operator)
    operator.await_serving("ABC")
    operator.start_load()


@step("upgrade")
def upgrade(operator: Operator) -> None:
    """Upgrade under a hold, with a power cut: first the servers, and then the old proxy."""
    operator.run(UPGRADE[0], *DOWNLOAD)
    _install_until_pip_works(operator, "C", operator.hosts["C"].root / "opt/multipaxos")
    operator.power_off("C")
    operator.run("kill -- -$(cat ~/installing) || :")
    operator.boot("C")
    operator.await_serving("ABC")
    operator.run(f"{INSTALL[0]} A B C")
    _write_through_proxy(operator)
    _install_until_pip_works(operator, "shop", operator.hosts["G"].root / "opt/multipaxos-proxy")
    operator.run(WRITE_BY_PROXY, expect="OK")
    operator.run(*UPGRADE, expect="nothing to finish")
    _write_through_proxy(operator)
    _look_for_secrets(operator)


@step("upgrade")
def go_back(operator: Operator) -> None:
    """Go back to the last release: first the servers beside the new proxy, and then that."""
    operator.run(GO_BACK[0], f"{INSTALL[0]} A B C")
    _write_through_proxy(operator)
    operator.run(*GO_BACK, UPGRADE[-1], expect="nothing to finish")


@step("upgrade")
def finish(operator: Operator) -> None:
    """Upgrade again, beside the old proxy. Both releases have the same state machine."""
    operator.run(UPGRADE[0], f"{INSTALL[0]} A B C")
    operator.run(*FINISH, expect="nothing to finish")
    _write_through_proxy(operator)
    operator.run(*UPGRADE)
    operator.run(*UPGRADE, expect="A: is up to date")
    _write_through_proxy(operator)


@step("valkey")
def add_valkey(operator: Operator) -> None:
    """Give two servers' hosts a Valkey, and a bare one a forwarder. Cut each primary's power."""
    set_up, import_data, install = ADD_VALKEY
    operator.boot("D")
    operator.run(set_up.replace("shop=10.0.0.7", "till=10.0.0.4"))
    operator.run("ln -sf redis-check-rdb /usr/bin/redis-server")
    operator.run("redis-server --port 0 --unixsocket ~/old.sock --daemonize yes")
    operator.await_output("redis-cli -s ~/old.sock SET moved in", "OK")
    operator.run("redis-cli -s ~/old.sock SHUTDOWN SAVE", import_data)
    operator.run(install, code=1, expect="valkey-server")
    for name in "AB":
        address = operator.hosts[name].address
        # This symlink is all that Debian's redis-server adds to the programs of redis-tools.
        operator.run(f"ssh {address} ln -s redis-check-rdb /usr/bin/redis-server")
    operator.run(install)
    query = f"ssh 10.0.0.4 {VALKEY_CLI}"
    operator.await_output(f"{query} GET moved | sed s/^/moved=/", "moved=in")
    for name in "AB":
        operator.run(f"{query} RPUSH cut {name}")
        operator.power_off(name)
        operator.await_output(f"{query} LINDEX cut -1 | sed s/^/last=/", f"last={name}")
        operator.boot(name)
        operator.await_serving("ABC")
        address = operator.hosts[name].address
        operator.await_output(f"ssh {address} systemctl status multipaxos-valkey", "(running)")
    operator.run("echo 'maxmemory 100mb' >>~/main/valkey.conf", set_up.partition(" --")[0], install)
    operator.await_output(f"{query} CONFIG GET maxmemory", str(100 * 2**20))
    operator.await_output(f"{query} LRANGE cut 0 -1", "A B")


@step("valkey")
def mistreat_valkey(operator: Operator) -> None:
    """Install a bad setting, and a good one while a keeper is down. Delete its head."""
    query = f"ssh 10.0.0.4 {VALKEY_CLI}"
    operator.run("echo 'include more.conf' >>~/main/valkey.conf; echo 'hzz 20' >~/main/more.conf")
    operator.run(*INSTALL, code=1, expect="more.conf, line 1")
    operator.run("echo 'hz 20' >~/main/more.conf", "ssh 10.0.0.2 systemctl stop multipaxos-valkey")
    operator.await_output("ssh 10.0.0.1 systemctl show -P StatusText multipaxos-valkey", "Serving")
    operator.run(f"{INSTALL[0]} V1", code=1, expect="waits for the other keepers")
    operator.run(*INSTALL)
    operator.await_output(STATUS, "0 bytes behind")
    operator.run("multipaxos execute DEL valkey/default/head")
    for address in ("10.0.0.1", "10.0.0.2"):
        show_status = f"ssh {address} systemctl show -P StatusText multipaxos-valkey"
        operator.await_output(show_status, "--import")
    name, _, command = operator.run(show_status).partition("run on ")[2].partition(": ")
    operator.run(f"ssh {operator.hosts[name].address} {command.strip().removesuffix('.')}")
    operator.await_output(f"{query} LRANGE cut 0 -1", "A B")


@step("valkey")
def drill_with_valkey(operator: Operator) -> None:
    """Give a drill a keeper and a forwarder, and restore it twice. No real host follows it."""
    copy, set_up, *start, restore, install, _ = (
        line.replace("10.0.0.4", "10.0.0.5").replace("D", "E") for line in DRILL
    )
    operator.boot("EF")
    operator.run("ssh 10.0.0.5 ln -s redis-check-rdb /usr/bin/redis-server")
    operator.run("rm -rf monday.backup ~/drill", *BACK_UP, copy, set_up, *start, restore, install)
    operator.run("multipaxos setup ~/drill --valkey V3=10.0.0.5 --forwarder test=10.0.0.6")
    operator.run("multipaxos install ~/drill V3 test")
    operator.await_output(f"ssh 10.0.0.6 {VALKEY_CLI} LRANGE cut 0 -1", "A B")
    operator.run(
        "rm monday.backup", "multipaxos backup monday.backup --config ~/drill/cluster.toml"
    )
    operator.run(start[-1], restore.replace(" --copy", " --force"), install)
    output = operator.run("multipaxos install ~/drill", code=1, expect="another cluster's data")
    for name in ("shop", "till", "V1", "V2"):
        if f"{name}: this folder" not in output:
            sys.exit(f"{name} has not refused the drill's folder.")
    operator.await_output(f"ssh 10.0.0.6 {VALKEY_CLI} FLUSHALL", "OK")
    operator.await_output(f"ssh 10.0.0.4 {VALKEY_CLI} LRANGE cut 0 -1", "A B")
    _write_through_proxy(operator)
    operator.destroy("EF")


def _install_until_pip_works(operator: Operator, name: str, folder: Path) -> None:
    """Start to install *name*, and return once pip has moved the old package in *folder* aside."""
    operator.run(f"setsid {INSTALL[0]} {name} >~/said 2>&1 & echo $! >~/installing")
    deadline = time.monotonic() + WAIT_SECONDS
    while not any(folder.glob(".venv*/lib/*/site-packages/~ultipaxos*")):
        if time.monotonic() > deadline:
            sys.exit("pip was not seen at work.")
        time.sleep(0.01)


def _invocation_ids(operator: Operator) -> list[str]:
    """Return the systemd ids of the proxy and the servers, which change at each restart."""
    query = "systemctl show -P InvocationID multipaxos@{}"
    return [
        _proxy_invocation_id(operator),
        *(operator.hosts[name].shell(query.format(name)).stdout for name in "ABC"),
    ]


def _add_temporary_user(operator: Operator) -> None:
    add = f"{USERS} add leaver --write '*' --admin --password-file ~/leaver.password"
    operator.run(add, *INSTALL, expect="adds the user leaver")


def _write_through_proxy(operator: Operator) -> None:
    operator.await_output(WRITE_BY_PROXY, "OK")


def _proxy_invocation_id(operator: Operator) -> str:
    query = "systemctl show -P InvocationID multipaxos-proxy"
    return operator.hosts["G"].shell(query).stdout.strip()


def _await_halt(operator: Operator, names: str) -> None:
    """Wait until these servers halt because their chain was replaced. Their state must remain."""
    for name in names:
        ssh = f"ssh {operator.hosts[name].address}"
        operator.await_output(f"{ssh} systemctl show -P ExecMainStatus multipaxos@{name}", "5")
        operator.run(f"{ssh} journalctl -b -u multipaxos@{name} -o cat | tail -5 | grep 'given up'")
        operator.run(f"{ssh} test -s /var/lib/multipaxos/{name}.state")


def _rejoin(operator: Operator, names: str) -> None:
    """Start these former servers without state, and add them again."""
    for name in names:
        address = operator.hosts[name].address
        move = "cd /var/lib/multipaxos && mv *.* $(mktemp -d old-XXXX)"
        operator.run(f"ssh {address} 'systemctl stop multipaxos@{name} && {move}'")
        operator.run(f"multipaxos setup ~/main {name}={address}", f"{INSTALL[0]} {name}")
        operator.run(f"multipaxos members add {name}")
    operator.run(*INSTALL)


def _log_in(operator: Operator, user: str, file: str, *, works: bool) -> None:
    for name in "ABC":
        line = f"multipaxos members --via {name} --user {user} --password-file {file} >/dev/null"
        operator.run(line, code=0 if works else 2, expect="" if works else "password")


def _look_for_secrets(operator: Operator) -> None:
    """Exit if a host has the administrator's password, or a second copy of the cluster key."""
    password = (operator.home / "main/admin.password").read_text().strip()
    key = (operator.home / "main/cluster.key").read_text().splitlines()[-1].split()[0]
    search = f"grep -rlsF -e {password} -e {key} /etc /home /opt /root /run /tmp /var"
    for name in "ABC":
        if (paths := operator.hosts[name].shell(search).stdout) != "/etc/multipaxos/cluster.key\n":
            sys.exit(f"The secrets on {name} are in: {paths}")
