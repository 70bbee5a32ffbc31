#!/bin/bash
# Makes a small Linux system in /srv/old from this machine's kernel and programs. The same files are its initramfs.
set -eu
mkdir -p /srv/old/{boot,dev,etc,root,sbin}
cd /srv/old
for program in bash insmod mount chroot sleep; do
    cp "$(type -P $program)" sbin/
    ldd "sbin/$program" | grep -o '/[^ ]*' | xargs cp --parents -t .
done
# Numbered in the order of loading: Debian 12 has the core of virtio as modules, too. The machines have no xz.
number=10
for module in $(modprobe --show-depends -a virtio_pci virtio_blk | awk '$1 == "insmod" && !seen[$2]++ { print $2 }'); do
    python3 -c 'import lzma, sys; data = sys.stdin.buffer.read(); sys.stdout.buffer.write(lzma.decompress(data) if data[0] == 0xfd else data)' \
        < "$module" > "$number.ko"
    number=$((number + 1))
done
cat > init <<'END'
#!/sbin/bash
PATH=/sbin
mount -t devtmpfs dev /dev
for module in /*.ko; do insmod "$module"; done
mount -t ext4 /dev/vda1 /root
exec chroot /root /sbin/init
END
chmod +x init
find . | cpio --quiet -o -H newc > ../initrd.img
# Only the root filesystem has these.
mv ../initrd.img boot/
cp /boot/vmlinuz-* boot/vmlinuz
printf '#!/sbin/bash\necho "[I0001]"\nexec /sbin/sleep 1h\n' > sbin/init
chmod +x sbin/init
