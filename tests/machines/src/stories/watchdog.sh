# A host with a guest, kvm-a, and what it sees of two others, in one machine that really is reset. How far the story
# is stands in the first bytes of /dev/vda: each reset goes on where it was, and one that nobody ordered ends it.
. /common.sh

# Also shows the watchdog. The first process may not end any more, so this switches the machine off.
fail() {
  echo "--- what the daemons said last"
  tail -n 12 /run/*/log
  cat /run/kvm-a/guardian/warden.state /sys/class/watchdog/watchdog0/state
  echo "STORY FAILED: $*"
  poweroff -f
}
stop() { kill -9 $(cat /run/$1/pid); }
stage() { echo "$1" > /dev/vda; sync; }
until_is() { # SECONDS WORD: what the kernel says of the watchdog
  echo "the watchdog gets $2"
  for tenth in $(seq $(($1 * 10))); do
    [ "$(cat /sys/class/watchdog/watchdog0/state)" = "$2" ] && return
    sleep 0.1
  done
  fail "the watchdog is not $2"
}
until_guest_runs() {
  echo "the guest gets running"
  for second in $(seq 30); do
    # Any other state than this one stands behind its name.
    a status | grep guest: | grep -qv '@kvm-a(' && return
    sleep 1
  done
  a status
  fail "the guest does not run"
}
# Longer than any watchdog here waits.
survive() {
  echo "the host lives on"
  sleep 8
}

# A libvirt of few words: guests are scripts.
cat > /bin/virsh << 'EOF'
#!/sbin/dash
node=${3##*/}; shift 3
for domain; do :; done # the last argument
dir=/run/virsh-$node
mkdir -p $dir
pid=$(cat $dir/pid 2> /dev/null)
case $1 in
  domstats)
    # libvirt's numbers for the state and its reason.
    is() { printf 'state.state=%s\nstate.reason=%s\n' $1 $2; }
    if [ "$domain" = immortal ]; then is 1 1 # running, booted
    elif [ -z "$pid" ]; then is 5 0 # shut off, unknown
    elif ! kill -0 $pid 2> /dev/null; then is 5 3 # shut off, crashed
    elif [ -e $dir/paused ]; then is 3 11 # paused, starting up
    else is 1 1; fi ;;
  start)
    touch $dir/paused
    qemu-guest /guest.sh guest=$domain /run/$node/nbd/vm-web.sock < /dev/null > /dev/null 2>&1 &
    echo $! > $dir/pid ;;
  resume) rm -f $dir/paused ;;
  dumpxml)
    echo "<domain><name>$domain</name><devices><disk type='network' device='disk'>
      <source protocol='nbd' name='vm-web'><host transport='unix' socket='/run/$node/nbd/vm-web.sock'/></source>
      <target dev='vda'/></disk></devices></domain>" ;;
  dominfo) echo "Managed save: no" ;;
  shutdown | destroy) kill -9 $pid ;;
  *) echo "error: not supported" >&2; exit 1 ;;
esac
EOF
chmod +x /bin/virsh
echo 'while :; do sleep 1; done' > /guest.sh
# The daemon looks only at processes that are named like QEMU.
ln -s /sbin/dash /bin/qemu-guest

# Both hosts, an arbitrator, and the guest on kvm-a.
bring_up() { # DOMAIN [FREEZE-LIMIT]
  configure
  sed -i -e '/kvm-a\]/a libvirt = "test:///kvm-a"' -e '/kvm-b\]/a libvirt = "test:///kvm-b"' \
    -e 's/watchdog = "off"/watchdog = "required"/' /etc/twinblk/twinblk.toml
  cat > /etc/twinblk/resources.d/vm-web.toml << EOF
[resource.vm-web]
[[resource.vm-web.volume]]
id = 0
size = "8MiB"
disk = { kvm-a = "/run/a.img", kvm-b = "/run/b.img" }
meta = { kvm-a = "/run/a.md", kvm-b = "/run/b.md" }
[resource.vm-web.guest]
domain = "$1"
freeze-limit = "${2:-10m}"
EOF
  truncate -s 8M /run/a.img /run/b.img
  for node in kvm-a kvm-b arb; do start $node; done
  try a create-md vm-web
  try b create-md vm-web
  try a up vm-web
  try b up vm-web
  try a primary vm-web
  try a wait-sync vm-web
}

# What hangs is shown.
(sleep 300; echo "STORY FAILED: it hangs"; ps | grep -v '\['; poweroff -f) &

case $(head -c 9 /dev/vda | tr -d '\0') in
  "")
    stage harmless
    chapter a guest that another host could start
    until_is 1 inactive
    bring_up web
    until_guest_runs
    until_is 5 active
    try a status

    chapter alone nobody else could, and nothing is reset
    stop kvm-b
    until_is 15 inactive
    try a status
    start kvm-b
    until_is 30 active

    chapter without a lease the guest is frozen, and neither killed nor reset
    guest=$(cat /run/virsh-kvm-a/pid)
    try a wait-sync vm-web
    kill -STOP $(cat /run/arb/pid /run/kvm-b/pid)
    until_is 15 inactive
    survive
    grep "tracing stop" /proc/$guest/status || fail "the guest is not frozen"
    kill -CONT $(cat /run/arb/pid)
    until_guest_runs
    kill -CONT $(cat /run/kvm-b/pid)
    until_is 30 active
    [ "$(cat /run/virsh-kvm-a/pid)" = $guest ] || fail "the guest has booted again"

    chapter the process that feeds the watchdog is killed
    try kill -9 $(pidof twinblk-warden)
    survive
    survive
    until_is 1 active

    chapter the daemon and the guardian die, and the guest hangs in the kernel
    guest=$(cat /run/virsh-kvm-a/pid)
    mkdir /run/freezer
    try mount -t cgroup -o freezer freezer /run/freezer
    mkdir /run/freezer/disk
    echo $guest > /run/freezer/disk/tasks
    echo FROZEN > /run/freezer/disk/freezer.state
    stop kvm-a
    try kill -9 $(pidof twinblk-guardian)
    until_is 15 inactive
    try grep "^twinblk-warden: vm-web: guest killed" /run/kvm-a/log
    try grep State /proc/$guest/status
    survive
    survive
    echo THAWED > /run/freezer/disk/freezer.state
    sleep 1
    kill -0 $guest 2> /dev/null && fail "the guest runs on"

    chapter a guest that no signal ends: the host is reset
    kill -9 $(cat /run/*/pid) 2> /dev/null
    while pidof twinblk-warden > /dev/null; do sleep 1; done
    rm -r /run/kvm-* /run/virsh-* /run/arb /run/*.img /run/*.md /var/lib/*
    # This machine's first process; it has the arguments of a guest. A freeze would halt even that one.
    bring_up immortal 0s
    until_is 30 active
    kill -USR1 1
    stage immortal
    stop kvm-b
    stop arb
    sleep 40
    fail "the host was not reset"
    ;;
  immortal*)
    chapter it was reset, and the next time its kernel hangs
    bring_up web
    until_guest_runs
    until_is 5 active
    stage hung
    echo c > /proc/sysrq-trigger
    ;;
  hung*)
    chapter it was reset again
    echo "STORY PASSED"
    poweroff -f
    ;;
  *)
    fail "the host was reset, and should not have been"
    ;;
esac
