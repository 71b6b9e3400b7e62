//! Messages, progress bars and spinners for the user of the client, and the decision whether to use
//! colours.
//!
//! All output here goes to standard error. Progress is shown only if that is a terminal.

use std::fmt;
use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::output::screen;
use crate::common::os::Worker;
use crate::common::util::advice::shell_word;

/// The redraw interval of a spinner.
const TICK: Duration = Duration::from_millis(200);

/// Progress appears only after this delay.
const PROGRESS_AFTER: Duration = Duration::from_secs(1);

/// ASCII spinner frames. The last one is shown when finished.
const SPINNER: &str = "|/-\\ ";

/// The user's verbosity setting.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terminal {
    pub(super) is_quiet: bool,
}

/// Prints a warning, even with `--quiet`.
pub(super) fn warn(message: impl fmt::Display) {
    // An error on stderr cannot be reported.
    writeln!(io::stderr(), "{}", screen::message(message)).ok();
}

/// Prints an error with the name of the program, even with `--quiet`.
pub(super) fn print_error(message: impl fmt::Display) {
    warn(format_args!("quorlite: {message}"));
}

/// Returns the running command line, quoted for a shell and without passwords.
pub(super) fn command_line() -> String {
    let mut words = vec!["quorlite".to_owned()];
    for word in std::env::args_os().skip(1) {
        let mut word = word.to_string_lossy().replace("--at=latest", "--at latest");
        let is_user = |word: &str| {
            word.starts_with("--user")
                || word.starts_with('-') && !word.starts_with("--") && word.contains('u')
        };
        if is_user(&word) || words.last().is_some_and(|last| is_user(last)) {
            word.truncate(word.find(':').unwrap_or(word.len()));
        }
        words.push(if word == "--at latest" { word } else { shell_word(&word) });
    }
    words.join(" ")
}

impl Terminal {
    /// Whether standard output may be coloured (<https://no-color.org>).
    pub(super) fn has_colours(self) -> bool {
        let is_refused = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let is_dumb = std::env::var_os("TERM").is_some_and(|value| value == "dumb");
        io::stdout().is_terminal() && !is_refused && !is_dumb
    }

    /// Prints a message on standard error, unless `--quiet` is set.
    pub(super) fn remark(self, message: impl fmt::Display) {
        if !self.is_quiet {
            warn(message);
        }
    }

    /// Returns a progress bar, or a counter if `bytes` is unknown. It appears after a second.
    pub(super) fn progress(self, label: &'static str, bytes: Option<u64>) -> ProgressMeter {
        let is_shown = io::stderr().is_terminal() && !self.is_quiet;
        if !is_shown {
            return ProgressMeter(None);
        }
        let bar = ProgressBar::with_draw_target(bytes, ProgressDrawTarget::hidden());
        let form = match bytes {
            Some(_) => "{msg} {percent:>3}% {bar:30} {bytes}/{total_bytes} {bytes_per_sec} {eta}",
            None => "{msg} {spinner} {bytes} {bytes_per_sec} {elapsed}",
        };
        let style = ProgressStyle::with_template(form).expect("the template is right");
        bar.set_style(style.progress_chars("##-").tick_chars(SPINNER));
        bar.set_message(label);
        ProgressMeter(Some(bar))
    }

    /// Shows a spinner with the elapsed time, under the same conditions as `progress`.
    pub(super) fn spinner(self, label: &'static str) -> Spinner {
        let progress = self.progress(label, None);
        let Some(bar) = progress.0.clone() else { return Spinner { _drawing: None, bar: None } };
        let style = ProgressStyle::with_template("{msg} {spinner} {elapsed}");
        bar.set_style(style.expect("the template is right").tick_chars(SPINNER));
        let drawing = Worker::spawn("waiting", Duration::MAX, move |sleeper| {
            while sleeper.sleep(TICK) {
                progress.add(0);
            }
        });
        // If the thread cannot start, continue without a spinner.
        Spinner { _drawing: drawing.ok(), bar: Some(bar) }
    }
}

/// A spinner that is cleared on drop.
#[derive(Debug)]
pub(super) struct Spinner {
    _drawing: Option<Worker>,
    bar: Option<ProgressBar>,
}

impl Spinner {
    pub(super) fn is_shown(&self) -> bool {
        self.bar.is_some()
    }

    /// Replaces the text next to the spinner.
    pub(super) fn set_message(&self, text: String) {
        if let Some(bar) = &self.bar {
            bar.set_message(text);
        }
    }
}

/// A progress bar that is cleared on drop.
#[derive(Debug)]
pub(super) struct ProgressMeter(Option<ProgressBar>);

impl ProgressMeter {
    pub(super) fn add(&self, bytes: u64) {
        let Some(bar) = &self.0 else { return };
        if bar.is_hidden() && bar.elapsed() > PROGRESS_AFTER {
            bar.set_draw_target(ProgressDrawTarget::stderr());
        }
        bar.inc(bytes);
    }
}

impl Drop for ProgressMeter {
    fn drop(&mut self) {
        if let Some(bar) = &self.0 {
            bar.finish_and_clear();
        }
    }
}

/// Installs a logger that prints the warnings logged by code that the client shares with the
/// server.
pub(super) fn show_logged_warnings() {
    struct Logger;
    impl log::Log for Logger {
        fn enabled(&self, _: &log::Metadata<'_>) -> bool {
            true
        }

        fn log(&self, record: &log::Record<'_>) {
            warn(record.args());
        }

        fn flush(&self) {}
    }
    if log::set_logger(&Logger).is_ok() {
        log::set_max_level(log::LevelFilter::Warn);
    }
}
