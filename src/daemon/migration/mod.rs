//! Carries a live migration through the cluster's own TLS, for `migrate-to = "peer"`
//! (docs/dev/design.md#live-migration).
//!
//! ```text
//!   virsh ── Unix socket ──┐                          ┌── Unix socket ── libvirt
//!                          source ══ TLS, each ══ target
//!   QEMU ─── Unix socket ──┘                          └── Unix socket ── QEMU
//! ```
//!
//! Invariant: libvirt's socket amounts to root access, so the target connects only the other data node to it, only
//! within TLS, and only while it awaits that migration. The target chooses its socket paths itself, and accepts none
//! from the source.

use std::io;
use std::thread::{Builder, Scope, ScopedJoinHandle};

use twinblk_os::threads::STACK_LEN;

pub(crate) mod source;
pub(crate) mod target;

/// Starts a thread of the tunnel.
fn spawn<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    run: impl FnOnce() -> T + Send + 'scope,
) -> io::Result<ScopedJoinHandle<'scope, T>> {
    let builder = Builder::new().name("tunnel".to_owned());
    builder.stack_size(STACK_LEN).spawn_scoped(scope, run)
}
