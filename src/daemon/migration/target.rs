//! The target host's end of the tunnel that carries a live migration through the cluster's TLS. It connects each stream
//! from the source to the local libvirt, or to the socket on which QEMU receives the guest's memory.
//!
//! Access to libvirt amounts to root. So a stream is admitted only with TLS, only for a guest that is configured for
//! the tunnel, and only while this host awaits the migration with that ticket (the number that identifies one
//! migration).

use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;
use std::{io, mem, thread};

use replicator::types::ResourceId;
use twinblk_api::{Code, ErrorReport, Reply, TunnelStream};

use super::spawn;
use crate::report::outcome::{Outcome, done};
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::workloads::hypervisor::sockets::{MemorySocket, SocketDir, connect_libvirt};
use twinblk_host::config::{MigrationConfig, Tls};
use twinblk_net::request::Answers;
use twinblk_net::wire::Wire;
use twinblk_net::{dial, duplex};
use twinblk_policy::guests::Arrival;

/// How soon the end of a stream frees its slot.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error)]
enum TunnelRefusal {
    #[error("it needs TLS, and [net] tls is \"off\"")]
    NoTls,
    #[error("its files do not have migrate-to = \"peer\" for that guest; see: twinadm apply -n")]
    NotConfigured,
    #[error("it awaits no such migration")]
    NotAwaited,
    #[error("its libvirt cannot be reached: {}", dial::words(.0))]
    Libvirt(io::Error),
    #[error("the socket for the guest's memory in /run/libvirt cannot be used: {}", dial::words(.0))]
    Memory(io::Error),
    #[error("it does not know that kind of stream")]
    UnknownStream,
}

impl TunnelRefusal {
    fn report(&self, daemon: &Daemon) -> ErrorReport {
        let what = format!("{} refuses the tunnel", daemon.name());
        Code::GuestNotMigrated.error(what, self.to_string())
    }
}

/// A request for the tunnel of a resource's guest.
pub(crate) struct TunnelTarget<'a> {
    pub(crate) daemon: &'a Daemon,
    pub(crate) resource: &'a str,
}

impl TunnelTarget<'_> {
    /// Answers whether an awaited migration would reach libvirt.
    pub(crate) fn check(&self) -> Outcome {
        let refused = |refusal: TunnelRefusal| refusal.report(self.daemon);
        self.admit().map_err(refused)?;
        match self.daemon.libvirt().ping().is_ok() {
            true => done(false, "libvirt answers"),
            false => Err(refused(TunnelRefusal::Libvirt(
                io::ErrorKind::TimedOut.into(),
            ))),
        }
    }

    /// Carries one stream until it ends, or its migration is no longer awaited.
    ///
    /// # Errors
    /// When the source is gone.
    pub(crate) fn serve(
        &self,
        ticket: u64,
        stream: TunnelStream,
        answers: &mut dyn Answers,
    ) -> io::Result<()> {
        let (id, local, _memory_dir) = match self.connect(ticket, stream) {
            Ok(connected) => connected,
            Err(refusal) => return answers.send(&Reply::Error(refusal.report(self.daemon))),
        };
        let message = "connected".to_owned();
        answers.send(&Reply::Progress { message })?;
        let wire = answers.wire().ok_or(io::ErrorKind::Unsupported)?;
        // The request's connection becomes the raw stream. Take it out of `answers`, and leave a duplicate of its
        // socket behind as a placeholder.
        let spent = Wire::Clear(wire.socket().try_clone()?);
        let wire = mem::replace(wire, spent);
        // Dropping `running` makes `stop` readable, which ends the copy.
        let (stop, running) = io::pipe()?;
        thread::scope(|scope| {
            let _running = running;
            let copying = spawn(scope, move || {
                if let Err(error) = duplex::copy(local, wire, stop.as_fd()) {
                    tracing::debug!(%error, ?stream, "a stream of a migration broke");
                }
            })?;
            let is_over = |board: &BoardState| (!is_awaited(board, id, ticket)).then_some(());
            while !copying.is_finished() && self.daemon.wait(CHECK_INTERVAL, is_over).is_none() {}
            Ok(())
        })
    }

    /// The resource and the name of its guest, if that may migrate here.
    fn admit(&self) -> Result<(ResourceId, String), TunnelRefusal> {
        let daemon = self.daemon;
        if !daemon.node().is_data() {
            return Err(TunnelRefusal::NotConfigured);
        }
        if daemon.config().net.tls == Tls::Off {
            return Err(TunnelRefusal::NoTls);
        }
        let resource = daemon
            .resources()
            .named(self.resource)
            .ok_or(TunnelRefusal::NotConfigured)?;
        let guest = resource.guest.as_ref();
        let guest = guest.filter(|guest| guest.migration.iter().any(MigrationConfig::is_tunnelled));
        Ok((
            resource.id(),
            guest.ok_or(TunnelRefusal::NotConfigured)?.domain.clone(),
        ))
    }

    /// Connects to the local end of `stream`. The libvirt stream comes first, and so creates the directory for QEMU's
    /// memory socket, which exists as long as the returned `SocketDir`.
    fn connect(
        &self,
        ticket: u64,
        stream: TunnelStream,
    ) -> Result<(ResourceId, UnixStream, Option<SocketDir>), TunnelRefusal> {
        let (id, domain) = self.admit()?;
        if !self.daemon.read(|board| is_awaited(board, id, ticket)) {
            return Err(TunnelRefusal::NotAwaited);
        }
        match (stream, MemorySocket::of(self.daemon, &domain, ticket)) {
            (TunnelStream::Libvirt, memory) => {
                let local =
                    connect_libvirt(self.daemon.libvirt().uri()).map_err(TunnelRefusal::Libvirt)?;
                let dir = memory.map(|it| it.prepare()).transpose();
                Ok((id, local, dir.map_err(TunnelRefusal::Memory)?))
            }
            (TunnelStream::Memory, Some(memory)) => {
                Ok((id, memory.connect().map_err(TunnelRefusal::Memory)?, None))
            }
            _ => Err(TunnelRefusal::UnknownStream),
        }
    }
}

fn is_awaited(board: &BoardState, resource: ResourceId, ticket: u64) -> bool {
    let incoming = board.known(resource).guest.incoming;
    incoming.is_some_and(|it| it.ticket == ticket && it.arrival == Arrival::Awaited)
}
