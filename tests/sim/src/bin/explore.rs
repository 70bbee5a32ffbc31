//! `cargo xtask explore`: searches all states of the view register in a small scope, and checks that each
//! removed rule is noticed.
//!
//! ```text
//! explore [--report FILE]                    the large scopes, the shortcuts, all mutants; figures into a file
//! explore --small                            the same with the small scopes: what the slow tier runs
//! explore --mutants [WORD]                   only these, or those with the word in their names
//! explore --scope 3,1,any,0,0,0              rounds,writes,crashes,cuts,wipes,orders[,forces[,failed disks,handovers,A|B|C]]
//! explore --scope 2,2,any,any,0,0+io         the same with reads, and disk writes that outlive their process
//! explore --compare 2,1,any,any,0,0          with and without shortcuts: these must skip no situation
//! explore --walks 100000 [--seed S] [--scope ...]   random walks, 120 steps each
//! ```
//! The last line is the verdict; exit 1 if a promise was broken or a mutant was not noticed.

use std::process::ExitCode;

use sim::flags::{self, Flags};
use sim::run::{THREADS, now, parallel};
use twinblk_quorum::explorer::{
    Mutant, ReplicationProtocol, Report, Rules, Scope, Start, compare, run_with, walk,
};

/// Most states searched for one mutant, which is a set of rules with one removed. Enough for all of them.
const MUTANT_STATES_MAX: usize = 20_000_000;
const WALK_LEN: usize = 120;
/// End of the text of a scope with [`Scope::io`].
const IO: &str = "+io";

fn main() -> ExitCode {
    flags::main(run)
}

enum Search {
    Complete(Scope),
    /// With and without shortcuts.
    Compared(Scope),
    /// From this seed, so many.
    Walks(Scope, u64, usize),
    Mutant(Mutant),
}

impl Search {
    fn name(&self) -> String {
        match self {
            Self::Complete(scope) => scope_text(scope),
            Self::Compared(scope) => format!("{} without shortcuts", scope_text(scope)),
            Self::Walks(..) => "random walks".to_owned(),
            Self::Mutant(mutant) => mutant.name().to_owned(),
        }
    }

    fn run(&self) -> Report {
        match self {
            Self::Complete(scope) => run_with(*scope, Rules::ALL, usize::MAX),
            Self::Compared(scope) => compare(*scope),
            Self::Walks(scope, seed, count) => walk(*scope, Rules::ALL, *seed, *count, WALK_LEN),
            // Both searches have to notice it: the shortcuts allow more than real nodes do, so a violation might be theirs.
            // The trace is that of the plain search, which has every step.
            Self::Mutant(mutant) => match mutant.run(MUTANT_STATES_MAX) {
                report if report.found.is_some() => mutant.run_plain(MUTANT_STATES_MAX),
                report => report,
            },
        }
    }
}

/// The searches that the command line asks for.
fn select(flags: &mut Flags) -> flags::Result<Vec<Search>> {
    let mutants = Mutant::all().into_iter().map(Search::Mutant);
    if flags.has("--mutants") {
        let word = flags.0.pop().unwrap_or_default();
        return Ok(mutants.filter(|one| one.name().contains(&word)).collect());
    }
    if let Some(text) = flags.value::<String>("--compare")? {
        return Ok(vec![Search::Compared(parse_scope(&text)?)]);
    }
    let (scope, seed) = (flags.value::<String>("--scope")?, flags.value("--seed")?);
    let scope = scope.as_deref().map(parse_scope).transpose()?;
    if let Some(count) = flags.value("--walks")? {
        let scope = scope.unwrap_or(Scope::of(Start::Both, [7, 3, 3, 2, 0, 1]));
        return Ok(vec![Search::Walks(scope, seed.unwrap_or(1), count)]);
    }
    let (complete, compared): (&[Scope], &[Scope]) = match scope {
        Some(scope) => return Ok(vec![Search::Complete(scope)]),
        None if flags.has("--small") => (&Scope::SMALL, &[Scope::COMPARED]),
        None => (&Scope::LARGE, &Scope::SMALL),
    };
    let complete = complete.iter().copied().map(Search::Complete);
    let compared = compared.iter().copied().map(Search::Compared);
    Ok(complete.chain(compared).chain(mutants).collect())
}

fn run(mut flags: Flags) -> flags::Result<bool> {
    let (path, searches) = (flags.value::<String>("--report")?, select(&mut flags)?);
    flags.finish()?;
    searches.first().ok_or("no mutant has such a name")?;
    let reports = parallel(THREADS, searches.iter(), |search| {
        let began = now();
        (search.run(), began.elapsed().as_secs_f64())
    });
    let (mut figures, mut failures) = (String::new(), Vec::new());
    for (search, (report, seconds)) in searches.iter().zip(reports) {
        let (name, states, steps) = (search.name(), report.states, report.steps);
        let (depth, is_found) = (report.depth, report.found.is_some());
        let end = if report.exhausted { ", exhausted" } else { "" };
        println!("{name}: {states} states, {steps} steps, depth {depth}{end}, {seconds:.1} s");
        if let Some(found) = &report.found {
            println!("  {}:", found.violation);
            for (nr, step) in (1..).zip(&found.trace) {
                println!("  {nr:3} {step}");
            }
        }
        let [found, exhausted] = [is_found, report.exhausted].map(u8::from);
        figures += &match search {
            Search::Complete(_) => format!(
                "{name} count={states} steps={steps} violations={found} exhausted={exhausted}\n"
            ),
            Search::Mutant(_) => format!("rules-taken-away count=1 noticed={found}\n"),
            Search::Compared(_) | Search::Walks(..) => String::new(),
        };
        failures.extend(match search {
            Search::Mutant(_) => (!is_found).then(|| format!("NOT NOTICED: {name}")),
            _ => is_found.then(|| format!("VIOLATION in {name}")),
        });
    }
    match failures.is_empty() {
        true => println!("explore: no violation, and no mutant was missed"),
        false => println!("explore: {}", failures.join("; ")),
    }
    if let Some(path) = path {
        std::fs::write(&path, figures).map_err(|error| format!("{path}: {error}"))?;
    }
    Ok(failures.is_empty())
}

/// `3,1,0,0,0,0`. Before it, `solo:` begins with only A in sync, `took-over:` after a takeover, and `answered:` after
/// a write. After it, `,1` is one promotion by force, and `,0,1,2,C` is no force, a failed disk, two handovers and
/// protocol C. At the end, `+io` adds reads and disk writes that outlive their process.
fn parse_scope(text: &str) -> Result<Scope, String> {
    let io = text.ends_with(IO);
    let text = text.strip_suffix(IO).unwrap_or(text);
    let (start, text) = match text.split_once(':') {
        Some(("solo", rest)) => (Start::Solo, rest),
        Some(("took-over", rest)) => (Start::TookOver, rest),
        Some(("answered", rest)) => (Start::Answered, rest),
        Some((other, _)) => return Err(format!("{other}: is not solo:, took-over: or answered:")),
        None => (Start::Both, text),
    };
    let (text, protocol) = match text.rsplit_once(',') {
        Some((rest, "A")) => (rest, ReplicationProtocol::A),
        Some((rest, "B")) => (rest, ReplicationProtocol::B),
        Some((rest, "C")) => (rest, ReplicationProtocol::C),
        _ => (text, ReplicationProtocol::C),
    };
    let numbers: Result<Vec<usize>, _> = text.split(',').map(parse_limit).collect();
    let numbers = numbers.map_err(|error| format!("{text}: {error}"))?;
    let Some((&bounds, more)) = numbers
        .split_first_chunk::<6>()
        .filter(|it| it.1.len() <= 3)
    else {
        return Err(
            "a scope has six numbers: rounds,writes,crashes,cuts,wipes,orders; \
                    then perhaps forces,failed disks,handovers and a protocol"
                .to_owned(),
        );
    };
    let [forces, failures, moves] = [0, 1, 2].map(|at| more.get(at).copied().unwrap_or(0));
    if bounds[0] > Scope::ROUNDS_MAX
        || bounds[1] > Scope::WRITES_MAX
        || bounds[2] > Scope::ANY
        || bounds[3] > Scope::ANY
        || bounds[4].max(bounds[5]).max(failures).max(moves) >= Scope::ANY
        || forces > 1
    {
        return Err("that scope is larger than a state can hold".to_owned());
    }
    if start == Start::Answered && bounds[1] == 0 {
        return Err("answered: needs a write".to_owned());
    }
    if start == Start::TookOver && (bounds[0] == 0 || bounds[1] == 0) {
        return Err(
            "the takeover is a round after a write: took-over: needs one of each".to_owned(),
        );
    }
    let scope = Scope {
        forces,
        failures,
        moves,
        protocol,
        io,
        ..Scope::of(start, bounds)
    };
    if !scope.is_modelled() {
        return Err(
            "a disk fails only under protocol C; wipes and forces go only with protocol C, \
                    no failed disk and no handover; +io goes with none of these"
                .to_owned(),
        );
    }
    Ok(scope)
}

/// A number, or `any` for crashes and cuts without a limit.
fn parse_limit(text: &str) -> Result<usize, std::num::ParseIntError> {
    match text {
        "any" => Ok(Scope::ANY),
        number => number.parse(),
    }
}

/// As `--scope` takes it.
fn scope_text(scope: &Scope) -> String {
    let start = match scope.start {
        Start::Both => "",
        Start::Solo => "solo:",
        Start::TookOver => "took-over:",
        Start::Answered => "answered:",
    };
    let Scope {
        rounds,
        writes,
        crashes,
        cuts,
        wipes,
        orders,
        forces,
        ..
    } = scope;
    let [crashes, cuts] = [*crashes, *cuts].map(|limit| match limit {
        Scope::ANY => "any".to_owned(),
        number => number.to_string(),
    });
    let more = match scope.has_facts() {
        true => format!(",{},{},{:?}", scope.failures, scope.moves, scope.protocol),
        false => String::new(),
    };
    let io = if scope.io { IO } else { "" };
    format!("{start}{rounds},{writes},{crashes},{cuts},{wipes},{orders},{forces}{more}{io}")
}
