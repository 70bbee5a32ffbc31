//! What a guest needs from any host that is to run it.

use serde::{Deserialize, Serialize};

/// The machine that QEMU presents to a guest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Platform {
    /// `kvm`, or `qemu` for emulation.
    pub virt_type: Option<String>,
    /// Such as `x86_64`.
    pub arch: Option<String>,
    /// Such as `pc-q35-10.0`.
    pub machine: Option<String>,
    /// Path of QEMU.
    pub emulator: Option<String>,
}

/// One thing without which a host does not start a guest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HostRequirement {
    /// No other domain has its name or its UUID, and it does not run there.
    Identity {
        /// Name of the domain.
        name: String,
        /// Its UUID.
        uuid: String,
    },
    /// Its machine type and accelerator.
    Machine(Platform),
    /// Any UEFI firmware that libvirt can choose.
    Uefi(Platform),
    /// Its processor model.
    Cpu {
        /// The machine that has the processor.
        platform: Platform,
        /// The `<cpu>` element of its definition.
        element: String,
    },
    /// Bytes of memory.
    Memory(u64),
    /// A bridge or another network interface, by name.
    Interface(String),
    /// An active network of libvirt, by name.
    Network(String),
    /// A network filter of libvirt, by name.
    NetworkFilter(String),
    /// A file, device or directory that is not replicated, such as an ISO image or firmware.
    Path(String),
    /// Like [`Self::Path`], in a storage pool of libvirt.
    PoolVolume {
        /// Name of the pool.
        pool: String,
        /// Name of the volume.
        volume: String,
    },
    /// The programs that emulate a TPM.
    TpmEmulator,
}
