//! Holds the rules for a guest's needs against the domain schema of the installed libvirt, or against that in the
//! directory `TWINBLK_TEST_LIBVIRT_SCHEMAS`. An element that a new libvirt adds fails here until it has a decision.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use roxmltree::{Document, Node};

use twinblk_policy::guests::definition::needs::rules::rules_of;

/// Elements in which nothing is checked, as `NAME` or `PARENT/NAME`.
const LEFT_OUT: &[&str] = &[
    // They belong to other hypervisors, or to other programs.
    "backenddomain bootloader bootloader_args datacenterpath init initarg initdir initenv initgroup inituser metadata \
     namespace root source/block source/char source/interface features/capabilities",
    // Only a running guest has them.
    "mirror privateData",
    // `replicate-state` copies the variables, or reports that it cannot.
    "nvram/source",
    // They need a feature of QEMU or of the kernel that only a start tests. A failed start is a problem of its own.
    "domain/capabilities clock/timer deprecation features keywrap override perf resource seclabel virtualport",
    // Sizes and limits, and the guest's view of itself.
    "bandwidth coalesce idmap iotune memtune numa pm redirfilter throttlefilters throttlegroups",
];

/// Elements that name nothing of the host themselves, unless a rule says so for a parent.
const PORTABLE: &str = "\
    access acpi active_pcr_banks alias alignsize allocation audio auth backend backingStore baseBoard bios blkiotune \
    block blockio boot bootmenu cache cbitpos certificate channel chassis cid cipher clipboard cmdline codec console \
    controller cookie cookies cputune crypto current currentMemory dataStore defaultiothread description device \
    devices dhCert discard driver emulator_period emulator_quota emulatorsched encryption entry env filesystem \
    filetransfer firmware format genid geometry global_period global_quota guest guestVisibleWorkarounds handle host \
    hostData hostdev hub idAuth idBlock image initiator input iommu iothread iothread_period iothread_quota \
    iothreadids iothreads iothreadsched ip iqn ivgen jpeg key label lease link lock locked lockspace mac master \
    max_size maxMemory maxphysaddr memballoon memoryBacking metadata_cache monitor mouse msi mtu name node \
    nosharepages numatune nvram oemStrings on_crash on_lockfailure on_poweroff on_reboot openfiles panic \
    parallel parameter parentaddr pcihole64 period playback pmem policy poll port profile protocol pstore queue \
    quota range rate read_bytes_sec read_iops_sec readahead reconnect redirdev reducedPhysBits requested \
    reservations resolution rng route sandbox serial session settings sha1 sha256 sha384 sha512 shares shmem size \
    slice slices smartcard smbios snapshot sndbuf sound source space_hard_limit space_soft_limit ssl stats streaming \
    sysinfo system tag target teaming thread_pool timeout title topology tune uuid vcpu vcpus vcpusched video vlan \
    watchdog weight write_bytes_sec write_iops_sec wwn zlib zpci";

/// Elements that `Inventory` reads, or the rule of an element around them.
const READ_ELSEWHERE: &str = "adapter address arg cpu disk feature filterref interface memory model os page product readonly \
    shareable tpm transient type vendor";

/// Values that the schema calls paths, and that are no need: `PARENT/NAME@ATTRIBUTE`.
const OTHER_PATHS: &[&str] = &[
    // Replicated state.
    "os/nvram@",
    // A volume's own socket, or that of another server, which makes the disk one that is not replicated.
    "source/host@socket",
    // libvirt reports the terminal that it has allocated.
    "devices/console@tty",
    "devices/parallel@tty",
    "devices/serial@tty",
];

struct Schema<'a> {
    definitions: BTreeMap<&'a str, Vec<Node<'a, 'a>>>,
    visited: BTreeSet<[&'a str; 4]>,
    undecided: BTreeSet<String>,
}

impl<'a> Schema<'a> {
    fn walk(&mut self, pattern: Node<'a, 'a>, [parent, element, attribute]: [&'a str; 3]) {
        let has = |list: &str, name: &str| list.split(' ').any(|it| it == name);
        for node in pattern.children() {
            let name = node.attribute("name").unwrap_or("*");
            let place = format!("{element}/{name}");
            match node.tag_name().name() {
                "element" if LEFT_OUT.iter().any(|it| has(it, name) || has(it, &place)) => {}
                "element" => {
                    if !has(PORTABLE, name)
                        && !has(READ_ELSEWHERE, name)
                        && rules_of(element, name).next().is_none()
                    {
                        self.undecided.insert(place);
                    }
                    self.walk(node, [element, name, ""]);
                }
                "attribute" => self.walk(node, [parent, element, name]),
                "ref"
                    if name.ends_with("FilePath")
                        || name.ends_with("DirPath")
                        || name == "filePath"
                        || name == "dirPath" =>
                {
                    let value = format!("{parent}/{element}@{attribute}");
                    if rules_of(parent, element).all(|it| it.0 != attribute)
                        && !OTHER_PATHS.contains(&&*value)
                    {
                        self.undecided.insert(value);
                    }
                }
                "ref" if self.visited.insert([parent, element, attribute, name]) => {
                    for definition in self.definitions[name].clone() {
                        self.walk(definition, [parent, element, attribute]);
                    }
                }
                _ => self.walk(node, [parent, element, attribute]),
            }
        }
    }
}

#[test]
fn every_element_and_path_of_libvirts_schema_has_a_decision() {
    let directory = std::env::var("TWINBLK_TEST_LIBVIRT_SCHEMAS")
        .unwrap_or("/usr/share/libvirt/schemas".into());
    test_common::require!(
        fs::exists(&directory).unwrap() || test_common::skip("libvirt is not installed")
    );
    let (mut open, mut texts) = (vec!["domain.rng".to_owned()], BTreeMap::new());
    while let Some(name) = open.pop() {
        let text = fs::read_to_string(format!("{directory}/{name}")).unwrap();
        let document = Document::parse(&text).unwrap();
        open.extend(
            document
                .descendants()
                .filter_map(|it| it.attribute("href"))
                .map(str::to_owned),
        );
        texts.insert(name, text);
    }
    let documents: Vec<_> = texts
        .values()
        .map(|it| Document::parse(it).unwrap())
        .collect();
    let mut definitions = BTreeMap::<_, Vec<_>>::new();
    for node in documents
        .iter()
        .flat_map(Document::descendants)
        .filter(|it| it.has_tag_name("define"))
    {
        definitions
            .entry(node.attribute("name").unwrap())
            .or_default()
            .push(node);
    }
    let domain = definitions["domain"][0];
    let mut schema = Schema {
        definitions,
        visited: BTreeSet::new(),
        undecided: BTreeSet::new(),
    };
    schema.walk(domain, ["", "top", ""]);
    assert!(
        schema
            .visited
            .iter()
            .any(|it| it[..2] == ["cputune", "vcpupin"])
    );
    assert_eq!(schema.undecided, BTreeSet::new());
}
