//! Tests the checks on an uploaded file (a load): valid databases and SQL scripts are accepted, and
//! an invalid file fails with an error that states the reason.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use quorlite::engine::check::load::{self, LoadError};
use quorlite::engine::check::upload::{Kind, Room, Upload};
use rusqlite::Connection;

use crate::database_files::support::{assert_intact, query, temp_dir};
use crate::support::files::gzip;

fn create_database(dir: &Path, sql: &str) -> PathBuf {
    let path = dir.join("original");
    let connection = Connection::open(&path).expect("the test is right");
    connection.execute_batch(sql).expect("the test is right");
    connection.close().expect("the test is right");
    path
}

const ROWS: &str = "CREATE TABLE t(a INTEGER PRIMARY KEY, b TEXT); CREATE INDEX i ON t(b);
    WITH RECURSIVE n(x) AS (VALUES(1) UNION ALL SELECT x+1 FROM n WHERE x<3000)
    INSERT INTO t SELECT x, hex(randomblob(40)) FROM n;";

/// Stages an upload in `dir` and checks it, as a node does. Returns its kind and the staged file.
fn load(dir: &Path, source: impl Read) -> Result<(Kind, PathBuf), LoadError> {
    let space = Room::new(dir.to_owned(), 0);
    let mut upload = Upload::new(source, space)?;
    let staged = dir.join("staged?%#");
    io::copy(&mut upload, &mut fs::File::create(&staged).expect("the test is right"))?;
    let kind = upload.kind();
    if kind == Kind::Database {
        load::check(&staged, || true)?;
    }
    Ok((kind, staged))
}

fn load_error(bytes: &[u8]) -> String {
    load(temp_dir().path(), bytes).expect_err("the file is bad").to_string()
}

#[test]
fn valid_files_are_accepted() {
    let home = temp_dir();
    let wal = create_database(home.path(), &format!("PRAGMA journal_mode=WAL; {ROWS}"));
    let plain = fs::read(&wal).unwrap();
    assert_eq!(plain[18..20], [2, 2], "a WAL database");
    let mut members = gzip(&plain[..10_000]);
    members.extend(gzip(&plain[10_000..]));
    let mut delete = plain.clone();
    delete[18..20].copy_from_slice(&[1, 1]);
    for bytes in [plain.clone(), delete, gzip(&plain), members] {
        let (kind, staged) = load(home.path(), bytes.as_slice()).unwrap();
        assert_eq!(kind, Kind::Database);
        assert_eq!(fs::read(staged).unwrap(), plain, "staged as a WAL database");
    }
    let (kind, staged) =
        load(home.path(), gzip("SELECT 'x\u{e9}';".as_bytes()).as_slice()).unwrap();
    assert_eq!((kind, fs::read(staged).unwrap().len()), (Kind::Script, 13));
    assert_eq!(load(home.path(), io::empty()).unwrap().0, Kind::Empty);
    assert_eq!(load(home.path(), &b"SQLite format"[..]).unwrap().0, Kind::Script);
}

#[test]
fn databases_with_any_sqlite_feature_are_accepted() {
    for sql in [
        "PRAGMA encoding='UTF-16be'; CREATE TABLE t(a); INSERT INTO t VALUES('x')",
        "PRAGMA page_size=512; CREATE TABLE t(a)",
        "PRAGMA page_size=65536; CREATE TABLE t(a)",
        "PRAGMA auto_vacuum=FULL; CREATE TABLE t(a)",
        "CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f VALUES('x');
         CREATE VIRTUAL TABLE r USING rtree(i,a,b); INSERT INTO r VALUES(1,2,3)",
        // A view triggers our own page accounting, which must include overflow pages.
        "CREATE TABLE t(a); INSERT INTO t VALUES(zeroblob(100000)); CREATE VIEW v AS SELECT 1",
        "PRAGMA auto_vacuum=FULL; PRAGMA page_size=512; CREATE TABLE t(a PRIMARY KEY) WITHOUT ROWID;
         INSERT INTO t VALUES(zeroblob(100000)); CREATE VIEW v AS SELECT 1",
        "PRAGMA ignore_check_constraints=ON; CREATE TABLE t(a CHECK(a > 1)); INSERT INTO t VALUES(0)",
    ] {
        let home = temp_dir();
        let path = create_database(home.path(), sql);
        let (_, staged) = load(home.path(), fs::File::open(path).unwrap()).unwrap();
        let connection = Connection::open(staged).unwrap();
        assert_intact_ignoring_checks(&connection);
    }
}

fn assert_intact_ignoring_checks(connection: &Connection) {
    connection.execute_batch("PRAGMA ignore_check_constraints=ON").expect("the test is right");
    assert_intact(connection);
}

#[test]
fn truncated_and_corrupted_files_are_refused() {
    let home = temp_dir();
    let good = fs::read(create_database(home.path(), ROWS)).unwrap();
    let pages = good.len() / 4096;
    assert_eq!(
        load_error(&good[..14]),
        "the file is cut short: a database's header has 100 bytes, it has 14"
    );
    let header_only = load_error(&good[..100]);
    assert_eq!(
        header_only,
        format!(
            "the file is cut short: its header promises {pages} pages of 4096 bytes, it has 100 bytes"
        )
    );
    let half = load_error(&good[..good.len() / 2]);
    assert!(half.starts_with("the file is cut short: its header promises"), "{half}");
    let mut random = good.clone();
    for (at, byte) in random.iter_mut().enumerate().skip(2 * 4096) {
        *byte = u8::try_from(at * at % 251).unwrap();
    }
    assert!(load_error(&random).starts_with("the database is damaged"), "{}", load_error(&random));
    for (size, expected) in [([0x20, 0x00], "pages of"), ([0x08, 0x00], "is damaged")] {
        let mut other = good.clone();
        other[16..18].copy_from_slice(&size);
        let message = load_error(&other);
        assert!(message.contains(expected), "{message}");
    }
    let mut odd = good.clone();
    odd[17] = 1;
    assert!(
        load_error(&odd).contains("a page size of 4097 bytes cannot be"),
        "{}",
        load_error(&odd)
    );
    let mut schema = good.clone();
    let at = schema.windows(12).position(|window| window == b"CREATE TABLE").unwrap();
    schema[at..at + 12].copy_from_slice(b"CRXATE TABLE");
    assert!(load_error(&schema).starts_with("the database is damaged"), "{}", load_error(&schema));
}

/// Corrupts a file, given the offset of the first freelist trunk and a table's root page.
type Corruption = fn(&mut [u8], usize, u32);

/// SQLite's own check misses these page errors when the last schema element is a view.
#[test]
fn unused_and_doubly_used_pages_are_found_when_the_schema_ends_with_a_view() {
    const FREE_COUNT: usize = 36;
    let leave_out_one = |bytes: &mut [u8], trunk: usize, _: u32| {
        for at in [FREE_COUNT, trunk + 4] {
            change_number(bytes, at, |count| count - 1);
        }
    };
    let list_one_in_use = |bytes: &mut [u8], trunk: usize, root: u32| {
        change_number(bytes, trunk + 8, |_| root);
    };
    let make_leaf_of_root = |bytes: &mut [u8], _: usize, root: u32| {
        // The first pointer map entry describes page 3.
        bytes[4096 + 5 * (root as usize - 3)] = 5;
    };
    let cases: [(&str, Corruption, &str); 4] = [
        ("NONE", leave_out_one, "is never used"),
        ("NONE", list_one_in_use, "is used twice"),
        ("INCREMENTAL", leave_out_one, "is never used"),
        ("INCREMENTAL", make_leaf_of_root, "pointer map has a wrong entry for page 3"),
    ];
    for (kind, corrupt, expected) in cases {
        let home = temp_dir();
        let end = "CREATE TABLE u AS SELECT * FROM t; DROP TABLE u; CREATE VIEW v AS SELECT 1;";
        let path =
            create_database(home.path(), &format!("PRAGMA auto_vacuum={kind}; {ROWS} {end}"));
        load::check(&path, || true).unwrap();
        let sql = "SELECT rootpage FROM sqlite_schema WHERE name = 't'";
        let opened = Connection::open(&path).unwrap();
        let root = opened.query_row(sql, [], |row| row.get(0)).unwrap();
        opened.close().unwrap();
        let mut bytes = fs::read(&path).unwrap();
        let trunk = u32::from_be_bytes(bytes[32..36].try_into().unwrap()) as usize;
        corrupt(&mut bytes, (trunk - 1) * 4096, root);
        fs::write(&path, &bytes).unwrap();
        assert_intact(&Connection::open(&path).unwrap());
        let error = load::check(&path, || true).expect_err(expected).to_string();
        assert!(error.contains(expected), "{kind}: {error}");
    }
}

fn change_number(bytes: &mut [u8], at: usize, change: impl Fn(u32) -> u32) {
    let number = u32::from_be_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
    bytes[at..at + 4].copy_from_slice(&change(number).to_be_bytes());
}

#[test]
fn a_file_that_is_neither_a_database_nor_sql_is_refused() {
    let noise: Vec<u8> = (0..9000_u32).map(|at| (at * 37 % 255) as u8 ^ 0x91).collect();
    assert!(load_error(&noise).contains("is the file encrypted?"), "{}", load_error(&noise));
    assert!(load_error(b"SELECT 1;\0").contains("byte 9 is not"), "{}", load_error(b"SELECT 1;\0"));
    assert!(
        load_error(
            b"SQLite format 4\0 and so on, a hundred bytes and more of it, which is enough \
        to look at what it is, isn't it"
        )
        .contains("first 16 bytes"),
        "another magic"
    );
}

/// An upload whose client disconnects.
struct BrokenUpload<'a>(&'a [u8]);
impl Read for BrokenUpload<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer)? {
            0 => Err(io::Error::new(io::ErrorKind::ConnectionReset, "client gone")),
            count => Ok(count),
        }
    }
}

#[test]
fn broken_gzip_is_distinguished_from_a_broken_upload() {
    let home = temp_dir();
    let good = gzip(&fs::read(create_database(home.path(), ROWS)).unwrap());
    for length in [2, 9, 10, good.len() / 2, good.len() - 1] {
        let message = load_error(&good[..length]);
        assert!(message.contains("its gzip stream has no end"), "{length}: {message}");
    }
    let mut flipped = good.clone();
    let middle = flipped.len() / 2;
    flipped[middle] ^= 0x10;
    flipped[middle + 1] ^= 0xff;
    let message = load_error(&flipped);
    // The error depends on which bit was flipped.
    let words = ["damaged", "too long", "cut short", "no end"];
    assert!(words.iter().any(|word| message.contains(word)), "{message}");
    assert!(load_error(&gzip(&good)).contains("neither a SQLite database"), "packed twice");

    let error = load(home.path(), BrokenUpload(&good[..good.len() / 2])).unwrap_err();
    assert!(
        matches!(&error, LoadError::Read(inner) if inner.to_string() == "client gone"),
        "{error}"
    );
}

#[test]
fn utf16_scripts_and_tar_or_zip_archives_are_recognised() {
    let sql = "CREATE TABLE k(a); INSERT INTO k VALUES('K\u{fc}che');\r\n";
    let utf16: Vec<u8> = sql.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let with_bom = [b"\xff\xfe", utf16.as_slice()].concat();
    for bytes in [with_bom.clone(), gzip(&with_bom)] {
        let home = temp_dir();
        let (kind, staged) = load(home.path(), bytes.as_slice()).unwrap();
        assert_eq!((kind, fs::read_to_string(staged).unwrap().as_str()), (Kind::Script, sql));
    }
    let odd = load_error(&with_bom[..with_bom.len() - 1]);
    assert!(odd.contains("UTF-16LE"), "{odd}");
    let unmarked = load_error(&utf16);
    assert!(unmarked.contains("UTF-16 without a byte order mark"), "{unmarked}");
    let mut tar = vec![0; 1024];
    tar[..6].copy_from_slice(b"app.db");
    tar[257..262].copy_from_slice(b"ustar");
    for (bytes, name) in [(gzip(&tar), "tar xf"), (b"PK\x03\x04rest".to_vec(), "unzip")] {
        let refused = load_error(&bytes);
        assert!(refused.contains(name) && refused.contains("archive"), "{refused}");
    }
}

#[test]
fn a_gzip_bomb_stops_when_free_space_runs_out() {
    let home = temp_dir();
    let bomb = gzip(&vec![b' '; 64 << 20]);
    let space = Room::new(home.path().to_owned(), u64::MAX / 2);
    let mut upload = Upload::new(bomb.as_slice(), space).unwrap();
    let error = LoadError::from(io::copy(&mut upload, &mut io::sink()).unwrap_err());
    assert!(matches!(error, LoadError::NoSpace { .. }), "{error}");
    // Bytes after the last page are preallocated space. They are dropped, however many there are.
    let mut padded = fs::read(create_database(home.path(), ROWS)).unwrap();
    let database_bytes = padded.len() as u64;
    padded.resize(64 << 20, 0);
    let space = Room::new(home.path().to_owned(), 0);
    let mut upload = Upload::new(io::Cursor::new(gzip(&padded)), space).unwrap();
    assert_eq!(io::copy(&mut upload, &mut io::sink()).unwrap(), database_bytes);
}

#[test]
fn nothing_of_a_hostile_schema_runs() {
    let home = temp_dir();
    let path = create_database(
        home.path(),
        "CREATE TABLE t(a); CREATE TABLE evil(a);
         CREATE VIEW v AS SELECT load_extension('x') FROM t;
         CREATE TRIGGER tr AFTER INSERT ON t BEGIN INSERT INTO evil VALUES(1); END;
         CREATE TABLE g(a, b AS (abs(a))); INSERT INTO g VALUES(1); INSERT INTO t VALUES(1);",
    );
    let before = fs::read(&path).unwrap();
    load::check(&path, || true).unwrap();
    assert_eq!(fs::read(&path).unwrap(), before, "the check changes nothing");
    let error = load::check(&path, || false);
    assert!(error.is_ok() || matches!(error, Err(LoadError::Stopped)), "{error:?}");
    assert_eq!(query(&Connection::open(&path).unwrap(), "SELECT a FROM evil"), ["Integer(1)"]);
}

#[test]
fn a_check_can_be_stopped() {
    let home = temp_dir();
    let path = create_database(
        home.path(),
        "CREATE TABLE t(a, b); WITH RECURSIVE n(x) AS (VALUES(1) UNION ALL SELECT x+1 FROM n \
         WHERE x<200000) INSERT INTO t SELECT x, x FROM n; CREATE INDEX i ON t(a);",
    );
    assert!(matches!(load::check(&path, || false), Err(LoadError::Stopped)), "it goes on");
}
