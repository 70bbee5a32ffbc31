//! The commands of the manual, for stories that run them as they are written.

use anyhow::{Result, anyhow};

/// A page of the manual, and where the machines differ from its examples.
pub(super) struct Page {
    pub(super) text: &'static str,
    /// What the page says, and what is run instead.
    pub(super) differences: &'static [(&'static str, &'static str)],
}

impl Page {
    /// The first fenced block that contains `words`.
    pub(super) fn block(&self, words: &str) -> Result<String> {
        let mut blocks = self.text.split("```").skip(1).step_by(2);
        let block = blocks.find(|it| it.contains(words));
        let block = block.ok_or_else(|| anyhow!("the manual has no `{words}`"))?;
        // The first line names the language.
        let lines = block.trim_end().lines().skip(1).map(str::trim_start);
        let adapt = |text: String, (from, to): &(&str, &str)| text.replace(from, to);
        let block = Vec::from_iter(lines).join("\n");
        Ok(self.differences.iter().fold(block, adapt))
    }

    /// The lines of that block, if they run on different machines or something happens in between.
    pub(super) fn lines<const N: usize>(&self, words: &str) -> Result<[String; N]> {
        let block = self.block(words)?;
        let commands = block
            .lines()
            .map(|it| it.split(" #").next().unwrap_or(it).trim_end());
        let lines = Vec::from_iter(commands.map(str::to_owned)).try_into();
        lines.map_err(|_| anyhow!("not {N} commands:\n{block}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_found_by_its_words_and_adapted() {
        let page = Page {
            text: "Run `b`:\n```\na\n```\n1. Then:\n   ```sh\n   b 40GiB   # here\n   c\n   ```\n",
            differences: &[("40GiB", "1MiB")],
        };
        assert_eq!(page.block("b").unwrap(), "b 1MiB   # here\nc");
        assert_eq!(page.lines("b").unwrap(), ["b 1MiB", "c"]);
        assert!(page.lines::<3>("b").is_err() && page.block("Then").is_err());
    }
}
