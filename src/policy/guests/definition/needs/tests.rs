//! Tests that [`Footprint::of`] finds, in a guest's libvirt XML, what the guest needs of its host (files, devices,
//! processors, networks) and the storage that it writes to. twinblk uses both to check that the guest could fail over.
//!
//! `footprint` wraps XML fragments in a minimal domain, and drops the machine and memory needs that every guest has.
//! Most tests are tables of a fragment and the expected needs.

use super::*;

fn footprint(head: &str, devices: &str) -> Footprint {
    let text = format!(
        "<domain type='qemu'><name>web</name><memory>8192</memory>{head}<devices>{devices}</devices></domain>"
    );
    let mut footprint = Footprint::of(&text).unwrap();
    footprint
        .needs
        .retain(|need| !matches!(need, Need::Machine(_) | Need::Memory { .. }));
    footprint
}

fn file(path: &str) -> Need {
    Need::input(path, false)
}

fn path(path: &str) -> Need {
    Need::Path(path.into())
}

fn directory(path: &str) -> Need {
    Need::Directory(path.into())
}

fn arguments(words: &[&str]) -> String {
    let all: String = words
        .iter()
        .map(|it| format!("<qemu:arg value='{it}'/>"))
        .collect();
    format!("<qemu:commandline>{all}</qemu:commandline>")
}

#[test]
fn the_machine_needs_files_processors_and_pages() {
    let pages = |kib: Option<u64>, bytes| Need::HugePages {
        page_bytes: kib.map(|kib| kib << 10),
        bytes,
        nodes: None,
    };
    let mount = |page_bytes| Need::HugePageMount { page_bytes };
    for (head, needs) in [
        (
            "<sysinfo type='fwcfg'><entry name='a' file='/a.ign'/></sysinfo>",
            vec![file("/a.ign")],
        ),
        (
            "<os><loader>/usr/share/c</loader><varstore template='/t' path='/v'/></os>",
            vec![path("/usr/share/c"), file("/t")],
        ),
        (
            "<os><kernel>/k</kernel><acpi><table>/slic</table></acpi></os>",
            vec![file("/k"), file("/slic")],
        ),
        (
            "<cputune><vcpupin vcpu='0' cpuset='1-3,^2,9'/></cputune>",
            vec![Need::Cpus([1, 3, 9].into())],
        ),
        ("<vcpu cpuset='0-4294967295'>1</vcpu>", vec![]),
        (
            "<numatune><memory nodeset='1'/></numatune>",
            vec![Need::NumaNodes([1].into())],
        ),
        (
            "<memoryBacking><hugepages/></memoryBacking>",
            vec![pages(None, 8 << 20), mount(None)],
        ),
        (
            "<memoryBacking><hugepages/><source type='memfd'/></memoryBacking>",
            vec![pages(None, 8 << 20)],
        ),
        ("<clock offset='localtime'/>", vec![Need::TimeZone]),
        (
            "<clock offset='variable' basis='localtime'/>",
            vec![Need::TimeZone],
        ),
        ("<clock offset='timezone' timezone='Europe/Paris'/>", vec![]),
        (
            "<memoryBacking><hugepages><page size='2048' nodeset='1'/><page size='4'/></hugepages></memoryBacking>\
             <cpu><numa><cell id='0' memory='6144'/><cell id='1' memory='2048'/></numa></cpu>",
            vec![pages(Some(2048), 2 << 20), mount(Some(2 << 20))],
        ),
        ("<metadata><os><kernel>/k</kernel></os></metadata>", vec![]),
        (
            &arguments(&["-fw_cfg", "name=opt/x,file=/a,,b"]),
            vec![file("/a,b")],
        ),
        (
            &arguments(&["-serial", "file:/logs/x", "-append", "root=/dev/vda"]),
            vec![directory("/logs")],
        ),
        (
            &arguments(&["-blockdev", r#"{"filename": "/ro", "read-only": true}"#]),
            vec![file("/ro")],
        ),
    ] {
        assert_eq!(
            footprint(head, ""),
            Footprint {
                needs,
                ..Footprint::default()
            },
            "{head}"
        );
    }
}

#[test]
fn huge_pages_come_from_the_nodes_to_which_the_memory_is_bound() {
    let cells = "<cpu><numa><cell id='0' memory='6144'/><cell id='1' memory='2048'/></numa></cpu>";
    for (tuning, cells, expected) in [
        ("<memory nodeset='1'/>", "", vec![(8, Some(vec![1]))]),
        (
            "<memory mode='preferred' nodeset='1'/>",
            "",
            vec![(8, None)],
        ),
        (
            "<memory mode='interleave' nodeset='0-1'/>",
            "",
            vec![(8, None)],
        ),
        (
            "<memnode cellid='1' mode='strict' nodeset='3'/>",
            cells,
            vec![(6, None), (2, Some(vec![3]))],
        ),
        (
            "<memory mode='restrictive' nodeset='0-1'/><memnode cellid='0' mode='strict' nodeset='1'/>",
            cells,
            vec![(6, Some(vec![1])), (2, Some(vec![0, 1]))],
        ),
    ] {
        let head = format!(
            "<memoryBacking><hugepages/></memoryBacking><numatune>{tuning}</numatune>{cells}"
        );
        let found = footprint(&head, "")
            .needs
            .into_iter()
            .filter_map(|need| match need {
                Need::HugePages { bytes, nodes, .. } => {
                    Some((bytes >> 20, nodes.map(Vec::from_iter)))
                }
                _ => None,
            });
        assert_eq!(found.collect::<Vec<_>>(), expected, "{tuning}");
    }
    let module = "<memory model='dimm'><source><pagesize>2048</pagesize><nodemask>1</nodemask></source>\
                  <target><size>4096</size></target></memory>";
    let pages = Need::HugePages {
        page_bytes: Some(2 << 20),
        bytes: 4 << 20,
        nodes: Some([1].into()),
    };
    assert!(footprint("", module).needs.contains(&pages));
}

#[test]
fn devices_need_their_ends_on_the_host() {
    for (device, needs) in [
        (
            "<serial type='file'><source path='/logs/a'/></serial>",
            vec![directory("/logs")],
        ),
        (
            "<serial type='pty'><source path='/dev/pts/3'/><log file='/b/log'/></serial>",
            vec![directory("/b")],
        ),
        (
            "<serial type='dev'><source path='/dev/ttyS0'/></serial>",
            vec![path("/dev/ttyS0")],
        ),
        (
            "<serial type='tcp'><source mode='connect' host='192.0.2.1' service='23'/></serial>",
            vec![],
        ),
        (
            "<channel type='unix'><source mode='bind' path='/run/libvirt/qemu/channel/1-web/a'/></channel>",
            vec![],
        ),
        (
            "<channel type='unix'><source mode='connect' path='/s'/></channel>",
            vec![path("/s")],
        ),
        (
            "<graphics port='-1' autoport='yes'><listen address='0.0.0.0'/></graphics>",
            vec![],
        ),
        (
            "<graphics port='5905' autoport='no'><listen address='192.0.2.1'/></graphics>",
            vec![Need::Port(5905), Need::Address([192, 0, 2, 1].into())],
        ),
        (
            "<interface type='direct'><source dev='eno1'/></interface>",
            vec![Need::Interface("eno1".into())],
        ),
        (
            "<rng><backend model='random'>/dev/hwrng</backend></rng>",
            vec![path("/dev/hwrng")],
        ),
        (
            "<disk device='cdrom'><source file='/a' startupPolicy='optional'/></disk><disk device='floppy'/>",
            vec![],
        ),
        (
            "<disk device='cdrom'><source dev='/dev/sr0'/></disk>",
            vec![path("/dev/sr0")],
        ),
        (
            "<disk><driver type='qcow2'/><source file='/a'/><transient/></disk>",
            vec![Need::input("/a", true)],
        ),
        (
            "<hostdev><source><address domain='0x0' bus='0x3' slot='0x1f' function='0x2'/></source></hostdev>",
            vec![path("/sys/bus/pci/devices/0000:03:1f.2")],
        ),
    ] {
        assert_eq!(
            footprint("", device),
            Footprint {
                needs,
                ..Footprint::default()
            },
            "{device}"
        );
    }
}

#[test]
fn whatever_the_guest_writes_to_is_a_store_and_no_file_to_copy() {
    let volume = "<source protocol='nbd' name='r'><host socket='/r.sock'/></source>";
    let found = footprint(
        &arguments(&["-drive", "file=/raw,if=virtio"]),
        &format!(
            "<disk type='network'>{volume}<encryption><secret uuid='u'/></encryption></disk>\
             <disk type='file'><source file='/overlay'/><backingStore>{volume}</backingStore></disk>\
             <disk type='file'><source file='/data'/><shareable/></disk>\
             <disk type='network'><source protocol='rbd' name='p/i'><host name='mon'/></source></disk>\
             <disk device='floppy'><source file='/floppy'/></disk>\
             <disk type='block' device='lun'><source dev='/dev/san'/><shareable/></disk>\
             <memory model='nvdimm'><source><path>/pmem</path></source></memory>\
             <filesystem><source dir='/share'/></filesystem>"
        ),
    );
    assert_eq!(
        found.needs,
        [Need::Secret("u".into()), file("/floppy"), path("/share")]
    );
    let stores = found.stores.iter().map(|store| {
        (
            &store.place[..],
            store.kind,
            store.export.is_some(),
            store.is_shared,
        )
    });
    let expected = [
        ("/raw", StoreKind::Device, false, false),
        ("r", StoreKind::Disk, true, false),
        ("/overlay", StoreKind::Disk, true, false),
        ("/data", StoreKind::Disk, false, false),
        ("p/i", StoreKind::Disk, false, true),
        ("/dev/san", StoreKind::Device, false, true),
        ("/pmem", StoreKind::Device, false, false),
        ("/share", StoreKind::Directory, false, false),
    ];
    assert_eq!(stores.collect::<Vec<_>>(), expected);
}

#[test]
fn a_network_needs_only_a_bridge_that_libvirt_does_not_create() {
    let with = |mode| {
        network_needs(&format!(
            "<network><forward mode='{mode}'/><bridge name='br0'/></network>"
        ))
    };
    assert_eq!(with("nat"), []);
    assert_eq!(with("bridge"), [Need::Interface("br0".into())]);
}
