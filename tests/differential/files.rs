//! Creates the database file that a run of the differential test starts from, with a random
//! encoding, page size and header. The header offsets are those of SQLite's `fileformat2.html`,
//! section 1.3.

use std::fs;
use std::path::Path;

use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};

use super::generator::Generator;
use super::plain::Plain;

const ENCODINGS: [&str; 4] = ["UTF-8", "UTF-8", "UTF-16le", "UTF-16be"];

/// Changes to the file header that SQLite accepts, and may undo by itself.
const HEADER_VARIANTS: [fn(&mut Vec<u8>); 6] = [
    |_| (),
    |file| file[18..20].copy_from_slice(&[2, 2]),
    // The file was created by SQLite before 3.7.0.
    |file| [28..32, 92..100].into_iter().for_each(|field| file[field].fill(0)),
    // SQLite before 3.7.0 has written to a newer file, and has not updated the page count.
    |file| {
        file[28..32].copy_from_slice(&2_u32.to_be_bytes());
        file[27] ^= 1;
    },
    // `auto_vacuum` is FULL, but pages are free.
    |file| file[64..68].fill(0),
    // The header suggests a cache size, and space is preallocated after the last page.
    |file| {
        file[48..52].copy_from_slice(&50_u32.to_be_bytes());
        file.resize(file.len() + 65_536, 0);
    },
];

pub(super) fn make(generator: &mut Generator, path: &Path) {
    let encoding = ENCODINGS[generator.below(ENCODINGS.len())];
    let page_bytes: u32 = generator.text("{page_size}").parse().unwrap();
    let auto_vacuum = generator.text("{auto_vacuum}");
    let open = || Connection::open(path).unwrap();
    let first = format!(
        "PRAGMA page_size={page_bytes}; PRAGMA auto_vacuum={auto_vacuum}; PRAGMA user_version=1"
    );
    open().execute_batch(&first).unwrap();
    if generator.below(4) == 0 {
        change(path, |file| reserve(file, page_bytes));
    }
    let connection = open();
    let is_legacy = generator.below(4) == 0;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_LEGACY_FILE_FORMAT, is_legacy).unwrap();
    let freed = "CREATE TABLE freed AS SELECT zeroblob(70000)";
    connection.execute_batch(&format!("PRAGMA encoding='{encoding}'; {freed}")).unwrap();
    drop(connection);
    Plain::new(path, false).run(&generator.setup(), OpenFlags::default());
    open().execute_batch("DROP TABLE freed").unwrap();
    change(path, HEADER_VARIANTS[generator.below(HEADER_VARIANTS.len())]);
}

/// Reserves the end of each page, as extensions do. The file must have one empty page.
fn reserve(file: &mut [u8], page_bytes: u32) {
    const RESERVED: u8 = 24;
    file[20] = RESERVED;
    let content_start = u16::try_from(page_bytes - u32::from(RESERVED)).unwrap();
    file[105..107].copy_from_slice(&content_start.to_be_bytes());
}

fn change(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut file = fs::read(path).unwrap();
    change(&mut file);
    fs::write(path, file).unwrap();
}
