# A client writes into a database, and notes the number of each entry once the database says that it is committed. Then
# the host dies under it: the daemon, and all that the kernel still held of the filesystem. The other host takes over,
# the filesystem and the database recover there, and every number that was noted has to be in it.
. /common.sh
# A disk that is gone under its filesystem makes the kernel say a lot.
dmesg -n 1

deaths=10

adm() { # NODE WORDS
  node=$1; shift
  twinadm --node $node --run-dir /run/$node "$@"
}
device=/dev/twinblk/vm-db/0
attach() { # NODE: waits until it serves
  for tenth in $(seq 600); do
    adm $1 map vm-db > /run/map 2>&1 && return
    sleep 0.1
  done
  cat /run/map
  fail "$1 does not serve"
}
# One entry after the other, from number $1 on. The database reads the next line only when the one before is committed
# and told; after an error it reads none.
write() {
  id=$1
  while [ -e /run/writing ]; do
    echo "INSERT INTO entries VALUES ($id, hex(randomblob(300))); SELECT $id;"
    id=$((id + 1))
  done | sqlite3 -bail -cmd "PRAGMA synchronous=FULL" /mnt/db >> /run/committed 2> /run/last-words
}
check() {
  told=$(wc -l < /run/committed)
  said=$(sqlite3 /mnt/db "PRAGMA integrity_check" 2>&1)
  [ "$said" = ok ] || fail "the database is damaged: $said"
  lost=$(sqlite3 /mnt/db << SQL
CREATE TEMP TABLE told (id INTEGER);
.import /run/committed told
SELECT count(*) FROM told WHERE id NOT IN (SELECT id FROM entries);
SQL
)
  [ "$lost" = 0 ] || fail "$lost of $told committed entries are lost"
  echo "all of $told committed entries are there"
}

# What hangs is shown: who waits in the kernel, and where.
(sleep 880; ps | grep -v '\['; echo "STORY FAILED: it hangs"; poweroff -f) &

mkdir -p /etc/lvm /mnt
echo 'devices { global_filter = [ "r|^/dev/nbd|" ] }  activation { monitoring = 0 }' > /etc/lvm/lvm.conf
configure

chapter a database on a replicated volume
start_with_volume_groups
try adm kvm-a create vm-db --size 64MiB --pool kvm-a:vg-a --pool kvm-b:vg-b
try adm kvm-a wait-sync vm-db
death=0
attach kvm-a
try mke2fs -q -t ext4 $device
try mount $device /mnt
try sqlite3 /mnt/db "PRAGMA journal_mode=WAL; CREATE TABLE entries (id INTEGER PRIMARY KEY, what TEXT)"
touch /run/committed /run/writing

serving=kvm-a
other=kvm-b
while [ $death -lt $deaths ]; do
  chapter "$serving dies"
  next=$(sqlite3 /mnt/db "SELECT ifnull(max(id), 0) + 1 FROM entries")
  before=$(wc -l < /run/committed)
  write $next & writer=$!
  # Some are committed, and more are on their way.
  for tenth in $(seq 300); do
    [ $(wc -l < /run/committed) -ge $((before + 50)) ] && break
    sleep 0.1
  done
  kill -9 $(cat /run/$serving/pid)
  # What the kernel had sent fails now, and the database with it.
  nbd-client -d "$(readlink -f $device)" > /run/nbd-client 2>&1
  wait $writer
  [ $(wc -l < /run/committed) -ge $((before + 50)) ] || fail "hardly anything was committed: $(cat /run/last-words)"
  # Nothing that is left of this mount can reach a disk.
  try umount -l /mnt
  death=$((death + 1))
  attach $other
  try mount $device /mnt
  check
  start $serving
  # Into a file: a console is shown each step.
  adm $other wait-sync vm-db > /run/wait-sync 2>&1 || fail "$serving does not get in sync: $(tail -n 1 /run/wait-sync)"
  was=$serving; serving=$other; other=$was
done

chapter both copies at the end
try umount /mnt
try e2fsck -fn $device
try adm $serving unmap vm-db
try adm $serving down vm-db
try adm $other down vm-db
for group in vg-a vg-b; do try lvchange -q -ay $group/vm-db; done
[ "$(md5sum < /dev/vg-a/vm-db)" = "$(md5sum < /dev/vg-b/vm-db)" ] || fail "the replicas differ"
echo "STORY PASSED"
