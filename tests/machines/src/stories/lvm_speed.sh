# Measures 4 KiB writes at depth 32 on provisioned thin and thick volumes, each beside a raw volume of its kind.
# shellcheck shell=dash source=tests/machines/src/machine/common.sh
. /common.sh

mkdir -p /etc/lvm
echo 'devices { global_filter = [ "r|^/dev/nbd|" ] }  activation { monitoring = 0 }
  global { thin_check_executable = "" }' > /etc/lvm/lvm.conf
configure
start_with_volume_groups
for group in vg-a vg-b; do try lvcreate -q -y -T -L 256M $group/pool; done
try lvcreate -q -y -L 32M -n rawthick vg-a
try lvcreate -q -y -V 32M -n rawthin -T vg-a/pool
try a create thick --size 32MiB --pool kvm-a:vg-a --pool kvm-b:vg-b
try a create thin --size 32MiB --pool kvm-a:vg-a/pool --pool kvm-b:vg-b/pool
try a wait-sync all
try nbd-client -unix /run/kvm-a/nbd/thick.sock -name thick -block-size 512 /dev/nbd0
try nbd-client -unix /run/kvm-a/nbd/thin.sock -name thin -block-size 512 /dev/nbd1

load() { # DEVICE OPTION...: prints KiB/s
  target=$1
  shift
  fio --name=job --filename="/dev/$target" --ioengine=libaio --direct=1 --size=32M --end_fsync=1 --minimal "$@" |
    awk -F ';' 'NF > 48 { print $48 }'
}

chapter provisioning
set -- nbd0 vg-a/rawthick nbd1 vg-a/rawthin
for device; do try load "$device" --rw=write --bs=1M; done

chapter the passes
: > /run/kvm-a/log
for pass in 1 2 3 4 5 6 7; do
  for device; do
    rate=$(load "$device" --rw=randwrite --bs=4k --iodepth=32 --time_based --runtime=2)
    [ "${rate:-0}" -gt 0 ] || fail "fio has measured nothing on $device"
    echo "$pass $device $rate KiB/s" | tee -a /run/rates
  done
  # The order changes, since the machine's speed drifts.
  set -- "$2" "$3" "$4" "$1"
done

# A resource that lost its peer on the way was measured with one disk.
grep 'Connected → ' /run/kvm-a/log && fail "a resource lost its peer"
sum() { dd if="$1" bs=1M count=32 iflag=direct 2> /dev/null | md5sum; }
for volume in thick thin; do
  [ "$(sum /dev/vg-a/$volume)" = "$(sum /dev/vg-b/$volume)" ] || fail "the replicas of $volume differ"
done

awk '{ rate[$2] = $3 }
  NR % 4 == 0 { printf "%.2f\n", rate["nbd1"] / rate["vg-a/rawthin"] / (rate["nbd0"] / rate["vg-a/rawthick"]) }' /run/rates |
  sort -n > /run/ratios
echo "thin ÷ thick, each relative to its raw volume: $(sed -n 4p /run/ratios) (target 0.9); all: $(tr '\n' ' ' < /run/ratios)"
echo "STORY PASSED"
