//! The released tree and the present one read every released command line alike.

use clap::{Arg, Command, CommandFactory};

use super::Cli;
use crate::cli::CommandLine;
use crate::cli::tests::assert_alike;

/// Values for the arguments that do not accept their own name.
const SAMPLES: &[&str] = &[
    "7",
    "8MiB",
    "r/1",
    "r=1GiB",
    "kvm-b:/dev/vg0/r",
    "/dev/vg0/r",
];

/// A value that `arg` accepts. Plain strings get the argument's name, so that swapped fields are noticed.
fn sample(arg: &Arg) -> String {
    let parser = Arg::new("value").value_parser(arg.get_value_parser().clone());
    let probe = Command::new("probe").arg(parser);
    let choices = arg.get_possible_values();
    let mut candidates = vec![arg.get_id().as_str().replace('_', "-")];
    candidates.extend(choices.last().map(|choice| choice.get_name().to_owned()));
    candidates.extend(SAMPLES.iter().map(|text| (*text).to_owned()));
    let is_accepted = |text: &String| probe.clone().try_get_matches_from(["probe", text]).is_ok();
    candidates
        .into_iter()
        .find(is_accepted)
        .unwrap_or_else(|| panic!("no sample for {}", arg.get_id()))
}

/// The words that set `arg`.
fn words_for(arg: &Arg) -> Vec<String> {
    match arg.get_long() {
        Some(long) if arg.get_action().takes_values() => vec![format!("--{long}={}", sample(arg))],
        Some(long) => vec![format!("--{long}")],
        None if arg.is_last_set() => vec!["--".to_owned(), sample(arg)],
        None => vec![sample(arg)],
    }
}

/// Both trees, built once, since building takes far longer than parsing.
struct Trees {
    present: Command,
    released: Command,
}

impl Trees {
    /// Whether both trees accept `line`. Panics if they disagree.
    fn accept(&mut self, line: &[String]) -> bool {
        println!("{}", line.join(" "));
        assert_alike(&mut self.present, &mut self.released, line)
    }

    /// Tries every subset of the arguments of `verb`, which is typed as `path`, and then its sub-verbs.
    fn check(&mut self, path: &[String], verb: &Command) {
        let own = verb.get_arguments().filter(|arg| !arg.is_global_set());
        let arguments: Vec<_> = own.map(words_for).collect();
        let subset_count = 1_usize << arguments.len();
        let mut accepted = Vec::new();
        for subset in 0..subset_count {
            let chosen = (0..arguments.len()).filter(|index| subset >> index & 1 == 1);
            let mut line = path.to_vec();
            line.extend(chosen.flat_map(|index| arguments[index].clone()));
            if self.accept(&line) {
                accepted.push(subset);
            }
        }
        if !verb.is_subcommand_required_set() {
            let covered = accepted.into_iter().reduce(|all, subset| all | subset);
            assert_eq!(
                covered,
                Some(subset_count - 1),
                "{path:?}: an argument is in no valid line"
            );
        }
        for inner in verb.get_subcommands() {
            for name in inner.get_all_aliases().chain([inner.get_name()]) {
                self.check(&[path, &[name.to_owned()]].concat(), inner);
            }
        }
    }
}

#[test]
fn every_released_command_line_has_the_same_values_in_the_present_tree() {
    let mut trees = Trees {
        present: CommandLine::command(),
        released: Cli::command(),
    };
    trees.check(&["twinadm".to_owned()], &Cli::command());
}
