#!/bin/bash
# The client of the story `services`. Each writer journals the number and the time of what was acknowledged.
set -euo pipefail
cd /root
export PGPASSWORD=secret
# Debian's wrapper of psql takes a second under emulation.
PATH=$(echo /usr/lib/postgresql/*/bin):$PATH

# The first argument is how many seconds it waits for a silent server.
sql() {
    psql -qAt -v ON_ERROR_STOP=1 "${@:2}" "host=192.168.1.51 port=5433 user=office dbname=postgres sslmode=disable
        connect_timeout=$1 tcp_user_timeout=${1}000 keepalives_idle=1 keepalives_interval=1"
}

smb() {
    smbclient //192.168.1.50/files -U office%secret -p 445 -t 3 -c "$1"
}

# Each writer makes one connection, and prints the numbers that were acknowledged on it.
# This one keeps it, as applications do.
rows() {
    for nr in $(seq "$1"0000 "$1"9999); do
        echo "insert into rows values ($nr) returning nr;" || break
        sleep 0.5
    done | sql 2
}

files() {
    yes "$1" | head -c 4096 > record || true
    smb "put record $1" >&2 && echo "$1"
}

# Compares the numbers on standard input with those that were acknowledged before it was made.
has_all() {
    local lost
    lost=$(sort | comm -23 <(cut -d' ' -f1 acknowledged | sort) -)
    [ -z "$lost" ] || { echo "lost $1: $lost"; exit 1; }
    echo "all $(wc -l < acknowledged) acknowledged $1 are there"
}

case $1 in
rows | files)
    for connection in $(seq 100000); do
        "$1" "$connection" || true
        sleep 0.5
    done | while read -r nr; do echo "$nr $EPOCHREALTIME" >> "$1.journal"; done
    ;;
echoes)
    # Pings ten times a second. The LAN is a hub, so two hosts with the address would both answer.
    exec python3 -u - "$2" > echoes.journal <<'END'
import select, socket, struct, sys, time
icmp = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP)
for nr in range(1, 30000):
    icmp.sendto(struct.pack("!BBHHH", 8, 0, 0xFFFF - 0x800 - nr, 0, nr), (sys.argv[1], 0))
    time.sleep(0.1)
    while select.select([icmp], [], [], 0)[0]:
        kind, _, _, _, answered = struct.unpack("!BBHHH", icmp.recv(2048)[20:28])
        if kind == 0:
            print(answered)
END
    ;;
continues)
    # Two, since one may have been on its way.
    touch "$2.journal"
    known=$(wc -l < "$2.journal")
    for _ in $(seq 400); do
        [ "$(wc -l < "$2.journal")" -lt $((known + 2)) ] || exit 0
        sleep 1
    done
    exit 1
    ;;
check-rows)
    cp rows.journal acknowledged
    sql 60 -c 'select nr from rows' > found
    has_all rows < found
    ;;
check-files)
    cp files.journal acknowledged
    rm -rf copies
    mkdir copies
    smb 'timeout 60; lcd copies; prompt; mget *' > /dev/null 2>&1
    # A file counts if it is whole, and each of its lines is its name.
    find copies -type f -size 4096c -exec awk '{ name = substr(FILENAME, 8) } FNR == 1 { whole[name] = 1 }
        index(name, $0) != 1 { whole[name] = 0 } END { for (it in whole) if (whole[it]) print it }' {} + | has_all files
    ;;
check-echoes)
    sort -n echoes.journal | awk '$1 == last { twice++ } $1 - last > gap { gap = $1 - last } { last = $1 }
        END { print NR " echoes, " twice + 0 " of them twice; longest silence: " gap - 1 " requests"; exit twice || gap < 2 }'
    rm echoes.journal
    ;;
esac
