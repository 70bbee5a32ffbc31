//! What a vhost-user disk costs the daemon in memory, beyond the guest's own.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow};
use benches::pair::memory_kib;

use crate::cases::{Client, LARGE, MANY};
use crate::load;
use crate::replicas::Storage;
use crate::systems::System;
use crate::twinblk::{self, Settings};

/// Name of this case on the command line.
pub(crate) const CASE: &str = "memory";
pub(crate) const TARGET_MIB: f64 = 8.0;

/// How many disks the second daemon has more than the first.
const MORE_DISKS: usize = 4;
/// How long each load runs.
const TIME: Duration = Duration::from_millis(500);

/// MiB for each further resource whose guest writes, by the difference between two Primaries.
pub(crate) fn measure(storage: &Storage, programs: &Path) -> Result<f64> {
    let peak = |resources: usize| {
        let storage = Storage {
            dir: storage.dir.join(resources.to_string()),
            ..storage.clone()
        };
        let settings = Settings {
            vhost_user: true,
            ..Settings::new(programs)
        };
        peak_under_load_mib(&mut twinblk::start(&vec![&storage; resources], settings)?)
    };
    Ok((peak(1 + MORE_DISKS)? - peak(1)?) / MORE_DISKS as f64)
}

/// Makes small writes and then large ones on all disks at once.
fn peak_under_load_mib(systems: &mut [System]) -> Result<f64> {
    let primary = systems[0].servers[0];
    let peak = std::thread::scope(|scope| {
        let mut guests = Vec::new();
        for system in systems.iter_mut() {
            let mut run = move |load| system.run(Client::Vhost, load, load::during(TIME));
            guests.push(scope.spawn(move || run(MANY).and_then(|_| run(LARGE))));
        }
        let mut peak: f64 = 0.0;
        while !guests.iter().all(|it| it.is_finished()) {
            // This is neither its program nor what it shares with a guest.
            peak = peak.max(memory_kib(primary, "RssAnon:")? as f64 / 1024.0);
            std::thread::sleep(Duration::from_millis(20));
        }
        for guest in guests {
            guest.join().map_err(|_| anyhow!("a client panicked"))??;
        }
        anyhow::Ok(peak)
    })?;
    systems.iter().try_for_each(System::check)?;
    Ok(peak)
}
