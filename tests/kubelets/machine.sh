#!/usr/bin/env bash
# Process 1 of a machine, in namespaces of its own. What it writes goes to DIRECTORY; /var/lib and /var/log go to the
# file system in DIRECTORY/disk.img, if there is one.
#   machine.sh NAME DIRECTORY
set -euo pipefail
name=$1 directory=$2
echo "$name" > /proc/sys/kernel/hostname
ip link set lo up

# A new mount of /sys shows only this machine's interfaces and cgroups.
hierarchies=$(awk '$3 ~ /^cgroup2?$/ && $2 ~ "^/sys/fs/cgroup" { sub(/,release_agent=[^,]*/, ""); print $2, $3, $4 }' /proc/mounts | sort -u)
links=$(find /sys/fs/cgroup -maxdepth 1 -type l -printf '%l %p\n')
while mountpoint -q /sys; do umount --lazy /sys; done
mount -t sysfs sysfs /sys
[[ $hierarchies == "/sys/fs/cgroup "* ]] || mount -t tmpfs tmpfs /sys/fs/cgroup
while read -r path type options; do
    mkdir -p "$path"
    mount -t "$type" -o "$options" "$type" "$path"
done <<< "$hierarchies"
xargs -r -n 2 ln -s <<< "$links"

mkdir -p "$directory"/{etc,work,disk,srv,sysctl}
[ ! -e "$directory/disk.img" ] || mount -o loop,nobarrier "$directory/disk.img" "$directory/disk"
mkdir -p "$directory"/disk/{lib,log}
mount -t overlay -o "lowerdir=/etc,upperdir=$directory/etc,workdir=$directory/work" overlay /etc
mount --bind "$directory/disk/lib" /var/lib
mount --bind "$directory/disk/log" /var/log
mount --bind "$directory/srv" /srv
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
cat /proc/sys/kernel/random/uuid > /run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
echo ready
# The shell reaps orphans while it waits.
sleep infinity &
wait
