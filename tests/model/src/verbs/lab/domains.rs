//! The guest as each host's libvirt has it, under either of its names. twinblk is neither asked nor told.

use std::fs;
use std::path::PathBuf;

use testkit::cluster::{Cluster, DOMAIN, HOSTS, NAMES};
use testkit::error::Result;
use testkit::guest::uuid_of;

use crate::transport::Transport;
use crate::verbs::model::Definition;

/// A rename gives the guest the other one.
pub(crate) const GUEST_NAMES: &[&str] = &[DOMAIN, "shop"];

/// Lets pasted advice reach the libvirt of its host.
pub(super) fn provide_virsh(cluster: &Cluster) -> Result<()> {
    for host in HOSTS {
        let uri = cluster.try_libvirt(host)?.uri();
        let function = format!("virsh() {{ command virsh --connect '{uri}' \"$@\"; }}\n");
        fs::write(
            cluster.dir.join(format!("{}.profile", NAMES[host])),
            function,
        )?;
    }
    Ok(())
}

pub(crate) fn virsh(cluster: &Cluster, host: usize, line: &str) -> Result<String> {
    cluster.note(format!("{}$ virsh {line}", NAMES[host]));
    cluster.try_libvirt(host)?.run(&[line])
}

/// The host of each process of the guest.
pub(crate) fn process_hosts(cluster: &Cluster) -> Vec<usize> {
    GUEST_NAMES
        .iter()
        .flat_map(|name| cluster.guest_hosts(name))
        .collect()
}

/// Where libvirt stores a definition.
pub(super) fn file(cluster: &Cluster, host: usize, name: &str) -> PathBuf {
    cluster
        .libvirt_dir(host)
        .join(format!("etc/libvirt/qemu/{name}.xml"))
}

fn parse(xml: &str) -> Definition {
    let text = |tag: &str| {
        let (_, rest) = xml.split_once(&format!("<{tag}>")).unwrap_or_default();
        rest.split_once('<').unwrap_or_default().0.to_owned()
    };
    Definition {
        name: text("name"),
        uuid: text("uuid"),
        title: text("title"),
        transports: Transport::used_in(xml),
    }
}

pub(crate) fn stored(cluster: &Cluster, host: usize) -> Vec<Definition> {
    let texts = GUEST_NAMES
        .iter()
        .flat_map(|name| fs::read_to_string(file(cluster, host, name)));
    texts.map(|xml| parse(&xml)).collect()
}

/// The definition with which the guest runs.
pub(crate) fn live(cluster: &Cluster, host: usize) -> Result<Definition> {
    Ok(parse(
        &cluster
            .try_libvirt(host)?
            .run(&["dumpxml", &uuid_of(DOMAIN)])?,
    ))
}

/// Does what `virsh edit` does.
pub(crate) fn set_title(cluster: &Cluster, host: usize, name: &str, title: &str) -> Result<()> {
    let xml = virsh(cluster, host, &format!("dumpxml --inactive {name}"))?;
    let xml = String::from_iter(xml.lines().filter(|line| !line.contains("<title>")));
    let draft = cluster.dir.join("edited.xml");
    fs::write(
        &draft,
        xml.replace("</uuid>", &format!("</uuid><title>{title}</title>")),
    )?;
    virsh(cluster, host, &format!("define {}", draft.display())).map(drop)
}

/// Saves each host's definition for the migrations to that host.
pub(crate) fn save_for_migration(cluster: &Cluster) -> Result<()> {
    for host in HOSTS {
        let words = ["dumpxml", "--inactive", "--migratable", &uuid_of(DOMAIN)];
        let definition = cluster.try_libvirt(host)?.run(&words)?;
        fs::write(cluster.dir.join(format!("{}.xml", NAMES[host])), definition)?;
    }
    Ok(())
}
