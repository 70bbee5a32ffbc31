//! Who this node is, and the configuration that it runs with.

use crate::config::TimingProfile;
use crate::controller::Timing;

pub(crate) fn timing(profile: TimingProfile) -> Timing {
    match profile {
        TimingProfile::Fast => Timing::FAST,
        TimingProfile::Default => Timing::DEFAULT,
        TimingProfile::Relaxed => Timing::RELAXED,
    }
}
