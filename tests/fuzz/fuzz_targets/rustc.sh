#!/bin/sh
# Cargo's RUSTC_WRAPPER for the targets: only our own crates tell libFuzzer where an input leads. A parser of somebody
# else's that did so, too, would cost time and draw the fuzzer's attention.
case "$3" in
  fuzz | nbd_frontend | replicator | sim | tools | twinblk_api | twinblk_host | twinblk_policy | twinblk_quorum | vhost_blk) exec "$@" $TWINBLK_FUZZ_FLAGS ;;
  *) exec "$@" ;;
esac
