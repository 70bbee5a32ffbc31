//! Chooses the groups that may open the daemon's sockets.
//!
//! NBD sockets are for QEMU, which libvirt runs as a user of its own. Anybody who may write to such a socket may write
//! to a volume that no guest is using. So the socket gets the group that contains only QEMU's user, unless an operator
//! has chosen another by the set-group-ID bit of the socket's directory.
//!
//! Other sockets for QEMU, for vhost-user and live migration, follow the resource's NBD socket, their *model*. The
//! control socket is for the users who may read the status.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::sync::OnceLock;

/// The group that libvirt creates for QEMU's user alone, as it is named on Debian and on other distributions. `kvm`
/// would not do, since people are in that group, too.
const OF_QEMU: [&str; 2] = ["libvirt-qemu", "qemu"];

/// Group whose members may ask for the status, but give no orders. Our packages create it.
pub const OF_READERS: &str = "twinblk";

/// Owner and group may read and write.
const SOCKET_MODE: u32 = 0o660;
const SET_GROUP_ID: u32 = 0o2000;

/// Gives an NBD socket to the group that may use it, even if the socket is from an earlier run.
pub fn share(path: &Path) -> std::io::Result<()> {
    share_like(path, path)
}

/// Gives a socket to the group that may use the NBD socket `model`, which need not exist.
pub fn share_like(path: &Path, model: &Path) -> std::io::Result<()> {
    let directory = model.parent().map(fs::metadata).transpose()?;
    let chosen = directory.filter(|dir| dir.mode() & SET_GROUP_ID != 0);
    let group = chosen.map(|dir| dir.gid());
    give(path, group.or_else(|| local(&OF_QEMU)))
}

/// Gives a socket to the group of the NBD socket `model`, but only if that group can reach and open the model.
/// Otherwise only the owner may use it, so that it does not bypass an operator's restriction of the NBD socket.
pub fn share_no_wider(path: &Path, model: &Path) -> std::io::Result<()> {
    let (own, model) = (path.canonicalize()?, model.canonicalize()?);
    let socket = fs::metadata(&model)?;
    // Whether the socket's group may search the directory, by the execute bit of the group or of others.
    let admits = |directory: &Path| {
        fs::metadata(directory).is_ok_and(|found| match found.gid() == socket.gid() {
            true => found.mode() & 0o010 != 0,
            false => found.mode() & 0o001 != 0,
        })
    };
    let mut directories = model
        .ancestors()
        .skip(1)
        .filter(|above| !own.starts_with(above));
    match socket.mode() & 0o020 != 0 && directories.all(admits) {
        true => give(path, Some(socket.gid())),
        false => fs::set_permissions(path, fs::Permissions::from_mode(0o600)),
    }
}

/// Gives the control socket to the group that may read the status.
pub fn share_control(path: &Path) -> std::io::Result<()> {
    give(path, local(&[OF_READERS]))
}

/// Whether libvirt runs guests as this user by default. That user has the same name as QEMU's group.
pub fn is_qemu_user(uid: u32) -> bool {
    // Cached once the user exists, since a data path thread calls this and should not read files.
    static KNOWN: OnceLock<u32> = OnceLock::new();
    let look_up = || {
        let users = fs::read_to_string("/etc/passwd").ok()?;
        let found = OF_QEMU.iter().find_map(|name| number(&users, name))?;
        Some(KNOWN.get_or_init(|| found))
    };
    KNOWN.get().or_else(look_up) == Some(&uid)
}

/// Gives the socket to `group`, if there is one, and lets owner and group use it.
fn give(path: &Path, group: Option<u32>) -> std::io::Result<()> {
    if let Some(group) = group
        && let Err(error) = chown(path, None, Some(group))
    {
        // A daemon that runs as an ordinary user can choose only among the groups of that user.
        tracing::debug!(path = %path.display(), group, %error, "the socket keeps its group");
    }
    // The mode is set last. Otherwise the daemon's own group could open a new socket for a moment.
    fs::set_permissions(path, fs::Permissions::from_mode(SOCKET_MODE))
}

/// Number of the first of these groups that exists. Read from the file: they are never in a directory service, and
/// one that does not answer would delay the daemon.
fn local(names: &[&str]) -> Option<u32> {
    let groups = fs::read_to_string("/etc/group").ok()?;
    names.iter().find_map(|name| number(&groups, name))
}

/// Number of `name` in the text of `/etc/group` or `/etc/passwd`. Pure.
fn number(groups: &str, name: &str) -> Option<u32> {
    let mut found = groups.lines().filter_map(|line| {
        let rest = line.strip_prefix(name)?.strip_prefix(':')?;
        rest.split(':').nth(1)?.parse().ok()
    });
    found.next()
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;
    use test_common::TestDir;

    #[test]
    fn a_further_socket_admits_no_group_that_its_model_keeps_out() {
        let dir = TestDir::new("wider");
        let (path, nbd, model) = (dir.join("s"), dir.join("nbd"), dir.join("nbd/s"));
        fs::create_dir(&nbd).unwrap();
        let _sockets = [&path, &model].map(|path| UnixListener::bind(path).unwrap());
        for (directory, socket, expected) in [
            (0o750, 0o660, 0o660),
            (0o700, 0o660, 0o600),
            (0o755, 0o600, 0o600),
        ] {
            fs::set_permissions(&nbd, fs::Permissions::from_mode(directory)).unwrap();
            fs::set_permissions(&model, fs::Permissions::from_mode(socket)).unwrap();
            share_no_wider(&path, &model).unwrap();
            assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, expected);
        }
    }

    #[test]
    fn a_group_is_found_by_its_whole_name() {
        let groups =
            "root:x:0:\nlibvirt-qemu-old:x:7:\nlibvirt-qemu:x:64055:libvirt-qemu\nbroken\n";
        assert_eq!(number(groups, "libvirt-qemu"), Some(64055));
        assert_eq!(number(groups, "libvirt"), None);
        assert_eq!(number(groups, "qemu"), None);
        assert_eq!(number("qemu", "qemu"), None);
    }

    #[test]
    fn a_socket_that_is_there_gets_the_group_that_was_chosen_since() {
        let directory = TestDir::new("group");
        let path = directory.join("s");
        let _socket = UnixListener::bind(&path).unwrap();
        let own = fs::metadata(&path).unwrap().gid();
        // Only root can give it to a group that it is not in.
        let chosen = if nix::unistd::geteuid().is_root() {
            4711
        } else {
            own
        };
        chown(&directory, None, Some(chosen)).unwrap();
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o2750)).unwrap();
        share(&path).unwrap();
        let found = fs::metadata(&path).unwrap();
        assert_eq!((found.gid(), found.mode() & 0o777), (chosen, 0o660));
    }
}
