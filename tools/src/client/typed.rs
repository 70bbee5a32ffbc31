//! The functions with which `twinadm`'s commands send a request to the daemon. An [`Rpc<R>`] is a request together with
//! its timeout and the type `R` of its reply. It always goes to the control socket on this host; that daemon relays it
//! if it names another node.

use std::time::Duration;

use twinblk_api::ErrorReport;
use twinblk_host::rpc::{Rpc, RpcError};
use twinblk_host::wait::fixed;

use super::Conversation;
use crate::context::{Context, Failure};

impl From<RpcError> for Failure {
    fn from(error: RpcError) -> Self {
        ErrorReport::from(error).into()
    }
}

/// A request that has been sent.
pub(crate) struct Pending<R> {
    conversation: Conversation,
    request: Rpc<R>,
}

impl<R> Pending<R> {
    /// Waits for a missing socket as long as `timeout` says.
    pub(crate) fn open(
        context: &Context,
        timeout: Duration,
        node: Option<&str>,
        request: Rpc<R>,
    ) -> Result<Self, ErrorReport> {
        let time = request.time();
        let conversation =
            Conversation::open(&context.run_dir, timeout, &request.call(node), Some(time))?;
        if time.is_zero() && request.call(node).timeout_ms.is_none() {
            conversation.shorten_timeout(context)?;
        }
        Ok(Self {
            conversation,
            request,
        })
    }

    /// Waits for the reply, and passes each new line of progress on.
    pub(crate) fn finish(mut self, progress: impl FnMut(&str)) -> Result<R, RpcError> {
        self.next_reply(progress)
    }

    /// Like [`Self::finish`], for a request with many replies.
    pub(crate) fn next_reply(&mut self, progress: impl FnMut(&str)) -> Result<R, RpcError> {
        let read = |reply| self.request.read(reply);
        self.conversation.next_reply(progress, read)
    }
}

/// Sends a request to `node`, or to the daemon of this host.
pub(crate) fn begin<R>(
    context: &Context,
    node: Option<&str>,
    request: Rpc<R>,
) -> Result<Pending<R>, ErrorReport> {
    Pending::open(context, fixed::CONNECT, node, request)
}

/// Like [`begin`], but prints the progress, and returns the reply.
pub(crate) fn send<R>(
    context: &Context,
    node: Option<&str>,
    request: Rpc<R>,
) -> Result<R, RpcError> {
    begin(context, node, request)?.finish(|message| context.tell(message))
}

/// Like [`send`], to the node of `--node`.
pub(crate) fn query<R>(context: &Context, request: Rpc<R>) -> Result<R, RpcError> {
    query_within(context, fixed::CONNECT, request)
}

/// Like [`query`], but waits for a missing socket as long as `timeout` says.
pub(crate) fn query_within<R>(
    context: &Context,
    timeout: Duration,
    request: Rpc<R>,
) -> Result<R, RpcError> {
    Pending::open(context, timeout, context.node.as_deref(), request)?
        .finish(|message| context.tell(message))
}

/// Sends a request whose effect, such as the reservation of a volume, lasts until the returned connection is dropped.
pub(crate) fn hold(
    context: &Context,
    node: Option<&str>,
    request: Rpc<()>,
) -> Result<Conversation, ErrorReport> {
    let mut pending = begin(context, node, request)?;
    let line = pending.conversation.next_line()?;
    pending.request.read(pending.conversation.parse(&line)?)?;
    Ok(pending.conversation)
}
