//! Holds [`Migration`] against the reasons for which libvirt 9.0 and 11.3 refuse a migration, and against the ways in
//! which a guest does not survive one that libvirt allows.

use super::super::guest::Fact;
use super::super::processor::parse;
use super::*;

const PASSTHROUGH: &str = "<cpu mode='host-passthrough' check='none' migratable='on'/>";
const VIRTIOFS: &str =
    "<filesystem><driver type='virtiofs'/><source dir='/srv'/><target dir='srv'/></filesystem>";

/// Two hosts that are alike, and a plain guest that runs on the first.
struct Situation {
    head: &'static str,
    devices: &'static str,
    guest: PresentGuest,
    source: HostProfile,
    target: HostProfile,
    route: Route,
    /// The target's definition of the guest.
    defined: Footprint,
    /// What the target has for each need that it is asked about.
    supply: fn(&Need) -> Supply,
}

fn processor(name: &str, flags: &str) -> twinblk_api::Processor {
    parse(&format!(
        "processor\t: 0\nvendor_id\t: GenuineIntel\ncpu family\t: 6\nmodel\t\t: 85\nmodel name\t: {name}\n\
         flags\t\t: fpu sse2 {flags}\nvmx flags\t: ept\naddress sizes\t: 46 bits physical, 48 bits virtual\n"
    ))
}

fn definition(head: &str, devices: &str) -> String {
    format!(
        "<domain type='kvm' id='3'><name>web</name><uuid>u</uuid>{head}<devices>{devices}</devices></domain>"
    )
}

impl Situation {
    fn with(change: impl FnOnce(&mut Self)) -> Self {
        let host = |uuid: &str| {
            let mut host = HostProfile::default();
            (host.uuid, host.migration_host) = (uuid.into(), "kvm".into());
            host.libvirt_version = Some((11, 3));
            host.security_models = vec!["apparmor".into(), "dac".into()];
            host.processor = processor("Gold", "avx2 avx512f");
            host
        };
        let mut situation = Self {
            head: "",
            devices: "",
            guest: PresentGuest::default(),
            source: host("a"),
            target: host("b"),
            route: Route::default(),
            defined: Footprint::of(&definition("", "")).unwrap(),
            supply: |_| Supply::Present,
        };
        change(&mut situation);
        situation.guest.definition = definition(situation.head, situation.devices);
        situation
    }

    fn migration(&self) -> (Migration<'_>, Host) {
        let migration =
            Migration::new(&self.guest, &self.source, &self.target, self.route).unwrap();
        let further = migration.further_needs(&self.defined);
        let facts = further
            .questions()
            .chain([Need::Path("/srv".into())])
            .map(|need| Fact {
                supply: (self.supply)(&need),
                need,
                implies: Vec::new(),
            });
        let host = Host {
            facts: facts.collect(),
            ..Host::default()
        };
        (migration, host)
    }

    fn blockers(&self) -> Vec<Blocker> {
        let (migration, host) = self.migration();
        migration.blockers(&self.defined, &host)
    }

    fn objections(&self) -> [Vec<Blocker>; 2] {
        let (migration, host) = self.migration();
        migration.objections(&self.defined, &host)
    }
}

type Change = fn(&mut Situation);

enum Decision {
    /// In this situation there is one blocker, whose name begins like this.
    Predicted(Change, &'static str),
    /// QEMU is asked about a guest with this element.
    AsksQemu(&'static str),
    /// Why nothing is predicted. If libvirt refuses, the guest stays, and the failure is a problem of its own.
    Unpredicted(&'static str),
}

fn missing(_: &Need) -> Supply {
    Supply::Lacking(Lack::Missing)
}

/// By the function of libvirt that refuses.
#[rustfmt::skip]
const REASONS: &[(&str, Decision)] = {
    use Decision::{AsksQemu, Predicted, Unpredicted};
    &[
        // qemuMigrationSrcIsAllowed
        ("snapshots", Predicted(|it| it.guest.snapshots = 2, "Snapshots(2)")),
        ("QEMU's blockers", Predicted(|it| it.guest.qemu_blockers = Some(vec!["no".into()]), "Qemu")),
        ("I/O error", Unpredicted("it is the guest's condition, which passes")),
        ("auto-destroy", Unpredicted("no definition shows it, and twinblk starts no guest so")),
        ("block job", Unpredicted("it ends by itself, and a move ends that of a backup")),
        ("invtsc", Predicted(|it| it.head = "<cpu><feature policy='require' name='invtsc'/></cpu>", "Anchor(Inv")),
        ("DIMM without an address", Unpredicted("libvirt assigns one at the start")),
        ("shmem, legacy", Predicted(|it| it.devices = "<shmem name='m'><model type='ivshmem'/></shmem>", "Anchor(Sh")),
        ("shmem, peer", Predicted(|it| it.devices = "<shmem name='m' role='peer'/>", "Anchor(SharedMemory")),
        ("vDPA", AsksQemu("<interface type='vdpa'/>")),
        ("slirp-helper, D-Bus state", Unpredicted("only with a helper that Debian does not package")),
        ("virtiofs, 9.0", Predicted(|it| (it.devices, it.source.libvirt_version) = (VIRTIOFS, Some((9, 0))), "Virtiofs")),
        ("virtiofs, 11.3", AsksQemu("<filesystem><driver type='virtiofs'/><source socket='/s'/></filesystem>")),
        ("transient disk", Predicted(|it| it.devices = "<disk><transient/></disk>", "Anchor(TransientDisk")),
        ("TPM state on shared storage", Unpredicted("each host keeps its own copy")),
        // qemuMigrationSrcIsAllowedHostdev, which libvirt leaves to QEMU 6.0 and later
        ("PCI device", AsksQemu("<hostdev mode='subsystem' type='pci'/>")),
        ("mediated device", AsksQemu("<hostdev mode='subsystem' type='mdev'/>")),
        ("SCSI host", AsksQemu("<hostdev mode='subsystem' type='scsi_host'/>")),
        ("virtual function", AsksQemu("<interface type='hostdev'/>")),
        // QEMU's blockers
        ("mounted 9p", AsksQemu("<filesystem><source dir='/srv'/></filesystem>")),
        ("vhost-user without a dirty log", AsksQemu("<interface type='vhostuser'/>")),
        ("virgl", AsksQemu("<video><model><acceleration accel3d='yes'/></model></video>")),
        ("image format", AsksQemu("<disk><driver type='vmdk'/><readonly/></disk>")),
        ("emulated NVMe", AsksQemu("<disk><target bus='nvme'/></disk>")),
        ("TPM of the host", AsksQemu("<tpm><backend type='passthrough'/></tpm>")),
        ("encrypted memory", AsksQemu("<launchSecurity type='sev'/>")),
        ("SGX", AsksQemu("<memory model='sgx-epc'/>")),
        ("invtsc of the host", AsksQemu("<cpu mode='host-passthrough' migratable='off'/>")),
        ("Hyper-V passthrough", AsksQemu("<features><hyperv mode='passthrough'/></features>")),
        ("any other device", AsksQemu("<qemu:commandline/>")),
        // qemuMigrationSrcIsSafe
        ("writable local file", Unpredicted("every move refuses to leave a disk behind")),
        ("NVMe of the host", Predicted(|it| it.devices = "<disk type='nvme'/>", "Anchor(NvmeDisk")),
        ("cache mode", Unpredicted("QEMU 4.0 and later drop their caches")),
        // qemuMigrationSrcBeginPhase, qemuMigrationDstPrepareAny
        ("contradicting flags", Unpredicted("they are the administrator's `migrate-options`")),
        ("TLS is required", Unpredicted("it is a setting in the target's qemu.conf")),
        // qemuMigrationDstPrepareDirect
        ("localhost", Predicted(|it| (it.route.uses_hostname, it.target.migration_host) = (true, "localhost".into()), "Localhost")),
        // qemuMigrationCookieXMLParse
        ("same host UUID", Predicted(|it| it.target.uuid = "a".into(), "SameHostUuid")),
        ("same host name", Unpredicted("neither version refuses it")),
        ("other lock manager", Unpredicted("it is a setting in each qemu.conf")),
        // virDomainObjListAdd
        ("other domain UUID", Predicted(|it| it.defined.uuid = "v".into(), "OtherUuid")),
        // qemuProcessInit and qemuProcessLaunch, on the target
        ("machine type", Predicted(|it| (it.head, it.supply) = ("<os><type machine='pc-q35-10.0'/></os>", missing), "Unmet(Machine")),
        ("older QEMU", Unpredicted("it takes a guest whose machine type it knows")),
        ("medium", Predicted(|it| (it.devices, it.supply) = ("<disk device='cdrom'><source file='/a'/></disk>", missing), "Unmet(File")),
        ("network", Predicted(|it| (it.devices, it.supply) = ("<interface type='network'><source network='n'/></interface>", missing), "Unmet(Network")),
        ("security driver", Predicted(|it| it.head = "<seclabel model='selinux'/><seclabel model='dac'/>", "SecurityModel")),
        ("CPU model", Predicted(|it| {
            (it.head, it.supply) = ("<cpu mode='custom' check='full'><model>Skylake-Server</model></cpu>", missing);
            it.target.processor = processor("Bronze", "avx2");
        }, "Unmet(CpuModel")),
        ("TSC frequency", Unpredicted("it fails every start there, too")),
    ]
};

#[test]
fn each_of_libvirts_reasons_to_refuse_a_migration_has_a_decision() {
    for (reason, decision) in REASONS {
        match decision {
            Decision::Predicted(change, name) => {
                let found = Situation::with(change).blockers();
                let is_it = matches!(&found[..], [only] if format!("{only:?}").starts_with(name));
                assert!(is_it, "{reason}: {found:?}");
            }
            Decision::AsksQemu(element) => {
                let answered = |blockers| {
                    Situation::with(|it| (it.devices, it.guest.qemu_blockers) = (element, blockers))
                };
                assert_eq!(answered(None).blockers(), [], "{reason}");
                assert!(
                    matches!(answered(None).objections()[0][..], [Blocker::Doubt(_)]),
                    "{reason}"
                );
                assert_eq!(
                    answered(Some(Vec::new())).objections(),
                    [[], []],
                    "{reason}"
                );
            }
            Decision::Unpredicted(why) => assert!(!why.is_empty(), "{reason}"),
        }
    }
}

#[test]
fn what_libvirt_migrates_is_not_blocked() {
    let changes: &[Change] = &[
        |_| {},
        |it| it.head = PASSTHROUGH,
        |it| it.head = "<cpu><feature policy='disable' name='invtsc'/></cpu>",
        |it| it.head = "<cpu><feature name='invtsc'/></cpu><clock><timer name='tsc' frequency='2000000000'/></clock>",
        |it| it.head = "<seclabel model='apparmor'/><metadata><filesystem/></metadata>",
        |it| {
            it.devices =
                "<shmem name='m' role='master'/><hostdev type='usb'/><disk type='vhostuser'/>"
        },
        |it| it.target.migration_host = "localhost".into(),
        |it| it.defined = Footprint::default(),
        |it| (it.head, it.target) = (PASSTHROUGH, HostProfile::default()),
        // Hosts that are alike offer the same model, whatever libvirt makes of its features.
        |it| (it.head, it.supply) = ("<cpu check='full'><model>EPYC</model></cpu>", missing),
        // libvirt chooses the address of a network anew.
        |it| {
            (it.devices, it.supply) = (
                "<graphics><listen address='192.0.2.1'/></graphics>",
                missing,
            )
        },
    ];
    for (index, change) in changes.iter().enumerate() {
        let situation = Situation::with(change);
        assert_eq!(situation.blockers(), [], "{index}");
        assert_eq!(situation.objections(), [[], []], "{index}");
    }
}

#[test]
fn a_guest_that_sees_the_processor_migrates_only_to_one_with_all_its_features() {
    let between = |head, source, target| {
        Situation::with(|it| {
            (it.head, it.source.processor, it.target.processor) = (head, source, target)
        })
    };
    let (new, old) = (
        || processor("Gold", "avx2 avx512_vnni gfni"),
        || processor("E5", "avx2 pti dca"),
    );
    let lost = || Blocker::CpuFeatures(vec!["avx512_vnni".into(), "gfni".into()]);
    for mode in [PASSTHROUGH, "<cpu mode='maximum'/>"] {
        assert_eq!(between(mode, new(), old()).blockers(), [lost()]);
        assert_eq!(between(mode, old(), new()).blockers(), []);
        assert_eq!(
            between(mode, old(), new()).objections(),
            [vec![], vec![lost()]]
        );
    }
    let hidden = "<cpu mode='host-passthrough'><feature policy='disable' name='avx512vnni'/>\
                  <feature policy='disable' name='gfni'/></cpu>";
    assert_eq!(between(hidden, new(), old()).blockers(), []);
    assert_eq!(between("", new(), old()).blockers(), []);

    // One model: a newer kernel names more flags, and newer microcode turns TSX off.
    let gold = |flags| processor("Gold", flags);
    assert_eq!(
        between(PASSTHROUGH, gold("a_new_mitigation"), gold("")).blockers(),
        []
    );
    assert_eq!(
        between(PASSTHROUGH, gold("rtm"), gold("")).blockers(),
        [Blocker::CpuFeatures(vec!["rtm".into()])]
    );

    let (mut amd, mut narrow) = (new(), new());
    (amd.vendor, narrow.address_bits) = ("AuthenticAMD".into(), Some(39));
    assert_eq!(
        between(PASSTHROUGH, new(), amd).objections(),
        [vec![Blocker::CpuVendor], vec![]]
    );
    let bits = Blocker::AddressBits {
        guest: 46,
        target: 39,
    };
    assert_eq!(
        between(PASSTHROUGH, new(), narrow.clone()).blockers(),
        [bits]
    );
    let limited = "<cpu mode='host-passthrough'><maxphysaddr mode='passthrough' limit='39'/></cpu>";
    assert_eq!(between(limited, new(), narrow).blockers(), []);
}

#[test]
fn virtiofs_migrates_only_with_a_directory_that_both_hosts_share() {
    let with =
        |supply| Situation::with(|it| (it.devices, it.supply) = (VIRTIOFS, supply)).blockers();
    assert_eq!(
        with(|_| Supply::Present),
        [Blocker::LocalDirectory("/srv".into())]
    );
    assert_eq!(with(|_| Supply::Remote), []);
}

#[test]
fn a_medium_in_the_drive_blocks_this_migration_but_not_the_setting() {
    let medium = "<disk device='cdrom'><source file='/a.iso'/></disk>";
    let mut situation = Situation::with(|it| (it.devices, it.supply) = (medium, missing));
    assert_eq!(situation.blockers().len(), 1);
    assert_eq!(situation.objections(), [[], []]);
    situation.route.replaces_definition = true;
    assert_eq!(situation.blockers(), []);
}
