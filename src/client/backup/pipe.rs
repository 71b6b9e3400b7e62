//! Destinations that are written in place: standard output under any name, and pipes.
//!
//! A shell turns `>(command)` into a name such as `/dev/fd/63`. Nothing can be renamed there.

use std::fs::{self, File, Metadata, OpenOptions};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use rustix::process::geteuid;

use super::run::Output;
use super::target::refuse_strangers;
use crate::client::failure::{Failure, Status};

/// Names of standard output. It may be a socket or a file that is appended to, so none is opened.
const STDOUT: [&str; 3] = ["/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"];

/// Returns the output for `path`, unless it is to be a file.
pub(super) fn output_at(path: &Path) -> Option<Output> {
    if STDOUT.iter().any(|name| path == Path::new(name)) {
        return Some(Output::Stdout);
    }
    let is_pipe = fs::metadata(path).is_ok_and(|found| found.file_type().is_fifo());
    is_pipe.then(|| Output::Pipe(path.to_owned()))
}

/// Opens a pipe, and waits for its reader. Refuses one that another user may have planted.
pub(super) fn open(path: &Path) -> Result<File, Failure> {
    let failed = |error| Failure::local(format!("cannot write {}", path.display()), &error);
    let check = |found: Metadata| {
        if found.file_type().is_fifo() && [0, geteuid().as_raw()].contains(&found.uid()) {
            return Ok(());
        }
        let text = format!(
            "-o {0}: this is another user's pipe; if that user may have the copy, use -o - > {0}",
            path.display()
        );
        Err(Failure::new(Status::LocalFile, text))
    };
    refuse_strangers(path)?;
    check(fs::metadata(path).map_err(failed)?)?;
    let pipe = OpenOptions::new().write(true).open(path).map_err(failed)?;
    // The name may lead elsewhere by now.
    check(pipe.metadata().map_err(failed)?).map(|()| pipe)
}
