//! Follows the clients of a guest's volume: whether the guest has connected again, and whether somebody works on the
//! volume after the guest has ended.
//!
//! The workload supervisor passes both facts to the guest's state machine. For example, a guest must not be started
//! while an administrator repairs its filesystem through the volume.

use std::sync::Arc;

use twinblk_datapath::snapshot::NbdClient;

/// Remembers the clients of one guest's volume.
#[derive(Default)]
pub(super) struct VolumeClients {
    /// Clients that had the volume while the guest ran: the guest itself, and a backup perhaps.
    clients_while_running: Arc<[NbdClient]>,
}

impl VolumeClients {
    /// Whether the process `pid` is among the volume's `clients`, and these have changed since the last
    /// [`Self::has_new_writer`] while the guest ran. The data path replaces the `Arc` with each change.
    pub(super) fn may_have_reconnected(&self, pid: i32, clients: &Arc<[NbdClient]>) -> bool {
        !Arc::ptr_eq(&self.clients_while_running, clients)
            && clients.iter().any(|client| client.pid == Some(pid))
    }

    /// Whether any of the volume's present `clients` has connected after the guest ended, and can write. While the
    /// guest runs (`is_here`), this only records the clients.
    pub(super) fn has_new_writer(&mut self, is_here: bool, clients: &Arc<[NbdClient]>) -> bool {
        if is_here {
            self.clients_while_running = Arc::clone(clients);
        }
        let mut clients = clients.iter();
        clients.any(|client| !client.only_reads && !self.clients_while_running.contains(client))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Story: a backup reads for an hour each night. Meanwhile the guest shut down as a failback had asked it to, and
    /// stayed off until the morning, since somebody seemed to repair its disk.
    #[test]
    fn a_backup_from_before_has_nothing_in_hand() {
        let client = |pid| NbdClient {
            pid: Some(pid),
            ..NbdClient::default()
        };
        let (guest, backup, repair) = (client(1), client(2), client(3));
        let mut volume_clients = VolumeClients::default();
        assert!(!volume_clients.has_new_writer(true, &Arc::from([guest, backup.clone()])));
        assert!(!volume_clients.has_new_writer(false, &Arc::from([backup.clone()])));
        let late = NbdClient {
            only_reads: true,
            ..NbdClient::default()
        };
        assert!(!volume_clients.has_new_writer(false, &Arc::from([backup.clone(), late])));
        assert!(volume_clients.has_new_writer(false, &Arc::from([backup, repair])));
    }
}
