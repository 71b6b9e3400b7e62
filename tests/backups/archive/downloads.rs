//! Tests the cost of reading an archive: each file is downloaded once, the number of requests does
//! not grow with each restart, and a lack of disk space is reported with a remedy.

use std::process::Command;

use serde_json::json;

use super::{
    archive_fields, await_archived, await_backup_at, client, contents, fill_log_file,
    start_archiving,
};
use crate::backups::bucket::Bucket;
use crate::backups::test_target::TestTarget;
use crate::support::programs::client_program;
use crate::support::server::Options;

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn no_command_downloads_a_file_twice() {
    let (target, bucket) = (TestTarget::new(), Bucket::start());
    let mut config = archive_fields();
    (config["type"], config["sub"]) = (json!("s3"), bucket.sub("b.gz"));
    let config = target.config(&config);
    let mut server = start_archiving(&config);
    fill_log_file(&server);
    let insert = |_| {
        server.execute(&["INSERT INTO t DEFAULT VALUES"]);
        await_archived(&server).to_string()
    };
    let entries: Vec<String> = (0..14).map(insert).collect();
    let assert_once = |what: &str, skipped: &[&str], work: &dyn Fn()| {
        let mut names = bucket.names();
        names.retain(|name| !skipped.iter().any(|end| name.ends_with(end)));
        let count = |name: &String| bucket.proxy.count(&["GET ", &format!("/{name}?")]);
        let before: Vec<usize> = names.iter().map(count).collect();
        work();
        let counts: Vec<_> =
            names.iter().zip(before).map(|(name, n)| (count(name) - n, name)).collect();
        assert_eq!(counts.iter().map(|pair| pair.0).max(), Some(1), "{what}: {counts:?}");
    };
    let run = |words: &[&str]| {
        std::fs::remove_dir_all(target.sibling("cache")).ok();
        let (status, _, stderr) = client(&target, words);
        assert_eq!(status, 0, "{words:?}: {stderr}");
    };
    let host = server.http().to_string();
    // The leader reads the lists too.
    assert_once("revert", &[".index", ".json", "timelines"], &|| {
        run(&["-H", &host, "revert", &entries[9], "--from", &config, "--dry-run"]);
    });
    let expected = contents(&server);
    server.kill9();

    let [latest, copy] =
        ["latest.db", "copy.db"].map(|name| target.sibling(name).display().to_string());
    for words in [
        &["restore", "--at", "latest", "-o", &latest][..],
        &["restore", "--newest-copy", "-o", &copy],
        &["query", "--before", &entries[12], "SELECT * FROM t"],
        &["diff", &format!("before:{}", entries[3]), "at:latest"],
        &["history"],
        &["verify"],
    ] {
        assert_once(&words.join(" "), &[], &|| run(&[words, &["--from", &config]].concat()));
    }
    let file = target.sibling("restore.json");
    let restore = json!({ "type": "s3", "sub": bucket.sub("b.gz"), "at": "latest" });
    std::fs::write(&file, restore.to_string()).unwrap();
    assert_once("-auto-restore", &[], &|| {
        let restored = Options::default().flags(&["-auto-restore", file.to_str().unwrap()]).start();
        assert_eq!(contents(&restored), expected);
    });
}

#[test]
fn a_lack_of_space_reports_the_directory_and_how_to_choose_another() {
    let target = TestTarget::new();
    let config = target.config(&archive_fields());
    let server = start_archiving(&config);
    let entry = fill_log_file(&server);
    assert_eq!(client(&target, &["-H", &server.http().to_string(), "backups", "now"]).0, 0);
    await_backup_at(&server, entry);
    let dir = target.sibling("small");
    std::fs::create_dir(&dir).unwrap();
    for (words, remedy) in [
        ("restore --at latest -o out.db", " -o"),
        ("restore --newest-copy -o out.db", " -o"),
        ("query --at latest 'SELECT 1'", "XDG_CACHE_HOME"),
        ("verify", "TMPDIR"),
    ] {
        let script = format!("ulimit -f 100; exec \"$0\" {words} --from {config}");
        let mut command = Command::new("sh");
        command.args(["-c", &script, client_program()]).current_dir(&dir);
        command.env("QUORLITE_HOST", server.http().to_string());
        let output = command.env("TMPDIR", &dir).env("XDG_CACHE_HOME", &dir).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        let is_helpful =
            stderr.contains(&format!(" in {}", dir.display())) && stderr.contains(remedy);
        assert!(output.status.code() == Some(8) && is_helpful, "{words}: {stderr}");
    }
}

#[test]
#[ignore = "builds an S3 server: scripts/check --release runs it"]
fn the_fiftieth_boot_costs_at_most_twice_the_requests_of_the_second() {
    let (target, bucket) = (TestTarget::new(), Bucket::start());
    let config = target.config(&json!({
        "type": "s3", "sub": bucket.sub("b.gz"),
        "log": "1h", "timestamp": true, "keep": "30d", "interval": "1000h",
    }));
    let mut costs = Vec::new();
    for boot in 1..=50 {
        let before = bucket.proxy.count(&[]);
        let server =
            Options::default().flags(&["-auto-backup", &config, "-auto-restore", &config]).start();
        server.execute(&["CREATE TABLE IF NOT EXISTS t(v)", "INSERT INTO t VALUES(1)"]);
        assert_eq!(server.value("SELECT count(*) FROM t"), boot);
        assert_eq!(server.post_bytes("/backups/sync", b"").status(), 200);
        drop(server);
        costs.push(bucket.proxy.count(&[]) - before);
        assert!(boot < 3 || costs[boot - 1] <= 2 * costs[1], "{costs:?}");
    }
    println!("requests of each boot: {costs:?}");
}
