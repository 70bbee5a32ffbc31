//! Shell completions for `twinadm`. clap generates the script for subcommands (*verbs*) and options. The script is then
//! extended to call the hidden verb `__complete`, which reads the configuration and prints the names of resources or
//! nodes.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::{Arg, Command, CommandFactory};
use clap_complete::Shell;
use twinblk_api::exit;
use twinblk_host::config::{Config, Earlier, load_usable};

use crate::cli::CommandLine;
use crate::cli::guest_names::takes_resource;
use crate::context::{Context, Failure};

/// What an argument names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Names {
    Resources,
    Nodes,
}

/// `twinadm completions`.
pub(crate) fn completions(context: &Context, shell: Shell) -> Result<u8, Failure> {
    context.put(&script(shell))?;
    Ok(exit::OK)
}

/// `twinadm __complete`: prints the names that may stand in the place of the last of `words`.
pub(crate) fn names(context: &Context, words: &[String]) -> Result<u8, Failure> {
    let (wanted, config) = expected(words);
    let directory = config.unwrap_or_else(|| context.config_dir.clone());
    // Mistakes in the files do not help while typing; `check` reports them.
    let usable = load_usable(&directory, Earlier::default()).ok();
    let Some((wanted, usable)) = wanted.zip(usable) else {
        return Ok(exit::OK);
    };
    for name in names_of(&usable.checked.config, wanted) {
        context.put(&format!("{name}\n"))?;
    }
    Ok(exit::OK)
}

fn names_of(config: &Config, wanted: Names) -> Vec<&str> {
    match wanted {
        Names::Resources => config.resources.iter().map(|it| it.name.as_str()).collect(),
        Names::Nodes => config.nodes.iter().map(|node| node.name.as_str()).collect(),
    }
}

/// What the last word may name, and the configuration directory if the words before it name one.
fn expected(words: &[String]) -> (Option<Names>, Option<PathBuf>) {
    let mut command = CommandLine::command();
    command.build();
    let Some((last, before)) = words.split_last() else {
        return (None, None);
    };
    let (mut config, mut positional_count) = (None, 0);
    // The option whose value comes next.
    let mut pending_option: Option<Arg> = None;
    for word in before {
        // bash splits `--node=kvm-a` at the `=`.
        if word == "=" {
            continue;
        }
        if let Some(option) = pending_option.take() {
            if option.get_id() == "config" {
                config = Some(PathBuf::from(word));
            }
        } else if word.starts_with('-') {
            pending_option = option(&command, word);
        } else if let Some(verb) = command
            .find_subcommand(word)
            .filter(|_| positional_count == 0)
        {
            command = verb.clone();
        } else {
            positional_count += 1;
        }
    }
    let positional = || {
        let all: Vec<&Arg> = command.get_positionals().collect();
        let repeats = |it: &&Arg| it.get_num_args().is_some_and(|many| many.max_values() > 1);
        let last = all.last().copied().filter(repeats);
        all.get(positional_count).copied().or(last).cloned()
    };
    let named = match last.split_once('=') {
        Some((name, _)) if name.starts_with("--") => option(&command, name),
        _ if pending_option.is_some() => pending_option,
        _ if last.starts_with('-') => None,
        _ => positional(),
    };
    (named.as_ref().and_then(names_in), config)
}

/// The option with that name, if it takes a value.
fn option(command: &Command, word: &str) -> Option<Arg> {
    let found = command
        .get_arguments()
        .find(|argument| match word.strip_prefix("--") {
            Some(long) => argument.get_long() == Some(long),
            None => argument.get_short().is_some() && argument.get_short() == word.chars().last(),
        });
    found.filter(|it| it.get_action().takes_values()).cloned()
}

/// What the value of an argument names, derived from its placeholder.
fn names_in(argument: &Arg) -> Option<Names> {
    match argument.get_value_names()?.first()?.as_str() {
        "NODE" | "PEER" => Some(Names::Nodes),
        _ => takes_resource(argument).then_some(Names::Resources),
    }
}

/// clap's script for `shell`, without hidden verbs, and with a wrapper that first asks `twinadm __complete` for names.
fn script(shell: Shell) -> String {
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut CommandLine::command(), "twinadm", &mut text);
    let words = without_hidden(&String::from_utf8_lossy(&text));
    match shell {
        Shell::Bash => words.replace("complete -F _twinadm ", "complete -F _twinadm_names ") + BASH,
        Shell::Zsh => words
            .replacen("\n_twinadm() {\n", "\n_twinadm_words() {\n", 1)
            .replacen(
                "\nif [ \"$funcstack[1]\"",
                &format!("{ZSH}\nif [ \"$funcstack[1]\""),
                1,
            ),
        Shell::Fish => words + &fish(),
        _ => words,
    }
}

/// Removes the hidden verbs, which clap offers as well.
fn without_hidden(script: &str) -> String {
    let command = CommandLine::command();
    let hidden = command.get_subcommands().filter(|verb| verb.is_hide_set());
    let hidden: Vec<&str> = hidden.map(Command::get_name).collect();
    let offers = |line: &str, name: &str| {
        line.starts_with(&format!("'{name}:")) || line.contains(&format!("-a \"{name}\""))
    };
    let mut kept = String::with_capacity(script.len());
    for line in script.lines() {
        if hidden.iter().any(|name| offers(line, name)) {
            continue;
        }
        let mut line = line.to_owned();
        if line.trim_start().starts_with("opts=") {
            for name in &hidden {
                line = line.replace(&format!(" {name} "), " ");
                line = line.replace(&format!(" {name}\""), "\"");
            }
        }
        kept += &line;
        kept.push('\n');
    }
    kept
}

/// Offers names where they belong, since clap only has placeholders and files for these.
const BASH: &str = r#"
_twinadm_names() {
    local names
    names=$(timeout 0.2 "$1" __complete -- "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null)
    if [[ -n "$names" ]]; then
        COMPREPLY=($(compgen -W "$names" -- "$2"))
    else
        _twinadm "$@"
    fi
}
"#;

const ZSH: &str = r#"
_twinadm() {
    local -a names
    names=(${(f)"$(timeout 0.2 ${words[1]} __complete -- "${(@)words[2,CURRENT]}" 2>/dev/null)"})
    if (( $#names )); then
        compadd -a names
    else
        _twinadm_words "$@"
    fi
}
"#;

/// The rules for fish that offer names as arguments, and as the values of the options that take one.
fn fish() -> String {
    let ask =
        "(timeout 0.2 twinadm __complete -- (commandline -opc)[2..] (commandline -ct) 2>/dev/null)";
    let mut text = format!("complete -c twinadm -f -a \"{ask}\"\n");
    for name in options_with_names(&CommandLine::command()) {
        text += &format!("complete -c twinadm -l {name} -x -a \"{ask}\"\n");
    }
    text
}

/// The options of all verbs whose value is the name of a resource or node.
fn options_with_names(command: &Command) -> BTreeSet<String> {
    let own = command.get_arguments().filter(|it| names_in(it).is_some());
    let own = own.filter_map(|argument| argument.get_long().map(str::to_owned));
    let others = command.get_subcommands().flat_map(options_with_names);
    own.chain(others).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(line: &str) -> Option<Names> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        expected(&words).0
    }

    #[test]
    fn names_are_offered_where_the_verb_takes_them() {
        let (resources, nodes) = (Some(Names::Resources), Some(Names::Nodes));
        for (line, names) in [
            ("primary ", resources),
            ("primary vm-web vm", resources),
            ("-C /etc/twinblk --timeout 3s status ", resources),
            ("detach v", resources),
            ("--node ", nodes),
            ("--node = ", nodes),
            ("--node=kvm", nodes),
            ("--node kvm-b up ", resources),
            ("move vm-web ", nodes),
            ("what-if kill ", nodes),
            ("invalidate vm-web --from ", nodes),
            ("", None),
            ("prim", None),
            ("primary --fo", None),
            ("--timeout ", None),
            ("status vm-web ", None),
            ("man ", None),
        ] {
            assert_eq!(wanted(line), names, "{line:?}");
        }
    }

    #[test]
    fn the_files_that_the_line_names_are_read() {
        let words = ["-C", "/somewhere", "up", ""].map(str::to_owned);
        assert_eq!(expected(&words).1, Some(PathBuf::from("/somewhere")));
    }

    /// The scripts are clap's with a few words replaced: this notices if clap no longer writes these words.
    #[test]
    fn each_script_asks_for_names() {
        assert!(script(Shell::Bash).contains("complete -F _twinadm_names "));
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            for line in script(shell).lines() {
                let offered = ["-a \"worker\"", "'worker:", " worker "];
                let as_option = line.contains("opts=") && line.contains(offered[2]);
                let offers = offered[..2].iter().any(|it| line.contains(it));
                assert!(!(offers || as_option), "{line}");
            }
        }
        let zsh = script(Shell::Zsh);
        assert!(zsh.contains("\n_twinadm_words() {") && zsh.contains("compadd -a names"));
        assert!(script(Shell::Fish).contains("-l node -x -a"));
    }
}
