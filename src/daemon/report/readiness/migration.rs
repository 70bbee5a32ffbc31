//! Turns the reasons why a guest cannot migrate live into problems for `status`, each with a step that fixes it.
//!
//! [`twinblk_policy::readiness::migration`] finds each [`Blocker`]. An [`Anchor`] is a device or setting that ties a
//! guest to its host.

use twinblk_api::text::quoted;
use twinblk_api::{Code, Problem};

use super::{Subject, manual_step, name, state};
use twinblk_host::config::MigrationConfig;
use twinblk_policy::guests::definition::needs::Need;
use twinblk_policy::guests::definition::needs::migration::Anchor;
use twinblk_policy::readiness::migration::Blocker;

/// The problem for one blocker. `target` is the host to which the guest cannot migrate. `subject` names the guest
/// (`domain`), and the host on which its definition is edited (`home`).
pub(crate) fn problem(blocker: &Blocker, subject: &Subject<'_>, target: &str) -> Problem {
    let Subject { domain, home, .. } = subject;
    let word = quoted(domain);
    let edit = |change: &str| {
        format!("{change} by `virsh edit {word}` on {home}, then shut it down and start it")
    };
    let common_cpu = || edit("give it a CPU model that both hosts have");
    let (reason, step) = match blocker {
        Blocker::Anchor(Anchor::InvariantTsc) => (
            "it has the CPU feature invtsc without a fixed TSC frequency".to_owned(),
            edit("remove invtsc, or add <timer name='tsc' frequency='HZ'/> to its <clock>,"),
        ),
        Blocker::Anchor(Anchor::SharedMemory(name)) => (
            format!("it shares the memory {name} with the host"),
            edit("remove that <shmem>, or give it role='master',"),
        ),
        Blocker::Anchor(Anchor::TransientDisk(disk)) => (
            format!("its disk {disk} is transient"),
            edit("remove that disk"),
        ),
        Blocker::Anchor(Anchor::NvmeDisk(disk)) => (
            format!("its disk {disk} is an NVMe device of the host"),
            edit("remove that disk"),
        ),
        Blocker::Snapshots(count) => (
            format!("libvirt has snapshots of it ({count})"),
            format!(
                "on {home}, remove each of `virsh snapshot-list {word}` by virsh snapshot-delete"
            ),
        ),
        Blocker::Qemu(message) => (
            format!("QEMU refuses: {message}"),
            edit("remove what QEMU names"),
        ),
        Blocker::Doubt(part) => (
            format!(
                "QEMU may refuse because of its {part}, and can be asked only while the guest runs"
            ),
            format!("on {home}: virsh start {word}"),
        ),
        Blocker::Virtiofs => (
            "it has a virtiofs device, which this libvirt does not migrate".to_owned(),
            edit("replace that <filesystem> with a mount inside the guest"),
        ),
        Blocker::LocalDirectory(path) => (
            format!("it writes through virtiofs to {path}, which the hosts do not share"),
            format!("mount {path} from a file server on both hosts"),
        ),
        Blocker::OtherUuid => (
            "the two hosts define it with different UUIDs".to_owned(),
            format!(
                "save `virsh dumpxml --inactive --security-info {word}` of {home} as FILE; then, on {target}: virsh undefine \
                 --keep-nvram --keep-tpm {word} && virsh define FILE"
            ),
        ),
        Blocker::SameHostUuid(uuid) => (
            format!("both hosts have the UUID {uuid}, so libvirt takes them for the same host"),
            format!(
                "on {target}: set host_uuid in /etc/libvirt/libvirtd.conf to the output of uuidgen, and restart libvirtd"
            ),
        ),
        Blocker::Localhost => (
            format!("the libvirt of {target} calls its host localhost"),
            format!(
                "on {target}: set migration_host in /etc/libvirt/qemu.conf, and restart libvirtd"
            ),
        ),
        Blocker::SecurityModel(model) => (
            format!("it is confined by {model}, which the libvirt of {target} does not use"),
            format!("enable {model} on {target}, and restart libvirtd there"),
        ),
        Blocker::CpuVendor => (
            format!("it sees its host's processor, and that of {target} is of another vendor"),
            common_cpu(),
        ),
        Blocker::CpuFeatures(features) => {
            let list = twinblk_api::text::brief_list(features);
            (
                format!("it sees its host's processor, and that of {target} lacks {list}"),
                common_cpu(),
            )
        }
        Blocker::AddressBits {
            guest,
            target: bits,
        } => (
            format!(
                "it sees a processor with {guest} address bits, and that of {target} has {bits}"
            ),
            edit(&format!(
                "add <maxphysaddr mode='emulate' bits='{bits}'/> to its <cpu>"
            )),
        ),
        Blocker::Unmet(need, lack) => (
            format!(
                "it runs with {}, which {} there",
                name(need),
                state(need, lack)
            ),
            match need {
                Need::CpuModel { .. } => common_cpu(),
                Need::File { .. } | Need::PoolVolume { .. } => {
                    format!("eject or detach it on {home}, or provide it on {target}")
                }
                _ => manual_step(need, lack, subject),
            },
        ),
    };
    let what = format!("{domain} cannot migrate live to {target}: {reason}");
    Problem::new(Code::MigrationBlocked, what)
        .why("`move` and `node drain` need --restart for it, and it does not fail back")
        .steps([step])
}

/// The advice to turn live migration off, which ends the warning without changing the guest.
pub(crate) fn step_to_turn_off(resource: &str, how: &MigrationConfig) -> String {
    let step =
        format!("or let every move restart it: twinadm set --unset {resource}.guest.migrate-to");
    match how.options.is_empty() {
        true => step,
        false => format!("{step} --unset {resource}.guest.migrate-options"),
    }
}
