#!/bin/bash
# A sandbox is a set of namespaces (mount, network, PID, cgroup, UTS, IPC) without a route out. It needs root and cgroup v1.
#   sandbox.sh hold FOLDER ENGINES IMAGES   print "ready", and keep a sandbox until standard input is closed
#   sandbox.sh enter FOLDER COMMAND...      run a command in it
# Inside, FOLDER/home is the home and the working directory, FOLDER/logs is /logs, and IMAGES is /images.
set -eu
verb=$1 folder=$2 state=$2/sandbox
shift 2

# Makes one new group below our own, in each hierarchy.
make_groups() {
    local kind path parent group
    while IFS=: read -r _ kind path; do
        kind=${kind#name=}
        parent=/sys/fs/cgroup/${kind:-unified}${path%/}
        group=$parent/multipaxos-$$
        [[ -d $parent ]] || continue
        mkdir "$group"
        echo "$group" >>"$state/groups"
        case $kind in
        cpuset) for file in cpuset.cpus cpuset.mems; do cat "$parent/$file" >"$group/$file"; done ;;
        cpu | cpu,cpuacct) echo 4096 >"$group/cpu.shares" ;; # By default, the whole sandbox would weigh as much as one process.
        esac
    done </proc/self/cgroup
}

join_groups() {
    while read -r group; do echo $BASHPID >"$group/cgroup.procs"; done <"$state/groups"
}

clean_up() {
    while read -r group; do
        for _ in $(seq 60); do
            find "$group" -depth -type d -exec rmdir {} + 2>/dev/null && break
            sleep 0.5
        done
        [[ ! -d $group ]] || echo "still in use: $group" >&2
    done <"$state/groups"
    rm -rf --one-file-system "$state"
}

mount_root() {
    local engines=$1 images=$2 scripts
    scripts=$(dirname "$0")
    cd "$state"
    # Without "volatile", the end of a sandbox would flush the whole disk, and stall the servers in other sandboxes.
    mount -t overlay sandbox -o "lowerdir=$engines/node,upperdir=upper,workdir=scratch,volatile" root
    cd root
    mkdir images logs tools old
    cp -r "$scripts" scripts
    mount --bind ../var var/lib
    mount --bind "$folder/home" root
    mount --bind "$folder/logs" logs
    mount --bind "$images" images
    mount --bind -o ro "$engines/tools" tools
    mount -t tmpfs run run
    mount -t tmpfs -o mode=755 dev dev
    cp -a "$engines/node/dev/." dev
    mount -t devpts -o newinstance,ptmxmode=666 pts dev/pts
}

# The kernel's settings are read-only, except for those of our own network namespace.
mount_kernel() {
    mount -t proc proc proc
    mount --bind proc/sys/net proc/sys/net
    mount --rbind proc/sys proc/sys
    mount -o remount,bind,ro proc/sys
    mount -t sysfs -o ro sys sys
    mount -t tmpfs groups sys/fs/cgroup
    for kind in $(cut -d: -f2 /proc/self/cgroup); do
        mkdir "sys/fs/cgroup/${kind#name=}"
        mount -t cgroup -o "${kind/name=/none,name=}" cgroup "sys/fs/cgroup/${kind#name=}"
    done
}

case $verb in
hold)
    mkdir -p "$state"/{root,upper,scratch,var} "$folder"/{home,logs}
    touch "$state/groups"
    trap clean_up EXIT
    make_groups
    (join_groups && exec unshare --mount --net --pid --cgroup --uts --ipc --fork --kill-child "$0" init "$folder" "$@")
    exit
    ;;
init)
    # /proc is still the machine's, so this is our process id as seen from outside.
    read -r pid _ </proc/self/stat
    echo "$pid" >"$state/pid"
    mount_root "$1" "$2"
    mount_kernel
    pivot_root . old
    hash -r
    umount --lazy /old
    mount --make-rshared /
    hostname sandbox
    echo "127.0.0.1 localhost sandbox" >/etc/hosts
    echo "nameserver 127.0.0.1" >/etc/resolv.conf
    ip link set lo up
    echo ready
    # The end of a PID namespace's first process ends all the others.
    exec env -i /usr/bin/tini cat
    ;;
enter)
    join_groups
    exec nsenter --target "$(cat "$state/pid")" --mount --net --pid --cgroup --uts --ipc \
        env -i -C /root HOME=/root PATH=/usr/sbin:/usr/bin:/tools/bin:/images/venv/bin KUBECONFIG=/var/lib/kube/config "$@"
    ;;
esac
