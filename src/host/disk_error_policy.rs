//! Finds out what a guest sees when a disk loses its connection to twinblk, as in a daemon restart: QEMU may wait,
//! pause the guest, or pass I/O errors on. Parses text and does no I/O.
//!
//! There are two sources. libvirt's live domain XML has all disks. QEMU's command line lacks those that were plugged in
//! or switched later.

use std::path::Path;

use crate::qemu_disks::delay::DELAY_SECS;
use crate::qemu_disks::names_without_delay;
use twinblk_policy::guests::definition::socket::usual_socket;
use twinblk_policy::guests::definition::{Connection, ConnectionKind, connections};
use twinblk_policy::guests::risk::OnDisconnect;

/// The connection and behaviour of each disk of `definition` that uses a volume of `resource`; `None` if it is no XML.
/// The target of a block job does not count, since its errors end only the job.
pub fn in_definition(definition: &str, resource: &str) -> Option<Vec<(Connection, OnDisconnect)>> {
    let all = connections(definition).ok()?.into_iter();
    let disks = all.filter(|connection| !connection.is_mirror);
    let disks = disks.filter_map(|disk| behaviour(&disk, resource).map(|found| (disk, found)));
    (!definition.is_empty()).then(|| disks.collect())
}

/// What the guest would see at the end of `connection`; `None` if that leads to no volume of `resource`.
pub fn behaviour(connection: &Connection, resource: &str) -> Option<OnDisconnect> {
    let socket = connection.socket.as_ref()?;
    match connection.kind {
        ConnectionKind::VhostUser { .. } => {
            is_vhost_socket(socket, resource).then_some(OnDisconnect::Waits)
        }
        // A resource's NBD socket is `RESOURCE.sock`. Only the file name is compared, since the directory may have
        // several names, such as /run and /var/run.
        ConnectionKind::Nbd { delay_secs, pauses } => {
            // A delay of `DELAY_SECS`, ten years, never runs out, so the guest sees no error, as if it paused on
            // errors.
            let never_fails = pauses || delay_secs >= Some(DELAY_SECS.into());
            (Path::new(socket).file_stem()? == resource)
                .then(|| OnDisconnect::of_nbd(delay_secs > Some(0), never_fails))
        }
    }
}

/// The behaviour of each disk in QEMU's `arguments` that uses a volume of `resource`. The error policy is usually an
/// option of a `-device`, and devices are not matched to their block nodes here. So a node counts as pausing the guest
/// on errors only if its own option says so, or if all devices other than CD drives do.
pub fn in_arguments(arguments: &[String], resource: &str) -> Vec<OnDisconnect> {
    // Normalise JSON options to `key=value`, so that both syntaxes can be searched alike.
    let plain = |value: &str| value.replace("\":", "=").replace(['"', ' '], "");
    let options = Vec::from_iter(
        arguments
            .windows(2)
            .map(|pair| (pair[0].trim_start_matches('-'), plain(&pair[1]))),
    );
    let stops = |value: &str| value.contains("werror=stop") && value.contains("rerror=stop");
    let hard_disks = options.iter().filter(|(option, value)| {
        *option == "device" && value.contains("drive=") && !value.contains("-cd,")
    });
    let all_stop = hard_disks.map(|(_, value)| stops(value)).min() == Some(true);
    let socket = format!("/{resource}.sock");
    let of_option = |(option, value): &(&str, String)| match *option {
        "chardev" => (value.split(',').any(|path| is_vhost_socket(path, resource)))
            .then_some(OnDisconnect::Waits),
        "blockdev" | "drive" | "hda" | "hdb" | "hdc" | "hdd" if value.contains(&socket) => {
            Some(OnDisconnect::of_nbd(
                !names_without_delay(value, &socket),
                all_stop || stops(value),
            ))
        }
        _ => None,
    };
    options.iter().filter_map(of_option).collect()
}

/// Whether `path` is a vhost-user socket of `resource`: `vhost/RESOURCE.sock`, or `vhost/RESOURCE.N.sock` for volume N.
/// A volume's alternative sockets have a further suffix, which `usual_socket` removes.
fn is_vhost_socket(path: &str, resource: &str) -> bool {
    let rest = usual_socket(path)
        .rsplit_once("/vhost/")
        .and_then(|(_, file)| file.strip_prefix(resource));
    rest.is_some_and(|rest| {
        rest.starts_with('.')
            && rest.trim_start_matches(|next: char| next == '.' || next.is_ascii_digit()) == "sock"
    })
}

#[cfg(test)]
mod tests {
    use super::OnDisconnect::{Fails, FailsLater, Pauses, Waits};
    use super::*;

    #[test]
    fn a_disk_of_libvirt_is_safe_only_if_both_reads_and_writes_stop() {
        let source = |more| {
            format!("<source protocol='nbd'><host socket='/run/nbd/db.sock'/>{more}</source>")
        };
        let (plain, delayed) = (source(""), source("<reconnect delay='30'/>"));
        for (driver, content, expected) in [
            ("", plain.clone(), Some(Fails)),
            ("", source("<reconnect delay='0'/>"), Some(Fails)),
            ("", source("<reconnect delay='315360000'/>"), Some(Waits)),
            ("error_policy='enospace'", plain.clone(), Some(Fails)),
            (
                "error_policy='stop' rerror_policy='report'",
                plain.clone(),
                Some(Fails),
            ),
            ("error_policy='stop'", plain.clone(), Some(Pauses)),
            ("", delayed.clone(), Some(FailsLater)),
            ("error_policy='stop'", delayed, Some(Waits)),
            (
                "",
                format!("<source file='/top'/><backingStore>{plain}</backingStore>"),
                Some(Fails),
            ),
            (
                "",
                format!("<source file='/old'/><mirror>{plain}</mirror>"),
                None,
            ),
            ("", plain.replace("db.", "db2."), None),
            (
                "",
                "<source type='unix' path='/run/vhost/db.sock'/>".to_owned(),
                Some(Waits),
            ),
        ] {
            let definition = format!("<domain><disk><driver {driver}/>{content}</disk></domain>");
            let disks = in_definition(&definition, "db").unwrap().into_iter();
            assert_eq!(
                Vec::from_iter(disks.map(|(_, behaviour)| behaviour)),
                Vec::from_iter(expected),
                "{definition}"
            );
        }
        assert_eq!(in_definition("", "db"), None);
    }

    #[test]
    fn a_command_line_is_read_in_both_of_its_syntaxes() {
        let json = r#"-blockdev {"server":{"path":"/db.sock"}} -device {"driver":"ide-cd","drive":"c"} -device {"drive":"a","werror":"stop","rerror":"stop"}"#;
        for (line, expected) in [
            ("-drive file=nbd:unix:/db.sock", Some(Fails)),
            (
                "-drive file=nbd:unix:/db.sock,werror=stop,rerror=stop",
                Some(Pauses),
            ),
            (
                "-blockdev server.path=/db.sock,reconnect-delay=9 -device virtio-blk,drive=a",
                Some(FailsLater),
            ),
            (json, Some(Pauses)),
            (&format!("{json} -device virtio-blk,drive=b"), Some(Fails)),
            (
                "-chardev socket,path=/run/vhost/db.sock,reconnect=1",
                Some(Waits),
            ),
            ("-drive file=/images/db.qcow2", None),
        ] {
            let arguments = Vec::from_iter(line.split(' ').map(str::to_owned));
            assert_eq!(
                in_arguments(&arguments, "db"),
                Vec::from_iter(expected),
                "{line}"
            );
        }
    }
}
