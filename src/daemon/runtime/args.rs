//! The four flags of the daemons. Parsed by hand: a library would cost too much of the arbitrator's memory, which
//! must stay below 10 MiB.

use std::ffi::OsString;
use std::path::PathBuf;

/// What the command line says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// Run until a signal ends the daemon.
    Run(Flags),
    /// `--help`
    Help,
    /// `--version`
    Version,
}

/// The daemon's directories and the name of its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Flags {
    /// Directory of the configuration.
    pub(crate) config: PathBuf,
    /// Name of this node.
    pub(crate) node: String,
    /// Directory of the voter store, on the root disk.
    pub(crate) state_dir: PathBuf,
    /// Directory of the sockets.
    pub(crate) run_dir: PathBuf,
}

/// Parses the arguments (without the program's name). What they do not set is taken from `defaults`.
///
/// # Errors
/// A message for the user that says which argument is wrong.
pub(crate) fn parse(
    arguments: impl IntoIterator<Item = OsString>,
    defaults: Flags,
) -> Result<Command, String> {
    let mut flags = defaults;
    let mut arguments = arguments.into_iter();
    while let Some(argument) = arguments.next() {
        let text = argument.to_str().ok_or("an argument is not UTF-8")?;
        let (name, inline) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (text, None),
        };
        let mut value = || {
            let value = inline.map(OsString::from).or_else(|| arguments.next());
            value
                .filter(|value| !value.is_empty())
                .ok_or_else(|| format!("`{name}` needs a value"))
        };
        match name {
            "--help" | "-h" => return Ok(Command::Help),
            "--version" | "-V" => return Ok(Command::Version),
            "--config" | "-C" => flags.config = value()?.into(),
            "--state-dir" => flags.state_dir = value()?.into(),
            "--run-dir" => flags.run_dir = value()?.into(),
            "--node" => flags.node = value()?.into_string().or(Err("a node's name is UTF-8"))?,
            _ => return Err(format!("unknown argument `{text}`")),
        }
    }
    Ok(Command::Run(flags))
}

/// The text of `--help`.
pub(crate) fn help(program: &str, what: &str) -> String {
    let text = include_str!("help.txt");
    text.replace("{what}", what).replace("{program}", program)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defaults() -> Flags {
        Flags {
            config: "/etc/twinblk".into(),
            node: "here".to_owned(),
            state_dir: "/var/lib/twinblk".into(),
            run_dir: "/run/twinblk".into(),
        }
    }

    fn parse_all(arguments: &[&str]) -> Result<Command, String> {
        parse(arguments.iter().map(OsString::from), defaults())
    }

    #[test]
    fn each_flag_takes_its_value_either_way() {
        let expected = Flags {
            config: "c".into(),
            node: "n".to_owned(),
            state_dir: "s=1".into(),
            run_dir: "r".into(),
        };
        let given = [
            "--config",
            "c",
            "--node=n",
            "--state-dir=s=1",
            "--run-dir",
            "r",
        ];
        assert_eq!(parse_all(&given), Ok(Command::Run(expected)));
        assert_eq!(parse_all(&[]), Ok(Command::Run(defaults())));
    }

    #[test]
    fn what_is_no_flag_is_refused() {
        for wrong in [
            &["--nod", "x"][..],
            &["--node"],
            &["--node="],
            &["up"],
            &["-x"],
        ] {
            assert!(parse_all(wrong).is_err(), "{wrong:?}");
        }
        assert_eq!(parse_all(&["--node", "x", "--help"]), Ok(Command::Help));
    }
}
