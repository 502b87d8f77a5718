# shellcheck shell=bash
# Debian 13 virtual machines under qemu. Needs $image (the base image's directory) and $work (a scratch directory).
# Machine 1 and machine 2 share an Ethernet segment, 192.168.77.0/24, and reach nothing else.
: "${image:?}" "${work:?}"

PACKAGES=(linux-image-amd64 systemd-sysv systemd-resolved dbus udev kmod apparmor openssh-server procps curl
    containerd runc containernetworking-plugins nftables iptables iproute2 conntrack iputils-arping busybox-static
    nfs-kernel-server ufw)
declare -A qemu_pid=()

build_image() {
    local root=$image/root number
    rm -rf "$image" && mkdir -p "$image"
    debootstrap --variant=minbase trixie "$root" ${MIRROR:+"$MIRROR"}
    printf '#!/bin/sh\nexit 101\n' | install -m 755 /dev/stdin "$root/usr/sbin/policy-rc.d"
    unshare --mount --pid --fork --mount-proc="$root/proc" chroot "$root" env DEBIAN_FRONTEND=noninteractive \
        apt-get install -qy --no-install-recommends -o Dpkg::Options::=--force-unsafe-io "${PACKAGES[@]}"
    rm -f "$root/usr/sbin/policy-rc.d" "$root/etc/hostname" "$root"/var/cache/apt/archives/*.deb
    printf '/dev/vda / ext4 defaults 0 1\n/dev/vdb /share ext4 ro 0 0\n' > "$root/etc/fstab"
    printf '127.0.0.1 localhost\n127.0.1.1 m1 m2\n' > "$root/etc/hosts"
    printf '[Match]\nMACAddress=52:54:00:00:00:15\n[Network]\nAddress=10.0.2.15/24\n' > "$root/etc/systemd/network/ssh.network"
    for number in 1 2; do
        # Nothing answers at the gateway. The route makes this the interface that `pintle install` has to choose.
        printf '[Match]\nMACAddress=52:54:00:00:77:0%s\n[Network]\nAddress=192.168.77.%s/24\nGateway=192.168.77.254\n' \
            "$number" "$number" > "$root/etc/systemd/network/m$number.network"
    done
    chroot "$root" systemctl enable systemd-networkd
    chroot "$root" systemctl mask apt-daily.timer apt-daily-upgrade.timer
    ssh-keygen -q -t ed25519 -N '' -C test -f "$image/key"
    install -D -m 600 "$image/key.pub" "$root/root/.ssh/authorized_keys"
    cp "$root"/boot/vmlinuz-* "$image/kernel"
    cp "$root"/boot/initrd.img-* "$image/initrd"
    mke2fs -q -t ext4 -d "$root" "$image/disk.new" 8G
    rm -rf "$root"
    mv "$image/disk.new" "$image/disk"
}

# on NUMBER COMMAND...
on() {
    timeout "${TIMEOUT:-600}" ssh -i "$image/key" -p "220$1" -o BatchMode=yes -o StrictHostKeyChecking=no \
        -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR -o ConnectTimeout=20 -o ServerAliveInterval=30 \
        -o ControlMaster=auto -o ControlPersist=3600 -o ControlPath="$work/ssh$1" root@127.0.0.1 "${@:2}"
}

# Forwards ssh from port 220N and the API from port 644N of loopback. With LAN_TAP, that device is the Ethernet segment.
# WATCHDOG names the model of a watchdog card.
boot() {
    local number=$1
    # Emulation is too slow for systemd's default timeouts.
    local options="systemd.hostname=m$number mitigations=off nowatchdog systemd.ssh_auto=no systemd.service_watchdogs=no"
    options+=" systemd.default_timeout_start_sec=900 systemd.default_device_timeout_sec=900"
    local forwards="hostfwd=tcp:127.0.0.1:220$number-10.0.2.15:22,hostfwd=tcp:127.0.0.1:644$number-10.0.2.15:6443"
    local lan="socket,id=lan,udp=127.0.0.1:770$((3 - number)),localaddr=127.0.0.1:770$number"
    [ -z "${LAN_TAP:-}" ] || lan="tap,id=lan,ifname=$LAN_TAP,script=no,downscript=no"
    [ -e "$work/disk$number" ] || cp --sparse=always "$image/disk" "$work/disk$number"
    # On a slow host, a server and its pods can saturate one emulated CPU, and answer lease renewals too late.
    qemu-system-x86_64 -accel "${ACCEL:-tcg}" -cpu "${CPU:-Nehalem}" -smp 2 -m 2048 -display none -no-reboot \
        -kernel "$image/kernel" -initrd "$image/initrd" -append "root=/dev/vda ro console=ttyS0 quiet $options" \
        -drive "file=$work/disk$number,format=raw,if=virtio" -drive "file=$work/share.img,format=raw,if=virtio,readonly=on" \
        -device virtio-rng-pci ${WATCHDOG:+-device "$WATCHDOG"} -serial "file:$work/console$number" \
        -netdev "user,id=ssh,restrict=on,$forwards" -device virtio-net-pci,netdev=ssh,mac=52:54:00:00:00:15 \
        -netdev "$lan" -device "virtio-net-pci,netdev=lan,mac=52:54:00:00:77:0$number" < /dev/null &
    qemu_pid[$number]=$!
    eventually 1200 on "$number" test -e /share/pintle.deb
}

# Also the end of a clean shutdown: with -no-reboot, qemu exits when the guest reboots.
wait_until_off() {
    timeout 600 tail --pid="${qemu_pid[$1]}" -f /dev/null
    wait "${qemu_pid[$1]}" 2> /dev/null || true
    unset "qemu_pid[$1]"
    ssh -o ControlPath="$work/ssh$1" -O exit root@127.0.0.1 2> /dev/null || true
}

cut_power() {
    kill -KILL "${qemu_pid[$1]}" 2> /dev/null || true
    wait_until_off "$1" 2> /dev/null
}

cut_all() {
    local number
    for number in "${!qemu_pid[@]}"; do cut_power "$number"; done
}

# eventually SECONDS COMMAND...: repeats the command until it succeeds; shows its last output if it never does.
eventually() {
    local deadline=$((SECONDS + $1))
    until "${@:2}" > "$work/attempt" 2>&1; do
        if ((SECONDS > deadline)); then
            echo "still failing after $1 s: ${*:2}" && cat "$work/attempt"
            return 1
        fi
        sleep 3
    done
}
