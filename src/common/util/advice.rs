//! *Advice* is a command that a message tells the user to run. It must work exactly as printed.
//!
//! A command with a variable part must be built as an [`Advice`], which quotes each value so that a
//! shell reads it as one word. A constant command may be written directly in its message.
//! `tests/promises/advice` finds both kinds in the source and checks them against the programs. A
//! word in capitals, such as FILE, is a placeholder for the user to fill in.
//!
//! If a command is meant for the cluster that the client is connected to, the client passes it
//! through `ConnectionSettings::with_connection_options`.

use std::fmt;
use std::path::Path;

/// A command line, or some of its options, quoted for a shell.
#[derive(Clone, Debug, Default, PartialEq, Eq, derive_more::Display)]
pub(crate) struct Advice(String);

/// Builds an [`Advice`]. Each `{}` is replaced with one quoted word:
/// `advice!("quorlite remove {}", id)`.
macro_rules! advice {
    ($line:literal $(, $word:expr)* $(,)?) => {
        // `concat!` prevents the format string from capturing a variable, which would stay
        // unquoted.
        $crate::common::util::advice::Advice::from_quoted(format_args!(
            concat!($line) $(, $crate::common::util::advice::shell_word(&$word))*
        ))
    };
}
pub(crate) use advice;

impl Advice {
    /// Wraps a line that is already quoted. Only [`advice!`] should call this.
    pub(crate) fn from_quoted(line: fmt::Arguments<'_>) -> Self {
        Self(line.to_string())
    }

    /// Appends options: `command.and(key.map(|key| advice!("--identity {}", key)))`.
    pub(crate) fn and(mut self, options: impl IntoIterator<Item = Self>) -> Self {
        for option in options.into_iter().filter(|option| !option.0.is_empty()) {
            if !self.0.is_empty() {
                self.0.push(' ');
            }
            self.0 += &option.0;
        }
        self
    }
}

/// Formats a path as an absolute one, so that it also works for a user in another directory, such
/// as one who reads cron's mail.
pub(crate) fn absolute(path: &Path) -> String {
    std::path::absolute(path).as_deref().unwrap_or(path).display().to_string()
}

/// Quotes a word if a shell would split or change it.
pub(crate) fn shell_word(word: &dyn fmt::Display) -> String {
    let word = word.to_string();
    let is_plain = |letter: char| letter.is_alphanumeric() || "-_./:=@,+".contains(letter);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word;
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_shell_reads_each_value_as_one_word() {
        for word in ["", "a.db", "my shop", "it's", "$HOME `id`", "*", "~", "a?b&c", "\u{e9}\n\\\""]
        {
            let line = advice!("printf '<%s>' {}", word).and([advice!(""), advice!("-o {}", 7)]);
            let shell = std::process::Command::new("sh").arg("-c").arg(line.to_string()).output();
            assert_eq!(shell.unwrap().stdout, format!("<{word}><-o><7>").as_bytes(), "{line}");
        }
    }
}
