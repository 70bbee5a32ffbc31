//! For `twinadm doctor`: asks the kernel whether the SELinux policy lets QEMU connect to a socket of the daemon.
//!
//! A connection needs two permissions: `write` on the socket file, and `connectto` on the listening process. For each
//! one that is missing, the returned [`Denial`] has the shell command that grants it.

use std::fs::{self, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;

use nix::sys::socket::{getsockopt, sockopt};
use twinblk_api::text::quoted;
use twinblk_host::program::Program;
use twinblk_host::wait::Timeout;

use super::Denial;

const SELINUXFS: &str = "/sys/fs/selinux";

/// The flag in a decision for a domain whose denials are only logged.
const PERMISSIVE: u32 = 1;

pub(super) fn is_enforcing() -> bool {
    number_in("enforce") == Some(1)
}

/// The security contexts that take part in a connection.
#[derive(Clone, Copy)]
struct Contexts<'a> {
    qemu: &'a str,
    socket_file: &'a str,
    daemon: &'a str,
}

/// Why a process with the context `qemu` may not connect to `socket`; `None` if it may, or if that is not known.
pub(super) fn denial(qemu: &str, socket: &Path, run_dir: &Path) -> Option<Denial> {
    let stat = Program::new("stat").args(["--format=%C", "--"]).arg(socket);
    let socket_file = stat.try_stdout(Timeout::Query)?;
    // The peer credentials of the daemon's control socket give its pid, and so its security context.
    let control = UnixStream::connect(run_dir.join("control.sock")).ok()?;
    let pid = getsockopt(&control, sockopt::PeerCredentials).ok()?.pid();
    let daemon = fs::read_to_string(format!("/proc/{pid}/attr/current")).ok()?;
    let contexts = Contexts {
        qemu,
        socket_file: socket_file.trim(),
        daemon: daemon.trim_end_matches(['\0', '\n']),
    };
    judge(contexts, socket.parent()?, |target, class, permission| {
        allows(qemu, target, class, permission).unwrap_or(true)
    })
}

/// Checks both permissions, and builds the advice for the sockets in `dir`. `allows(context, class, permission)` says
/// whether QEMU has that permission on such an object.
fn judge(
    contexts: Contexts<'_>,
    dir: &Path,
    allows: impl Fn(&str, &str, &str) -> bool,
) -> Option<Denial> {
    // A context is `user:role:type:level`, and rules name only the type.
    let [qemu, file, daemon] = [contexts.qemu, contexts.socket_file, contexts.daemon]
        .map(|context| context.split(':').nth(2).unwrap_or(context));
    let (mut missing, mut steps) = (Vec::new(), Vec::new());
    if !allows(contexts.socket_file, "sock_file", "write") {
        let dir = dir.to_string_lossy();
        missing.push(format!("write to a socket of type {file}"));
        steps.push(format!(
            "on both hosts: semanage fcontext -a -t svirt_image_t {} && restorecon -R {}",
            quoted(&format!("{dir}(/.*)?")),
            quoted(&dir)
        ));
    }
    if !allows(contexts.daemon, "unix_stream_socket", "connectto") {
        missing.push(format!("connect to a process of type {daemon}"));
        steps.push(format!(
            "on both hosts: echo '(allow {qemu} {daemon} (unix_stream_socket (connectto)))' > twinblk.cil && semodule \
             -i twinblk.cil"
        ));
    }
    let why = format!("{qemu} may not {}", missing.join(", nor "));
    (!steps.is_empty()).then_some(Denial { why, steps })
}

/// The kernel's decision, by the transaction file `access`.
fn allows(source: &str, target: &str, class: &str, permission: &str) -> Option<bool> {
    let index = number_in(&format!("class/{class}/index"))?;
    let bit = number_in(&format!("class/{class}/perms/{permission}"))?;
    let mut options = OpenOptions::new();
    let mut access = options
        .read(true)
        .write(true)
        .open(Path::new(SELINUXFS).join("access"))
        .ok()?;
    access
        .write_all(format!("{source} {target} {index}").as_bytes())
        .ok()?;
    let mut decision = String::new();
    access.read_to_string(&mut decision).ok()?;
    is_granted(&decision, bit)
}

/// Parses the kernel's answer, the hexadecimal fields `allowed decided auditallow auditdeny seqno flags`. Permissions
/// are numbered from 1. A permissive domain is granted everything.
fn is_granted(decision: &str, permission: u32) -> Option<bool> {
    let field = |nr| u32::from_str_radix(decision.split_whitespace().nth(nr)?, 16).ok();
    let mask = 1_u32.checked_shl(permission.checked_sub(1)?)?;
    Some(field(0)? & mask != 0 || field(5).is_some_and(|flags| flags & PERMISSIVE != 0))
}

fn number_in(file: &str) -> Option<u32> {
    let text = fs::read_to_string(Path::new(SELINUXFS).join(file)).ok()?;
    text.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_permission_is_granted_by_its_bit_or_to_a_permissive_domain() {
        assert_eq!(is_granted("4 ffffffff 0 ffffffff 12 0", 3), Some(true));
        assert_eq!(
            is_granted("fffffffb ffffffff 0 ffffffff 12 0", 3),
            Some(false)
        );
        assert_eq!(is_granted("0 ffffffff 0 ffffffff 12 1", 3), Some(true));
        assert_eq!(is_granted("", 3), None);
    }

    #[test]
    fn each_missing_permission_has_its_command() {
        let contexts = Contexts {
            qemu: "system_u:system_r:svirt_t:s0",
            socket_file: "system_u:object_r:var_run_t:s0",
            daemon: "system_u:system_r:unconfined_service_t:s0",
        };
        let dir = Path::new("/run/twinblk/nbd");
        assert!(judge(contexts, dir, |_, _, _| true).is_none());
        let denial = judge(contexts, dir, |_, class, _| class != "sock_file").unwrap();
        assert_eq!(
            denial.why,
            "svirt_t may not write to a socket of type var_run_t"
        );
        assert!(denial.steps[0].contains("-t svirt_image_t '/run/twinblk/nbd(/.*)?'"));
        let denial = judge(contexts, dir, |_, _, _| false).unwrap();
        assert!(
            denial.steps[1]
                .contains("(allow svirt_t unconfined_service_t (unix_stream_socket (connectto)))")
        );
    }
}
