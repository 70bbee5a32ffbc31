# shellcheck shell=dash source=/dev/null
# Two hosts in one machine. Each has its own name, /etc, /run and /var/lib, so that the commands of the page run as they
# are written. There is no libvirt: the story mounts the volume in place of a guest.
. /common.sh

mkdir -p /etc/lvm /mnt /var/lock /var/run
echo 'devices { global_filter = [ "r|^/dev/nbd|", "r|^/dev/drbd|" ] }  activation { monitoring = 0 }' > /etc/lvm/lvm.conf
cat > /enter << 'EOF'
hostname "$1"
for dir in /etc/drbd.d /etc/twinblk /run/twinblk /var/lib/twinblk /var/lib/drbd; do
  mkdir -p "$dir" "/run/$1$dir" && mount --bind "/run/$1$dir" "$dir"
done
shift
exec "$@"
EOF
on() { unshare -m -u dash /enter "$@"; } # HOST COMMAND...

# Both hosts share one kernel, in which the name of a resource must be unique.
mv /sbin/drbdsetup-84 /sbin/drbdsetup-real
cat > /sbin/drbdsetup-84 << 'EOF'
#!/sbin/dash
for word; do
  shift
  [ "$word" = vm-web ] && word=vm-web.$(hostname)
  set -- "$@" "$word"
done
exec drbdsetup-real "$@"
EOF
chmod +x /sbin/drbdsetup-84
# The kernel would call drbdadm outside of both hosts. No handler is configured.
printf /bin/true > /sys/module/drbd/parameters/usermode_helper

# The commands of a step of the page, without those for libvirt.
commands() { # NAME
  awk -v mark="<!-- step: $1 -->" '$0 == mark { found = 1 } found && /^```/ { if (inside++) exit; next } inside' /migrating.md |
    grep -v -e '^virsh ' -e '^twinadm guest '
}
attempt() { # HOST NAME [ARGUMENT]
  script=$(commands "$2") || fail "the page has no step $2"
  echo "$script $3" | sed "s/^/$1\$ /"
  on "$1" dash -e -c "$script $3" > /tmp/said 2>&1
  code=$?
  cat /tmp/said
  return $code
}
step() { attempt "$@" || fail "step $2 on $1"; }

drbd_is_in_sync() { [ "$(grep -c 'cs:Connected.*ds:UpToDate/UpToDate' /proc/drbd)" = 2 ]; }
drbd_has_verified() { dmesg | grep -q 'Online verify  *done'; }

# What the guest does: it checks every file that it ever wrote, and writes another one.
guest() { # DEVICE FILE
  try mount "$1" /mnt
  [ ! -e /sums ] || try md5sum -c /sums
  head -c 2000000 /dev/urandom > "/mnt/$2"
  md5sum "/mnt/$2" >> /sums
  try umount /mnt
}
guest_on_twinblk() { # HOST FILE
  try nbd-client -unix "/run/$1/run/twinblk/nbd/vm-web.sock" -name vm-web -block-size 512 /dev/nbd0
  guest /dev/nbd0 "$2"
  try nbd-client -d /dev/nbd0
}
replicas_are_equal() {
  for group in vg0 vg1; do
    blockdev --flushbufs /dev/$group/vm-web
    dd if=/dev/$group/vm-web bs=4096 count=$((size / 4096)) 2> /dev/null | md5sum > /tmp/$group.sum
  done
  try cmp /tmp/vg0.sum /tmp/vg1.sum
}

chapter a DRBD pair without verify-alg, and a filesystem on it
try vgcreate -q vg0 /dev/vda
try vgcreate -q vg1 /dev/vdb
echo 'global { usage-count no; } include "drbd.d/*.res";' > /etc/drbd.conf
cat > /tmp/vm-web.res << 'EOF'
resource vm-web {
  meta-disk internal;
  disk { c-plan-ahead 0; resync-rate 100M; }
  on kvm-a { device minor 1; disk /dev/vg0/vm-web; address 127.0.0.1:7788; }
  on kvm-b { device minor 2; disk /dev/vg1/vm-web; address 127.0.0.1:7789; }
}
EOF
for group in vg0 vg1; do try lvcreate -q -y -n vm-web -L 32M $group; done
for host in kvm-a kvm-b; do
  on $host cp /tmp/vm-web.res /etc/drbd.d
  try on $host drbdadm create-md vm-web
  try on $host drbdadm up vm-web
done
try on kvm-a drbdadm primary --force vm-web
await "DRBD is in sync" drbd_is_in_sync
head -n 1 /proc/drbd
size=$(blockdev --getsize64 /dev/drbd1)
try mke2fs -q -t ext4 /dev/drbd1
guest /dev/drbd1 under-drbd

chapter the import
step kvm-a import
sed -n 's/^next, on \(kvm-.\): /\1 /p' /tmp/said > /tmp/next
while read -r host command; do try on "$host" dash -c "$command -y < /dev/null"; done < /tmp/next
cat >> /run/kvm-a/etc/twinblk/twinblk.toml << 'EOF'
[node.arb]
role = "arbitrator"
address = ["127.0.0.1:7800"]
[quorum]
timing = "relaxed"
watchdog = "off"
[net]
tls = "off"
[metrics]
listen = ""
EOF
try on kvm-a twinadm check
for node in kvm-b arb; do on $node cp /run/kvm-a/etc/twinblk/twinblk.toml /etc/twinblk; done
on arb twinblk-arbitrator 2> /run/arb/log &
for host in kvm-a kvm-b; do
  on $host twinblkd 2> /run/$host/log &
  await "$host answers" on $host twinadm status
done
await "the import is applied" on kvm-a twinadm apply

chapter to twinblk, the Secondary first
step kvm-b leave-drbd
step kvm-a leave-drbd
step kvm-a serve
guest_on_twinblk kvm-a under-twinblk
try on kvm-a twinadm wait-sync vm-web
try on kvm-a twinadm verify vm-web --wait
replicas_are_equal

chapter back to DRBD, with the guest on the other host
step kvm-a leave-twinblk
step kvm-a start-drbd
step kvm-b start-drbd
await "DRBD is in sync" drbd_is_in_sync
step kvm-b serve-drbd
step kvm-b verify-drbd
await "DRBD has verified" drbd_has_verified
dmesg | grep -i 'out of sync' && fail "DRBD has found differences"
guest /dev/drbd2 under-drbd-again
replicas_are_equal

chapter to twinblk again, but the guest writes after the Secondary has left
step kvm-a import --force
try on kvm-a twinadm apply
step kvm-a leave-drbd
guest /dev/drbd2 on-one-disk-only
attempt kvm-b leave-drbd && fail "disks that differ were taken as equal"
grep -q E0447 /tmp/said || fail "the refusal is not E0447"
step kvm-a copy-all
step kvm-b copy-all
step kvm-b keep-this
guest_on_twinblk kvm-b under-twinblk-again
try on kvm-b twinadm wait-sync vm-web
replicas_are_equal

chapter the metadata of DRBD is erased, and both replicas are still accepted
step kvm-a wipe
step kvm-b wipe
for group in vg0 vg1; do
  [ "$(tail -c 4096 /dev/$group/vm-web | tr -d '\0' | wc -c)" = 0 ] || fail "$group still has DRBD's superblock"
done
for host in kvm-a kvm-b; do try on $host twinadm down vm-web; done
for host in kvm-a kvm-b; do try on $host twinadm up vm-web; done
try on kvm-b twinadm primary vm-web
try on kvm-b twinadm wait-sync vm-web --timeout 2m
guest_on_twinblk kvm-b last
replicas_are_equal
try on kvm-a twinadm status
echo "STORY PASSED"
