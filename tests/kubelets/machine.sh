#!/usr/bin/env bash
# Process 1 of a kubelet's machine, in namespaces of its own. What kubeadm and the kubelet write goes to DIRECTORY.
#   machine.sh NAME DIRECTORY
set -euo pipefail
name=$1 directory=$2
echo "$name" > /proc/sys/kernel/hostname
mkdir -p "$directory"/{etc,work,lib,log,sysctl}
mount -t overlay -o "lowerdir=/etc,upperdir=$directory/etc,workdir=$directory/work" overlay /etc
mount --bind "$directory/lib" /var/lib
mount --bind "$directory/log" /var/log
mount -t tmpfs tmpfs /run
mount --make-rshared /
rm -f /etc/resolv.conf /etc/hosts
echo "nameserver 127.0.0.1" > /etc/resolv.conf
echo "127.0.0.1 localhost $name" > /etc/hosts
echo 1 > /proc/sys/net/ipv4/ip_forward
# These belong to the whole kernel. The kubelet writes them unless it finds its values.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=${setting%=*}
    echo "${setting#*=}" > "$directory/sysctl/${file##*/}"
    [ ! -e "/proc/sys/$file" ] || mount --bind "$directory/sysctl/${file##*/}" "/proc/sys/$file"
done
echo ready
# The shell reaps orphans while it waits.
sleep infinity &
wait
