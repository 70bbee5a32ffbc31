# The shell in which rows run. It gets these variables:
#   SITE       the directory of the cluster
#   PEER       the URI of the other host's libvirt
#   GUEST      the domain
#   PROTECTED  `true` for the guest that gets protected, else `false`
#   WORK       a private directory for that guest
# shellcheck shell=dash disable=SC2034
unset -f virsh
export LC_ALL=C XDG_CACHE_HOME="$SITE/cache"
umask 022

RES=vm-$GUEST
IMAGES=$SITE/images
# What kvm-b has at that path.
PEER_IMAGES=$SITE/xfs/kvm-b
# The file that the guest was installed on, as the administrator's scripts know it.
IMAGE=$IMAGES/$GUEST.qcow2
# A step that copies the disk does so to here, and the judge compares that with the disk.
COPY=$WORK/copy
# The file that holds the guest's data now, and the same on the other host. A plain guest has only one.
if [ "$PROTECTED" = true ]; then
  DATA=$IMAGES/$RES.img FORMAT=raw PEER_DATA=$PEER_IMAGES/$RES.img
else
  DATA=$IMAGE FORMAT=qcow2 PEER_DATA=$IMAGE
fi
# A command of qemu-io that destroys the guest's secret.
SCRIBBLE='write -P 9 3M 4k'

await() { # COMMAND...
  for _ in $(seq 300); do
    "$@" && return
    sleep 0.3
  done
  echo "never: $*" >&2
  return 1
}
# `set -e` ignores a command behind `!`.
fails() { if "$@"; then return 1; fi; }
says() { # TEXT COMMAND...
  text=$1
  shift
  "$@" | grep -q -- "$text"
}

# The guest.

install_guest() {
  (umask 077 && qemu-img convert -O qcow2 "$WORK/installed.raw" "$IMAGE")
  virsh define "$WORK/domain.xml"
}
# Nodes that share a machine need different paths for their replicas.
protect() {
  [ "$PROTECTED" = false ] || twinadm guest protect "$GUEST" --pool "kvm-a:$IMAGES" --pool "kvm-b:$PEER_IMAGES" "$@"
}
# Their sockets differ, too. So `protect` leaves live migration off, and the target needs a definition of its own.
prepare_migration() {
  virsh dumpxml --migratable "$GUEST" | sed 's,/kvm-a/run/,/kvm-b/run/,' > "$WORK/target.xml"
  if [ "$PROTECTED" = true ]; then
    twinadm set "$RES.guest.migrate-to" peer "$RES.guest.migrate-options" "\"--xml $WORK/target.xml\""
  else
    (umask 077 && qemu-img create -q -f qcow2 "$PEER_IMAGES/$GUEST.qcow2" 4M)
  fi
}
retire() {
  twinadm stop "$GUEST" --force || virsh destroy "$GUEST" || virsh -c "$PEER" destroy "$GUEST" || true
}
is() { [ "$(virsh domstate "$GUEST")" = "$1" ]; }
# The record reaches the peer shortly after libvirt has reported the end.
peer_knows_it_is_off() {
  [ "$PROTECTED" = false ] || await grep -qsz "\"$RES\": *{[^}]*switched_off" "$SITE/kvm-b/state/run-intents.json"
}
peer_soon_knows_of_the_snapshot() {
  [ "$PROTECTED" = true ] || return 0
  for _ in 1 2 3 4 5; do
    grep -qs "^$RES " "$SITE/kvm-b/state/newer-there" && { says running-unmirrored twinadm status "$RES" -o json; return; }
    sleep 1
  done
  return 1
}
peer_definition_has() { # TEXT
  [ "$PROTECTED" = false ] || await says "$1" virsh -c "$PEER" dumpxml --inactive "$GUEST"
}
switch_off() {
  virsh shutdown "$GUEST"
  await is 'shut off'
}
revive() {
  case $(virsh domstate "$GUEST") in
    running) ;;
    paused) virsh resume "$GUEST" ;;
    pmsuspended) virsh dompmwakeup "$GUEST" ;;
    *) virsh start "$GUEST" ;;
  esac
}

# The keys of the test kit's boot sector.

press() { virsh send-key "$GUEST" --holdtime 1 "$1"; }
fall_asleep() { press KEY_7 && await is pmsuspended; }
panic() { press KEY_8; }
# Its next shutdown takes until that many seconds from now.
be_slow_for() {
  press KEY_5
  sleep 1
  (sleep "$1" && press KEY_1) &
}
boots() {
  qemu-img convert --force-share "$(disk)" "$WORK/boots.raw"
  od -An -tu4 -j512 -N4 "$WORK/boots.raw"
}
has_booted_since() { [ "$(boots)" -gt "$1" ]; }
rebooting() { # COMMAND...
  before=$(boots)
  "$@"
  await has_booted_since "$before"
}

# Its disks.

# The first disk as libvirt names it: a file, or else an NBD export.
disk() {
  source=$(virsh domblklist "$GUEST" | awk '$1 == "vda" { print $2 }')
  case $source in
    /*) echo "$source" ;;
    *) echo "nbd+unix:///$source?socket=$RUN/nbd/$RES.sock" ;;
  esac
}
has_capacity() { says "Capacity: *$2\$" virsh domblkinfo "$GUEST" "$1"; }
scribble() { qemu-io -f "$FORMAT" -c "$SCRIBBLE" "$(disk)"; }
take_external_snapshot() {
  virsh snapshot-create-as "$GUEST" --disk-only --no-metadata --diskspec "vda,snapshot=external,file=$WORK/top"
}
new_image() { (umask 077 && qemu-img create -q -f raw "$1" 1M); }
# Runs a command as another user, who is in the group of the sockets, as every guest's QEMU is.
as_other_qemu() {
  group=$(getent group libvirt-qemu || getent group root)
  setpriv --reuid 65534 --regid "${group%%:*}" --clear-groups "$@"
}
# Fails if that user can read the disk at any time while the command runs.
beside_other_qemu() { # COMMAND...
  "$@" &
  for _ in $(seq 2000); do
    kill -0 $! 2> /dev/null || break
    for socket in "$SITE"/kvm-?/run/nbd/"$RES.sock"; do
      fails as_other_qemu qemu-io -r -f raw -c 'read 3M 4k' "nbd+unix:///$RES?socket=$socket" 2> /dev/null
    done
    fails as_other_qemu qemu-io -r -U -f "$FORMAT" -c 'read 3M 4k' "$DATA" 2> /dev/null
    sleep 0.2
  done
  wait $!
}
add_encrypted_disk() {
  uuid=$(cat /proc/sys/kernel/random/uuid) file=$IMAGES/$GUEST.luks
  printf 'the passwords of %s' "$GUEST" > "$WORK/clear"
  printf key > "$WORK/key"
  truncate -s 1M "$WORK/clear"
  qemu-img convert --object "secret,id=key,file=$WORK/key" -O luks -o key-secret=key,iter-time=10 "$WORK/clear" "$file"
  echo "<secret private='yes'><uuid>$uuid</uuid></secret>" > "$WORK/secret.xml"
  virsh secret-define "$WORK/secret.xml"
  virsh secret-set-value "$uuid" --file "$WORK/key" --plain
  echo "<disk type='file'><source file='$file'><encryption format='luks'><secret type='passphrase' uuid='$uuid'/>
    </encryption></source><target dev='vdb'/></disk>" > "$WORK/disk.xml"
  virsh attach-device "$GUEST" "$WORK/disk.xml" --persistent
}
# kvm-b has something unrelated at the same path.
add_local_disk() {
  new_image "$IMAGES/$GUEST.local"
  new_image "$PEER_IMAGES/$GUEST.local"
  virsh attach-disk "$GUEST" "$IMAGES/$GUEST.local" vdb --persistent
  peer_definition_has "$GUEST.local"
}
# kvm-b has an empty directory at the same path.
add_local_share() {
  mkdir "$IMAGES/$GUEST.local" "$PEER_IMAGES/$GUEST.local"
  echo books > "$IMAGES/$GUEST.local/books"
  virt-xml "$GUEST" --add-device --filesystem "$IMAGES/$GUEST.local,share"
  peer_definition_has "$GUEST.local"
}
# Defines a further guest, which has this disk.
define_other() { # NAME DISK-XML
  echo "<domain type='qemu'><name>$1</name><memory unit='MiB'>16</memory><os><type machine='pc'>hvm</type></os>
    <features><acpi/></features><devices>$2</devices></domain>" > "$WORK/other.xml"
  virsh define "$WORK/other.xml"
}
define_linked_clone() { # BACKING-FILE FORMAT
  (umask 077 && qemu-img create -q -f qcow2 -b "$1" -F "$2" "$IMAGES/$GUEST-child.qcow2")
  define_other "$GUEST-child" "<disk type='file'><driver type='qcow2'/><source file='$IMAGES/$GUEST-child.qcow2'/>
    <target dev='vda'/></disk>"
}
linked_clone_works() {
  virsh start "$GUEST-child" --paused
  virsh destroy "$GUEST-child"
  qemu-img convert "$IMAGES/$GUEST-child.qcow2" "$WORK/child.raw"
  grep -q "the accounts of $GUEST" "$WORK/child.raw"
}

# The ways of twinadm.

back_up_to() { twinadm backup "$RES" --to "$1"; }
copy_from_backup() {
  rm -rf "$WORK/backups"
  back_up_to "$WORK/backups"
  qemu-img convert "$WORK/backups/backup-000001.vol0.qcow2" "$COPY"
}
