# A plain guest beside a protected one, on logical volumes under the real libvirt: the rows of
# tests/process/guests/side_by_side/ that need a device-mapper. Volume group vg-a is kvm-a's, vg-b is kvm-b's.
# shellcheck shell=dash source=tests/machines/src/machine/common.sh
. /common.sh
export PATH="$PATH:/usr/bin:/usr/sbin" TWINBLK_TEST_LIBVIRT_ROOT=/libvirt-

uri() { echo "qemu+unix:///system?socket=/libvirt-$1/libvirt-sock"; }
start_libvirt() { # NUMBER NODE
  root=/libvirt-$1
  mkdir -p "$root/etc/libvirt/hooks/qemu.d" "$root/var/cache"
  # Finding out what QEMU can do takes long.
  [ "$1" = 0 ] || cp -a /libvirt-0/var/cache/libvirt "$root/var/cache"
  twinblkd --print-libvirt-hook /etc/twinblk "/run/$2" > "$root/etc/libvirt/hooks/qemu.d/twinblk"
  chmod +x "$root/etc/libvirt/hooks/qemu.d/twinblk"
  printf '%s\n' "unix_sock_dir = \"$root\"" 'auth_unix_rw = "none"' \
    "host_uuid = \"6ba7b810-9dad-41d1-80b4-00c04fd4300$1\"" > "$root/libvirtd.conf"
  printf '%s\n' 'security_driver = "none"' 'user = "root"' 'group = "root"' 'cgroup_controllers = []' 'namespaces = []' \
    'stdio_handler = "file"' 'remember_owner = 0' 'capability_filters = ["cpu-unavailable-features"]' \
    > "$root/etc/libvirt/qemu.conf"
  mkdir -p "/run/libvirt-$1"
  # shellcheck disable=SC2016 # The inner shell expands them.
  unshare -m sh -c 'for dir in /run /var/lib /var/cache /var/log /etc; do
      mkdir -p "$dir/libvirt" "$0$dir/libvirt"; mount --bind "$0$dir/libvirt" "$dir/libvirt"
    done; exec libvirtd -f "$0/libvirtd.conf" -p "$0/pid"' "$root" 2> "/run/libvirt-$1/log" &
  await "libvirt answers" test -e "$root/libvirt-sock"
  try virsh -c "$(uri "$1")" version
  sed -i "/^\[node.$2\]/a libvirt = \"$(uri "$1")\"" /etc/twinblk/twinblk.toml
}

# A guest that halts at once. Its data are the byte 7 at 1 MiB.
install_guest() { # NAME DEVICE
  try qemu-io -f raw -c "write -qz 0 4M" -c "write -qP 0xf4 0 510" -c "write -qP 0x55 510 1" -c "write -qP 0xaa 511 1" \
    -c 'write -P 7 1M 64k' "$2"
  echo "<domain type='qemu'><name>$1</name><memory unit='MiB'>16</memory><os><type machine='pc'>hvm</type></os>
    <features><acpi/></features><devices><disk type='block'><driver type='raw' cache='none'/><source dev='$2'/>
    <target dev='vda'/></disk><controller type='usb' model='none'/><memballoon model='none'/></devices></domain>" > /tmp/guest.xml
  try virsh define /tmp/guest.xml
  try virsh start "$1"
}
protect() { a guest protect "$@" --pool kvm-a:vg-a --pool kvm-b:vg-b; }
holds() { # DISK BYTE OFFSET
  # A device's cache may be stale, and /tmp has no direct I/O.
  if [ -b "$1" ]; then cache=none; else cache=writeback; fi
  qemu-io -r -U -t $cache -f raw -c "read -P $2 $3 64k" "$1" > /dev/null
}
# Writes the number of the row at 2 MiB, through the guest's own device.
stamp() { # GUEST
  for command in "write -P $rows 2M 64k" flush; do
    virsh qemu-monitor-command "$1" --hmp "qemu-io -d virtio-disk0/virtio-backend \"$command\"" > /dev/null
  done
}
# Sets the variables of a row: the logical volume with the guest's data, and the same on kvm-b.
choose() { # GUEST
  guest=$1
  case $1 in
    plain) data=/dev/vg-a/plain peer_data=$data ;;
    *) data=/dev/vg-a/vm-$1 peer_data=/dev/vg-b/vm-$1 ;;
  esac
}
process() { cat "/libvirt-0/run/libvirt/qemu/$guest.pid"; }

# Plays a step on both guests. The protected one must fare like the plain one, or be refused while WAY works. Both must
# keep their process and data, and a copy in /tmp/copy must be current.
row() { # NAME works|fails STEP [WAY]
  chapter "$1"
  rows=$((rows + 1))
  for name in plain web; do
    (
      choose $name
      before=$(process)
      rm -f /tmp/copy
      stamp "$guest"
      if eval "$3" 2>&1; then result=works; else result=fails; fi
      if [ $result != "$2" ]; then
        if [ "$guest" = plain ] || [ -z "$4" ]; then fail "$1: it $result for $guest"; fi
        eval "$4" 2>&1 || fail "$1: the way does not work"
      fi
      [ "$(process)" = "$before" ] || fail "$1: $guest has lost its process"
      [ "$(virsh domstate "$guest")" = running ] || fail "$1: $guest does not run"
      for disk in "$data" "$peer_data" $(ls /tmp/copy 2> /dev/null); do
        holds "$disk" 7 1M || fail "$1: $disk has lost the data of $guest"
        holds "$disk" "$rows" 2M || fail "$1: $disk lacks the last write of $guest"
      done
    ) || failed=yes
  done
}
copy_from_backup() {
  rm -rf /backup/web
  a backup vm-web --to /backup/web --timeout 120s && qemu-img convert /backup/web/backup-000001.vol0.qcow2 /tmp/copy
}

mkdir -p /etc/lvm /backup /var/tmp
ln -s /proc/self/fd/0 /dev/stdin
echo 'activation { monitoring = 0 }' > /etc/lvm/lvm.conf
printf '%s\n' root:x:0:0::/:/bin/sh libvirt-qemu:x:64055:64055::/:/bin/false > /etc/passwd
printf '%s\n' root:x:0: libvirt-qemu:x:64055: kvm:x:64056: > /etc/group
configure
sed -i '/^tls = /d' /etc/twinblk/twinblk.toml
try vgcreate -q vg-a /dev/vda
try vgcreate -q vg-b /dev/vdb
# Each libvirt sees only the mounts that were made before its start.
try lvcreate -q -y -L 32M -n images vg-a
try mke2fs -q -t ext4 /dev/vg-a/images
mkdir /images
try mount -t ext4 /dev/vg-a/images /images
start_libvirt 0 kvm-a
start_libvirt 1 kvm-b
LIBVIRT_DEFAULT_URI=$(uri 0)
export LIBVIRT_DEFAULT_URI
a init lab --state-dir /var/lib/kvm-a > /tmp/tokens || fail init
start kvm-a
await "kvm-a answers" a status
try b join "$(sed -n 1p /tmp/tokens)" --state-dir /var/lib/kvm-b
try twinadm --node arb --run-dir /run/arb join "$(sed -n 2p /tmp/tokens)" --state-dir /var/lib/arb
start kvm-b
start arb
await "kvm-b answers" b status

chapter two guests run on logical volumes, and one of them is protected
for name in plain web; do
  try lvcreate -q -y -L 4M -n $name vg-a
  install_guest $name /dev/vg-a/$name
done
try protect web
try a wait-sync vm-web
try lvs -o vg_name,lv_name,lv_size

rows=10 failed=
# shellcheck disable=SC2016 # `row` expands them.
{
  row "the nightly job copies the logical volume" works \
    'dd if=/dev/vg-a/$guest of=/tmp/copy bs=1M iflag=direct' copy_from_backup
  row "the nightly job copies a snapshot of the logical volume" works \
    'lvcreate -q -s -L 4M -n nightly vg-a/$guest && dd if=/dev/vg-a/nightly of=/tmp/copy bs=1M && lvremove -q -y vg-a/nightly' \
    copy_from_backup
  row "qemu-io writes to the logical volume" fails 'qemu-io -f raw -c "write -P 9 1M 64k" $data'
  row "qemu-io writes to the logical volume on the other host" fails 'qemu-io -f raw -c "write -P 9 1M 64k" $peer_data'
  row "qemu-img convert overwrites the logical volume on the other host" fails \
    'truncate -s 4M /tmp/blank && qemu-img convert -n -O raw /tmp/blank $peer_data'
  row "lvremove of the logical volume on the other host" fails 'lvremove -q -y $peer_data'
  row "lvchange deactivates the logical volume" fails 'lvchange -an $data'
  row "lvextend, then virsh blockresize" works \
    'lvextend -q -L 8M /dev/vg-a/$guest && virsh blockresize $guest vda 8M' \
    'a resize vm-web --size 8MiB --extend --timeout 120s && virsh domblkinfo web vda | grep "Capacity: *8388608"'
}

chapter a guest on dm-crypt is stored in clear text only on request
try lvcreate -q -y -L 4M -n sealed vg-a
key=$(head -c 16 /dev/urandom | md5sum | cut -c 1-32)
try dmsetup create vault --uuid CRYPT-PLAIN-vault --table "0 8192 crypt aes-cbc-plain64 $key 0 /dev/vg-a/sealed 0"
install_guest vault /dev/mapper/vault
holds /dev/vg-a/sealed 7 1M && fail "the disk is not encrypted"
refused --yes-decrypt protect vault --yes
lvs | grep vm-vault && fail "the refusal has left a volume"
try protect vault --yes-decrypt
try a wait-sync vm-vault
holds /dev/vg-b/vm-vault 7 1M || fail "kvm-b lacks the data"

chapter the protected guest is released
try a guest release web --to /images/released
for disk in /images/released/*; do
  holds "$disk" "$rows" 2M || fail "$disk lacks the last write"
done

[ -n "$failed" ] || echo "STORY PASSED"
