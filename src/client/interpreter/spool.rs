//! Holds the rest of an input in a file, so that a pipe of any length can be read twice.

use std::io::{self, BufReader, BufWriter, Seek as _};
use std::os::unix::fs::OpenOptionsExt as _;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::failure::Failure;
use crate::client::inspect::scratch_folder;
use crate::os;
use crate::os::fs::{self, File};

/// A file without a name, which holds values in order.
pub(super) struct InputSpool(BufWriter<File>);

impl InputSpool {
    pub(super) fn new() -> Result<InputSpool, Failure> {
        let path = scratch_folder().join(format!("quorlite-{}", os::random_name()));
        let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path);
        let file = file.and_then(|file| fs::remove_file(&path).map(|()| file));
        Ok(InputSpool(BufWriter::new(file.map_err(failed)?)))
    }

    pub(super) fn push(&mut self, value: &impl Serialize) -> Result<(), Failure> {
        serde_json::to_writer(&mut self.0, value).map_err(failed)
    }

    pub(super) fn read<T: DeserializeOwned + 'static>(
        self,
    ) -> Result<impl Iterator<Item = Result<T, Failure>>, Failure> {
        let mut file = self.0.into_inner().map_err(failed)?;
        file.rewind().map_err(failed)?;
        let values = serde_json::Deserializer::from_reader(BufReader::new(file)).into_iter();
        Ok(values.map(|value| value.map_err(failed)))
    }
}

fn failed(error: impl Into<io::Error>) -> Failure {
    let what = format!("cannot keep the input in {}", scratch_folder().display());
    Failure::local(what, &error.into())
}
