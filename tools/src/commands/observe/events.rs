//! `twinadm events2`, modelled on `drbdsetup events2`: subscribes to the daemon's state changes, and prints one line
//! for each. The stream begins with the present state of every object, which ends with an event for the object `-`.

use std::time::Duration;

use twinblk_api::exit;
use twinblk_host::wait::FOREVER;

use crate::cli::selector::Selector;
use crate::client::orders::selected;
use crate::context::{Context, Failure, Output};
use crate::render::event::{EventForm, EventPrinter};
use crate::{cli, client};
use twinblk_host::rpc;

/// Prints events until the daemon goes away or, with `--now`, the snapshot is complete.
///
/// # Errors
/// If the daemon cannot be reached or goes away.
pub(crate) fn events2(context: &Context, arguments: &cli::Events2) -> Result<u8, Failure> {
    let selector = arguments.selector.as_ref();
    if selector.is_some_and(Selector::is_of_a_part) {
        // Fails if the named peer or volume does not exist, since no event would ever come for it.
        selected(context, selector)?;
    }
    let resource = selector.and_then(|selector| selector.resource.as_deref());
    // With `--now` the daemon must answer at once. Otherwise the next change may take any time.
    let wait = arguments.now.then_some(Duration::ZERO);
    let request = rpc::events(resource, arguments.now).with_time(wait.or(Some(FOREVER)));
    let mut events = client::begin(context, context.node.as_deref(), request)?;
    let mut printer = EventPrinter::new(EventForm {
        timestamps: arguments.timestamps,
        statistics: arguments.statistics,
        diff: arguments.diff,
    });
    let mut is_node_asked = false;
    loop {
        let event = events.next_reply(|_| {})?;
        if selector.is_some_and(|selector| !selector.takes(&event)) {
            continue;
        }
        // The printer needs this node's name to derive DRBD's `peer-node-id`.
        if context.output == Output::Plain && event.object == "connection" && !is_node_asked {
            is_node_asked = true;
            if let Ok(daemon) = client::query_if_running(context, rpc::version()) {
                printer.set_node(daemon.node);
            }
        }
        match context.output {
            Output::Json => context.put_json(&printer.json(&event), true)?,
            Output::Plain => context.put(&printer.line(&event))?,
        }
        if arguments.now && event.object == "-" {
            return Ok(exit::OK);
        }
    }
}
