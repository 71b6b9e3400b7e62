//! Counts the requests, bytes and connections that an archive costs at a real S3 server.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use super::encrypted::archive_fields_with;
use super::{await_archived, await_backup_at, contents, fill_log_file, restored, start_archiving};
use crate::backups::bucket::{Bucket, start};
use crate::backups::test_target::{TestTarget, WAIT_MAX};
use crate::support::eventually;
use crate::support::server::Server;

/// The number of uploads from one merge of log files to the next.
const CYCLE: usize = 65;

/// The prefix of a log file's name. It is this long because the random name of an index may also
/// begin with a zero.
const LOG_FILE: &str = "b.log/0000000000";

#[derive(Default)]
struct Traffic {
    connections: usize,
    up: Vec<u8>,
    down: Vec<u8>,
}

impl Traffic {
    fn request_lines(&self) -> Vec<String> {
        let text = String::from_utf8_lossy(&self.up);
        text.lines().filter(|line| line.ends_with(" HTTP/1.1")).map(str::to_owned).collect()
    }

    /// Counts the request lines that contain all `words`.
    fn requests(&self, words: &[&str]) -> usize {
        let lines = self.request_lines();
        lines.iter().filter(|line| words.iter().all(|word| line.contains(word))).count()
    }
}

/// A node that reaches its bucket through a relay, which records all traffic.
struct Metered {
    server: Server,
    bucket: Bucket,
    target: TestTarget,
    traffic: Arc<Mutex<Traffic>>,
}

impl Metered {
    fn start(mut more: Value) -> Self {
        let (bucket, target) = (Bucket::start(), TestTarget::new());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        (more["type"], more["sub"], more["log"]) = (json!("s3"), bucket.sub("b"), json!("10ms"));
        more["sub"]["endpoint"] = json!(format!("http://{}", listener.local_addr().unwrap()));
        let traffic = Arc::<Mutex<Traffic>>::default();
        let (shared, address) = (Arc::clone(&traffic), bucket.server);
        start(move || {
            for caller in listener.incoming().flatten() {
                let Ok(called) = TcpStream::connect(address) else { return };
                shared.lock().unwrap().connections += 1;
                relay(&caller, &called, Arc::clone(&shared), |traffic| &mut traffic.up);
                relay(&called, &caller, Arc::clone(&shared), |traffic| &mut traffic.down);
            }
        });
        Self {
            server: start_archiving(&target.config(&archive_fields_with(&more))),
            bucket,
            target,
            traffic,
        }
    }

    fn cost(&self, work: impl FnOnce()) -> Traffic {
        *self.traffic.lock().unwrap() = Traffic::default();
        work();
        std::mem::take(&mut self.traffic.lock().unwrap())
    }

    fn write_cycle(&self) -> Traffic {
        self.cost(|| {
            for _ in 0..CYCLE {
                self.server.execute(&["INSERT INTO t DEFAULT VALUES"]);
                await_archived(&self.server);
            }
        })
    }

    fn restore(&self) {
        let expected = Ok(contents(&self.server));
        assert_eq!(restored(&self.target, &["--at", "latest"]), expected);
    }

    fn names(&self, part: &str) -> Vec<String> {
        self.bucket.names().into_iter().filter(|name| name.contains(part)).collect()
    }
}

fn relay(
    from: &TcpStream,
    to: &TcpStream,
    traffic: Arc<Mutex<Traffic>>,
    side: fn(&mut Traffic) -> &mut Vec<u8>,
) {
    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
    to.set_nodelay(true).unwrap();
    start(move || {
        let mut buffer = [0; 8192];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            side(&mut traffic.lock().unwrap()).extend(&buffer[..count]);
            to.write_all(&buffer[..count]).ok();
        }
        to.shutdown(Shutdown::Write).ok();
    });
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn merged_log_files_are_deleted_in_one_batch_and_the_connection_stays_open() {
    let node = Metered::start(json!({}));
    node.write_cycle();
    let cost = node.write_cycle();
    assert_eq!(cost.requests(&[LOG_FILE]), CYCLE, "{:#?}", cost.request_lines());
    assert_eq!(cost.requests(&["POST ", "delete"]), 1);
    assert_eq!(cost.requests(&["PUT ", ".index"]), 2);
    // A new leader also checks its index on a timer, with up to three requests for each check.
    let checks = cost.requests(&["HEAD ", ".index"]) - 2;
    let requests = cost.requests(&[]) - 3 * checks;
    assert!(requests * 8640 / CYCLE < 12_000, "{requests}");
    assert!(cost.connections <= 1, "{}", cost.connections);
    assert!(node.names(LOG_FILE).len() < 10);
    node.restore();
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn expired_files_are_removed_without_fetching_each() {
    let mut node = Metered::start(json!({ "keep": 1, "prove": false }));
    for _ in 0..8 {
        fill_log_file(&node.server);
    }
    let config = node.target.sibling("backup.json");
    fs::write(&config, fs::read_to_string(&config).unwrap().replace("1000h", "100ms")).unwrap();
    *node.traffic.lock().unwrap() = Traffic::default();
    let entry = await_archived(&node.server);
    node.server.restart();
    // Retention keeps the second newest backup and its log files, so two new backups are needed.
    await_backup_at(&node.server, entry);
    node.server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    await_archived(&node.server);
    eventually("they go", WAIT_MAX, || (node.names("-m-").len() <= 1).then_some(()));
    let cost = std::mem::take(&mut *node.traffic.lock().unwrap());
    // A new leader reads the last files, and bisects for the first that is needed.
    let is_fetched = |number: &u32| cost.requests(&["GET ", &format!("-m-{number:08}?")]) > 0;
    assert!((0..8).filter(is_fetched).count() <= 5);
    assert!(cost.requests(&["POST ", "delete"]) > 0);
    node.restore();
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn an_old_append_only_target_is_not_listed_whole() {
    const AGE: usize = 600;
    let mut node = Metered::start(json!({ "append_only": true }));
    node.write_cycle();
    let index = node.names(".index.").pop().unwrap();
    let (stem, number) = index.rsplit_once('.').unwrap();
    let version = |number: usize| node.bucket.file(&format!("{stem}.{number:010}"));
    // Only the highest version is a valid index, and the version numbers have gaps.
    fs::hard_link(node.bucket.file(&index), version(AGE)).unwrap();
    for number in (number.parse::<usize>().unwrap() + 1..AGE).filter(|number| number % 500 < 400) {
        fs::write(version(number), "").unwrap();
    }
    node.write_cycle();
    let listed = |cost: &Traffic| String::from_utf8_lossy(&cost.down).matches("<Key>").count();
    let cost = node.write_cycle();
    assert!(listed(&cost) <= 2 * cost.requests(&["list-type"]), "{}", listed(&cost));
    assert!(cost.down.len() < 500 * cost.requests(&[]), "{}", cost.down.len());

    // With an outdated index, a reader must find the end of the archive among the small log files,
    // which an append-only target keeps after a merge.
    let expected = Ok(contents(&node.server));
    node.server.kill9();
    fs::hard_link(version(AGE), version(2 * AGE)).unwrap();
    let cost = node.cost(|| assert_eq!(restored(&node.target, &["--at", "latest"]), expected));
    let answers = String::from_utf8_lossy(&cost.down);
    let seen = (0..AGE).filter(|number| answers.contains(&format!(".index.{number:010}<"))).count();
    assert!(seen < 200, "only the first page and the end are needed, not {seen} versions");
    assert!(cost.requests(&["GET ", LOG_FILE]) < CYCLE / 2);
    assert_eq!(cost.requests(&["-00000150?"]), 0, "later pieces are not tried one by one");
}
