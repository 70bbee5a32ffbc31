//! What to do if a hook keeps a resource from being served, or a guest from being started.

use super::{Advice, names};
use crate::admin::catalogue::ErrorId;
use crate::admin::status::{GuestObstacle, ResourceStatus};

/// This node would take over, but its hook `pre-promote` refuses.
pub(super) fn refuses(node: &str, resource: &ResourceStatus) -> Option<Advice> {
    let (name, said) = (&resource.name, resource.hook_refusal.as_ref()?);
    Some(Advice {
        problem: Some(ErrorId::Unserved),
        status: format!("no node serves it: the hook pre-promote on {node} refuses: {said}"),
        action: Some(format!(
            "fix that; the hook is asked again every few seconds. To serve it without asking, on {node}: twinadm \
             primary {name} --force"
        )),
    })
}

/// The next step for a guest that is `blocked` on `node`. `None` unless it waits for the hook `fence`.
pub(super) fn step_to_fence(node: &str, resource: &ResourceStatus) -> Option<String> {
    let obstacle = resource.guest.as_ref()?.obstacle()?;
    let peer = names(&resource.peers);
    (obstacle == GuestObstacle::NotFenced).then(|| {
        format!(
            "fix that; twinblk tries again automatically. Or make sure that {peer} is off, then on {node}: twinadm \
             confirm-fenced {peer}"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::GuestStatus;
    use crate::admin::NOT_FENCED;
    use crate::admin::samples::healthy;

    fn advised(change: impl FnOnce(&mut ResourceStatus)) -> [String; 3] {
        let mut status = healthy();
        change(&mut status.resources[0]);
        let it = status.concluded().resources.remove(0);
        [it.problem, it.status, it.action].map(Option::unwrap)
    }

    #[test]
    fn the_words_of_a_hook_are_shown_with_the_way_past_it() {
        let [id, status, action] = advised(|it| it.hook_refusal = Some("no licence".to_owned()));
        assert_eq!(id, "E0504");
        assert!(status.ends_with("on kvm-a refuses: no licence"), "{status}");
        assert!(
            action.ends_with("twinadm primary vm-web --force"),
            "{action}"
        );

        let guest = GuestStatus {
            state: "blocked".to_owned(),
            why: Some(format!("{NOT_FENCED}no route")),
            ..GuestStatus::default()
        };
        let [id, status, action] = advised(|it| it.guest = Some(guest));
        assert_eq!(id, "W0145");
        assert!(status.ends_with("no route"), "{status}");
        assert!(action.ends_with("twinadm confirm-fenced kvm-b"), "{action}");
    }
}
