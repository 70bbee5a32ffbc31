//! A background monitor that opens the optional TCP listeners (metrics, NBD) that the daemon could not bind at its
//! start, and reports them as problems until then. For example, a node exporter that had the metrics port at boot
//! blocks the metrics only until it is stopped.
//!
//! A `Shortfall` is a need of the daemon that the start could not meet, with its cause. A `Lack` is its form in
//! `status`.

use std::sync::Arc;
use std::time::Duration;

use replicator::types::Role;
use twinblk_api::{Code, Problem, Severity};

use super::scheduler::{IDLE, Monitor, Node};
use crate::preflight::listener::{OptionalListener, Purpose, Shortfall};
use crate::preflight::start::Optional;
use crate::report::metrics::{Audience, Server};
use crate::state::process_status::{Lack, ProcessStatus};
use twinblk_net::binding;

/// The first pause between attempts: a killed predecessor releases its addresses within moments. It doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Owns the listeners until they are open, and then the server of the metrics.
pub(crate) struct ListenerMonitor {
    process: Arc<ProcessStatus>,
    closed: Vec<OptionalListener>,
    /// The other needs that the start could not meet. The resources or guests that they concern report them.
    others: Vec<Lack>,
    metrics: Option<Server>,
    pause: Duration,
}

impl ListenerMonitor {
    /// Logs and publishes the shortfalls of the start. Call it before the first `status` can be asked.
    pub(crate) fn new(node: &Node, process: &Arc<ProcessStatus>, optional: Optional) -> Self {
        let (listeners, shortfalls) = (optional.listeners, optional.shortfalls);
        let of_listeners = listeners.iter().flat_map(OptionalListener::shortfalls);
        for Shortfall { need, cause } in shortfalls.iter().chain(of_listeners) {
            let consequence = need.consequence();
            tracing::warn!(
                "[{}] this node does {consequence}: {}: {}",
                cause.id,
                cause.what,
                cause.why
            );
        }
        let lack = |shortfall: Shortfall| Lack {
            need: shortfall.need,
            problem: None,
        };
        let mut monitor = Self {
            process: Arc::clone(process),
            closed: listeners,
            others: shortfalls.into_iter().map(lack).collect(),
            metrics: None,
            pause: PAUSE_MIN,
        };
        monitor.publish(node);
        monitor
    }

    /// Puts the listeners that have opened to use, and reports the others.
    fn publish(&mut self, node: &Node) {
        let mut lacking = self.others.clone();
        for listener in std::mem::take(&mut self.closed) {
            if listener.shortfalls().is_empty() {
                self.put_to_use(node, listener);
                continue;
            }
            lacking.extend(listener.shortfalls().iter().map(|shortfall| Lack {
                need: shortfall.need.clone(),
                problem: Some(self.problem(node, &listener, shortfall)),
            }));
            self.closed.push(listener);
        }
        self.process.note_lacking(lacking);
    }

    /// Starts the metrics server on a listener that has opened, or logs that NBD is served on it.
    fn put_to_use(&mut self, node: &Node, listener: OptionalListener) {
        let address = listener.address();
        if matches!(listener.purpose(), Purpose::Metrics { .. }) {
            let audience = Audience::at(address);
            let source = Arc::clone(&node.reporter);
            let start = |socket| Server::start(socket, source, audience);
            match listener.into_socket().map(start).transpose() {
                Ok(server) => self.metrics = server,
                Err(error) => tracing::error!(%error, "no metrics: their thread cannot be started"),
            }
            return;
        }
        // An NBD listener needs no start: the event loop that serves NBD accepts on its own handle of the socket.
        let Some(certificates) = listener.certificates() else {
            return tracing::info!("NBD is served on nbd://{address} (clear text)");
        };
        tracing::info!("NBD is served on nbds://{address} (TLS)");
        if let Some(doubt) = certificates.doubt() {
            tracing::error!("{doubt}; fix the files, then send SIGHUP");
        }
        self.process.note_certificate(certificates.valid());
    }

    fn problem(
        &self,
        node: &Node,
        listener: &OptionalListener,
        Shortfall { need, cause }: &Shortfall,
    ) -> Problem {
        let serves = || {
            let resources = node.daemon.resources().all();
            resources.iter().any(|resource| {
                node.daemon
                    .board
                    .engine(resource, |engine| engine.role == Role::Primary)
            })
        };
        let severity = match listener.purpose() {
            Purpose::Metrics { is_default: true } => Severity::Note,
            // This node is Primary, so NBD clients that use TCP find their volumes on neither host.
            Purpose::Nbd { .. } if serves() => Severity::Critical,
            Purpose::Metrics { .. } | Purpose::Nbd { .. } => Severity::Warning,
        };
        let (name, consequence) = (node.daemon.name(), need.consequence());
        let what = format!("{name} does {consequence}: {}", cause.summary());
        let problem = Problem::new(Code::ListenerClosed, what).steps(&cause.next);
        Problem {
            severity,
            ..problem.why("it keeps trying, so only another address needs a restart")
        }
    }
}

impl Monitor for ListenerMonitor {
    fn interval(&self) -> Duration {
        match self.closed.is_empty() {
            true => IDLE,
            false => self.pause,
        }
    }

    fn run(&mut self, node: &Node) {
        if self.closed.is_empty() {
            return;
        }
        for listener in &mut self.closed {
            listener.open(binding::listen_at);
        }
        self.pause = PAUSE_MAX.min(self.pause * 2);
        self.publish(node);
    }
}
