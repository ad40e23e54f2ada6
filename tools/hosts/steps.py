"""The steps of the play, in order. Faults and checks are ours; the work is the manual's."""

import re
import shlex
import sys
import time
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path

from tools.hosts.machines import CHECKOUT, WAIT_SECONDS, run, wait_for
from tools.hosts.operator import Operator, blocks, manual

LAST_RELEASE, LAST_VERSION = "418bc40b", "0.9.0"
"""The last release with an older state machine, so that the upgrade has a switch to finish."""

FIRST_DAY = "running.md#Three servers on three hosts"
SET_UP, DOWNLOAD = manual(FIRST_DAY)
(INSTALL,) = manual("running.md#Change a host")
(BACK_UP,) = manual("running.md#Back up")
(RESTORE,) = manual("disasters.md#Restore")
DRILL, WIPE = manual("disasters.md#Drill")
UPGRADE, FINISH, GO_BACK = manual("upgrading.md#The steps")
GO_BACK = [re.sub(r"\d+\.\d+\.\d+", LAST_VERSION, line) for line in GO_BACK]
(HAND_OVER,) = manual("running.md#Move the master")
REPLACE, GROW, RETIRE = manual("running.md#Change the members")
LOOK, RECOVER, FORGET = manual("disasters.md#When a majority is gone for good")
(UNDO,) = manual("disasters.md#Undo a recovery")
(ADD_PROXY,) = manual("proxy.md#Run it as a service")
(ADD_VALKEY,) = manual("valkey.md#Run it in production")
(CHANGE_KEY,) = manual("security.md#Change the key")
ADD_PASSWORD, DROP_PASSWORD = manual("security.md#Change a password")
(RENEW,) = manual("security.md#Renew a certificate")
(ADD_USERS,) = manual("users.md#Add users")
(CHANGE_USERS,) = manual("users.md#Change users")

USERS = "multipaxos users ~/main/users.toml"
STATUS = "multipaxos status"
ON_PROXY = "ssh 10.0.0.7"
PROXY_LOG = f"{ON_PROXY} journalctl --unit multipaxos-proxy --output cat"
AS_APP = "--no-auth-warning --user app --pass $(cat ~/main/clients/app.password)"
WRITE_BY_PROXY = f"{ON_PROXY} redis-cli {AS_APP} SET by-proxy yes"
ASK_VALKEY = "redis-cli --no-auth-warning --pass $(sed -n 's/^requirepass //p' ~/main/valkey.conf)"

STEPS: dict[str, Callable[[Operator], None]] = {}


def step(play: Callable[[Operator], None]) -> Callable[[Operator], None]:
    """Make *play* the next step."""
    STEPS[play.__name__.replace("_", "-")] = play
    return play


@step
def set_up(you: Operator) -> None:
    """Set up three hosts that reach no package index."""
    you.boot("ABC")
    *prepare, install, status = SET_UP
    you.type(*prepare)
    you.type(install, code=1, says="needs a package index")
    you.type(*DOWNLOAD, install)
    you.await_serving("ABC")
    you.type(status, install, says="C: is up to date")
    _look_for_secrets(you)
    you.start_load()


@step
def add_proxy(you: Operator) -> None:
    """Give a bare host a proxy, twice."""
    you.boot("G")
    you.type(*ADD_PROXY, says="shop: Serving.")
    you.type(*ADD_PROXY, says="shop: is up to date")
    _use_proxy(you)


@step
def reboot(you: Operator) -> None:
    """Reboot the master, and then cut its power."""
    host, ask = you.hosts["B"], "cat /proc/sys/kernel/random/boot_id"
    before = host.shell(ask).stdout
    you.type(*HAND_OVER, f"ssh {host.address} systemd-run --quiet --on-active=1 reboot")
    wait_for("the reboot", lambda: host.shell(ask).stdout not in ("", before))
    you.await_serving("ABC")
    you.type(*HAND_OVER)
    you.cut("B")
    you.await_writes()
    you.boot("B")
    you.await_serving("ABC")


@step
def change_password(you: Operator) -> None:
    """Change the password that the load and the proxy use. The proxy keeps running."""
    run_of_proxy = _run_of_proxy(you)
    you.type("cp ~/main/clients/app.password ~/old.password")
    you.type(*ADD_PASSWORD, says="A: changes the user app: passwords")
    you.await_writes()
    you.type(*DROP_PASSWORD)
    _log_in(you, "app", "~/old.password", works=False)
    you.type(PROXY_LOG, says="has reloaded its own login")
    you.type(f"{PROXY_LOG} | grep 'wrong password for its own'", code=1)
    you.type(f"test {_run_of_proxy(you)} = {run_of_proxy}")
    _use_proxy(you)


@step
def add_user(you: Operator) -> None:
    """Add two users and remove one, who stays removed on a host that is installed anew."""
    you.type(*(f"cd ~/main; {line}" for line in ADD_USERS[1:]), *INSTALL)
    _log_in(you, "backup", "~/main/backup.password", works=True)
    you.type(*(f"cd ~/main; {line}" for line in CHANGE_USERS), *INSTALL)
    you.destroy("C")
    you.boot("C")
    you.type(*INSTALL)
    you.await_serving("ABC")
    _log_in(you, "billing", "~/main/billing.password", works=True)
    _log_in(you, "backup", "~/main/backup.password", works=False)


@step
def old_folder(you: Operator) -> None:
    """Remove a user while a host is down, and then install from a copy that still has that user."""
    _add_leaver(you)
    you.type("rm -rf ~/copy; cp -a ~/main ~/copy")
    you.cut("C")
    you.type(f"{USERS} remove leaver")
    you.type(*INSTALL, code=1, says="A: removes the user leaver")
    you.boot("C")
    you.await_output(STATUS, "C ignores its users' file")
    _log_in(you, "leaver", "~/leaver.password", works=False)
    for line in ("true", "multipaxos setup ~/copy --renew"):
        you.type(line)
        you.type("multipaxos install ~/copy C", code=1, says="Nothing was changed")
    you.type(*INSTALL, says="C: removes the user leaver")


@step
def old_users(you: Operator) -> None:
    """Cut off a user of the proxy. Then put the old users' file on all hosts, and restart one."""
    _add_leaver(you)
    login = "--no-auth-warning --user leaver --pass $(cat ~/leaver.password)"
    you.type(f"{ON_PROXY} systemd-run --quiet --collect redis-cli {login} SUBSCRIBE news")
    you.await_output(f"{ON_PROXY} redis-cli {login} PUBLISH news hello", "1")
    you.type("cp ~/main/users.toml ~/old-users.toml", f"{USERS} remove leaver", f"{INSTALL[0]} A")
    you.await_output(PROXY_LOG, "ends the connections of user leaver")
    for name in "ABC":
        you.type(
            f"ssh {you.hosts[name].address} 'cat >/etc/multipaxos/users.toml' <~/old-users.toml"
        )
    you.type("ssh 10.0.0.2 systemctl restart multipaxos@B")
    you.await_output(STATUS, "A ignores its users' file")
    _log_in(you, "leaver", "~/leaver.password", works=False)
    you.type(f"{ON_PROXY} redis-cli {login} PING || :", says="WRONGPASS")
    you.type(*INSTALL, f"! {STATUS} | grep ignores")


@step
def two_installs(you: Operator) -> None:
    """Install from two copies of the folder at once. One gets all hosts, and the other none."""
    you.type("rm -rf ~/copy; cp -a ~/main ~/copy")
    for folder in ("main", "copy"):
        you.type(f"echo '# From {folder}.' >>~/{folder}/users.toml")
    both = f"{INSTALL[0]} & multipaxos install ~/copy || :; wait"
    you.type(both, says="Either copy may still have a user")
    last_lines = {
        you.hosts[name].shell("tail -1 /etc/multipaxos/users.toml").stdout for name in "ABC"
    }
    if len(last_lines) > 1:
        sys.exit(f"The hosts are split: {last_lines}")
    you.type(f"{INSTALL[0]} --force")


@step
def removed_returns(you: Operator) -> None:
    """Remove a user and a server while that server is down. It boots again."""
    secret = f"written-at-{time.time_ns()}"
    _add_leaver(you)
    you.cut("C")
    you.type(f"{USERS} remove leaver", RETIRE[0], f"multipaxos set secret {secret}")
    you.type(*INSTALL)
    you.boot("C")
    you.await_output(STATUS, "C is no member, but calls from 10.0.0.3")
    login = "--via rediss://10.0.0.3:7001 --user leaver --password-file ~/leaver.password"
    for command in ("get secret --stale", "history", "backup - --stale", "set secret mine"):
        you.type(f"if multipaxos {command} {login} --timeout 2; then exit 1; fi")
    login = "--tls --cacert ~/main/ca.crt --user leaver --pass $(cat ~/leaver.password)"
    you.type(
        f"redis-cli -h 10.0.0.3 -p 7001 {login} MULTIPAXOS STALE GET secret", says="not a member"
    )
    you.type(f"ssh 10.0.0.3 grep -rl {secret} /var/lib/multipaxos", code=1)
    _rejoin(you, "C")
    you.type(f"{STATUS} | grep -e refuses -e calls", code=1)


@step
def renew(you: Operator) -> None:
    """Renew the certificates."""
    you.type(*RENEW, says="C: updated server.crt server.key")
    for name in "ABC":
        ask = f"openssl s_client -connect {you.hosts[name].address}:7001 2>/dev/null"
        you.type(f"{ask} | openssl x509 | cmp - ~/main/{name}/server.crt")


@step
def misconfigure(you: Operator) -> None:
    """Install a configuration with which no server starts, and take it back."""
    you.type("""sed -i '1i audit_file = "audit.jsonl"' ~/main/cluster.toml""")
    you.type(*INSTALL, code=1, says="A: the server does not start")
    you.await_writes()
    you.type("sed -i 1d ~/main/cluster.toml", *INSTALL, says="B: is up to date")
    you.await_serving("ABC")


@step
def interrupt(you: Operator) -> None:
    """Interrupt an installation while it restarts a server, and repeat it."""
    you.type("echo '# Interrupted.' >>~/main/cluster.toml")
    until_stop = "until grep -qs 'B: stops' ~/said; do sleep 0.1; done; kill -- -$!"
    you.type(f"rm -f ~/said; setsid {INSTALL[0]} >~/said 2>&1 & {until_stop}; cat ~/said")
    you.await_serving("ABC")
    you.type(*INSTALL, says="C: stops the server")


@step
def restore(you: Operator) -> None:
    """Back up, restore, and change the key. That gives up the writes after the backup."""
    since = time.time()
    you.type("rm -f monday.backup", *BACK_UP, "multipaxos set later yes", *RESTORE)
    you.excuse(since)
    you.await_serving("ABC")
    you.type("multipaxos execute EXISTS later | grep -w 0", *CHANGE_KEY, *CHANGE_KEY)
    you.type(PROXY_LOG, says="which was restored or recovered from")
    _use_proxy(you)


@step
def mistype_backup(you: Operator) -> None:
    """Paste the runbook with a wrong name, then type on after a failure. Nothing begins empty."""
    since, runs = time.time(), _runs(you)
    you.type("rm -f monday.backup", "multipaxos set before-slip yes", *BACK_UP)
    pasted = blocks("disasters.md#Restore")[0].removeprefix("$ ")
    you.type(f"bash -c {shlex.quote(pasted.replace('monday', 'mondya'))}", code=2)
    if _runs(you) != runs:
        sys.exit("A server has stopped for a backup that does not exist.")
    _, stop, restore, install = RESTORE
    you.type(stop)
    you.type(restore.replace("monday", "mondya"), code=1)
    you.type(install, code=1, says="neither a state nor a backup on A, B, C")
    you.type("mv ~/main/cluster.origin ~/origin; mv ~/main/cluster.chain ~/chain || :")
    you.type(install, code=1, says="neither a state nor a backup")  # As with a folder of 0.9.0.
    you.type("mv ~/origin ~/main/cluster.origin; mv ~/chain ~/main/cluster.chain || :")
    you.type(f"{STATUS} --check", code=1)
    you.type(f"{install} A B C", says="No server was started")
    for name in "ABC":  # As a reboot would.
        you.type(f"ssh {you.hosts[name].address} systemctl start --no-block multipaxos@{name}")
    you.await_serving("ABC")
    you.type(install, code=1, says="a new one has begun without data on A, B, C")
    you.type(f"bash -c {shlex.quote(pasted)}")
    you.await_serving("ABC")
    you.type("multipaxos get before-slip", says="yes")
    you.await_writes()
    you.excuse(since)
    _use_proxy(you)


@step
def rebuild_all(you: Operator) -> None:
    """Lose all hosts, rebuild them at their addresses, and restore. Nothing serves before that."""
    since = time.time()
    you.type("rm -f monday.backup", "multipaxos set before-loss yes", *BACK_UP)
    you.destroy("ABC")
    you.boot("ABC")
    you.type(*INSTALL, code=1, says="neither a state nor a backup")
    you.type(f"{INSTALL[0]} A B C", says="No server was started")
    you.cut("C")
    you.boot("C")
    for name in "ABC":
        ask = f"ssh {you.hosts[name].address} systemctl is-active multipaxos@{name}"
        you.type(ask, code=3, says="inactive")
    you.type(*RESTORE)
    you.await_serving("ABC")
    you.type("multipaxos get before-loss", says="yes")
    you.await_writes()
    you.excuse(since)
    _use_proxy(you)


@step
def drill_behind_firewall(you: Operator) -> None:
    """Forget --copy on a spare host that cannot reach production. Then the firewall opens."""
    runs, (copy, set_up, *start, restore, install, status) = _runs(you), DRILL
    replacing, spare = restore.replace(" --copy", ""), you.hosts["D"]
    you.boot("D")
    spare.block(you.hosts[name] for name in "ABC")
    you.type("rm -rf monday.backup ~/drill", *BACK_UP, copy)
    you.type(set_up.partition(" --remove")[0], *start, replacing)
    you.type(set_up, says="the cluster still serves there")
    you.type(install, code=1, says="its backup would stop the cluster")
    you.type(start[-1], *start)
    you.type(replacing, code=2, says="was last seen serving at 10.0.0.")  # In any order.
    you.type(restore, install)
    spare.block([])
    you.type("sleep 5", f"{status} --check", f"{STATUS} --check", *WIPE)
    you.type("ssh 10.0.0.4 'ls -A /var/lib/multipaxos; ls /etc | grep multipaxos' | grep .", code=1)
    if _runs(you) != runs:
        sys.exit("A real server or the proxy has stopped.")
    you.destroy("D")


@step
def other_state_dir(you: Operator) -> None:
    """Run a cluster of one with its state in unusual places, and give its server an option."""
    config, on_host = "~/other/cluster.toml", "ssh 10.0.0.4"
    you.boot("D")
    you.type("rm -rf ~/other", "multipaxos setup ~/other D=10.0.0.4 --wheel ~/main/*.whl")
    you.type("cp -r ~/main/wheels ~/other")
    places = ("/var/lib/multipaxos", "/srv/a 100%: b", "/home/paxos", "/var/tmp/own")  # noqa: S108
    for old, new in pairwise(places):
        you.type(f"""sed -i 's|^"*state_dir.*|"state_dir" = "{new}"|' {config}""")
        if old != "/var/lib/multipaxos":
            move = f"systemctl stop multipaxos@D; mkdir {new}; mv '{old}'/* {new}"
            you.type(f"{on_host} {shlex.quote(move)}")
        you.type("multipaxos install ~/other", f"multipaxos execute INCR moves --config {config}")
        you.type(f"""{on_host} "test -s '{new}/D.state'" """)
    you.type(f"multipaxos get moves --config {config}", says="3")
    (override,) = blocks("running.md#As a systemd service", kind="ini")
    folder = you.hosts["D"].root / "etc/systemd/system/multipaxos@D.service.d"
    folder.mkdir()
    (folder / "override.conf").write_text(override.replace("--restored", "--without reads"))
    you.type(f"{on_host} 'systemctl daemon-reload && systemctl restart multipaxos@D'")
    you.type(f"{on_host} systemctl show -P ExecStart multipaxos@D", says="--without reads")
    you.destroy("D")


@step
def drill(you: Operator) -> None:
    """Restore a copy on a spare host, with the usual mistakes. No real server or client notices."""
    runs, (copy, set_up, *start, restore, install, status) = _runs(you), DRILL
    you.boot("D")
    you.type("rm -rf monday.backup ~/drill", *BACK_UP, copy)
    you.type(set_up, says="the cluster still serves there")
    you.type(*start)
    replacing = restore.replace(" --copy", "")
    you.type("ssh 10.0.0.4 'echo 10.0.0.1:7101 >/etc/multipaxos/cluster.former'")
    you.type(replacing, code=2, says="the old cluster still runs at 10.0.0.1:7101, and")
    you.type(restore, install, status, f"{status} --json", says="copy-")
    you.type("multipaxos install ~/drill", code=1, says="has none of the proxy's servers")
    you.type("rm -rf ~/app; cp -a ~/drill/clients ~/app")
    you.type("multipaxos set drill yes --config ~/app/cluster.toml", "cp ~/main/clients/* ~/app")
    you.type("multipaxos execute EXISTS drill --config ~/app/cluster.toml | grep -w 0")
    you.type("echo damaged >~/app/cluster.chains")
    you.type(f"{STATUS} --config ~/app/cluster.toml", says="Cannot read /root/app/cluster.chains")
    _use_proxy(you)
    if _runs(you) != runs:
        sys.exit("A real server or the proxy has stopped.")
    you.destroy("D")


@step
def recover_twice(you: Operator) -> None:
    """Recover at B, lose it too, and recover at A. Then B returns, and yields."""
    since = time.time() - 1
    you.cut("AC")
    you.type(RECOVER[-1], "multipaxos set only-at-b yes")
    you.type("! ssh 10.0.0.2 journalctl -u multipaxos@B | grep 'refused MULTIPAXOS RECOVER'")
    you.cut("B")
    you.boot("A")
    you.await_output(STATUS, "was given up")
    you.type(f"{RECOVER[-1]} --force")
    you.boot("BC")
    _await_halt(you, "BC")
    who_said = "ssh 10.0.0.2 journalctl -b -u multipaxos@B | grep 'stops because A at 10.0.0.1'"
    you.type(who_said, says="To undo that")
    _rejoin(you, "BC")
    _use_proxy(you)
    you.await_writes()
    you.excuse(since)


@step
def lost_hosts_return(you: Operator) -> None:
    """Give up B and C, recover, and change the key. They return together, and boot once more."""
    since = time.time() - 1
    you.cut("BC")
    you.type(RECOVER[-1])
    you.excuse(since)
    you.type(RECOVER[-1], code=1, says="enough")
    you.type(*FORGET, *CHANGE_KEY, *CHANGE_KEY)
    you.boot("BC")
    _await_halt(you, "BC")
    since = time.time()
    you.cut("ABC")
    you.boot("BC")
    _await_halt(you, "BC")
    you.boot("A")
    you.await_serving("A")
    you.excuse(since)
    _rejoin(you, "BC")


@step
def recover_by_mistake(you: Operator) -> None:
    """Recover while B and C are only frozen or cut off. The proxy reaches all. Then undo it."""
    since, (first, second, third) = time.time() - 1, (you.hosts[name] for name in "ABC")
    for signal in ("STOP", "CONT"):
        for name in "BC":
            you.type(f"ssh {you.hosts[name].address} systemctl kill -s {signal} multipaxos@{name}")
        if signal == "STOP":
            you.type(RECOVER[-1], code=1, says="a majority may be alive")
    you.await_serving("ABC")
    first.block([second, third])
    for host in (second, third):
        host.block([first, you.machine])
    you.type(RECOVER[-1])
    _use_proxy(you)
    for host in (second, third):
        host.block([first])
    you.type(STATUS, code=1, says="different chains")
    old_write = (
        "multipaxos set only-old yes --via rediss://10.0.0.2:7001 --config ~/copy/cluster.toml"
    )
    you.type(old_write, "ssh 10.0.0.1 systemctl stop multipaxos@A")
    if ".chains" not in you.type("multipaxos set only-old no", code=1, says="given up"):
        sys.exit("The refusal does not name the client's record.")
    you.type(f"{ON_PROXY} systemctl restart multipaxos-proxy")
    you.await_output(f"{ON_PROXY} systemctl status multipaxos-proxy --lines 0", "given up")
    you.type(f"{PROXY_LOG} --since @{since:.0f} | grep 'restart the proxy'", code=1)
    you.type("ssh 10.0.0.1 systemctl start multipaxos@A")
    for host in (first, second, third):
        host.block([])
    _await_halt(you, "BC")
    you.await_writes()
    you.type("rm -f *.backup reader.*", *UNDO)
    you.find_writes(since, ["recovered.backup", "old.backup"])
    you.type(*(line.replace("monday", "old") for line in RESTORE))
    you.await_writes()
    you.excuse(since)
    you.type("multipaxos get only-old", says="yes")
    _use_proxy(you)


@step
def restore_elsewhere(you: Operator) -> None:
    """Restore on a new host while all old ones are down. They know nothing of it, and return."""
    since = time.time()
    you.type("rm -f monday.backup", *BACK_UP)
    you.cut("ABC")
    you.boot("D")
    you.type("multipaxos setup ~/main D=10.0.0.4 --remove A --remove B --remove C")
    you.type(f"{INSTALL[0]} D")
    for line in RESTORE:
        moved = line.replace("10.0.0.1 10.0.0.2 10.0.0.3", "10.0.0.4").replace(" - A ", " - D ")
        you.type(moved.replace("root@10.0.0.1", "root@10.0.0.4"))
    you.type(*CHANGE_KEY, *CHANGE_KEY)
    _use_proxy(you)
    you.boot("ABC")
    _await_halt(you, "ABC")
    _rejoin(you, "ABC")
    you.type(RETIRE[0].replace(" C", " D"), *INSTALL)
    you.destroy("D")
    you.await_writes()
    you.excuse(since)


@step
def replace(you: Operator) -> None:
    """Replace a dead host. Until then, no other may restart."""
    you.destroy("B")
    you.boot("D")
    you.type(REPLACE[0])
    you.type(*INSTALL, code=1, says="without it and B, nothing could be decided")
    you.type(REPLACE[1], "ssh 10.0.0.4 systemctl stop multipaxos@D")
    you.type(f"{REPLACE[2]} --wait 1", code=1, says="does not vote yet")
    you.type(*REPLACE[1:])
    you.await_serving("ACD")
    you.type("grep -F 10.0.0.2 ~/main/{.,clients,A,C,D}/cluster.toml", code=1)


@step
def grow(you: Operator) -> None:
    """Grow to five, and then retire one."""
    you.boot("EF")
    you.type(*GROW)
    you.await_serving("ACDEF")
    you.type(*RETIRE)
    you.await_serving("ADEF")


@step
def recover(you: Operator) -> None:
    """Lose all but A, recover, and grow to three. That gives up what A had not yet seen."""
    since = time.time() - 1
    you.destroy("DEF")
    back_up, look, accept = *LOOK, *RECOVER
    you.type("rm -f survivor.backup", back_up)
    you.type(look, code=3)
    you.type(accept)
    you.excuse(since)
    you.type(*(line.replace("B --remove C", "D --remove E --remove F") for line in FORGET))
    you.boot("EF")
    you.type(*CHANGE_KEY, *CHANGE_KEY, *GROW)
    you.await_serving("AEF")


@step
def last_release(you: Operator) -> None:
    """Begin again on bare hosts, with the last release and its own manual."""
    you.type("systemctl stop load || :", "rm -rf ~/main ~/old; mkdir ~/old")
    you.destroy("ABCDEFG")
    you.boot("ABCG")
    run("tar", "-xC", you.home / "old", given=run("git", "-C", CHECKOUT, "archive", LAST_RELEASE))
    (*prepare, install, _), download = manual(FIRST_DAY, you.home / "old")
    for line in (*prepare, *download, install):
        you.type(line if line.startswith("export ") else f"cd ~/old; {line}")
    you.type("cp ~/old/dist/* dist", *ADD_PROXY)
    _use_proxy(you)
    you.await_serving("ABC")
    you.start_load()


@step
def upgrade(you: Operator) -> None:
    """Upgrade under a hold, with a power cut: first the servers, and then the old proxy."""
    you.type("make wheels", UPGRADE[0], *DOWNLOAD)
    _install_until_pip_works(you, "C", you.hosts["C"].root / "opt/multipaxos")
    you.cut("C")
    you.type("kill -- -$(cat ~/installing) || :")
    you.boot("C")
    you.await_serving("ABC")
    you.type(f"{INSTALL[0]} A B C")
    _use_proxy(you)
    _install_until_pip_works(you, "shop", you.hosts["G"].root / "opt/multipaxos-proxy")
    you.type(WRITE_BY_PROXY, says="OK")
    you.type(*UPGRADE, says="upgrade finish")
    _use_proxy(you)
    _look_for_secrets(you)


@step
def go_back(you: Operator) -> None:
    """Go back to the last release: first the servers beside the new proxy, and then that."""
    you.type(GO_BACK[0], f"{INSTALL[0]} A B C")
    _use_proxy(you)
    you.type(*GO_BACK, UPGRADE[-1], says="nothing to finish")


@step
def finish(you: Operator) -> None:
    """Upgrade for good, beside the old proxy. The way back is then refused."""
    you.type(UPGRADE[0], f"{INSTALL[0]} A B C")
    you.type(*FINISH, says="done: the chain is at version")
    _use_proxy(you)
    you.type(*UPGRADE, GO_BACK[0])
    you.type(*INSTALL, code=1, says="cannot read the cluster's state")
    you.type("cp -r ~/main/A ~/by-hand; scp -qr ~/by-hand 10.0.0.1:")
    you.type("ssh 10.0.0.1 sh by-hand/install.sh", code=2, says="nothing was changed")
    you.type(*UPGRADE, says="A: is up to date")
    _use_proxy(you)


@step
def add_valkey(you: Operator) -> None:
    """Give two servers' hosts a Valkey, and a bare one a forwarder. Cut each primary's power."""
    set_up, move_in, install = ADD_VALKEY
    you.boot("D")
    you.type(set_up.replace("shop=10.0.0.7", "till=10.0.0.4"))
    you.type("ln -sf redis-check-rdb /usr/bin/redis-server")
    you.type("redis-server --port 0 --unixsocket ~/old.sock --daemonize yes")
    you.await_output("redis-cli -s ~/old.sock SET moved in", "OK")
    you.type("redis-cli -s ~/old.sock SHUTDOWN SAVE", move_in)
    you.type(install, code=1, says="valkey-server")
    for name in "AB":
        # That is all that Debian's package redis-server adds to the programs of redis-tools.
        you.type(f"ssh {you.hosts[name].address} ln -s redis-check-rdb /usr/bin/redis-server")
    you.type(install)
    ask = f"ssh 10.0.0.4 {ASK_VALKEY}"
    you.await_output(f"{ask} GET moved | sed s/^/moved=/", "moved=in")
    for name in "AB":
        you.type(f"{ask} RPUSH cut {name}")
        you.cut(name)
        you.await_output(f"{ask} LINDEX cut -1 | sed s/^/last=/", f"last={name}")
        you.boot(name)
        you.await_serving("ABC")
        you.await_output(
            f"ssh {you.hosts[name].address} systemctl status multipaxos-valkey", "(running)"
        )
    you.type("echo 'maxmemory 100mb' >>~/main/valkey.conf", set_up.partition(" --")[0], install)
    you.await_output(f"{ask} CONFIG GET maxmemory", str(100 * 2**20))
    you.await_output(f"{ask} LRANGE cut 0 -1", "A B")


@step
def mistreat_valkey(you: Operator) -> None:
    """Install a bad setting, and a good one while a keeper is down. Delete its head."""
    ask = f"ssh 10.0.0.4 {ASK_VALKEY}"
    you.type("echo 'include more.conf' >>~/main/valkey.conf; echo 'hzz 20' >~/main/more.conf")
    you.type(*INSTALL, code=1, says="more.conf, line 1")
    you.type("echo 'hz 20' >~/main/more.conf", "ssh 10.0.0.2 systemctl stop multipaxos-valkey")
    you.await_output("ssh 10.0.0.1 systemctl show -P StatusText multipaxos-valkey", "Serving")
    you.type(f"{INSTALL[0]} V1", code=1, says="waits for the other keepers")
    you.type(*INSTALL)
    you.await_output(STATUS, "0 bytes behind")
    you.type("multipaxos execute DEL valkey/default/head")
    for address in ("10.0.0.1", "10.0.0.2"):
        said = f"ssh {address} systemctl show -P StatusText multipaxos-valkey"
        you.await_output(said, "--import")
    name, _, command = you.type(said).partition("run on ")[2].partition(": ")
    you.type(f"ssh {you.hosts[name].address} {command.strip().removesuffix('.')}")
    you.await_output(f"{ask} LRANGE cut 0 -1", "A B")


@step
def drill_with_valkey(you: Operator) -> None:
    """Give a drill a keeper and a forwarder, and restore it twice. No real host follows it."""
    copy, set_up, *start, restore, install, _ = (
        line.replace("10.0.0.4", "10.0.0.5").replace("D", "E") for line in DRILL
    )
    you.boot("EF")
    you.type("ssh 10.0.0.5 ln -s redis-check-rdb /usr/bin/redis-server")
    you.type("rm -rf monday.backup ~/drill", *BACK_UP, copy, set_up, *start, restore, install)
    you.type("multipaxos setup ~/drill --valkey V3=10.0.0.5 --forwarder test=10.0.0.6")
    you.type("multipaxos install ~/drill V3 test")
    you.await_output(f"ssh 10.0.0.6 {ASK_VALKEY} LRANGE cut 0 -1", "A B")
    you.type("rm monday.backup", "multipaxos backup monday.backup --config ~/drill/cluster.toml")
    you.type(start[-1], restore.replace(" --copy", " --force"), install)
    said = you.type("multipaxos install ~/drill", code=1, says="another cluster's data")
    for name in ("shop", "till", "V1", "V2"):
        if f"{name}: this folder" not in said:
            sys.exit(f"{name} has not refused the drill's folder.")
    you.await_output(f"ssh 10.0.0.6 {ASK_VALKEY} FLUSHALL", "OK")
    you.await_output(f"ssh 10.0.0.4 {ASK_VALKEY} LRANGE cut 0 -1", "A B")
    _use_proxy(you)
    you.destroy("EF")


def _install_until_pip_works(you: Operator, name: str, folder: Path) -> None:
    """Begin to install *name*, and return once pip has taken the old program away in *folder*."""
    you.type(f"setsid {INSTALL[0]} {name} >~/said 2>&1 & echo $! >~/installing")
    deadline = time.monotonic() + WAIT_SECONDS
    while not any(folder.glob(".venv*/lib/*/site-packages/~ultipaxos*")):
        if time.monotonic() > deadline:
            sys.exit("pip was not seen at work.")
        time.sleep(0.01)


def _runs(you: Operator) -> list[str]:
    """Return systemd's names for the present runs of the servers and the proxy."""
    ask = "systemctl show -P InvocationID multipaxos@{}"
    return [_run_of_proxy(you), *(you.hosts[name].shell(ask.format(name)).stdout for name in "ABC")]


def _add_leaver(you: Operator) -> None:
    add = f"{USERS} add leaver --write '*' --admin --password-file ~/leaver.password"
    you.type(add, *INSTALL, says="adds the user leaver")


def _use_proxy(you: Operator) -> None:
    you.await_output(WRITE_BY_PROXY, "OK")


def _run_of_proxy(you: Operator) -> str:
    return you.hosts["G"].shell("systemctl show -P InvocationID multipaxos-proxy").stdout.strip()


def _await_halt(you: Operator, names: str) -> None:
    """Wait until these servers have stopped for their successor; they must still have a state."""
    for name in names:
        ssh = f"ssh {you.hosts[name].address}"
        you.await_output(f"{ssh} systemctl show -P ExecMainStatus multipaxos@{name}", "5")
        you.type(f"{ssh} journalctl -b -u multipaxos@{name} -o cat | tail -5 | grep 'given up'")
        you.type(f"{ssh} test -s /var/lib/multipaxos/{name}.state")


def _rejoin(you: Operator, names: str) -> None:
    """Start these former servers without state, and add them again."""
    for name in names:
        address = you.hosts[name].address
        move = "cd /var/lib/multipaxos && mv *.* $(mktemp -d old-XXXX)"
        you.type(f"ssh {address} 'systemctl stop multipaxos@{name} && {move}'")
        you.type(f"multipaxos setup ~/main {name}={address}", f"{INSTALL[0]} {name}")
        you.type(f"multipaxos members add {name}")
    you.type(*INSTALL)


def _log_in(you: Operator, user: str, file: str, *, works: bool) -> None:
    for name in "ABC":
        line = f"multipaxos members --via {name} --user {user} --password-file {file} >/dev/null"
        you.type(line, code=0 if works else 2, says="" if works else "password")


def _look_for_secrets(you: Operator) -> None:
    """Exit if a host has the administrator's password, or a second copy of the cluster key."""
    password = (you.home / "main/admin.password").read_text().strip()
    key = (you.home / "main/cluster.key").read_text().splitlines()[-1].split()[0]
    search = f"grep -rlsF -e {password} -e {key} /etc /home /opt /root /run /tmp /var"
    for name in "ABC":
        if (found := you.hosts[name].shell(search).stdout) != "/etc/multipaxos/cluster.key\n":
            sys.exit(f"The secrets on {name} are in: {found}")
