//! Tests of the directory backend, including a directory shared with readers and other users.

use rustix::fs::Mode;

use super::*;

fn open_backend(path: &Path) -> Result<DirectoryBackend, ConfigError> {
    let sub = Fields::new("in sub", json!({ "dir": path, "name": "b.gz" }))?;
    DirectoryBackend::new(sub, BackendPurpose::Backup(std::env::temp_dir()), &Stop::default())
}

fn put_backup(backend: &DirectoryBackend, source: &mut dyn Read) -> Result<(), BackendError> {
    let name = "b.gz";
    let copy = Copy {
        name: name.to_owned(),
        bytes: None,
        index: 7,
        tag: String::new(),
        taken_at: 8,
        sha256: None,
    };
    let seen = backend.version(name)?.map_or(FileVersion::Absent, FileVersion::Marked);
    backend.put(PutRequest {
        name,
        content: FileRole::Backup(&copy, &seen),
        source,
        may_replace: &mut || Ok(()),
    })
}

fn size(backend: &DirectoryBackend) -> Option<u64> {
    optional(backend.stat("b.gz")).unwrap().and_then(|file| file.bytes)
}

#[test]
fn only_a_restore_follows_links_and_only_an_archive_needs_its_directory() {
    let top = tempfile::tempdir().unwrap();
    fs::write(top.path().join("copy"), "copy").unwrap();
    std::os::unix::fs::symlink("copy", top.path().join("link")).unwrap();
    let get = |path: &str, purpose| {
        let sub = Fields::new("in sub", json!({ "path": top.path().join(path) })).unwrap();
        let backend = DirectoryBackend::new(sub, purpose, &Stop::default()).unwrap();
        backend.get(backend.name()).map(drop)
    };
    let restore = || BackendPurpose::Restore(std::time::Duration::MAX);
    assert_eq!(get("link", restore()), Ok(()));
    assert!(matches!(get("link", BackendPurpose::Archive), Err(BackendError::Temporary(_))));
    assert!(matches!(get("none", BackendPurpose::Archive), Err(BackendError::Missing(_))));
    assert!(matches!(get("away/copy", BackendPurpose::Archive), Err(BackendError::Temporary(_))));
    assert!(matches!(get("away/copy", restore()), Err(BackendError::Missing(_))));
}

#[test]
fn a_backup_is_written_atomically_and_not_removed_while_read() {
    let outer = tempfile::tempdir().unwrap();
    let path = outer.path().join("x/y");
    let target = open_backend(&path).unwrap();
    assert!(
        target
            .check()
            .unwrap_err()
            .to_string()
            .contains("does not exist: mount its disk, or create")
    );
    target.probe().unwrap();
    assert_eq!(optional(target.read("b.gz.catalogue.json")), Ok(None));
    put_backup(&target, &mut &b"one"[..]).unwrap();
    let mut broken = (&b"tw"[..]).chain(AlwaysFailingReader);
    put_backup(&target, &mut broken).unwrap_err();
    assert_eq!(fs::read(path.join("b.gz")).unwrap(), b"one");
    assert_eq!(size(&target), Some(3));
    let metadata = fs::read_to_string(path.join(METADATA)).unwrap();
    let name = path.join("b.gz");
    assert!(metadata.contains(r#""id":"7""#) && metadata.contains(name.to_str().unwrap()));

    let reader = File::open(&name).unwrap();
    flock(&reader, FlockOperation::LockShared).unwrap();
    assert!(target.remove("b.gz").unwrap_err().to_string().contains("is being read"));
    drop(reader);
    target.remove("b.gz").unwrap();
    target.remove("b.gz").unwrap();
    assert_eq!(size(&target), None);
    for name in [".upload-x-b.gz", ".upload-y-b.gz", ".upload-x-a-b.gz"] {
        fs::write(path.join(name), "rest").unwrap();
    }
    let running = create(&path.join(".upload-y-b.gz")).unwrap();
    target.probe().unwrap();
    assert!(path.join(".upload-x-b.gz").exists(), "a follower probes too");
    target.discard("b.gz").unwrap();
    assert!(!path.join(".upload-x-b.gz").exists());
    assert_eq!(fs::read_dir(&path).unwrap().count(), 3, "METADATA.json and what is another's");
    target.discard_abandoned().unwrap();
    assert!(!running.is_gone_from(&path.join(".upload-y-b.gz")));
    assert!(!path.join(".upload-x-a-b.gz").exists());
    assert!(open_backend(Path::new("relative")).is_err());
}

#[test]
fn planted_symlinks_are_not_followed_and_fifos_do_not_block() {
    let shared_dir = tempfile::tempdir().unwrap();
    let dir = shared_dir.path();
    let precious = dir.join("precious");
    fs::write(&precious, "precious").unwrap();
    let names = [".touch", "METADATA.json.tmp", "METADATA.json", "b.gz.catalogue.json.tmp"];
    for name in names.into_iter().chain(["b.gz"]) {
        std::os::unix::fs::symlink(&precious, dir.join(name)).unwrap();
    }
    let pipe = dir.join("b.gz.catalogue.json");
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, Mode::RUSR | Mode::WUSR).unwrap();
    let target = open_backend(dir).unwrap();
    target.probe().unwrap();
    assert!(
        optional(target.read("b.gz.catalogue.json"))
            .unwrap_err()
            .to_string()
            .contains("it is no file")
    );
    let (name, source) = ("b.gz.catalogue.json", &mut &b"catalogue"[..]);
    target
        .put(PutRequest { name, content: FileRole::Catalogue, source, may_replace: &mut || Ok(()) })
        .unwrap();
    assert_eq!(optional(target.read("b.gz.catalogue.json")), Ok(Some(b"catalogue".to_vec())));
    put_backup(&target, &mut &b"one"[..]).unwrap();
    assert_eq!(fs::read(&precious).unwrap(), b"precious");
    assert!(fs::symlink_metadata(dir.join("b.gz")).unwrap().is_file());
    assert!(
        target.remove("../precious").unwrap_err().to_string().contains("not the name of a backup")
    );
}

#[test]
fn an_append_only_directory_is_listed_and_no_file_is_replaced() {
    let top = tempfile::tempdir().unwrap();
    let backend = open_backend(top.path()).unwrap();
    let append = |name, mut bytes: &[u8]| {
        let (source, may_replace) = (&mut bytes, &mut || Ok(()));
        backend.put(PutRequest { name, content: FileRole::Appended, source, may_replace })
    };
    let names = |prefix| {
        let files = backend.list(prefix).unwrap().unwrap();
        assert!(files.iter().all(|file| file.stored_at > Some(0)));
        files.into_iter().map(|file| file.name).collect::<Vec<_>>()
    };
    assert_eq!(names("b.gz.lists/"), [""; 0]);
    append("b.gz.lists/a.1", b"one").unwrap();
    append("b.gz.lists/b.1", b"").unwrap();
    assert!(matches!(append("b.gz.lists/a.1", b"two"), Err(BackendError::Changed(_))));
    assert_eq!(backend.read("b.gz.lists/a.1").unwrap(), b"one");
    put_backup(&backend, &mut &b"copy"[..]).unwrap();
    std::os::unix::fs::symlink("b.gz", top.path().join("link")).unwrap();
    assert_eq!(names("b.gz.lists/a."), ["b.gz.lists/a.1"]);
    assert_eq!(names(""), ["b.gz"], "no METADATA.json, folder or link");
    let sub = Fields::new("in sub", json!({ "path": top.path().join("away/b.gz") })).unwrap();
    let unmounted = DirectoryBackend::new(sub, BackendPurpose::Archive, &Stop::default()).unwrap();
    assert!(matches!(unmounted.list("b.gz.log/"), Err(BackendError::Temporary(_))));
}

struct AlwaysFailingReader;

impl Read for AlwaysFailingReader {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other("broken"))
    }
}
