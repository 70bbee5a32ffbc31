#!/bin/sh
# Runs inside a new Debian tree. Does what an installer and an administrator would, and starts the console's agent.
set -eu

echo '/dev/nvme0n1 / ext4 errors=remount-ro 0 0' > /etc/fstab
# Each machine gets its name from the kernel's command line, and makes its own id.
rm -f /etc/hostname /var/lib/dbus/machine-id
: > /etc/machine-id
: > /etc/resolv.conf

cat > /etc/systemd/system/agent.service <<'END'
[Unit]
Description=Runs the commands of the test
Requires=dev-hvc0.device
After=dev-hvc0.device
[Service]
User=root
WorkingDirectory=~
Environment=LANG=C.UTF-8
ExecStart=/bin/bash /usr/local/lib/agent.sh
[Install]
WantedBy=multi-user.target
END
systemctl --quiet enable agent.service systemd-networkd.service

# On a loaded host udev alone may need more than systemd's default of 90 s.
mkdir -p /etc/systemd/system.conf.d
printf '[Manager]\nDefaultDeviceTimeoutSec=10min\nDefaultTimeoutStartSec=10min\n' > /etc/systemd/system.conf.d/slow.conf

# Emulated processors are slow: nothing runs that the test does not need.
systemctl --quiet mask getty.target timers.target e2scrub_reap.service serial-getty@.service
# udev's first pass would run its rules for hundreds of terminals, memory blocks and the like.
mkdir -p /etc/systemd/system/systemd-udev-trigger.service.d
cat > /etc/systemd/system/systemd-udev-trigger.service.d/few.conf <<'END'
[Service]
ExecStart=
ExecStart=udevadm trigger --action=add -s pci -s virtio -s block -s net -s misc
ExecStart=udevadm trigger --action=add -s tty -y hvc0 -y ttyS1
END
# libvirt would probe a second emulator, and AppArmor compile a hundred empty profiles of desktop programs.
rm -f /usr/bin/qemu-system-i386
grep -ls 'flags=(unconfined)' /etc/apparmor.d/* | xargs -r rm
# libvirt compiles a guest's profile four times for each start. This halves the time, with the same rules.
grep -q ^Optimize /etc/apparmor/parser.conf || echo 'Optimize=no-expr-simplify' >> /etc/apparmor/parser.conf

# For a libvirtd that does not speak English.
localedef -i ru_RU -f UTF-8 ru_RU.UTF-8

# Root may log in to every machine without a question. They are copies of one image, so they share their keys.
mkdir -p ~root/.ssh
cd ~root/.ssh
[ -e id_ed25519 ] || ssh-keygen -q -t ed25519 -N '' -C lab -f id_ed25519
cp id_ed25519.pub authorized_keys
echo "* $(cat /etc/ssh/ssh_host_ed25519_key.pub)" > known_hosts
# The default key exchange takes seconds under emulation.
echo 'KexAlgorithms curve25519-sha256' > config
