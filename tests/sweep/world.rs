//! The programs of the simulated hosts, and the four doors through which the product's calls leave it.

use std::io::{self, Read};
use std::net::UdpSocket;
use std::os::fd::RawFd;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::mpsc;

use serde_json::Value;

use crate::faults::{Door, Fault, Injector};
use crate::libvirt::Libvirt;
use crate::os::{self, Delivery, Hooks};

#[derive(Default)]
pub(crate) struct World {
    pub(crate) faults: Injector,
    pub(crate) libvirt: Libvirt,
}

impl Hooks for World {
    fn run(&'static self, program: &str) -> u8 {
        let words = Vec::from_iter(std::env::args().skip(1));
        let code = |code| {
            (0..=u8::MAX)
                .find(|own| ExitCode::from(*own) == code)
                .unwrap()
        };
        let has = |prefix: &str| words.iter().any(|word| word.starts_with(prefix));
        // The test's own processes, and the launcher before it has become its program, are no calls.
        let is_call = os::thread_name() != "test" && !has("--launch");
        match program {
            "virsh" => self.virsh(&words),
            "qemu-system-x86_64" => self.libvirt.qemu(),
            _ if is_call && !self.faults.admits(Door::Program, program) => 1,
            "twinblkd" => code(twinblk_daemon::data_node_main()),
            "twinblk-arbitrator" => code(twinblk_daemon::arbitrator_main()),
            "twinadm" => {
                let main = std::thread::Builder::new().name(program.to_owned());
                main.spawn(|| tools::run::main(std::env::args_os().collect()))
                    .unwrap()
                    .join()
                    .unwrap()
            }
            "sh" => u8::from(!pivot_script(&words[4], &words[5], &words[6..])),
            "gateway" => answer_pings(),
            _ => 0,
        }
    }

    fn open(&'static self, path: &str, is_write: bool) -> bool {
        let name = path
            .strip_prefix("/var/lib/twinblk/")
            .or(path.strip_prefix("/etc/twinblk/").filter(|_| is_write));
        let (access, caller) = (if is_write { "write" } else { "read" }, os::thread_name());
        // A name may contain a time or a process id.
        let name = name.map(|name| name.replace(char::is_numeric, ""));
        name.is_none_or(|name| {
            caller == "test" || self.faults.admits(Door::File, &format!("{access} {name}"))
        })
    }

    fn request(&'static self, line: &[u8], connection: RawFd) -> Delivery {
        let request: Value = serde_json::from_slice(line).unwrap_or_default();
        let word = |key| {
            request[key]
                .as_str()
                .or_else(|| Some(request[key].as_object()?.keys().next()?.as_str()))
        };
        let what =
            Vec::from_iter(["verb", "step", "request"].into_iter().filter_map(word)).join(" ");
        let what = if request.is_null() {
            format!("{} encrypted bytes", line.len())
        } else {
            what
        };
        match self.faults.call(Door::Peer, &what) {
            None => {}
            Some(Fault::Fails) => return Delivery::Reset,
            Some(Fault::Late) => self.faults.hang(Door::Peer, || os::is_hung_up(connection)),
            Some(Fault::Silent) => {
                os::keep_open(connection, move |copy| {
                    self.faults.hang(Door::Peer, || os::is_hung_up(copy))
                });
                return Delivery::Unanswered;
            }
        }
        Delivery::Normal
    }
}

impl World {
    fn virsh(&'static self, mut words: &[String]) -> u8 {
        while ["--quiet", "--connect", "--readonly", "qemu:", "qemu+"]
            .iter()
            .any(|own| words[0].starts_with(own))
        {
            words = &words[1..];
        }
        let commands = if words.len() == 1 {
            split(&words[0])
        } else {
            vec![words.to_vec()]
        };
        let mut input = String::new();
        if words.iter().any(|word| word.ends_with("/dev/stdin")) {
            io::stdin().read_to_string(&mut input).unwrap();
        }
        let qmp: Value = serde_json::from_str(commands[0].last().unwrap()).unwrap_or_default();
        let what = qmp["execute"].as_str().unwrap_or(&commands[0][0]);
        let fault = self.faults.call(Door::Libvirt, what);
        let (client, (sender, replies)) = (os::own_pid(), mpsc::channel());
        // libvirt goes on when `virsh` is killed.
        os::background(move || {
            let hang = || self.faults.hang(Door::Libvirt, || !os::is_alive(client));
            match fault {
                Some(Fault::Fails) => {
                    return drop(sender.send(vec![Err("failed to connect to the hypervisor")]));
                }
                Some(Fault::Late) => hang(),
                _ => {}
            }
            let mut results = Vec::from_iter(
                commands
                    .iter()
                    .map(|words| self.libvirt.execute(words, &input, client)),
            );
            if fault == Some(Fault::Silent) {
                hang();
                results = vec![Err("End of file while reading data: Input/output error")];
            }
            sender.send(results).ok();
        });
        let replies = replies.recv().unwrap();
        for reply in &replies {
            match reply {
                Ok(text) => println!("{}", text.trim_end()),
                Err(why) => eprintln!("error: {why}"),
            }
        }
        u8::from(replies.last().unwrap().is_err())
    }
}

/// The only shell script that the product runs here: it pivots disks, tells the peer, and resumes the guest.
fn pivot_script(pivot: &str, resume: &str, between: &[String]) -> bool {
    let run = |command: &mut Command| command.status().unwrap().success();
    let virsh = |script: &str| script.is_empty() || run(Command::new("virsh").arg(script));
    let has_pivoted = virsh(pivot);
    let may_resume = between.is_empty() || run(Command::new(&between[0]).args(&between[1..]));
    if may_resume {
        virsh(resume);
    }
    may_resume && has_pivoted
}

/// A host gets no answer while the gateway has the file `/unplugged/ADDRESS`.
fn answer_pings() -> ! {
    let (socket, mut packet) = (UdpSocket::bind("0.0.0.0:7").unwrap(), [0; 64]);
    loop {
        let (len, from) = socket.recv_from(&mut packet).unwrap();
        packet[0] = 0;
        if !Path::new(&format!("/unplugged/{}", from.ip())).exists() {
            socket.send_to(&packet[..len], from).ok();
        }
    }
}

/// Splits a line into commands and words, as a shell does.
pub(crate) fn split(line: &str) -> Vec<Vec<String>> {
    let (mut commands, mut word, mut is_quoted) = (vec![Vec::new()], None::<String>, false);
    for letter in line.chars().chain([' ']) {
        match letter {
            '\'' => (is_quoted, _) = (!is_quoted, word.get_or_insert_default()),
            ' ' | ';' if !is_quoted => {
                commands.last_mut().unwrap().extend(word.take());
                commands.extend((letter == ';').then(Vec::new));
            }
            _ => word.get_or_insert_default().push(letter),
        }
    }
    commands.retain(|words| !words.is_empty());
    commands
}
