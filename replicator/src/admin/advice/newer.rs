//! What to do about a guest that is not started, because its newest data are on the other node's host and not in the
//! volume.

use super::super::status::{GuestObstacle, GuestStatus};
use super::super::text::quoted;
use crate::types::GuestPhase;

/// The next step on `node`. `None` if there is another reason.
pub(super) fn step(node: &str, guest: &GuestStatus) -> Option<String> {
    if guest.obstacle()? != GuestObstacle::NewerDataElsewhere {
        return None;
    }
    let word = quoted(&guest.domain);
    Some(match guest.phase() {
        GuestPhase::Blocked => format!(
            "when that node is back, bring this data into the volume, as /usr/share/doc/twinblk/troubleshooting.md \
             says; or give it up: virsh start {word}, on {node}"
        ),
        _ => format!(
            "to bring it back into the volume, on that node: virsh blockcommit {word} DISK --active --pivot"
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::NEWEST_ELSEWHERE;

    #[test]
    fn who_goes_on_without_the_newest_data_is_told_so() {
        let said = |state: &str, why: &str| {
            let guest = GuestStatus {
                domain: "web".to_owned(),
                state: state.to_owned(),
                why: Some(why.to_owned()),
                ..GuestStatus::default()
            };
            step("kvm-b", &guest)
        };
        let why = format!("it is not started: {NEWEST_ELSEWHERE}kvm-a, where vda is /web.b");
        let blocked = said("blocked", &why).unwrap();
        assert!(blocked.ends_with("give it up: virsh start web, on kvm-b"));
        assert!(said("unknown", &why).unwrap().contains("blockcommit web"));
        assert_eq!(said("blocked", "no such machine type"), None);
    }
}
