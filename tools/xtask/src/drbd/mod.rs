//! `cargo xtask drbd`: migrates a resource from the kernel's DRBD 8.4 to twinblk and back, with the commands of
//! docs/migrating.md, and checks the data after each move.

pub(crate) mod bench;

use std::time::Duration;

use crate::machine::{self, Machine};
use crate::{Outcome, kernel};

/// The machine; `story.sh` finds the page's commands in /migrating.md.
const DRBD: Machine = Machine {
    name: "drbd",
    story: concat!(
        "cat > /migrating.md << 'END OF PAGE'\n",
        include_str!("../../../../docs/migrating.md"),
        "END OF PAGE\n",
        include_str!("story.sh"),
    ),
    kernel: &kernel::SMALL,
    modules: &[
        "crc16",
        "crc32c_generic",
        "libcrc32c",
        "mbcache",
        "jbd2",
        "ext4",
        "dax",
        "dm-mod",
        "nbd",
        "lru_cache",
        "drbd",
    ],
    // One for the volume group of each host.
    disks: &["a.disk", "b.disk"],
    hardware: "-smp 1 -no-reboot",
    command_line: "panic=-1",
    limit: Duration::from_secs(1200),
};

/// Boots the machine and runs the story; returns whether it succeeded.
pub(crate) fn drbd(arguments: &[String]) -> Outcome {
    machine::play(&DRBD, arguments)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The machine is not part of CI, so this is what notices a page that the story no longer fits.
    #[test]
    fn the_story_runs_exactly_the_steps_of_the_page() {
        let lines = || DRBD.story.lines();
        let marked = lines().filter_map(|it| it.strip_prefix("<!-- step: ")?.strip_suffix(" -->"));
        let run = lines().filter_map(|it| it.strip_prefix("step ")?.split(' ').nth(1));
        let (marked, run): (BTreeSet<_>, BTreeSet<_>) = (marked.collect(), run.collect());
        assert!(marked.contains("leave-drbd"), "{marked:?}");
        assert_eq!(marked, run);
    }
}
