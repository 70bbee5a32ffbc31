# shellcheck shell=dash source=/dev/null
# Both hosts share this kernel, so each may have a device for the same volume.
. /common.sh
# A disk that is gone under its filesystem makes the kernel say a lot.
dmesg -n 1

disk=/dev/twinblk/data/0

shows() { $1 status data | grep -q -- "$2"; } # HOST TEXT
pid() { cat "/run/$1/pid"; }
serves() { [ "$($1 role data)" = Primary ]; }
in_sync() { $1 wait-sync data > /run/wait-sync 2>&1 || fail "not in sync: $(tail -n 1 /run/wait-sync)"; }
attribute() { cat "/sys/block/$(basename "$(readlink -f $disk)")/$1"; }
counter() { a status data --json | tr ',' '\n' | sed -n "s/.*\"$1\": *\([0-9][0-9]*\).*/\1/p" | head -n 1; }
rounds() { wc -l < /run/rounds; }
has_rounds() { [ -e /run/io-error ] || [ "$(rounds)" -ge "$1" ]; }
# Writes and reads back with requests in flight at any moment, until /run/writing is gone.
write() {
  head -c 2097152 /dev/urandom > /run/pattern
  while [ -e /run/writing ]; do
    dd if=/run/pattern of=/mnt/busy bs=256k oflag=direct conv=fsync 2> /run/dd &&
      dd if=/mnt/busy bs=256k iflag=direct 2> /run/dd | cmp - /run/pattern && echo >> /run/rounds && continue
    touch /run/io-error
    return
  done
}
goes_on() {
  begun=$(date +%s)
  await "I/O goes on" has_rounds $(($(rounds) + 2))
  [ ! -e /run/io-error ] || fail "an I/O error: $(cat /run/dd)"
  ! dmesg | grep 'I/O error' || fail "the kernel saw an I/O error"
  echo "I/O goes on after $(($(date +%s) - begun)) s"
}

(sleep 1750; ps; dmesg | tail -n 40; echo "STORY FAILED: it hangs"; poweroff -f) &

mkdir -p /etc/lvm /mnt /other
# What udev starts does not see DM_DISABLE_UDEV, and would wait for rules that this machine lacks.
echo 'activation { monitoring = 0 udev_sync = 0 udev_rules = 0 }' > /etc/lvm/lvm.conf
configure
start_with_volume_groups
try a create data --size 400MiB --pool kvm-a:vg-a --pool kvm-b:vg-b
in_sync a

chapter fio
measure() { # DEVICE 'PATTERN BLOCK DEPTH': KiB/s
  # shellcheck disable=SC2086
  set -- "$1" $2
  fio --name=job --filename="$1" --rw="$2" --bs="$3" --iodepth="$4" --ioengine=libaio --direct=1 --size=64M --time_based \
    --runtime=2 --minimal | awk -F ';' '{ print $7 + $48 }'
}
measure_all() { # NAME DEVICE
  for job in 'randwrite 4k 1' 'randwrite 4k 32' 'randread 4k 32' 'write 1M 4' 'read 1M 4'; do
    echo "$job $1 $(measure "$2" "$job")" >> /run/fio
  done
}
# Each goes first equally often, since the machine's speed drifts.
for _ in 1 2 3 4; do
  for way in map nbd-client nbd-client map; do
    if [ $way = map ]; then
      try a map data
      measure_all $way $disk
      try a unmap data
    else
      try nbd-client -unix /run/kvm-a/nbd/data.sock -name data -block-size 512 /dev/nbd9
      measure_all $way /dev/nbd9
      try nbd-client -d /dev/nbd9
    fi
  done
done
echo "pattern, block, depth, device: mean KiB/s, and each round"
awk '{ key = $1 " " $2 " " $3 " " $4; all[key] = all[key] " " $5; sum[key] += $5; count[key]++ }
  END { for (key in all) print key ": " int(sum[key] / count[key]) ";" all[key] }' /run/fio | sort
awk '!($5 > 0) { exit 1 }' /run/fio || fail "fio has measured nothing"

chapter udev activates nothing that is inside
try a map data
try dd if=/dev/zero of=$disk bs=1M count=1
printf 'n\np\n1\n2048\n+32M\nn\np\n2\n131072\n+32M\nw\n' | fdisk -u $disk > /dev/null
node=$(readlink -f $disk)
try pvcreate -qy "${node}"p1
try vgcreate -q inner "${node}"p1
try lvcreate -q -an -Zn -n root -L 8M inner
try mdadm --create /dev/md0 --run --quiet --level=1 --raid-devices=1 --force "${node}"p2
try mdadm --stop /dev/md0
try a unmap data
mkdir -p /etc/udev/rules.d
cp /udev-rules/* /etc/udev/rules.d
ln -s udevadm /sbin/systemd-udevd
systemd-udevd --daemon 2> /run/udevd
is_active() { dmsetup ls | grep -q inner-root; }
is_assembled() { grep -q nbd /proc/mdstat; }
echo "without twinblk's rules"
try a map data
await "LVM activates it" is_active
await "mdadm assembles it" is_assembled
# Else the refusal may name udev's worker.
try udevadm settle
refused 'LVM, RAID' a unmap data
try lvm vgchange -q -an inner
try mdadm --stop --scan
try a unmap data
try udevadm settle
rm -rf /run/lvm/*_online
echo "with them"
cp /61-twinblk.rules /etc/udev/rules.d
try udevadm control --reload
try a map data
try udevadm settle
try ls -l $disk $disk-part1 $disk-part2
! is_active || fail "LVM has activated it"
! is_assembled || fail "mdadm has assembled it"
try lvm vgchange -q -ay inner
is_active || fail "LVM does not activate it when asked"
try lvm vgchange -q -an inner
try a unmap data
try udevadm settle
if [ -L $disk ] || [ -L $disk-part1 ]; then fail "links are left: $(ls -l /dev/twinblk/*)"; fi
try udevadm control --exit

chapter one writer
refused E0564 b map data
refused 'no volume 1' a map data/1
try nbd-client -unix /run/kvm-a/nbd/data.sock -name data /dev/nbd9
refused E0561 a map data
try nbd-client -d /dev/nbd9
try a map data
try a map data
shows a "mapped:$disk" || fail "status does not show it"
refused 'is mapped' nbd-client -unix /run/kvm-a/nbd/data.sock -name data /dev/nbd9
refused 'twinadm unmap data' a move data kvm-b
refused 'twinadm unmap data' a secondary data
refused 'twinadm unmap data' a down data
refused 'has /dev/nbd' a unmap data 3< $disk
try mke2fs -q -F -t ext4 $disk
try mount $disk /mnt
refused 'mounted on /mnt' a unmap data

chapter flush, FUA and discard
[ "$(attribute queue/write_cache) $(attribute queue/fua)" = "write back 1" ] || fail "no flush or no FUA"
flushes=$(counter flushes)
try dd if=/dev/zero of=/mnt/gone bs=1M count=4 conv=fsync
rm /mnt/gone; sync
discarded=$(counter discarded_bytes)
try fstrim /mnt
has_grown() { [ "$(counter "$1")" -gt "$2" ]; }
await "a flush arrives" has_grown flushes "$flushes"
await "a discard arrives" has_grown discarded_bytes "$discarded"

touch /run/writing /run/rounds
write & writer=$!
goes_on
for _ in 1 2; do
  chapter reexec
  try a reexec
  goes_on
  chapter kill -9
  in_sync a
  kill -9 "$(pid kvm-a)"; wait "$(pid kvm-a)"
  start kvm-a
  goes_on
  in_sync a
done

chapter no quorum for longer than the kernel waits by default
kill -STOP "$(pid kvm-b)" "$(pid arb)"
sleep 45
shows a suspended || fail "I/O is not suspended"
kill -CONT "$(pid kvm-b)" "$(pid arb)"
goes_on
in_sync a

chapter resize
try a resize data --size 512MiB --extend
[ "$(attribute size)" = $((512 * 2048)) ] || fail "the device has not grown"
try resize2fs "$(readlink -f $disk)"
try dd if=$disk of=/dev/null bs=1M skip=511 iflag=direct
goes_on
rm /run/writing; wait $writer

chapter more dirty pages than free memory
[ -d "/proc/$(pid kvm-a)/task" ] || fail "the daemon has ended"
for task in "/proc/$(pid kvm-a)"/task/*; do
  # PF_MEMALLOC_NOIO
  flags=$(cut -d ' ' -f 9 "$task"/stat 2> /dev/null) || continue
  [ $((flags & 0x80000)) != 0 ] || fail "$(cat "$task"/comm) is no I/O flusher"
done
mkdir /hog; mount -t tmpfs -o size=100% hog /hog
sync; echo 3 > /proc/sys/vm/drop_caches
available=$(awk '/MemAvailable/ { print int($2 / 1024) }' /proc/meminfo)
try dd if=/dev/zero of=/hog/memory bs=1M count=$((available - 100))
echo 90 > /proc/sys/vm/dirty_ratio
grep MemAvailable /proc/meminfo
try dd if=/dev/zero of=/mnt/large bs=1M count=200 conv=fsync
grep 'pgscan_\(kswapd\|direct\) ' /proc/vmstat
[ "$(awk '/^pgscan_kswapd / { print $2 }' /proc/vmstat)" -gt 0 ] || fail "memory was not short"
umount /hog; rm /mnt/large
echo 20 > /proc/sys/vm/dirty_ratio

# kvm-a has the filesystem mounted while kvm-b takes over and changes it.
stale_mount() { # SIGNAL COMMAND-THAT-BRINGS-KVM-A-BACK...
  chapter "a stale mount, after SIG$1"
  name=$1; sync; in_sync a
  kill -"$1" "$(pid kvm-a)"; shift
  # This write waits in the kernel for its daemon.
  dd if=/run/pattern of=/mnt/stale bs=256k conv=fsync 2> /run/dd & writer=$!
  await "kvm-b takes over" serves b
  try b map data
  try mount $disk /other
  try cp /run/pattern /other/"$name"
  try umount /other
  try b unmap data
  "$@"
  wait $writer && fail "a write of the stale mount has succeeded"
  await "the device fails" shows a 'failed: unmount'
  in_sync b
  try b move data kvm-a
  refused 'error\|Read-only' dd if=/run/pattern of=/mnt/stale conv=fsync
  try a map data
  try umount /mnt
  try e2fsck -fn $disk
  try mount $disk /mnt
  try cmp /run/pattern /mnt/"$name"
  [ ! -e /mnt/stale ] || fail "the stale mount has written"
}
stale_mount KILL start kvm-a
stale_mount STOP kill -CONT "$(pid kvm-a)"

chapter unmap --force
try a unmap data --force
refused 'error\|Read-only' dd if=/run/pattern of=/mnt/stale conv=fsync
try a reexec
shows a 'failed: unmount' || fail "the device has come back"
try umount /mnt
is_gone() { ! shows a device: && [ ! -L $disk ]; }
await "the device is gone" is_gone

chapter unmap waits for dirty pages
try a map data
# This opener outlasts dd, and so writes its pages when it closes.
exec 3< $disk
try dd if=/run/pattern of=$disk bs=1M seek=500
sleep 0.2 &
exec 3<&-
try a unmap data
dd if=/dev/vg-b/data bs=1M skip=500 count=2 iflag=direct 2> /dev/null | cmp - /run/pattern || fail "writes are lost"

chapter both copies at the end
in_sync a
try a down data
try b down data
[ "$(md5sum < /dev/vg-a/data)" = "$(md5sum < /dev/vg-b/data)" ] || fail "the replicas differ"
echo "STORY PASSED"
