//! Shows the progress of long work on standard error: a bar on a terminal, otherwise a line for each change.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use super::output::errln;
use crate::log::printable::one_line;

const SPINNER: &str = "{spinner} {elapsed} {msg}";
const BAR: &str = "{spinner} {elapsed} {msg}\n{wide_bar} {bytes}/{total_bytes}";
const TICK: Duration = Duration::from_millis(200);

/// The bar is erased when this is dropped.
pub(super) struct Progress {
    /// Hidden unless standard error is a terminal.
    bar: ProgressBar,
}

impl Progress {
    pub(super) fn new() -> Self {
        let progress = Self {
            bar: ProgressBar::no_length(),
        };
        progress.set_bytes(None);
        if !progress.bar.is_hidden() {
            progress.bar.enable_steady_tick(TICK);
        }
        progress
    }

    /// Shows what is happening now.
    pub(super) fn show_activity(&self, text: &str) {
        let text = one_line(text);
        if self.bar.is_hidden() && self.bar.message() != text {
            errln!("{text}");
        }
        self.bar.set_message(text);
    }

    /// Labels the bar. Prints nothing without a terminal.
    pub(super) fn set_bar_label(&self, text: &'static str) {
        self.bar.set_message(text);
    }

    /// Sets the bytes done and the total, if they are known.
    pub(super) fn set_bytes(&self, bytes: Option<(u64, u64)>) {
        let bytes = bytes.filter(|(_, total)| *total > 0);
        let template = if bytes.is_some() { BAR } else { SPINNER };
        let style = ProgressStyle::with_template(template);
        self.bar
            .set_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()));
        if let Some((done, total)) = bytes {
            self.bar.set_length(total);
            self.bar.set_position(done.min(total));
        }
    }

    /// Hides the bar while `print` writes to the terminal.
    pub(super) fn with_bar_hidden(&self, print: impl FnOnce()) {
        self.bar.suspend(print);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_templates_are_valid() {
        for template in [SPINNER, BAR] {
            assert!(ProgressStyle::with_template(template).is_ok(), "{template}");
        }
    }
}
