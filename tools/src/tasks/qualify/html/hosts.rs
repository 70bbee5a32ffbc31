//! The table of hardware and versions in the HTML report of `twinadm qualify`. The hosts stand side by side, so that a
//! difference stands out. No I/O.

use twinblk_api::text::size;
use twinblk_policy::guests::definition::escaped;

use super::super::hardware::{Card, Disk, Hardware, Link};
use super::super::text::counted;

pub(super) fn table(hosts: &[Hardware]) -> String {
    let names = hosts
        .iter()
        .map(|host| format!("<th>{}</th>", escaped(&host.node)));
    let mut table = format!(
        "<table class=\"hosts\"><tr><th></th>{}</tr>\n",
        String::from_iter(names)
    );
    let columns = Vec::from_iter(hosts.iter().map(facts));
    for (row, (title, _)) in facts(&Hardware::default()).iter().enumerate() {
        table += &format!("<tr><th>{title}</th>");
        for column in &columns {
            table += &match &column[row].1 {
                Some(fact) => format!("<td>{}</td>", escaped(fact)),
                None => "<td class=\"subtle\">unknown</td>".to_owned(),
            };
        }
        table += "</tr>\n";
    }
    table + "</table>\n"
}

fn facts(host: &Hardware) -> [(&'static str, Option<String>); 12] {
    let threads = (host.processor_count > 0).then(|| counted(host.processor_count, "thread"));
    let kvm = if host.has_kvm { "yes" } else { "no" };
    [
        ("Machine", host.machine.clone()),
        (
            "Processor",
            list(
                [host.processor.clone(), threads].into_iter().flatten(),
                ", ",
            ),
        ),
        ("Memory", host.memory_bytes.map(size)),
        ("KVM", Some(kvm.to_owned())),
        ("Pool", list(host.layers.iter().cloned(), " on ")),
        ("Disks", list(host.disks.iter().map(disk), "\n")),
        ("Links", list(host.links.iter().map(link), "\n")),
        ("Distribution", host.distribution.clone()),
        ("Kernel", host.kernel.clone()),
        ("twinblk", host.twinblk.clone()),
        ("libvirt", host.libvirt.clone()),
        ("QEMU", host.qemu.clone()),
    ]
}

fn disk(disk: &Disk) -> String {
    let kind = |rotates: bool| if rotates { "rotational" } else { "SSD" }.to_owned();
    let facts = [
        disk.model.clone(),
        disk.firmware.as_ref().map(|it| format!("firmware {it}")),
        disk.size_bytes.map(size),
        disk.is_rotational.map(kind),
        disk.write_cache.as_ref().map(|it| format!("cache: {it}")),
    ];
    named(&disk.name, facts.into_iter().flatten())
}

fn link(link: &Link) -> String {
    let cards = list(link.cards.iter().filter_map(card), " + ");
    let mtu = link.mtu.map(|mtu| format!("MTU {mtu}"));
    named(&link.interface, [cards, mtu].into_iter().flatten())
}

fn card(card: &Card) -> Option<String> {
    let speed = card.megabits_per_second.map(|megabits| match megabits {
        0..1000 => format!("{megabits} Mbit/s"),
        _ => format!("{} Gbit/s", f64::from(megabits) / 1000.0),
    });
    list([card.driver.clone(), speed].into_iter().flatten(), " at ")
}

fn named(name: &str, facts: impl Iterator<Item = String>) -> String {
    list(facts, ", ").map_or_else(|| name.to_owned(), |facts| format!("{name}: {facts}"))
}

fn list(items: impl Iterator<Item = String>, separator: &str) -> Option<String> {
    items.reduce(|left, right| format!("{left}{separator}{right}"))
}
