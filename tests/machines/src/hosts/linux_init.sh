#!/bin/busybox sh
# shellcheck shell=dash
# The first process of the Linux guest. It appends numbered lines to a file on ext4, and reports like guest.s:
#
#   [B1234]  booted, and found records up to this one
#   [W1234]  fsync has returned for this record
#   [E1234]  writing this record has failed
#   [F0000]  the agent is about to freeze the filesystem
#   [M1234]  the checksum of random bytes that exist only in memory; every fourth record
#   [D1234]  shut down cleanly after this record, since the power button was pressed
/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
for module in /modules/*; do insmod "$module"; done

report() { printf '[%s%04x]\n' "$1" "$2"; }

until [ -b /dev/vda ] && [ -c "$(echo /dev/vport*p1)" ]; do sleep 0.1; done
mount -t ext4 -o errors=remount-ro /dev/vda /data || { report E 0; poweroff -f; }
touch /data/records
record=$(tail -n 1 /data/records)
head -c 2097152 /dev/urandom > /run/memory

cat > /bin/freeze-hook <<'END'
#!/bin/sh
[ "$1" != freeze ] || echo '[F0000]' > /dev/console
END
chmod +x /bin/freeze-hook
qemu-ga --path /dev/vport*p1 --statedir /run --pidfile /run/agent.pid --fsfreeze-hook=/bin/freeze-hook &

# With a network card, it answers each line on port 7 with its uptime.
if [ -e /sys/class/net/eth0 ]; then
    ip address add 192.168.1.50/24 dev eth0
    ip link set eth0 up
    nc -ll -p 7 -e sh -c 'while read -r _; do cat /proc/uptime; done' &
fi

button=$(grep -lx 'Power Button' /sys/class/input/event*/device/name | cut -d/ -f5)
(dd if="/dev/input/$button" of=/dev/null bs=24 count=1 status=none && touch /run/pressed) &

report B "${record:=0}"
until [ -e /run/pressed ]; do
    record=$((record + 1))
    if echo "$record" >> /data/records && sync /data/records; then report W "$record"; else report E "$record"; fi
    [ $((record % 4)) != 0 ] || report M "0x$(md5sum /run/memory | cut -c 1-4)"
    sleep 0.5
done
umount /data && report D "$record"
# The serial port has a queue.
sleep 0.5
poweroff -f
