//! Chooses the shell for commands that are given as a single string.
//!
//! Without `pipefail`, a shell reports only the status of a pipeline's last command, so a copy
//! truncated earlier in the pipeline would count as good.

use std::process::{Command, Stdio};
use std::sync::OnceLock;

/// Shells that may support `pipefail`, the most portable first.
const SHELLS: [&str; 2] = ["sh", "bash"];

const OPTIONS: [&str; 3] = ["-o", "pipefail", "-c"];

/// Returns the argv that runs `text` in a shell.
pub(super) fn words(text: &str) -> Vec<String> {
    let shell = strict();
    if shell.is_none() && text.replace("||", "").contains('|') {
        log::warn!(
            "no shell here has \"pipefail\": when a command in the middle of a pipeline fails, a \
             backup still counts as successful; install bash"
        );
    }
    let words = match shell {
        Some(shell) => [&[shell], &OPTIONS[..], &[text]].concat(),
        None => vec!["sh", "-c", text],
    };
    words.into_iter().map(str::to_owned).collect()
}

/// The first shell that supports `pipefail`. The result is cached.
fn strict() -> Option<&'static str> {
    static FOUND: OnceLock<Option<&str>> = OnceLock::new();
    *FOUND.get_or_init(|| {
        SHELLS.into_iter().find(|shell| {
            let mut command = Command::new(shell);
            command.args(OPTIONS).arg(":").stdin(Stdio::null());
            let status = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
            status.is_ok_and(|status| status.success())
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipeline_fails_with_any_of_its_commands() {
        let run = |text: &str| {
            let words = words(text);
            Command::new(&words[0]).args(&words[1..]).status().unwrap().success()
        };
        assert!(run("true | true"));
        assert!(!run("true | false"));
        assert!(strict().is_none() || !run("false | true"));
    }
}
