//! Finds out from libvirt's own files which domain a process runs, and which resources that domain was given.
//!
//! libvirt cannot be asked: while a QEMU opens a disk, libvirt waits for that QEMU and answers no question about its
//! domain. It writes the pid file and the status file before it executes QEMU, into a directory that only root can
//! change.
//!
//! The daemon uses this to decide whether a connecting QEMU may open a volume. A disk that is being attached is in none
//! of libvirt's files yet, so twinblk's commands announce it by an [`Invitation`].

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use replicator::io::clock;

use twinblk_host::qemu_disks::{Export, Invitation};
use twinblk_os::process_stat::process_began;
use twinblk_policy::guests::definition::{connections, uuid_of};

/// The most bytes that are read of a pid file. QEMU inherits that file, and could make it arbitrarily long.
const PID_FILE_LEN_MAX: u64 = 16;

/// Allowed error when a file's time is compared with the start of a process.
const TIME_TOLERANCE: Duration = Duration::from_secs(1);

/// The files of this host's libvirt.
pub(crate) struct DomainFiles {
    /// Has the pid file and the status file of each running domain.
    run_dir: PathBuf,
    /// Has the definitions.
    config_dir: PathBuf,
}

impl DomainFiles {
    pub(crate) fn below(root: &Path) -> Self {
        Self {
            run_dir: root.join("run/libvirt/qemu"),
            config_dir: root.join("etc/libvirt/qemu"),
        }
    }

    /// The name of each domain, and whether it runs.
    pub(crate) fn all(&self) -> io::Result<BTreeMap<String, bool>> {
        let mut all = BTreeMap::new();
        for (dir, runs) in [(&self.config_dir, false), (&self.run_dir, true)] {
            let entries = match fs::read_dir(dir) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                entries => entries?,
            };
            for entry in entries {
                let name = entry?.file_name().to_string_lossy().into_owned();
                if let Some(domain) = name.strip_suffix(".xml") {
                    all.insert(domain.to_owned(), runs);
                }
            }
        }
        Ok(all)
    }

    /// The process and the name of each running domain.
    pub(crate) fn running(&self) -> impl Iterator<Item = (i32, String)> {
        files_in(&self.run_dir, "pid")
            .filter_map(|file| Some((process_of(&file)?, file.file_stem()?.to_str()?.to_owned())))
    }

    /// Whether the running `domain` has a volume of `resource`, or is getting one through its NBD `socket`.
    pub(crate) fn was_given(&self, domain: &str, resource: &str, socket: &Path) -> bool {
        let read = |dir: &Path| fs::read_to_string(dir.join(format!("{domain}.xml")));
        let status = read(&self.run_dir).unwrap_or_default();
        names_resource(&status, resource)
            || Invitation::exists(domain, socket)
            || uuid_of(&status).is_some_and(|uuid| Invitation::exists(&uuid, socket))
            // Last, since only this file is on a disk.
            || read(&self.config_dir).is_ok_and(|defined| names_resource(&defined, resource))
    }

    /// Whether a running domain has a disk that reaches a volume of `resource` by TCP.
    pub(crate) fn any_has_by_tcp(&self, resource: &str) -> bool {
        let texts = files_in(&self.run_dir, "xml").filter_map(|file| fs::read_to_string(file).ok());
        let texts = texts.filter(|text| text.contains(resource));
        let mut all = texts.flat_map(|text| connections(&text).unwrap_or_default());
        all.any(|disk| disk.socket.is_none() && disk.export.split('/').next() == Some(resource))
    }

    /// Whether any domain, running or not, has a volume of `resource`.
    pub(crate) fn any_has(&self, resource: &str) -> bool {
        let files = files_in(&self.run_dir, "xml").chain(files_in(&self.config_dir, "xml"));
        let mut texts = files.filter_map(|file| fs::read_to_string(file).ok());
        texts.any(|text| names_resource(&text, resource))
    }
}

fn files_in(dir: &Path, extension: &'static str) -> impl Iterator<Item = PathBuf> {
    twinblk_host::files::entries(dir)
        .filter(move |file| file.extension().is_some_and(|own| own == extension))
}

/// The process for which libvirt has made this pid file, if it still runs.
fn process_of(pid_file: &Path) -> Option<i32> {
    let file = File::open(pid_file).ok()?;
    // QEMU inherits a write lock. Other users can take only read locks, which this query ignores.
    let mut lock = libc::flock {
        l_type: libc::F_RDLCK.try_into().ok()?,
        l_whence: 0,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    if fcntl(&file, FcntlArg::F_GETLK(&mut lock)).is_ok() && lock.l_pid > 0 {
        return Some(lock.l_pid);
    }
    // Without a lock, as when a security module has closed the inherited file, use the id in the file. A process that
    // is younger than the file is not that QEMU, and has only been given the same id.
    let file_age = file.metadata().ok()?.modified().ok()?.elapsed();
    let mut text = String::new();
    file.take(PID_FILE_LEN_MAX).read_to_string(&mut text).ok()?;
    let pid = text.trim().parse().ok()?;
    let age = clock::since_boot().saturating_sub(process_began(pid)?);
    (age + TIME_TOLERANCE >= file_age.unwrap_or_default()).then_some(pid)
}

/// Whether a definition or status file has a volume of `resource` in a disk, in a block job, or in an argument for
/// QEMU.
fn names_resource(xml: &str, resource: &str) -> bool {
    if !xml.contains(resource) {
        return false;
    }
    let all = connections(xml).unwrap_or_default().into_iter();
    let mut exports = all.filter_map(|connection| {
        Some(Export {
            name: connection.export,
            socket: connection.socket?,
        })
    });
    let sockets = [format!("/{resource}.sock"), format!("/vhost/{resource}.")];
    let mut arguments = xml.split('<').filter(|tag| tag.starts_with("qemu:arg "));
    exports.any(|export| export.volume_in(resource, 0).is_some())
        || arguments.any(|tag| sockets.iter().any(|socket| tag.contains(socket)))
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use test_common::TestDir;

    use super::*;

    fn nbd(socket: &Path) -> String {
        format!("<source protocol='nbd' name='db/1'><host socket={socket:?}/></source>")
    }

    fn files_below(dir: &TestDir) -> DomainFiles {
        let files = DomainFiles::below(dir);
        fs::create_dir_all(&files.run_dir).unwrap();
        fs::create_dir_all(&files.config_dir).unwrap();
        files
    }

    #[test]
    fn only_a_disk_a_block_job_or_an_argument_gives_a_domain_a_resource() {
        let source = nbd("/run/nbd/db.sock".as_ref());
        let argument = "<qemu:arg value='file=nbd:unix:/run/nbd/db.sock'/>";
        for (content, expected) in [
            (format!("<disk>{source}</disk>"), true),
            (format!("<disk><mirror>{source}</mirror></disk>"), true),
            (
                "<disk><source path='/vhost/db.2.sock'/></disk>".into(),
                true,
            ),
            (argument.into(), true),
            (format!("<disk>{source}</disk>").replace("db", "db2"), false),
            (format!("<metadata><disk>{source}</disk></metadata>"), false),
            // QEMU tells libvirt this path.
            (
                "<serial><source path='/vhost/db.sock'/></serial>".into(),
                false,
            ),
        ] {
            let status = format!("<domstatus><domain>{content}</domain></domstatus>");
            assert_eq!(names_resource(&status, "db"), expected, "{content}");
        }
    }

    #[test]
    fn a_running_domain_gets_a_further_resource_by_an_invitation_or_by_its_definition() {
        let dir = TestDir::new("given");
        let (files, socket) = (files_below(&dir), dir.join("db.sock"));
        let disk = format!("<disk>{}</disk>", nbd(&socket));
        let status = "<domstatus><domain><uuid>1-2</uuid></domain></domstatus>";
        fs::write(files.run_dir.join("web.xml"), status).unwrap();
        let was_given = || files.was_given("web", "db", &socket);
        for (invited, expected) in [("web", true), ("1-2", true), ("mail", false)] {
            let _invitation = Invitation::new(invited, &disk);
            assert_eq!(was_given(), expected, "{invited}");
        }
        // The first is by hand. The author of the second was killed.
        for (author, expected) in [("", true), ("2147483647.1", false)] {
            fs::write(dir.join("db.sock.admits-web"), author).unwrap();
            assert_eq!(was_given(), expected, "{author}");
        }
        assert!(!was_given() && !files.any_has("db"));
        fs::write(files.config_dir.join("web.xml"), disk).unwrap();
        assert!(was_given() && files.any_has("db"));
    }

    #[test]
    fn only_a_disk_without_a_socket_uses_tcp() {
        let dir = TestDir::new("by-tcp");
        let files = files_below(&dir);
        for (host, expected) in [("socket='/db.sock'", false), ("name='::1'", true)] {
            let disk =
                format!("<disk><source protocol='nbd' name='db/1'><host {host}/></source></disk>");
            fs::write(files.run_dir.join("web.xml"), disk).unwrap();
            assert_eq!(files.any_has_by_tcp("db"), expected);
            assert!(!files.any_has_by_tcp("d"));
        }
    }

    #[test]
    fn a_pid_file_that_is_older_than_the_process_with_its_id_is_stale() {
        let dir = TestDir::new("pid-file");
        let (files, own) = (files_below(&dir), std::process::id().cast_signed());
        let path = files.run_dir.join("web.example.pid");
        fs::write(&path, own.to_string()).unwrap();
        let running = Vec::from_iter(files.running());
        assert_eq!(running, [(own, "web.example".to_owned())]);
        File::open(path).unwrap().set_modified(UNIX_EPOCH).unwrap();
        assert_eq!(files.running().count(), 0);
    }
}
