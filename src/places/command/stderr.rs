//! Captures the tail of a command's stderr for error messages.

use std::io::{self, PipeWriter, Read as _};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{Receiver, bounded};

use crate::os;

/// Length of the tail.
const BYTES_MAX: usize = 500;

/// How long to wait for EOF after the command exits. Its children may keep stderr open.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// The tail of a command's stderr, collected by a background thread.
pub(super) struct Stderr {
    tail: Arc<Mutex<Vec<u8>>>,
    ended: Receiver<()>,
}

impl Stderr {
    /// Starts collecting. Pass the returned pipe to the command as its stderr.
    pub(super) fn collect() -> io::Result<(Self, PipeWriter)> {
        let (mut pipe, stderr) = io::pipe()?;
        let tail = Arc::new(Mutex::new(Vec::new()));
        let (open, ended) = bounded::<()>(0);
        let shared = Arc::clone(&tail);
        os::spawn("command-stderr", move || {
            let _open = open;
            let mut buffer = [0; BYTES_MAX];
            while let Ok(count @ 1..) = pipe.read(&mut buffer) {
                let mut tail = os::lock(&shared);
                tail.extend_from_slice(&buffer[..count]);
                let too_many = tail.len().saturating_sub(BYTES_MAX);
                drop(tail.drain(..too_many));
            }
        })?;
        Ok((Self { tail, ended }, stderr))
    }

    /// Returns the tail as a one-line suffix for an error message, or "". Call it after the exit.
    pub(super) fn tail(&self) -> String {
        self.ended.recv_timeout(WAIT_MAX).ok();
        let text = String::from_utf8_lossy(&os::lock(&self.tail)).into_owned();
        // Strip control characters, so that the command cannot inject terminal escapes into the
        // log.
        let words = text.split(|letter: char| letter.is_whitespace() || letter.is_control());
        match words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ") {
            words if words.is_empty() => words,
            words => format!("; it said: {words}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn words_that_come_late_are_waited_for() {
        let heard = |said: &'static [u8]| {
            let (words, mut stderr) = Stderr::collect().unwrap();
            let speaks = os::spawn("test-speaks", move || {
                std::thread::sleep(Duration::from_millis(50));
                stderr.write_all(said).unwrap();
            })
            .unwrap();
            let last = words.tail();
            speaks.join().unwrap();
            last
        };
        assert_eq!(heard(b"no  space\non it\n"), "; it said: no space on it");
        assert_eq!(heard(b"\x1b]0;title\x07full"), "; it said: ]0;title full");
        assert_eq!(heard(b""), "");
    }
}
