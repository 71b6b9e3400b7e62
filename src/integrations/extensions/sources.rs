//! Finds the SQLite extension libraries in the paths of `-extensions-path`, which may be files,
//! directories, or zip and tar.gz archives.
//!
//! Directories and archives may hold other files too, such as a licence. Archives are unpacked
//! without their directory structure, so that no name in them can escape the destination directory.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use flate2::read::{DeflateDecoder, GzDecoder};
use rawzip::{CompressionMethod, ZipArchive};

use super::elf::{HEADER_BYTES, MAGIC, check_elf};
use crate::common::os::fs::{self, File};

/// The size limit of an unpacked library. ICU with all its data is about a sixth of this.
const LIBRARY_BYTES_MAX: u64 = 256 << 20;

const UNKNOWN_COMPRESSION: &str = "its compression is unknown: unpack it into a directory";

/// The reason why a path yields no usable libraries.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BadSource {
    #[error("{0}: {1}")]
    Read(PathBuf, io::Error),
    #[error(
        "{0} contains no Linux library: specify a .so file, or a directory, .zip or .tar.gz of them"
    )]
    Empty(PathBuf),
    #[error("{name} from {path}: {reason}")]
    Library { name: PathBuf, path: PathBuf, reason: io::Error },
}

/// Returns the libraries in the order of `paths`, and sorted by name within each path. Archives are
/// unpacked into the directory `unpacked`, which is emptied first. Without it, archives are
/// refused.
pub(super) fn libraries(
    paths: &[PathBuf],
    unpacked: Option<&Path>,
) -> Result<Vec<PathBuf>, BadSource> {
    if let Some(dir) = unpacked {
        fs::remove_dir_all(dir).ok();
    }
    let (mut libraries, mut names) = (Vec::new(), BTreeSet::new());
    for path in paths {
        let mut in_path =
            find(path, unpacked).map_err(|error| BadSource::Read(path.clone(), error))?;
        in_path.sort();
        if is_empty_dir(path) {
            log::warn!("the directory {} has no extensions", path.display());
        } else if in_path.is_empty() {
            return Err(BadSource::Empty(path.clone()));
        }
        for library in in_path {
            let name = library.file_name().unwrap_or_default().to_owned();
            let twice = || io::Error::other("two libraries have this name: remove one");
            let checked = if names.insert(name.clone()) { check(&library) } else { Err(twice()) };
            let (name, path) = (name.into(), path.clone());
            checked.map_err(|error| BadSource::Library { name, path, reason: error })?;
            libraries.push(library);
        }
    }
    Ok(libraries)
}

/// Whether `path` is a directory with only hidden files. That is no error, because container images
/// configure such a directory for the user to fill.
fn is_empty_dir(path: &Path) -> bool {
    let is_hidden = |entry: fs::DirEntry| entry.file_name().as_bytes().starts_with(b".");
    fs::read_dir(path).is_ok_and(|mut entries| entries.all(|entry| entry.is_ok_and(is_hidden)))
}

fn check(library: &Path) -> io::Result<()> {
    let file = File::open(library)?;
    check_elf(&header(&file)?, file.metadata()?.len(), std::env::consts::ARCH)
        .map_err(io::Error::other)
}

fn find(path: &Path, unpacked: Option<&Path>) -> io::Result<Vec<PathBuf>> {
    // Make the path absolute, because the loader searches the system directories for a name without
    // a slash.
    let path = std::path::absolute(path)?;
    if path.is_dir() {
        return from_dir(&path);
    }
    let unpacked = unpacked.ok_or_else(|| io::Error::other("unpack it and specify the directory"));
    match header(File::open(&path)?)?.as_slice() {
        [b'P', b'K', ..] => from_zip(&fs::read(&path)?, unpacked?),
        [0x1f, 0x8b, ..] => from_tar(File::open(&path)?, unpacked?),
        start => Ok(Vec::from_iter(start.starts_with(MAGIC).then_some(path))),
    }
}

fn from_dir(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut libraries = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_file() && is_library(&path, &header(File::open(&path)?)?) {
            libraries.push(path);
        }
    }
    Ok(libraries)
}

fn from_zip(bytes: &[u8], dir: &Path) -> io::Result<Vec<PathBuf>> {
    let archive = ZipArchive::from_slice(bytes).map_err(io::Error::other)?;
    let (mut entries, mut libraries) = (archive.entries(), Vec::new());
    while let Some(entry) = entries.next_entry().map_err(io::Error::other)? {
        let stored = archive.get_entry(entry.wayfinder()).map_err(io::Error::other)?;
        let content: Box<dyn Read> = match entry.compression_method() {
            CompressionMethod::STORE => Box::new(stored.data()),
            CompressionMethod::DEFLATE => Box::new(DeflateDecoder::new(stored.data())),
            _ => return Err(io::Error::other(UNKNOWN_COMPRESSION)),
        };
        let name = Path::new(OsStr::from_bytes(entry.file_path().as_bytes()));
        libraries.extend(unpack(name, &mut stored.verifying_reader(content), dir)?);
    }
    Ok(libraries)
}

fn from_tar(file: File, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let (mut archive, mut libraries) = (tar::Archive::new(GzDecoder::new(file)), Vec::new());
    for entry in archive.entries()? {
        let mut entry = entry?;
        if entry.header().entry_type().is_file() {
            let name = entry.path()?.into_owned();
            libraries.extend(unpack(&name, &mut entry, dir)?);
        }
    }
    // Read to the end, where gzip's checksum is.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    Ok(libraries)
}

fn unpack(name: &Path, content: &mut dyn Read, dir: &Path) -> io::Result<Option<PathBuf>> {
    let start = header(&mut *content)?;
    if !is_library(name, &start) {
        return Ok(None);
    }
    let Some(name) = name.file_name() else { return Ok(None) };
    fs::create_dir_all(dir)?;
    let path = dir.join(name);
    let mut whole = start.chain(content).take(LIBRARY_BYTES_MAX + 1);
    if io::copy(&mut whole, &mut File::create(&path)?)? > LIBRARY_BYTES_MAX {
        return Err(io::Error::other(format!("a library has more than {LIBRARY_BYTES_MAX} bytes")));
    }
    Ok(Some(path))
}

/// A `.so` file counts even if it is not an ELF file, so that it fails the start instead of being
/// silently ignored.
fn is_library(path: &Path, header: &[u8]) -> bool {
    let name = path.file_name().unwrap_or_default().as_bytes();
    !name.starts_with(b".") && (header.starts_with(MAGIC) || name.ends_with(b".so"))
}

fn header(content: impl Read) -> io::Result<Vec<u8>> {
    crate::common::util::streams::read_prefix(content, HEADER_BYTES)
}
