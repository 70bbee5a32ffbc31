# What all stories use. Two hosts, kvm-a and kvm-b, and an arbitrator run side by side in one machine, each with its own
# directories. `try` shows a command with what it says, and the first one that fails ends the story.
export TWINBLK_CONFIG=/etc/twinblk
# There is no udev, so LVM makes the device nodes itself.
export DM_DISABLE_UDEV=1
# Nobody is there to be asked.
exec < /dev/null

fail() {
  echo "--- what the daemons said last"
  tail -n 8 /run/*/log
  echo "STORY FAILED: $*"
  exit 1
}
chapter() { echo; echo "=== $*"; }
try() {
  echo "\$ $*"
  "$@" 2>&1 || fail "$*"
}
refused() { # TEXT COMMAND...: the command fails, and says the text unless that is empty
  refusal=$1
  shift
  echo "\$ $*"
  "$@" > /run/said 2>&1 && fail "this should have been refused: $*"
  cat /run/said
  [ -z "$refusal" ] || grep -q -- "$refusal" /run/said || fail "the refusal does not say: $refusal"
}
await() { # WHAT COMMAND...
  what=$1
  shift
  for _ in $(seq $((5 * ${await_seconds:-120}))); do
    "$@" > /dev/null 2>&1 && return
    sleep 0.2
  done
  cat /proc/drbd 2> /dev/null || { a status; b status; }
  fail "never: $what"
}
a() { twinadm --node kvm-a --run-dir /run/kvm-a "$@"; }
b() { twinadm --node kvm-b --run-dir /run/kvm-b "$@"; }
configure() {
  mkdir -p /etc/twinblk/resources.d
  cat > /etc/twinblk/twinblk.toml << EOF
config-version = 1
[cluster]
name = "lab"
[node.kvm-a]
address = ["127.0.0.1:7001"]
[node.kvm-b]
address = ["127.0.0.1:7002"]
[node.arb]
role = "arbitrator"
address = ["127.0.0.1:7003"]
[quorum]
timing = "relaxed"
watchdog = "off"
[net]
tls = "off"
[metrics]
listen = ""
EOF
}
start() { # NODE
  mkdir -p /run/$1 /var/lib/$1
  program=twinblkd
  [ $1 = arb ] && program=twinblk-arbitrator
  $program --node $1 --state-dir /var/lib/$1 --run-dir /run/$1 2>> /run/$1/log &
  echo $! > /run/$1/pid
}
start_with_volume_groups() {
  try vgcreate -q vg-a /dev/vda
  try vgcreate -q vg-b /dev/vdb
  for node in kvm-a kvm-b arb; do start $node; done
}
