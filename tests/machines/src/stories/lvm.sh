# What an administrator types on two hosts with LVM, here side by side in one machine: volume group vg-a is
# kvm-a's, vg-b is kvm-b's.
. /common.sh

# The volume as a block device of this machine: RES.
open() {
  try nbd-client -unix /run/kvm-a/nbd/$1.sock -name $1 -block-size 512 /dev/nbd0
}
close() { try nbd-client -d /dev/nbd0; }
sum() { md5sum < "$1" | cut -d ' ' -f 1; }
# Whole disks of one length.
same() {
  echo "\$ cmp $1 $2"
  [ "$(sum $1)" = "$(sum $2)" ] || fail "the replicas differ"
}

# Waits until kvm-b reports unsafe storage: TEXT.
warns() {
  for second in $(seq 90); do b status -o json | grep -m 1 "$1" && return; sleep 1; done
  fail "status does not say: $1"
}

# What hangs is shown: who waits in the kernel, and where.
(sleep 1480; ps | grep -v '\['; echo "STORY FAILED: it hangs"; poweroff -f) &

mkdir -p /etc/lvm /mnt /old
# LVM reads every device that it may: of a volume whose writes are suspended it would wait for ever.
echo 'devices { global_filter = [ "r|^/dev/nbd|" ] }  activation { monitoring = 0 }  global { thin_check_executable = "" }' > /etc/lvm/lvm.conf
configure

chapter two hosts with a volume group each, and an arbitrator
start_with_volume_groups

chapter a new resource
try a create vm-web --size 64MiB --pool kvm-a:vg-a --pool kvm-b:vg-b
try lvs -o vg_name,lv_name,lv_size,lv_tags
try a wait-sync vm-web
open vm-web
try mke2fs -q -t ext4 /dev/nbd0
try mount /dev/nbd0 /mnt
head -c 8000000 /dev/urandom > /mnt/first
before=$(sum /mnt/first)
try sync

chapter a trim frees space in thin pools, on both hosts
try umount /mnt
close
for group in vg-a vg-b; do try lvcreate -q -y -T -L 100M -V 48M -n thin $group/pool; done
cat > /etc/twinblk/resources.d/vm-thin.toml << EOF
[resource.vm-thin]
[[resource.vm-thin.volume]]
id = 0
size = "48MiB"
disk = { kvm-a = "/dev/vg-a/thin", kvm-b = "/dev/vg-b/thin" }
meta = { kvm-a = "/var/lib/kvm-a/thin.md", kvm-b = "/var/lib/kvm-b/thin.md" }
EOF
allocated() { # GROUP; prints whole per cent of the volume
  lvs --noheadings -o data_percent $1/thin | tr -d ' ' | cut -d . -f 1
}
holds() { # PER-CENT
  for group in vg-a vg-b; do
    found=$(allocated $group)
    [ "$found" = $1 ] || fail "$group/thin has $found % allocated, not $1 %"
  done
}
for node in a b; do
  try $node adjust
  try $node create-md vm-thin
  try $node up vm-thin
done
try a primary vm-thin
try a wait-sync vm-thin
grep -h 'what a trim frees' /run/kvm-a/log /run/kvm-b/log
# The first resync wrote no zeroes.
holds 0
open vm-thin
fill() { try dd if=/dev/urandom of=/dev/nbd0 bs=1M count=16 conv=fsync; }
fill
holds 33
try blkdiscard /dev/nbd0
holds 0
# From the middle of a chunk to the middle of another one.
fill
try blkdiscard -o 20480 -l 8400896 /dev/nbd0
holds 16
left=$(dd if=/dev/nbd0 bs=4096 skip=5 count=2051 2> /dev/null | tr -d '\0' | wc -c)
[ $left = 0 ] || fail "$left trimmed bytes are not zero"
try mke2fs -q -t ext4 /dev/nbd0
try mount /dev/nbd0 /mnt
head -c 24000000 /dev/urandom > /mnt/large
head -c 2000000 /dev/urandom > /mnt/small
small=$(sum /mnt/small)
try sync
before_trim=$(allocated vg-b)
try rm /mnt/large
try sync
try fstrim /mnt
for group in vg-a vg-b; do
  found=$(allocated $group)
  [ $found -lt $((before_trim - 40)) ] || fail "fstrim freed too little on $group: $before_trim %, then $found %"
done
try umount /mnt
try mount /dev/nbd0 /mnt
[ "$(sum /mnt/small)" = "$small" ] || fail "the file is another one"
try umount /mnt
close
for node in a b; do try $node down vm-thin; done
same /dev/vg-a/thin /dev/vg-b/thin

chapter a backup skips what a thin volume has not mapped
for node in a b; do try $node up vm-thin; done
try a primary vm-thin
try a wait-sync vm-thin
open vm-thin
try blkdiscard /dev/nbd0
try dd if=/dev/urandom of=/dev/nbd0 bs=1M seek=3 count=2 conv=fsync
try dd if=/dev/urandom of=/dev/nbd0 bs=64K seek=160 count=1 conv=fsync
close
# The daemon forgets what it has zeroed.
for node in a b; do try $node down vm-thin; done
for node in a b; do try $node up vm-thin; done
try a primary vm-thin
try a wait-sync vm-thin
has_data() { # OFFSET+LENGTH...
  found=$(nbdinfo --map 'nbd+unix:///vm-thin?socket=/run/kvm-a/nbd/vm-thin.sock' | awk '$3 != 3 { printf "%s%d+%d", gap, $1, $2; gap = " " }')
  echo "data: $found"
  [ "$found" = "$*" ] || fail "the data are at $*"
}
has_data 3145728+2097152 10485760+65536
open vm-thin
try dd if=/dev/urandom of=/dev/nbd0 bs=4K seek=5120 count=1 conv=fsync
try blkdiscard -o 3145728 -l 1048576 /dev/nbd0
close
has_data 4194304+1048576 10485760+65536 20971520+65536
for node in a b; do try $node down vm-thin; done
for node in a b; do try $node up vm-thin; done
try a primary vm-thin
try a wait-sync vm-thin
# It was released. While another tool has it, nothing is known.
try dmsetup message vg--a-pool-tpool 0 reserve_metadata_snap
has_data 0+50331648
try grep 'does not name its holes' /run/kvm-a/log
try dmsetup message vg--a-pool-tpool 0 release_metadata_snap
for node in a b; do try $node down vm-thin; done

chapter a thin pool that does not zero frees nothing, and neither does the other one
for node in a b; do try $node up vm-thin; done
try a primary vm-thin
try a wait-sync vm-thin
open vm-thin
try blkdiscard /dev/nbd0
holds 0
fill
try lvchange -Zn vg-b/pool
# kvm-b notices now, and writes zeroes this time.
try blkdiscard -l 1048576 /dev/nbd0
fill
holds 33
try blkdiscard /dev/nbd0
holds 33
warns 'lvchange -Zy vg-b/pool'
close
for node in a b; do try $node down vm-thin; done
same /dev/vg-a/thin /dev/vg-b/thin
open vm-web
try mount /dev/nbd0 /mnt

chapter volumes are made, grow and leave by one command each, thick and thin
lv() { lvs --noheadings --units m --nosuffix -o "$1" "$2" | tr -d ' '; }
is() { # COLUMN VOLUME VALUE
  [ "$(lv $1 $2)" = "$3" ] || fail "$1 of $2 is $(lv $1 $2), not $3"
}
open_db() { try nbd-client -unix /run/kvm-a/nbd/vm-db.sock -name vm-db/$1 -block-size 512 /dev/nbd1; }
refused '' a create vm-db --size 8MiB --pool kvm-a:vg-a/pool --pool kvm-b:vg-b/pool
refused '' a create vm-db --size 8MiB --pool kvm-a:vg-a/vm-web --pool kvm-b:vg-b
refused '' a create vm-db --size 1GiB --pool kvm-a:vg-a/pool --pool kvm-b:vg-b
try a create vm-db --size 8MiB --pool kvm-a:vg-a/pool --pool kvm-b:vg-b
try a wait-sync vm-db
try a volume add vm-db --size 8MiB
try b volume add vm-db --size 4MiB
is pool_lv vg-a/vm-db pool
is pool_lv vg-a/vm-db.1 pool
is pool_lv vg-b/vm-db.1 ""
is lv_tags vg-b/vm-db.2 ""
refused '' a resize vm-db/0 --size 1TiB --extend
is lv_size vg-a/vm-db 8.00
try a resize vm-db/0 --size 16MiB --extend
try b volume del vm-db/1 --yes
try lvremove -q -y vg-a/vm-db.1 vg-b/vm-db.1
try b resize vm-db/2 --size 8MiB --extend
for volume in 0:vm-db:16 2:vm-db.2:8; do
  name=${volume#*:}
  is lv_size vg-b/${name%:*} ${name#*:}.00
  head -c $((${name#*:} * 1048576)) /dev/urandom > /run/data
  open_db ${volume%%:*}
  try dd if=/run/data of=/dev/nbd1 bs=3M conv=fsync
  try nbd-client -d /dev/nbd1
  for group in vg-a vg-b; do
    try blockdev --flushbufs /dev/$group/${name%:*}
    same /run/data /dev/$group/${name%:*}
  done
done
try a verify vm-db --wait
try a secondary vm-db
try a remove vm-db --yes
try lvremove -q -y vg-a/vm-db vg-b/vm-db vg-a/vm-db.2 vg-b/vm-db.2 vg-a/vm-db.md vg-b/vm-db.md

chapter a snapshot of both disks at one moment, while a guest writes
touch /run/writing
(while [ -e /run/writing ]; do echo more >> /mnt/log; sync /mnt/log; done) & writer=$!
try a suspend-io vm-web
try lvcreate -q -s -n vm-web.backup -L 64M vg-a/vm-web
try lvcreate -q -s -n vm-web.backup -L 64M vg-b/vm-web
try a resume-io vm-web
same /dev/vg-a/vm-web.backup /dev/vg-b/vm-web.backup
try e2fsck -p /dev/vg-a/vm-web.backup
try mount -o ro /dev/vg-b/vm-web.backup /old
[ "$(sum /old/first)" = "$before" ] || fail "the snapshot has another file"
try umount /old
try lvremove -q -y vg-a/vm-web.backup vg-b/vm-web.backup
rm /run/writing; wait $writer
try umount /mnt
close

chapter larger, after its disks
refused '' a resize vm-web --size 96MiB
try lvextend -q -L 96M vg-a/vm-web
try lvextend -q -L 96M vg-b/vm-web
try a resize vm-web --size 96MiB
refused '' b replace-disk vm-web kvm-b:/dev/vg-b/vm-web
try sed -i 's/"64MiB"/"96MiB"/' /etc/twinblk/resources.d/vm-web.toml
open vm-web
try e2fsck -fp /dev/nbd0
try resize2fs /dev/nbd0
try mount /dev/nbd0 /mnt
[ "$(sum /mnt/first)" = "$before" ] || fail "the file is another one"
head -c 60000000 /dev/zero > /mnt/second || fail "there is no more room than before"
try umount /mnt
close

chapter another disk for a replica
try lvcreate -q -y -n web-new -L 96M vg-b
sed -i s,/dev/vg-b/vm-web\",/dev/vg-b/web-new\", /etc/twinblk/resources.d/vm-web.toml
try b replace-disk vm-web kvm-b:/dev/vg-b/web-new --yes-overwrite=/dev/vg-b/web-new
try a wait-sync vm-web

chapter a disk with a file system becomes a resource where it is
try lvcreate -q -y -n old -L 64M vg-a
try mke2fs -q -t ext4 /dev/vg-a/old
try mount /dev/vg-a/old /mnt
head -c 4000000 /dev/urandom > /mnt/mail
mail=$(sum /mnt/mail)
refused '' a adopt vm-mail --source kvm-a:/dev/vg-a/old --peer-disk /dev/vg-b/vm-mail
try umount /mnt
whole=$(sum /dev/vg-a/old)
try a adopt vm-mail --source kvm-a:/dev/vg-a/old --peer-disk /dev/vg-b/vm-mail
[ "$(sum /dev/vg-a/old)" = "$whole" ] || fail "the disk was changed"
open vm-mail
try mount /dev/nbd0 /mnt
[ "$(sum /mnt/mail)" = "$mail" ] || fail "the file is another one"
try umount /mnt
close

chapter both down, both equal
try a wait-sync vm-mail
try a status
for name in vm-web vm-mail; do
  try a down $name
  try b down $name
done
same /dev/vg-a/vm-web /dev/vg-b/web-new
same /dev/vg-a/old /dev/vg-b/vm-mail

# Has kvm-b's replica of vm-mail change after a snapshot of it.
outdated_snapshot() {
  for node in a b; do try $node up vm-mail; done
  try a primary vm-mail
  try a wait-sync vm-mail
  try lvcreate -q -s -n mail.backup -L 64M vg-b/vm-mail
  open vm-mail
  try mount /dev/nbd0 /mnt
  head -c 8000000 /dev/urandom > /mnt/newer
  try umount /mnt
  close
}
# LVM puts the merge into an open volume off until that is activated the next time.
begin_merge() {
  await "the volume is closed" lvchange -an vg-b/vm-mail
  try lvchange -ay --poll n vg-b/vm-mail
}
finish_merge() {
  try a wait-sync vm-mail
  try lvchange --poll y vg-b/vm-mail
  while lvs -a --noheadings -o lv_merging vg-b | grep -q merging; do sleep 1; done
  for node in a b; do try $node down vm-mail; done
  same /dev/vg-a/old /dev/vg-b/vm-mail
}

chapter LVM puts a replica back to a snapshot, behind its daemon
outdated_snapshot
kill -STOP $(cat /run/kvm-b/pid)
try lvconvert --merge vg-b/mail.backup
kill -9 $(cat /run/kvm-b/pid)
begin_merge
start kvm-b
await "the merge is noticed" grep 'restoring the volume from a snapshot' /run/kvm-b/log
finish_merge

chapter a daemon that sees such a merge coming gives the replica up
outdated_snapshot
try lvconvert --merge vg-b/mail.backup
warns 'postponed merge of the snapshot vg-b/mail.backup'
begin_merge
try b attach vm-mail
finish_merge

chapter a resync, with a way back until it is over
sed -i '/^\[resource.vm-web\]/a resync-snapshot = "lvm"' /etc/twinblk/resources.d/vm-web.toml
try a adjust vm-web
try b adjust vm-web
try a up vm-web
try b up vm-web
try a primary vm-web
try a wait-sync vm-web
for group in vg-a vg-b; do try lvcreate -q -y -n web-log -L 8M $group; done
cat >> /etc/twinblk/resources.d/vm-web.toml << EOF
[[resource.vm-web.volume]]
id = 1
size = "8MiB"
disk = { kvm-a = "/dev/vg-a/web-log", kvm-b = "/dev/vg-b/web-log" }
EOF
# Its disks may hold what others left there.
try a volume add vm-web/1 --force
try a wait-sync vm-web
open vm-web
# The other host is away while a guest writes, and comes back.
miss() { # FILE
  kill -9 $(cat /run/kvm-b/pid)
  try mount /dev/nbd0 /mnt
  head -c 30000000 /dev/urandom > $1
  try umount /mnt
  old=$(sum /dev/vg-b/web-new)
  start kvm-b
}
miss /mnt/second
try a wait-sync vm-web
try b status vm-web
for second in $(seq 30); do lvs | grep -q before-resync || break; sleep 1; done
lvs | grep before-resync && fail "the snapshot is not removed"

chapter the source dies in the middle of a resync
miss /mnt/second
# A part of it is overwritten already.
until lvs --noheadings -o data_percent vg-b/web-new.before-resync 2> /dev/null | grep -q '[1-9]'; do :; done
kill -9 $(cat /run/kvm-a/pid)
sleep 12
try lvs -o vg_name,lv_name,lv_size,data_percent
try b status vm-web
refused '' b undo-resync vm-web
word=$(b undo-resync vm-web 2>&1 | grep -o -m 1 'yes-lose=[^ ]*')
# Somebody looks at the snapshot: LVM would go back at the next boot, whatever was written until then.
exec 8< /dev/vg-b/web-new.before-resync
refused '' b undo-resync vm-web --$word
exec 8<&-
lvs -a --noheadings -o lv_merging vg-b | grep merging && fail "a merge was put off"
# What happens just before the merge of the second volume.
mkdir /between
cat > /between/lvconvert << 'EOF'
#!/sbin/dash
PATH=${PATH#/between:}
case "$*" in *web-log*) . /run/between ;; esac
exec lvconvert "$@"
EOF
chmod +x /between/lvconvert
PATH=/between:$PATH
# The order is killed, and the daemon looks at what is left.
echo 'kill -9 $PPID; exit' > /run/between
refused '' b undo-resync vm-web --$word
sleep 15
# Somebody activates the volume and opens it: LVM puts the merge off, and calls that a success.
cat > /run/between << 'EOF'
lvchange -ay vg-b/web-log
sleep 1000 < /dev/vg-b/web-log > /dev/null 2>&1 &
echo $! > /run/reader
EOF
said=$(b undo-resync vm-web --$word 2>&1) && fail "a merge was put off, and nobody said so"
echo "$said"
PATH=${PATH#/between:}
lvs -a --noheadings -o lv_name,lv_merging vg-b | grep web-log | grep -q merging || fail "no merge was put off"
case $said in *"twinadm up"*) fail "up would lose what is written after it" ;; esac
b up vm-web 2>&1 | grep E1020 || fail "up does not mind the postponed merge"
kill $(cat /run/reader)
try b undo-resync vm-web --$word
b -o json undo-resync vm-web --$word | grep '"changed":false' || fail "a repeated undo-resync is not recognized"
[ "$(sum /dev/vg-b/web-new)" = "$old" ] || fail "it is not what it was"
lvs -a --noheadings -o lv_merging vg-b | grep merging && fail "a merge is left"
try b status vm-web
refused '' b primary vm-web --force
word=$(b primary vm-web --force 2>&1 | grep -o -m 1 'yes-lose=[^ ]*')
try b primary vm-web --force --$word
try nbd-client -d /dev/nbd0
try nbd-client -unix /run/kvm-b/nbd/vm-web.sock -name vm-web -block-size 512 /dev/nbd0
try e2fsck -p /dev/nbd0
try mount /dev/nbd0 /mnt
[ "$(sum /mnt/first)" = "$before" ] || fail "the file is another one"

echo "STORY PASSED"
