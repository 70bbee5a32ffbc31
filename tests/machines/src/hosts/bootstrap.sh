#!/bin/sh
# bootstrap.sh SUITE TREE MIRROR - installs Debian, with what a KVM host needs, into the directory TREE.
set -eu
suite=$1 tree=$2 mirror=$3

# The mounts are in a namespace of their own, so none outlives the command.
inside() {
    # shellcheck disable=SC2016 # The inner shell expands them.
    DEBIAN_FRONTEND=noninteractive LC_ALL=C INITRD=No \
        unshare --mount sh -c 'mount -t proc proc "$0/proc" && exec chroot "$0" "$@"' "$tree" "$@"
}

mkdir -p "$tree/etc/dpkg/dpkg.cfg.d"
cat > "$tree/etc/dpkg/dpkg.cfg.d/bootstrap" <<'END'
force-unsafe-io
path-exclude=/usr/share/doc/*
path-exclude=/usr/share/locale/*
path-include=/usr/share/locale/ru/*
END
unshare --mount debootstrap --variant=minbase "$suite" "$tree" "$mirror"

printf '#!/bin/sh\nexit 101\n' > "$tree/usr/sbin/policy-rc.d"
chmod 755 "$tree/usr/sbin/policy-rc.d"
apt-config dump --format '%f "%v";%n' Acquire::http Acquire::https > "$tree/etc/apt/apt.conf.d/bootstrap"
echo 'Acquire::Languages "none";' >> "$tree/etc/apt/apt.conf.d/bootstrap"
cp /etc/hosts /etc/resolv.conf "$tree/etc/"
inside apt-get -q update
# Debian 13 has split the support for /etc/crypttab off systemd.
unlocker=systemd-cryptsetup
[ "$suite" != bookworm ] || unlocker=systemd
inside apt-get -qy --no-install-recommends install \
    linux-image-cloud-amd64 systemd-sysv udev dbus kmod e2fsprogs procps iproute2 \
    apparmor lvm2 openssh-server openssh-client netcat-openbsd \
    qemu-system-x86 qemu-utils libvirt-daemon-system libvirt-clients \
    ovmf swtpm swtpm-tools virtinst dnsmasq-base nftables iptables nfs-kernel-server \
    samba smbclient postgresql pacemaker pacemaker-cli-utils corosync pcs resource-agents psmisc \
    rsync fdisk nbd-client fio iputils-arping thin-provisioning-tools systemd-container xfsprogs \
    exim4-daemon-light nut-server nut-client curl locales libvirt-l10n busybox-static qemu-guest-agent \
    cryptsetup "$unlocker" clevis clevis-luks clevis-systemd tang
# A story starts those that it needs.
inside systemctl disable nfs-server nfs-blkmap rpcbind rpcbind.socket nfs-client.target smbd nmbd postgresql pacemaker corosync pcsd pcsd-ruby fio \
    exim4 nut.target nut-server nut-monitor nut-driver.target nut-driver-enumerator.service nut-driver-enumerator.path tangd.socket
inside apt-get clean
rm -rf "$tree"/var/lib/apt/lists/*_* "$tree/usr/sbin/policy-rc.d" \
    "$tree/etc/apt/apt.conf.d/bootstrap" "$tree/etc/dpkg/dpkg.cfg.d/bootstrap"
