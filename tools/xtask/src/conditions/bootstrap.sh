#!/bin/sh
# bootstrap.sh SUITE TREE MIRROR - installs that Debian release's libvirt and QEMU into the directory TREE.
set -eu
suite=$1 tree=$2 mirror=$3

mkdir -p "$tree/etc/dpkg/dpkg.cfg.d" "$tree/etc/apt/apt.conf.d"
cat > "$tree/etc/dpkg/dpkg.cfg.d/bootstrap" <<'END'
force-unsafe-io
path-exclude=/usr/share/doc/*
path-exclude=/usr/share/locale/*
END
unshare --mount debootstrap --variant=minbase "$suite" "$tree" "$mirror"

printf '#!/bin/sh\nexit 101\n' > "$tree/usr/sbin/policy-rc.d"
chmod 755 "$tree/usr/sbin/policy-rc.d"
apt-config dump --format '%f "%v";%n' Acquire::http Acquire::https > "$tree/etc/apt/apt.conf.d/bootstrap"
cp /etc/hosts /etc/resolv.conf "$tree/etc/"
# shellcheck disable=SC2016 # The inner shell expands them.
DEBIAN_FRONTEND=noninteractive LC_ALL=C unshare --mount sh -c 'mount -t proc proc "$0/proc" && exec chroot "$0" "$@"' \
    "$tree" sh -ec 'apt-get -q -o Acquire::Languages=none update
        apt-get -qy --no-install-recommends install libvirt-daemon libvirt-daemon-driver-qemu libvirt-clients \
            qemu-system-x86 qemu-utils ipxe-qemu xfsprogs procps iproute2 ovmf swtpm swtpm-tools perl
        apt-get clean'
rm "$tree/etc/apt/apt.conf.d/bootstrap"
