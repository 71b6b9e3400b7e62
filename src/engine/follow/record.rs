//! What a restore must know about a followed file, apart from its pages.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::view::{CHANGE_COUNTER_AT, FREE_PAGES_AT, FileView};
use crate::common::os::fs;
use crate::common::util::hex;
use crate::engine::files::header::HEADER_BYTES;

/// The extended attribute that holds a POSIX access control list.
const ACL_ATTRIBUTE: &str = "system.posix_acl_access";

/// Enough for an access control list with 500 entries.
const ACL_BYTES_MAX: usize = 4096;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileRecord {
    /// The committed header in hexadecimal. The captured page 1 has a normalised one.
    pub(crate) header: String,
    /// The absolute path without symbolic links. Bytes that are not UTF-8 are replaced.
    pub(crate) path: String,
    /// Tells the file from another one that has taken its name.
    #[serde(default)]
    pub(crate) identity: u64,
    pub(crate) access: Access,
    /// The directories of `path`, from the innermost one to the root.
    pub(crate) directories: Vec<Access>,
}

/// Who may open a file or a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Access {
    pub(crate) owner: u32,
    pub(crate) group: u32,
    /// With an access control list, the group's bits are the list's mask.
    pub(crate) mode: u32,
    /// The access control list in hexadecimal, as Linux stores it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) acl: Option<String>,
}

impl FileRecord {
    /// The header's change counter. In WAL mode, only some commits increase it.
    pub(crate) fn counter(&self) -> Option<u32> {
        self.header_word(CHANGE_COUNTER_AT)
    }

    pub(crate) fn header_bytes(&self) -> Option<[u8; HEADER_BYTES]> {
        hex::decode(&self.header)?.try_into().ok()
    }

    pub(crate) fn free_pages(&self) -> u32 {
        self.header_word(FREE_PAGES_AT).unwrap_or(0)
    }

    fn header_word(&self, at: usize) -> Option<u32> {
        u32::from_str_radix(self.header.get(2 * at..)?.get(..2 * size_of::<u32>())?, 16).ok()
    }

    pub(super) fn read(view: &FileView, header: &[u8; HEADER_BYTES]) -> io::Result<Self> {
        let path = &view.path;
        Ok(Self {
            identity: view.identity().checksum(),
            header: hex::encode(header),
            path: path.to_string_lossy().into_owned(),
            access: Access::read(path)?,
            directories: path.ancestors().skip(1).map(Access::read).collect::<io::Result<_>>()?,
        })
    }
}

impl Access {
    fn read(path: &Path) -> io::Result<Self> {
        let (metadata, mut acl) = (fs::metadata(path)?, [0; ACL_BYTES_MAX]);
        let acl_bytes = rustix::fs::getxattr(path, ACL_ATTRIBUTE, &mut acl).ok();
        Ok(Self {
            owner: metadata.uid(),
            group: metadata.gid(),
            mode: metadata.mode() & 0o7777,
            acl: acl_bytes.map(|bytes| hex::encode(&acl[..bytes])),
        })
    }
}
