//! Reads the cause of an [`ErrorReport`], and edits its steps.

use crate::ErrorReport;

impl ErrorReport {
    /// Whether it quotes this error of the system, as the standard library or nix prints it. The description does not
    /// count, since it depends on the C library of the node that made the report.
    #[must_use]
    pub fn quotes_errno(&self, number: i32, symbol: &str) -> bool {
        let text = format!("{} {}", self.what, self.why);
        text.contains(&format!("(os error {number})")) || text.contains(&format!("{symbol}: "))
    }

    /// Removes the next steps that contain `word`, unless no others are left.
    #[must_use]
    pub fn without_step(mut self, word: &str) -> Self {
        if self.next.iter().any(|step| !step.contains(word)) {
            self.next.retain(|step| !step.contains(word));
        }
        self
    }

    /// Names `node` in the next steps that are commands for it: this report will be read on another node.
    #[must_use]
    pub fn read_elsewhere(mut self, node: &str) -> Self {
        for step in &mut self.next {
            if step.contains("--node") {
                continue;
            }
            if step.starts_with("twinadm ") {
                *step = format!("on {node}: {step}");
            } else if let Some(command) = step.strip_prefix("then: ") {
                *step = format!("then, on {node}: {command}");
            }
        }
        self
    }
}
