#!/bin/bash
# Runs the commands that arrive on the virtio console; console.rs describes the protocol.
exec <> /dev/hvc0 >&0
stty raw -echo

run() {
    local tag=$1 script line
    printf -v script %b "$2"
    (set -eo pipefail; eval "$script") < /dev/null 2>&1 | while IFS= read -r line || [ -n "$line" ]; do
        printf '%s:%s\n' "$tag" "$line"
    done
    printf '%s=%s\n' "$tag" "${PIPESTATUS[0]}"
}

while read -r tag script; do
    # In the background, so that a command that hangs does not block the next one.
    [ -z "$script" ] || run "$tag" "$script" &
done
