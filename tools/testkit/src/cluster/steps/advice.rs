//! Follows printed advice as an administrator would, and checks that it helps. `start` chooses among alternatives: it is
//! the beginning of the first command.

use std::time::Duration;

use twinblk_api::Problem;

use crate::advice::{Step, steps};
use crate::cluster::{Cluster, NAMES, wait_for};
use crate::process::{Ran, run};
use crate::wait::poll;

/// Some problems are checked only every 30 s.
const PROBLEM_TIMEOUT: Duration = Duration::from_secs(60);

impl Cluster {
    /// Pastes the commands of `advice`, which was printed on `reader`, into shells on their nodes. All must succeed.
    #[track_caller]
    pub fn follow(&self, reader: usize, advice: &str, start: &str) {
        let steps = steps(advice, reader, start);
        assert!(!steps.is_empty(), "no `{start}` in:\n{advice}");
        for Step { node, command } in steps {
            let ran = run(&mut self.shell(node, command));
            let name = NAMES[node];
            assert_eq!(ran.code, Some(0), "on {name}: {command}\n{ran:?}\n{advice}");
        }
    }

    /// Runs a command that must be refused, and follows the refusal. Then the command must succeed. Returns the refusal.
    #[track_caller]
    pub fn follow_refusal(&self, node: usize, words: &[&str], start: &str) -> Ran {
        let refused = self.adm(node, words);
        assert_ne!(refused.code, Some(0), "{refused:?}");
        self.follow(node, &refused.stderr, start);
        self.adm(node, words).ok();
        refused
    }

    /// Waits until `node` reports the problem with this advice, follows that, and waits until the problem has ended.
    #[track_caller]
    pub fn follow_problem(&self, node: usize, id: &str, start: &str) {
        let problem = self.wait_problem(node, id, start);
        self.follow(node, &problem.next.join("\n"), start);
        self.wait_no_problem(node, id);
    }

    /// Waits until `node` reports the problem with these words in its description or advice.
    #[track_caller]
    pub fn wait_problem(&self, node: usize, id: &str, words: &str) -> Problem {
        let problems = || Some(self.typed_status(node, None)?.problems());
        let has_words = |it: &Problem| {
            it.what.contains(words) || it.next.iter().any(|step| step.contains(words))
        };
        let found = poll(PROBLEM_TIMEOUT, || {
            let mut all = problems()?.into_iter();
            all.find(|it| it.id == id && has_words(it))
        });
        let Some(problem) = found else {
            panic!("no {id} with `{words}` in {:#?}", problems());
        };
        problem
    }

    #[track_caller]
    pub fn wait_no_problem(&self, node: usize, id: &str) {
        let what = format!("{id} has ended on {}", NAMES[node]);
        wait_for(&what, PROBLEM_TIMEOUT, || {
            let all = self.typed_status(node, None)?.problems();
            all.iter().all(|problem| problem.id != id).then_some(())
        });
    }
}
