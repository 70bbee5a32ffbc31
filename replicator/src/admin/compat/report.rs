//! Edits the steps of an [`ErrorReport`].

use crate::admin::ErrorReport;

impl ErrorReport {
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
