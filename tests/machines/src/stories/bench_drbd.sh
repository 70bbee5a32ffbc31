# shellcheck shell=dash source=/dev/null
# Both hosts run this. kvm-a is the Primary of four volumes and has the client; kvm-b also has the arbitrator.
. /common.sh
: "${host:?}" "${passes:?}" "${seconds:?}" "${cases:?}"
# The other host may still be booting.
export await_seconds=300

adm() { twinadm --node "$host" --run-dir "/run/$host" "$@"; }
both_drbd_are() { [ "$(grep -c "cs:Connected.*ds:$1/$1" /proc/drbd)" = 2 ]; } # DISK-STATE

hostname "$host"
[ "$host" = kvm-a ] && address=10.0.0.1 || address=10.0.0.2
try ip address add "$address/24" dev eth0
try ip link set eth0 up

chapter DRBD
mkdir -p /var/lock /var/run /var/lib/drbd
printf /bin/true > /sys/module/drbd/parameters/usermode_helper
drbd_resource() { # NAME MINOR DISK NET-OPTIONS
  echo "resource $1 {
    device minor $2; disk $3; meta-disk internal;
    net { protocol C; max-buffers 8000; max-epoch-size 8000; $4 }
    on kvm-a { address 10.0.0.1:778$2; }
    on kvm-b { address 10.0.0.2:778$2; }
  }"
}
{
  echo 'global { usage-count no; }'
  drbd_resource drbd 1 /dev/vda ''
  drbd_resource drbd-crc 2 /dev/vdb 'data-integrity-alg crc32c;'
} > /etc/drbd.conf
try drbdadm create-md all
try drbdadm up all

chapter twinblk
configure
sed -i 's/127.0.0.1:7001/10.0.0.1:7001/; s/127.0.0.1/10.0.0.2/' /etc/twinblk/twinblk.toml
# Only these two hosts are on the link.
sed -i '/^tls = /a insecure = true' /etc/twinblk/twinblk.toml
twinblk_resource() { # NAME DISK VHOST-USER
  cat > "/etc/twinblk/resources.d/$1.toml" << END
[resource.$1]
vhost-user = $3
[[resource.$1.volume]]
id = 0
size = "128MiB"
disk = "$2"
meta = "internal"
END
}
twinblk_resource vhost /dev/vdc true
twinblk_resource nbd /dev/vdd false
try adm create-md all
start "$host"
[ "$host" = kvm-b ] && start arb
await "the daemon answers" adm status
try adm up all
# This host is ended from outside.
[ "$host" = kvm-b ] && wait

chapter the first sync
await "DRBD is connected" both_drbd_are Inconsistent
# The disks are new, so they are equal.
try drbdadm new-current-uuid --clear-bitmap all
await "DRBD is in sync" both_drbd_are UpToDate
try drbdadm primary all
await "twinblk serves" adm primary all
try adm wait-sync all --timeout 10m

mkdir -p /run/sockets
ln -s /run/kvm-a/vhost/vhost.sock /run/sockets/vhost
through_qemu() { # SOCKET BLOCKDEV
  qemu-storage-daemon --blockdev "node-name=disk,cache.direct=on,$2" \
    --export "vhost-user-blk,id=disk,node-name=disk,writable=on,addr.type=unix,addr.path=/run/sockets/$1" &
  await "QEMU serves $1" test -S "/run/sockets/$1"
}
through_qemu drbd driver=host_device,filename=/dev/drbd1,aio=native
through_qemu drbd-crc driver=host_device,filename=/dev/drbd2,aio=native
through_qemu nbd driver=nbd,server.type=unix,server.path=/run/kvm-a/nbd/nbd.sock,export=nbd

chapter the passes
: > /run/kvm-a/log
client --drbd-sockets /run/sockets --passes "$passes" --seconds "$seconds" --case "$cases" > /tmp/tables || fail "the client"
# A system that lost its peer on the way was measured with one disk.
dmesg | grep 'conn( Connected ->' && fail "DRBD lost its peer"
both_drbd_are UpToDate || fail "DRBD is not in sync"
grep 'Connected → ' /run/kvm-a/log && fail "twinblk lost its peer"
try adm wait-sync all --timeout 10s
dmesg -n 1
echo "TABLES BEGIN"
cat /tmp/tables
echo
echo "Linux $(uname -r), DRBD $(cat /sys/module/drbd/version), QEMU $(qemu-storage-daemon --version | awk '{ print $3; exit }')."
echo "TABLES END"
echo "STORY PASSED"
