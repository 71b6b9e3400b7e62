//! Redirects a script's output to a file or to a shell command, for the dot-commands `.output` and
//! `.once`.

use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use super::words::{check_no_options, expected};
use crate::client::failure::Failure;
use crate::common::os::fs::File;

#[derive(Default)]
pub(in crate::client::sql) struct Redirect {
    /// The current destination. `None` means standard output.
    sink: Option<BufWriter<Box<dyn Write>>>,
    child: Option<Child>,
    /// `None` unless `.once` is active. Then it records whether the one command or line of SQL to
    /// which `.once` applies has begun.
    pub(in crate::client::sql) is_used_up: Option<bool>,
}

impl Redirect {
    pub(in crate::client::sql) fn open(&mut self, words: &[String]) -> Result<(), Failure> {
        self.close()?;
        let target = words.join(" ");
        let failed = |error| Failure::unwritable(Path::new(&target), &error);
        let sink: Box<dyn Write> = if let Some(command) = target.strip_prefix('|') {
            let child = Command::new("/bin/sh").args(["-c", command]).stdin(Stdio::piped()).spawn();
            Box::new(self.child.insert(child.map_err(failed)?).stdin.take().expect("it is piped"))
        } else {
            check_no_options(words)?;
            match target.as_str() {
                _ if words.len() > 1 => return Err(expected("one file's name")),
                _ if words.is_empty() => return Ok(()),
                "stdout" | "/dev/stdout" => return Ok(()),
                "stderr" | "/dev/stderr" => Box::new(io::stderr()),
                "off" => Box::new(io::sink()),
                path => Box::new(File::create(path).map_err(failed)?),
            }
        };
        self.sink = Some(BufWriter::new(sink));
        Ok(())
    }

    /// Ends the redirection. If the output went to a command, waits for that command to exit, so
    /// that its output comes first.
    pub(in crate::client::sql) fn close(&mut self) -> io::Result<()> {
        let Redirect { sink, child, .. } = std::mem::take(self);
        let flushed = sink.map_or(Ok(()), |mut sink| sink.flush());
        child.map_or(Ok(()), |mut child| child.wait().map(drop)).and(flushed)
    }

    /// Returns the redirected output, or `standard` if there is no redirection.
    pub(in crate::client::sql) fn or<'o>(
        &'o mut self,
        standard: &'o mut dyn Write,
    ) -> &'o mut dyn Write {
        match &mut self.sink {
            Some(sink) => sink,
            None => standard,
        }
    }
}
