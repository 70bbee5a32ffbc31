#!/bin/sh
# Runs on a host. Makes the Linux guest from the host's own kernel, busybox and qemu-ga, with ~/init as its first process.
set -eu
boot=/var/lib/libvirt/boot
release=$(ls /lib/modules)
root=$(mktemp -d)
cd "$root"
mkdir bin data dev modules proc run sbin sys
install ~/init init
cp "$(command -v busybox)" /usr/sbin/qemu-ga bin/
ldd bin/qemu-ga | grep -o '/[^ ]*' | xargs cp --parents -t .
# The agent of Debian 12 sets no clock without this program.
ln -s ../bin/busybox sbin/hwclock

# The names give the order in which the modules are loaded.
modprobe --set-version "$release" --all --show-depends virtio_pci virtio_blk virtio_console virtio_net button evdev |
    awk '$1 == "insmod" && !seen[$2]++ { print 10 + n++, $2 }' | while read -r number file; do
    case $file in
        *.xz) busybox xzcat "$file" ;;
        *) cat "$file" ;;
    esac > "modules/$number.ko"
done

find . | busybox cpio -o -H newc > "$boot/web.initrd"
cp "/boot/vmlinuz-$release" "$boot/web.vmlinuz"
rm -r "$root"
