//! Single words for scripts: the output of `role`, `cstate` and `dstate`.

use replicator::types::{DiskState, Role};
use twinblk_api::ResourceStatus;

/// The local role; `Unknown` while the resource is not up.
pub fn role(resource: &ResourceStatus) -> String {
    resource.role.unwrap_or(Role::Unknown).to_string()
}

/// The connection state, one line for each peer; `Unconfigured` while the resource is not up.
pub(crate) fn cstate(resource: &ResourceStatus) -> String {
    if !resource.up {
        return "Unconfigured".to_owned();
    }
    let lines = resource
        .peers
        .iter()
        .map(|peer| peer.connection.to_string());
    lines.collect::<Vec<_>>().join("\n")
}

/// The disk states `local/peer…`, one line for each volume.
pub(crate) fn dstate(resource: &ResourceStatus) -> String {
    let lines = resource.volumes.iter().map(|volume| {
        let local = volume
            .shown_disk()
            .unwrap_or(DiskState::Diskless)
            .to_string();
        let peers = resource.peers.iter().map(|peer| {
            peer.volume(volume.volume)
                .map_or(DiskState::DUnknown, |theirs| theirs.disk)
                .to_string()
        });
        std::iter::once(local)
            .chain(peers)
            .collect::<Vec<_>>()
            .join("/")
    });
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::super::samples;
    use super::*;

    #[test]
    fn a_healthy_resource_in_words() {
        let status = samples::healthy();
        let resource = &status.resources[1];
        assert_eq!(role(resource), "Primary");
        assert_eq!(cstate(resource), "Connected");
        assert_eq!(dstate(resource), "UpToDate/UpToDate");
    }

    #[test]
    fn what_is_down_is_unknown() {
        let resource = samples::down();
        assert_eq!(role(&resource), "Unknown");
        assert_eq!(cstate(&resource), "Unconfigured");
        assert_eq!(dstate(&resource), "Diskless/DUnknown");
    }
}
