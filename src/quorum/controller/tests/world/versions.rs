//! Lets nodes of the simulated test cluster (`World`) speak other versions of the datagram protocol, as during an
//! upgrade. Versions that do not exist yet are encoded like the present one, under their own number.

use super::World;
use crate::controller::Input;
use crate::controller::wire::header::{Header, Versions, put_checksum};
use crate::controller::wire::message::Datagram;

/// Offset of the version in a datagram, in bytes.
const VERSION_AT: usize = 4;

impl World {
    /// From its next start on the node speaks these versions.
    pub(crate) fn install(&mut self, node: usize, speaks: Versions) {
        assert!(self.nodes[node].controller.is_none(), "it runs");
        self.nodes[node].speaks = speaks;
    }

    /// The input that node `to` gets from these bytes.
    pub(super) fn read(&self, to: usize, bytes: &[u8]) -> Input {
        let header = Header::decode(bytes).expect("undamaged");
        if !self.nodes[to].speaks.contains(header.version) {
            return Input::NotUnderstood { header };
        }
        let datagram = Datagram::decode(&under(Versions::OURS.newest, bytes.to_vec()));
        Input::Received {
            path: 0,
            datagram: datagram.expect("undamaged"),
        }
    }
}

pub(super) fn written(datagram: &Datagram) -> Vec<u8> {
    let mut ours = datagram.clone();
    ours.header.version = Versions::OURS.newest;
    under(datagram.header.version, ours.encode())
}

fn under(version: u8, mut datagram: Vec<u8>) -> Vec<u8> {
    datagram[VERSION_AT] = version;
    put_checksum(&mut datagram);
    datagram
}
