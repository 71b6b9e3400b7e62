//! Tests `restore -o FILE --replace`, which puts a state back in the place of an application's file.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use rusqlite::Connection;

use super::{Fleet, file_name, files_in, write};
use crate::client::program::RunOutput;
use crate::support::programs::client_program;
use crate::support::skipping::has_strace;
use crate::support::{database, ports};

/// The sum of the column `v` in the restored state, and in the last commit of the old file.
const NEW: i64 = 7;
const OLD: i64 = 2000;

/// The states in which an application may leave its database.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Leftover {
    Closed,
    /// The last commit is only in the WAL.
    Wal,
    /// The file has a part of a transaction, which only its journal can roll back.
    HotJournal,
}

const LEFTOVERS: [Leftover; 3] = [Leftover::Closed, Leftover::Wal, Leftover::HotJournal];

impl Fleet {
    fn with_backup() -> Self {
        let fleet = Self::new();
        write(&fleet.cluster("a", ""), &format!("INSERT INTO t VALUES ({NEW})"));
        fleet
    }

    /// Creates `app/app.db` as a killed application would leave it, and returns its path.
    fn leave(&self, leftover: Leftover) -> PathBuf {
        for dir in ["app", "live"].map(|name| self.path(name)) {
            fs::remove_dir_all(&dir).ok();
            fs::create_dir(dir).unwrap();
        }
        let live = Connection::open(self.path("live/app.db")).unwrap();
        let fill = "PRAGMA synchronous=OFF; CREATE TABLE t AS WITH n(i) AS (SELECT 1 UNION ALL \
                    SELECT i + 1 FROM n LIMIT 1000) SELECT 1 AS v, randomblob(300) AS b FROM n;";
        let rest = match leftover {
            Leftover::Closed => "UPDATE t SET v = 2",
            Leftover::Wal => "PRAGMA journal_mode=WAL; UPDATE t SET v = 2",
            Leftover::HotJournal => {
                "UPDATE t SET v = 2; PRAGMA cache_size=5; BEGIN; UPDATE t SET v = 9"
            }
        };
        live.execute_batch(&format!("{fill} {rest}")).unwrap();
        for path in files_in(&self.path("live")) {
            fs::copy(&path, self.path("app").join(file_name(&path))).unwrap();
        }
        self.path("app/app.db")
    }

    fn replace_line(&self) -> String {
        format!("restore --from {} -o app/app.db --replace", self.url("a"))
    }

    fn replace(&self) -> RunOutput {
        self.run(&self.replace_line())
    }

    /// The previous databases that the command has kept.
    fn kept(&self) -> Vec<PathBuf> {
        let mut files = files_in(&self.path("app"));
        files.retain(|path| {
            let name = file_name(path);
            name.starts_with("app.db.before-restore-") && name.ends_with(|it: char| it.is_numeric())
        });
        files
    }

    /// The sum of `v` in a copy of a database and its journals, which stay as they are.
    fn sum(&self, path: &Path) -> i64 {
        let dir = tempfile::tempdir_in(self.path("")).unwrap();
        for ending in ["", "-wal", "-shm", "-journal"] {
            fs::copy(format!("{}{ending}", path.display()), dir.path().join(format!("c{ending}")))
                .ok();
        }
        database::assert_intact(&dir.path().join("c"));
        let copy = database::open(&dir.path().join("c"));
        copy.query_row("SELECT sum(v) FROM t", [], |row| row.get(0)).unwrap()
    }
}

#[test]
fn the_previous_file_is_kept_whole_and_its_properties_stay() {
    let fleet = Fleet::with_backup();
    for leftover in LEFTOVERS {
        let path = fleet.leave(leftover);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o660)).unwrap();
        // Only root can give a file away.
        chown(&path, Some(1234), Some(4321)).ok();
        let access =
            |path: &Path| path.metadata().map(|it| (it.uid(), it.gid(), it.mode())).unwrap();
        let (before, bytes) = (access(&path), fs::read(&path).unwrap());
        let output = fleet.run(&format!("{} --json", fleet.replace_line())).expect();

        let [kept] = &fleet.kept()[..] else { panic!("{leftover:?}: {output}") };
        assert!(output.contains(&file_name(kept)), "{output}");
        assert_eq!((fleet.sum(&path), fleet.sum(kept)), (NEW, OLD), "{leftover:?}");
        assert!(fs::read(kept).unwrap() == bytes, "{leftover:?}");
        assert_eq!(access(&path), before);
        let names: Vec<_> = files_in(&fleet.path("app")).iter().map(|it| file_name(it)).collect();
        assert!(
            names.iter().all(|name| name == "app.db" || name.starts_with("app.db.")),
            "{names:?}"
        );
        fleet.run("verify app/app.db").expect();
        let mode = database::rows(&database::open(&path), "PRAGMA journal_mode");
        assert_eq!(mode[0].contains("wal"), leftover == Leftover::Wal);
    }
}

#[test]
fn a_file_that_a_program_has_open_is_not_replaced() {
    let fleet = Fleet::with_backup();
    for leftover in [Leftover::Closed, Leftover::Wal] {
        let path = fleet.leave(leftover);
        // With a rollback journal, this idle connection holds no lock.
        let application = database::open(&path);
        database::rows(&application, "SELECT count(*) FROM t");
        fleet.replace().fails(1, &format!("process {}", std::process::id()));
        assert_eq!((fleet.sum(&path), fleet.kept()), (OLD, Vec::new()));
    }
    // A program in a container has the file open under another path.
    fs::hard_link(fleet.leave(Leftover::Closed), fleet.path("link.db")).unwrap();
    let _application = fs::File::open(fleet.path("link.db")).unwrap();
    fleet.replace().fails(1, "another program has");
}

#[test]
fn a_corrupt_missing_or_linked_file_is_replaced() {
    let fleet = Fleet::with_backup();
    let path = fleet.leave(Leftover::Wal);
    fs::write(&path, [7; 5000]).unwrap();
    fleet.replace().expect();
    assert_eq!((fleet.sum(&path), fs::read(&fleet.kept()[0]).unwrap()), (NEW, vec![7; 5000]));

    fs::remove_file(fleet.leave(Leftover::Wal)).unwrap();
    let wal = fs::read(fleet.path("app/app.db-wal")).unwrap();
    fleet.replace().expect();
    assert_eq!(fleet.sum(&path), NEW);
    assert!(files_in(&fleet.path("app")).iter().any(|path| fs::read(path).unwrap() == wal));

    symlink(fleet.leave(Leftover::Wal), fleet.path("link.db")).unwrap();
    fleet.run(&fleet.replace_line().replace("app/app.db", "link.db")).expect();
    assert!(fleet.path("link.db").is_symlink());
    assert_eq!((fleet.sum(&path), fleet.sum(&fleet.kept()[0])), (NEW, OLD));
}

#[test]
fn a_failed_restore_changes_nothing() {
    let fleet = Fleet::with_backup();
    let path = fleet.leave(Leftover::Wal);
    let before = files_in(&fleet.path("app"));
    fleet.run(&fleet.replace_line().replace(" --replace", "")).fails(8, "--replace");
    fleet.backups("a").iter().for_each(|path| fs::write(path, "spoilt").unwrap());
    assert_eq!(fleet.replace().status, Some(7));
    assert_eq!((fleet.sum(&path), files_in(&fleet.path("app"))), (OLD, before));
}

#[test]
fn a_kill_at_any_step_leaves_the_whole_old_or_the_whole_new_database() {
    if !has_strace() {
        return;
    }
    let fleet = Fleet::with_backup();
    // strace counts each system call separately. A call that this machine lacks is skipped.
    let calls = ["?rename,?renameat,renameat2", "?unlink,unlinkat", "linkat", "fsync", "ftruncate"];
    for leftover in LEFTOVERS {
        let mut outcomes = Vec::new();
        for calls in calls {
            for step in 1.. {
                let path = fleet.leave(leftover);
                let mut command = Command::new("strace");
                command.args(["-qq", "-o", "/dev/null", "-e"]);
                command
                    .arg(format!("inject={calls}:signal=KILL:when={step}"))
                    .arg(client_program());
                command.args(fleet.replace_line().split(' ')).current_dir(fleet.path(""));
                command.env("QUORLITE_HOST", format!("127.0.0.1:{}", ports::free_port()));
                let status = command.env("HOME", fleet.path("")).output().unwrap().status;
                let (sum, place) = (fleet.sum(&path), format!("{leftover:?}, {calls} {step}"));
                assert!(sum == OLD || sum == NEW && fleet.kept().len() == 1, "{place}: {sum}");
                if status.success() {
                    break;
                }
                assert_eq!(status.code(), None, "{place}");
                outcomes.push(sum);
                if sum == OLD {
                    fleet.replace().expect();
                }
                assert_eq!(fleet.sum(&path), NEW, "{place}");
                assert!(fleet.kept().iter().all(|kept| fleet.sum(kept) == OLD), "{place}");
            }
        }
        assert!(outcomes.contains(&OLD) && outcomes.contains(&NEW), "{leftover:?}: {outcomes:?}");
    }
}
