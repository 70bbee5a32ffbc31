//! Makes a command visible in `twinadm tasks` if it hangs before it has begun its task (the record that the daemon
//! keeps of a long command).
//!
//! A backup opens its directory before it knows whether there is anything to do, and so before it begins its task. If
//! the file server hangs, the backup hangs right there, and nobody could see or cancel it. So after a few seconds a
//! thread creates a provisional record, which lasts until the real task begins or the command ends.

use std::sync::mpsc::{Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use twinblk_api::TaskChange;
use twinblk_host::guarded::Guarded;
use twinblk_host::wait::{Timeout, Wait};

use super::record::Record;
use super::{Intent, background};
use crate::context::Context;

/// The time after which the provisional record is created. Nearly all commands have begun their task by then.
const DELAY: Duration = Duration::from_secs(10);

/// The thread that keeps the provisional record. It ends when the sender is dropped.
static RECORDER: Guarded<Option<(Sender<()>, JoinHandle<()>)>> = Guarded::new(None);

/// Runs `verb`, which may hang before it begins the task of `intent`.
pub(crate) fn with_preamble<T>(context: &Context, intent: Intent, verb: impl FnOnce() -> T) -> T {
    if context.dry_run {
        return verb();
    }
    let context = Context {
        node: None,
        quiet: true,
        // The task itself waits for conflicting ones.
        timeout: Some(Timeout::Brief.get()),
        ..context.clone()
    };
    let (sender, ended) = channel();
    let record = move || {
        // Try every `DELAY` until the sender is dropped. Once a record exists, keep it until then, and discard it.
        while Wait::new(DELAY).recv(&ended).is_timeout() {
            if let Ok((record, _)) = Record::begin(&context, &intent.record) {
                ended.recv().ok();
                if record.update(vec![TaskChange::Discard]).is_err() {
                    // The daemon keeps this record, so the task needs another id.
                    return;
                }
            }
            // If the daemon runs this command as a background task, the attempt has taken that task's id. Free it for
            // the real task.
            background::release_task_id();
        }
    };
    let thread = thread::Builder::new().name("preamble".to_owned());
    *RECORDER.lock() = thread.spawn(record).ok().map(|thread| (sender, thread));
    let result = verb();
    end();
    result
}

/// Withdraws the record, if there is one.
pub(super) fn end() {
    let recorder = RECORDER.lock().take();
    if let Some((sender, thread)) = recorder {
        drop(sender);
        thread.join().ok();
    }
}
