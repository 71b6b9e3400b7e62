//! Opens a file or a pipe, and feeds its text to the parser.

use std::io::{self, Read, Seek as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;
use std::rc::Rc;

use rustix::fs::{Mode, OFlags};

use super::options::ImportCommand;
use super::parser::{RowParser, Step};
use super::pipe::Pipe;
use super::text::{self, Flow, Reopen, TextReader};
use super::wire::Rows;
use crate::client::failure::Failure;
use crate::client::terminal::Terminal;
use crate::common::os::fs::UnwatchedFile;
use crate::common::util::streams;

/// The opened FILE argument. A regular file with `--follow` has both a pipe and `reopen`.
pub(super) struct Input {
    pub(super) pipe: Option<Pipe>,
    pub(super) reopen: Option<Reopen>,
    /// The size of a regular file.
    bytes: Option<u64>,
}

impl Input {
    pub(super) fn open(import: &ImportCommand) -> Result<Self, Failure> {
        let name = import.input_name();
        Self::try_open(import)
            .map_err(|error| Failure::local(format!("cannot open {name}"), &error))
    }

    fn try_open(import: &ImportCommand) -> io::Result<Self> {
        let mut file = UnwatchedFile::from(if import.file == "-" {
            io::stdin().as_fd().try_clone_to_owned()?
        } else {
            // Without `NOCTTY`, a serial port could become the controlling terminal of a service,
            // and its bytes would then send signals.
            let flags = OFlags::RDONLY | OFlags::NOCTTY | OFlags::CLOEXEC;
            rustix::fs::open(import.file.as_str(), flags, Mode::empty())?
        });
        let metadata = file.metadata()?;
        let mut input = Self { pipe: None, reopen: None, bytes: None };
        if metadata.is_file() {
            input.reopen = Some(reopener(file.try_clone()?, file.stream_position()?));
            input.bytes = Some(metadata.len());
        }
        if import.follow || !metadata.is_file() {
            input.pipe = Some(Pipe::start(import, file)?);
        }
        Ok(input)
    }

    /// Returns a reader of the text. It shows a progress bar if there is a `terminal`.
    pub(super) fn text(
        &self,
        import: &ImportCommand,
        terminal: Option<Terminal>,
    ) -> Result<TextReader, Failure> {
        let name = import.input_name();
        let progress = terminal.map(|terminal| terminal.progress("importing", self.bytes));
        let counted = |mut source: Box<dyn Read>| {
            streams::from_fn(move |buffer| {
                let count = source.read(buffer)?;
                progress.iter().for_each(|progress| progress.add(count as u64));
                Ok(count)
            })
        };
        let source: Box<dyn Read> = match (&self.pipe, &self.reopen) {
            (Some(pipe), _) => Box::new(counted(Box::new(pipe.clone()))),
            (None, reopen) => {
                let file = reopen.as_ref().expect("the input is a pipe or a file")();
                let file = file.map_err(|error| Failure::unreadable(name, &error))?;
                Box::new(text::decoded(
                    counted(file),
                    import.charset(true),
                    text::StartCheck::Format,
                ))
            }
        };
        Ok(TextReader::new(name, source))
    }
}

/// Reads `file` from the offset `start` on.
pub(super) fn reopener(file: UnwatchedFile, start: u64) -> Reopen {
    let file = Rc::new(file);
    Rc::new(move || {
        let (file, mut offset) = (Rc::clone(&file), start);
        Ok(Box::new(streams::from_fn(move |buffer| {
            file.read_at(buffer, offset).inspect(|count| offset += *count as u64)
        })))
    })
}

impl TextReader {
    /// Appends rows until `rows` is full, or the input pauses or ends, which both give `NeedsText`.
    pub(super) fn read(
        &mut self,
        parser: &mut RowParser,
        rows: &mut Rows,
    ) -> Result<Step, Failure> {
        loop {
            let step = self.text.consume(self.flow, |lines| parser.read(lines, rows))?;
            match self.flow {
                _ if step != Step::NeedsText => return Ok(step),
                Flow::Continues => self.fill()?,
                Flow::Paused => {
                    self.flow = Flow::Continues;
                    return Ok(step);
                }
                Flow::Ended => return parser.finish(rows).map(|()| step),
            }
        }
    }
}

/// An input and its parser.
pub(super) struct RowSource {
    pub(super) reader: TextReader,
    pub(super) parser: RowParser,
}

impl RowSource {
    /// Appends rows until `rows` is full, or the input pauses or ends. Returns whether more rows
    /// may follow.
    pub(super) fn read(&mut self, rows: &mut Rows) -> Result<bool, Failure> {
        let step = self.reader.read(&mut self.parser, rows)?;
        Ok(step == Step::Full || self.reader.flow != Flow::Ended)
    }
}
