#!/bin/bash
# The first process of the sandbox (see sandbox.py), in its new namespaces. It ends when its input does.
# Arguments: the cgroup controllers. The working directory takes everything that the engines write.
set -eu

umount --recursive --lazy /sys
mount -t sysfs sysfs /sys
mount -t tmpfs tmpfs /sys/fs/cgroup
for controllers in "$@"; do
    directory=/sys/fs/cgroup/${controllers#name=}
    mkdir "$directory"
    mount -t cgroup -o "${controllers/name=/none,name=}" cgroup "$directory"
done

mount -t tmpfs tmpfs /run
for directory in /var/lib /var/log; do
    mkdir -p ".$directory"
    mount --bind ".$directory" $directory
done
# Deleting the files of the images from a disk can take minutes.
for directory in /var/lib/docker/overlay2 /var/lib/containerd; do
    mkdir -p $directory
    mount -t tmpfs tmpfs $directory
done
for directory in /etc /opt; do
    mkdir -p /run/upper$directory /run/work$directory
    mount -t overlay -o lowerdir=$directory,upperdir=/run/upper$directory,workdir=/run/work$directory overlay $directory
done
echo "127.0.0.1 localhost sandbox" >/etc/hosts

# The kubelet and dockerd would change these for the whole machine, so they get files that have the values they want.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    copy=$(mktemp -p /run)
    echo "${setting#*=}" >"$copy"
    mount --bind "$copy" "/proc/sys/${setting%=*}"
done

mount --make-rshared /
hostname sandbox
ip link set lo up
echo ready
cat  # meanwhile, bash reaps orphans
