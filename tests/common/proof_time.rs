//! Tells the slow tier how long a test took that belongs to the proofs: its summary adds these times up.

use std::fs::File;
use std::io::Write;
use std::time::Instant;

/// When it is dropped, it adds its age in milliseconds as a line to the file that `TWINBLK_TEST_PROOF_TIMES` names.
pub struct ProofTime(Instant);

impl ProofTime {
    #[allow(clippy::disallowed_methods, reason = "only says how long it took")]
    pub fn start() -> Self {
        Self(Instant::now())
    }
}

impl Drop for ProofTime {
    fn drop(&mut self) {
        let Some(path) = std::env::var_os("TWINBLK_TEST_PROOF_TIMES") else {
            return;
        };
        // One write, since tests end at the same time. No test fails for this figure.
        let line = format!("{}\n", self.0.elapsed().as_millis());
        let file = File::options().append(true).open(path);
        file.and_then(|mut it| it.write_all(line.as_bytes())).ok();
    }
}
