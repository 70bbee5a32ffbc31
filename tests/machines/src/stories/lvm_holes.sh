# Resyncs and verifies skip what both thin volumes have not mapped, and nothing else. Volume group vg-a is kvm-a's, vg-b
# is kvm-b's.
# shellcheck shell=dash source=tests/machines/src/machine/common.sh
. /common.sh

mib_read() { awk '{ print int($3 / 2048) }' "/sys/block/$(dmsetup info -c --noheadings -o blkdevname "vg--$1-vm")/stat"; } # HOST
mib_mapped() { dmsetup status "vg--$1-vm" | awk '{ print int($4 / 2048) }'; }                                            # HOST
skips_holes() { # COMMAND...
  before=$(($(mib_read a) + $(mib_read b)))
  try "$@"
  read_mib=$(($(mib_read a) + $(mib_read b) - before))
  echo "$read_mib MiB were read"
  # The replicas have 1600 MiB. Blocks are read until both pools have answered, which takes seconds here.
  [ $read_mib -lt 600 ] || fail "the holes were read"
}
# Behind the daemon's back.
plant() { try dd if=/dev/urandom of="/dev/vg-$1/vm" bs=4K count=1 seek=$(($2 * 256)) oflag=direct status=none; } # HOST MIB
sum_at() { dd if="/dev/vg-$1/vm" bs=1M count=1 skip="$2" iflag=direct status=none | md5sum; }                    # HOST MIB
are_equal_at() { # MIB...
  for mib in "$@"; do [ "$(sum_at a "$mib")" = "$(sum_at b "$mib")" ] || fail "the replicas differ at $mib MiB"; done
}
resync() { b invalidate vm --from kvm-a && a wait-sync vm --timeout 10m; }

mkdir -p /etc/lvm
echo 'devices { global_filter = [ "r|^/dev/nbd|" ] }  activation { monitoring = 0 }  global { thin_check_executable = "" }' > /etc/lvm/lvm.conf
configure
start_with_volume_groups
for group in vg-a vg-b; do try lvcreate -q -y -T -L 900M $group/pool; done
try a create vm --size 800MiB --pool kvm-a:vg-a/pool --pool kvm-b:vg-b/pool
try a wait-sync vm
try nbd-client -unix /run/kvm-a/nbd/vm.sock -name vm -block-size 512 /dev/nbd0
for mib in 0 400 796; do try dd if=/dev/urandom of=/dev/nbd0 bs=1M count=4 seek=$mib conv=fsync status=none; done
try nbd-client -d /dev/nbd0

chapter a verify reads only the data
skips_holes a verify vm --wait

chapter it finds data that only one replica has, on either host
plant a 300
plant b 600
refused '8.0 KiB of' a verify vm --wait

chapter a full resync makes them equal, and maps no hole
skips_holes resync
are_equal_at 0 300 400 600 799
[ "$(mib_mapped b)" -le 13 ] || fail "$(mib_mapped b) MiB are mapped on kvm-b"
skips_holes a verify vm --wait

chapter holes that a pool cannot name are read
plant b 500
try dmsetup message vg--b-pool-tpool 0 reserve_metadata_snap
refused '4.0 KiB of' a verify vm --wait
try grep 'does not name its holes' /run/kvm-b/log
try resync
are_equal_at 500
[ "$(mib_mapped b)" -le 13 ] || fail "$(mib_mapped b) MiB are mapped on kvm-b"

echo "STORY PASSED"
