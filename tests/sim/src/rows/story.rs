//! What a story is, and how the table of them is read. `tests/sim/README.md` explains the words.

use crate::clock::{MILLIS, SECS};

use super::deed::Deed;
use super::setup::Setup;

/// One scenario. A row may have several.
#[derive(Clone, Debug, Default)]
pub struct Story {
    /// The number of its row, or a word if it is only the beginning of others.
    pub name: String,
    /// What it is about.
    pub title: String,
    /// Why the simulator cannot show the essence of the row. It may still play the rest.
    pub lacks: Option<String>,
    /// What it begins with.
    pub setup: Setup,
    /// What happens, and what must hold, each with its text.
    pub steps: Vec<(String, Step)>,
}

/// One step of a story. Times are in nanoseconds.
#[derive(Clone, Debug)]
pub enum Step {
    /// A fault begins, or an order is given.
    Do(Deed),
    /// What began with this text ends.
    End(String),
    /// Any time in this range passes.
    Wait([u64; 2]),
    /// All faults end, and operators put right what is left.
    Heal,
    /// These facts hold together.
    Expect(When, Vec<Fact>),
}

/// When facts must hold.
#[derive(Clone, Copy, Debug)]
pub enum When {
    /// For the first time within this range after the last deed.
    In([u64; 2]),
    /// At some moment. The story goes on right after the event that made them true.
    Once,
    /// From now on for this long.
    For(u64),
    /// The same, for a long stretch in which decisions are counted.
    Soak(u64),
}

/// Something that can be read off the world, such as `serves B` or `B refuses NotInSync`.
#[derive(Clone, Debug)]
pub struct Fact {
    /// The words before the last one.
    pub gauge: String,
    /// The last one: a value, `>=N` or `<=N`, or several of these with `/` between them.
    pub wanted: String,
}

impl Fact {
    /// Whether one of the values that were read is wanted.
    #[must_use]
    pub fn is_among(&self, values: &[String]) -> bool {
        let number = |text: &str| text.parse::<u64>().ok();
        let fits = |wanted: &str, value: &str| {
            let bound = |sign| number(value).zip(wanted.strip_prefix(sign).and_then(number));
            wanted == value
                || bound(">=").is_some_and(|(value, least)| value >= least)
                || bound("<=").is_some_and(|(value, most)| value <= most)
        };
        let mut wanted = self.wanted.split('/');
        wanted.any(|wanted| values.iter().any(|value| fits(wanted, value)))
    }
}

impl Story {
    /// The number of its row.
    #[must_use]
    pub fn row(&self) -> Option<u64> {
        self.name.parse().ok()
    }

    /// Lets its long stretch last for this many nanoseconds.
    pub fn soak_for(&mut self, length: u64) {
        for (_, step) in &mut self.steps {
            if let Step::Expect(When::Soak(old), _) = step {
                *old = length;
            }
        }
    }

    fn add(&mut self, text: &str, earlier: &[Self]) -> Result<(), String> {
        let (word, rest) = text.split_once(' ').unwrap_or((text, ""));
        let step = match (word, text.split_once(": ")) {
            ("with", _) => return rest.split(", ").try_for_each(|it| self.setup.add(it)),
            ("as", _) => {
                let other = earlier.iter().find(|it| it.name == rest);
                let other = other.ok_or("no such story comes before")?;
                let steps = other.steps.iter().cloned();
                self.setup = other.setup.clone();
                self.steps = steps.take_while(|it| it.0 != "heal").collect();
                return Ok(());
            }
            (_, Some((when, facts))) => {
                let facts = facts.split(", ").map(fact);
                Step::Expect(moment(when)?, facts.collect::<Result<_, _>>()?)
            }
            ("end", _) => Step::End(rest.to_owned()),
            ("wait", _) => Step::Wait(range(rest).or_else(|_| time(rest).map(|it| [it; 2]))?),
            ("heal", _) => Step::Heal,
            _ => Step::Do(Deed::parse(text)?),
        };
        self.steps.push((text.to_owned(), step));
        Ok(())
    }

    /// A story that is played expects something, heals, and ends with what holds then.
    fn check(&self) -> Result<(), String> {
        let heals = self.steps.iter().any(|it| matches!(it.1, Step::Heal));
        let ends = matches!(self.steps.last(), Some((_, Step::Expect(..))));
        let is_excused = self.row().is_none() || self.steps.is_empty() && self.lacks.is_some();
        match heals && ends || is_excused {
            true => Ok(()),
            false => Err(format!(
                "row {} needs `heal`, and then what holds in the end",
                self.name
            )),
        }
    }
}

/// The stories of a table. Each begins with a line `NAME TITLE`; its steps are indented, with `;` between them.
///
/// # Errors
/// Names the line and the step that is not understood.
pub fn parse(table: &str) -> Result<Vec<Story>, String> {
    let mut stories: Vec<Story> = Vec::new();
    for (line, nr) in table.lines().zip(1..) {
        let text = line.split('#').next().unwrap_or_default().trim();
        if text.is_empty() {
            continue;
        }
        if !line.starts_with(' ') {
            let (name, title) = text.split_once(' ').unwrap_or((text, ""));
            stories.push(Story {
                name: name.to_owned(),
                title: title.trim().to_owned(),
                ..Story::default()
            });
            continue;
        }
        let (story, earlier) = (stories.split_last_mut())
            .ok_or(format!("line {nr}: a step comes before the first story"))?;
        if let Some(why) = text.strip_prefix("lacks: ") {
            story.lacks = Some(why.to_owned());
            continue;
        }
        for step in text.split(';').map(str::trim) {
            let told = |error| format!("line {nr}: `{step}`: {error}");
            story.add(step, earlier).map_err(told)?;
        }
    }
    stories.iter().try_for_each(Story::check)?;
    Ok(stories)
}

fn moment(text: &str) -> Result<When, String> {
    match text.split_once(' ').unwrap_or((text, "")) {
        ("in", rest) => Ok(When::In(
            range(rest).or_else(|_| time(rest).map(|it| [0, it]))?,
        )),
        ("now", "") => Ok(When::For(0)),
        ("once", "") => Ok(When::Once),
        ("for", rest) => time(rest).map(When::For),
        ("soak", rest) => time(rest).map(When::Soak),
        _ => Err("facts follow `in`, `for`, `soak`, `now` or `once`".into()),
    }
}

fn fact(text: &str) -> Result<Fact, String> {
    let (gauge, wanted) = (text.rsplit_once(' ')).ok_or(format!("`{text}` has no value"))?;
    Ok(Fact {
        gauge: gauge.to_owned(),
        wanted: wanted.to_owned(),
    })
}

pub(super) fn range(text: &str) -> Result<[u64; 2], String> {
    let (from, to) = text.split_once("..").unwrap_or((text, ""));
    Ok([time(from)?, time(to)?])
}

/// Nanoseconds of `300ms`, `2s`, `10min` or `1h`.
pub(super) fn time(text: &str) -> Result<u64, String> {
    let units = [
        ("ms", MILLIS),
        ("s", SECS),
        ("min", 60 * SECS),
        ("h", 3600 * SECS),
    ];
    let of = |(word, unit): (&str, u64)| Some(text.strip_suffix(word)?.parse::<u64>().ok()? * unit);
    (units.into_iter().find_map(of)).ok_or(format!("`{text}` is no time such as 300ms or 2s"))
}
