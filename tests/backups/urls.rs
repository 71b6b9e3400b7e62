//! Tests targets that are given as a URL instead of a configuration file, and the use of one
//! configuration for both `-auto-backup` and `-auto-restore`.

use std::fs;
use std::process::Command;

use serde_json::json;

use crate::backups::bucket::{BUCKET, Bucket, Fault, ID, SECRET, error};
use crate::backups::gcs::Mock;
use crate::backups::protect::{Machine, SCHEMA};
use crate::backups::test_target::{TestTarget, WAIT_MAX};
use crate::support::eventually;
use crate::support::memory::least_budget;
use crate::support::programs::client_program;
use crate::support::server::{Options, Server};

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", ID), ("AWS_SECRET_ACCESS_KEY", SECRET)];

/// Runs the client, asserts its exit status and that it has not printed the secret key, and returns
/// its standard output followed by its standard error.
#[track_caller]
pub(super) fn client(node: &Server, variables: &[(&str, &str)], line: &str, status: i32) -> String {
    let mut command = Command::new(client_program());
    command.env_clear().env("HOME", node.temp_dir()).envs(KEYS).envs(variables.iter().copied());
    command.args(["-H", "127.0.0.1", "-p", &node.http().port().to_string()]).args(line.split(' '));
    let output = command.output().expect("the client runs");
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
    assert!(output.status.code() == Some(status) && !printed.contains(SECRET), "{line}: {printed}");
    printed
}

pub(crate) fn node_with(backup: &str, restore: &str) -> Options {
    let flags = ["-auto-backup", backup, "-auto-restore", restore];
    Options::default()
        .environment(KEYS.map(|(name, value)| (name.into(), value.into())))
        .flags(&flags)
}

#[track_caller]
pub(super) fn assert_no_start(options: Options, words: &str) {
    let mut node = options.build();
    node.spawn();
    assert!(!node.wait(WAIT_MAX).success() && node.log().contains(words), "{}", node.log());
}

/// Writes two rows, so that one is in a full backup and the other is only in the archive.
pub(super) fn write_two_rows(node: &Server) {
    node.execute(&["CREATE TABLE t AS SELECT randomblob(100000) AS v"]);
    client(node, &[], "backups now", 0);
    node.execute(&["INSERT INTO t VALUES (2)"]);
    client(node, &[], "backups sync", 0);
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn one_url_serves_to_add_read_restore_and_remove() {
    let (bucket, old, new) = (Bucket::start(), Server::fresh(), Server::fresh());
    let (endpoint, url) =
        (format!("http://{}", bucket.proxy.address), format!("s3://{BUCKET}/app"));
    let key = old.temp_dir().join("key").display().to_string();
    let recipient = client(&old, &[], &format!("keygen -q -o {key}"), 0);
    let add = format!(
        "backups add {url}/ --endpoint {endpoint} --keep 7d --recipient {}",
        recipient.trim()
    );
    assert!(client(&old, &[("AWS_SESSION_TOKEN", "t")], &add, 2).contains("session token"));
    let add_usual = add.replace(" --keep 7d", "");
    assert!(client(&old, &[], &add_usual, 0).contains(&format!("?endpoint={endpoint}")));
    let by_variable = add_usual.replace(&format!(" --endpoint {endpoint}"), "");
    let output = client(&old, &[("AWS_ENDPOINT_URL", &endpoint)], &by_variable, 0);
    assert!(output.contains(&format!("?endpoint={endpoint}")), "{output}");
    assert!(client(&old, &[], &add_usual, 0).contains("unchanged"));
    assert!(client(&old, &[], &add, 1).contains("has the retention keep=30d,"));
    client(&old, &[], &format!("{add} --force"), 0);
    write_two_rows(&old);

    let set =
        [("AWS_ENDPOINT_URL", &*endpoint), ("QUORLITE_ARCHIVE", &url), ("QUORLITE_IDENTITY", &key)];
    assert!(client(&new, &set, "verify", 0).contains("the log is sound"));
    client(&old, &set, &format!("repair --from {url}"), 0);
    assert!(client(&old, &set, &format!("backups remove {url}"), 0).contains("removed"));
    for (command, query, words) in [
        ("restore", "before=3", "only for -auto-restore"),
        ("restore", &format!("secret_access_key={SECRET}"), "not contain credentials"),
        ("prune", "append_only=true", "specify the retention"),
    ] {
        assert!(client(&new, &set, &format!("{command} --from {url}?{query}"), 2).contains(words));
    }
    client(&new, &set, &format!("restore --from {url}"), 0);
    let third = node_with("", &format!("{url}?endpoint={endpoint}&identity_file={key}")).start();
    assert_eq!([new, third].map(|node| node.value("SELECT count(*) FROM t")), [2, 2]);
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_node_starts_empty_only_if_its_own_bucket_shows_no_backup() {
    let bucket = Bucket::start();
    let url = format!("s3://{BUCKET}/app?endpoint=http://{}", bucket.proxy.address);
    assert_no_start(node_with(&url.replace("/app", "/other"), &url), "no archive");
    let no_bucket = url.replace(BUCKET, "none");
    assert_no_start(node_with(&no_bucket, &no_bucket), "failed to start auto-restore");
    bucket.proxy.inject(&["list-type"], u32::MAX, Fault::Answer(403, error("AccessDenied", "no")));
    assert_no_start(node_with(&url, &url), "failed to start auto-restore");
    bucket.proxy.clear_faults();
    write_two_rows(&node_with(&url, &url).start());
    assert_eq!(node_with(&url, &url).start().value("SELECT count(*) FROM t"), 2);
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_credential_process_gives_the_keys_once_for_many_requests() {
    let (bucket, node, mut machine) = (Bucket::start(), Server::fresh(), Machine::new(SCHEMA));
    machine.url = format!("s3://{BUCKET}/app?endpoint=http://{}", bucket.proxy.address);
    let (keys, calls) = (machine.path("keys.json"), machine.path("calls"));
    let config = format!(
        "[default] # a role\ncredential_process = echo >>'{}'; cat '{}'\n",
        calls.display(),
        keys.display()
    );
    fs::create_dir(machine.path(".aws")).unwrap();
    fs::write(machine.path(".aws/config"), config).unwrap();
    let issue = |expiry: &str| {
        let output = json!({"Version": 1, "AccessKeyId": ID, "SecretAccessKey": SECRET, "Expiration": expiry});
        fs::write(&keys, output.to_string()).unwrap();
    };
    issue("2999-01-01T00:00:00Z");
    machine.once(&[]).expect();
    assert_eq!(fs::read_to_string(&calls).unwrap(), "\n");
    assert_eq!(machine.restored(&[]), machine.contents());

    // A cluster would store the keys, and could not renew them.
    let config = machine.path(".aws/config").display().to_string();
    let variables = [("AWS_ACCESS_KEY_ID", ""), ("AWS_CONFIG_FILE", &config)];
    let refusal = client(&node, &variables, &format!("backups add {}2", machine.url), 2);
    assert!(refusal.contains("when they expire"), "{refusal}");
}

/// The URL of a directory target in the node's temporary directory.
fn directory_url(node: &Server, name: &str) -> String {
    format!("file://{}?same_disk=true", node.temp_dir().join(name).display())
}

#[test]
fn an_archive_that_was_turned_off_continues_from_a_new_backup() {
    let node = Server::fresh();
    let url = directory_url(&node, "target");
    node.execute(&["CREATE TABLE t(v)"]);
    for options in ["", "&log=off", ""] {
        client(&node, &[], &format!("backups add {url}{options}"), 0);
        node.execute(&["INSERT INTO t VALUES (1)"]);
        client(&node, &[], "backups sync", 0);
    }
    let files = fs::read_dir(node.temp_dir().join("target")).unwrap().flatten();
    let backups = files.filter(|file| file.file_name().to_string_lossy().starts_with('2'));
    fs::remove_file(backups.map(|file| file.path()).min().unwrap()).unwrap();
    node.execute(&["INSERT INTO t VALUES (1)"]);
    client(&node, &[], "backups sync", 0);
    let new = Server::fresh();
    client(&new, &[], &format!("restore --from {url}"), 0);
    assert_eq!(new.value("SELECT count(*) FROM t"), 4);
}

#[test]
fn a_shorter_retention_must_be_forced() {
    let node = Server::fresh();
    let add = format!("backups add {}", directory_url(&node, "target"));
    let keep = || node.get("/backups/targets").json()["targets"][0]["keep"].take();
    client(&node, &[], &format!("{add}&keep=7d"), 0);
    client(&node, &[], &format!("{add}&keep=60d&monthly=12"), 0);
    let before = keep();
    assert!(client(&node, &[], &add, 0).contains("unchanged"));
    for rules in ["&keep=60d", "&keep=90d&monthly=11", "&keep=59d&monthly=12"] {
        let output = client(&node, &[], &format!("{add}{rules}"), 1);
        assert!(output.contains("keep=60d&monthly=12") && output.contains("--force"), "{output}");
        assert_eq!(keep(), before);
    }
    assert!(client(&node, &[], &format!("{add}&keep=60d --force"), 0).contains("removes backups"));
    assert_eq!((&before["monthly"], &keep()["monthly"]), (&json!(12), &json!(0)));
}

#[test]
fn an_encrypted_archive_without_writes_is_not_reported_as_lost() {
    let node = Server::fresh();
    let key = node.temp_dir().join("key").display().to_string();
    let recipient = client(&node, &[], &format!("keygen -q -o {key}"), 0);
    let url = directory_url(&node, "target");
    client(&node, &[], &format!("backups add {url} --recipient {}", recipient.trim()), 0);
    client(&node, &[], "settings set past-keep 3d", 0);
    client(&node, &[], "backups sync", 0);
    let listing = client(&node, &[], "backups", 0);
    assert!(!listing.contains("lost"), "{listing}");
}

#[test]
fn a_stale_target_is_not_restored_in_place_of_a_later_one_that_needs_a_key() {
    let (mut node, new) = (Options::default().build(), Server::fresh());
    let path = |name: &str| new.temp_dir().join(name).display().to_string();
    let recipient = client(&new, &[], &format!("keygen -q -o {}", path("key")), 0);
    let target = |name: &str| {
        let sub = json!({"dir": path(name), "name": "db.gz"});
        json!({"label": name, "type": "file", "sub": sub, "timestamp": true, "log": "1s", "keep": "30d"})
    };
    let (usb, mut vault) = (target("usb"), target("vault"));
    vault["encrypt"] = json!({"recipients": [recipient.trim()]});
    fs::write(path("both.json"), json!([usb, vault]).to_string()).unwrap();
    fs::write(path("vault.json"), vault.to_string()).unwrap();
    let restore = format!("restore --from {} --yes", path("both.json"));

    node.change_flags(&["-auto-backup", &path("both.json")]);
    node.start();
    // Both first backups must be older than the last write that both targets have.
    for sql in ["CREATE TABLE t(v)", "INSERT INTO t VALUES (1)"] {
        node.execute(&[sql]);
        client(&node, &[], "backups sync", 0);
    }
    client(&Server::fresh(), &[], &restore, 0);

    node.change_flags(&["-auto-backup", &path("vault.json")]);
    node.restart();
    node.execute(&["INSERT INTO t VALUES (2)"]);
    client(&node, &[], "backups sync", 0);
    assert!(client(&new, &[], &restore, 2).contains("--timeline"));
    client(&new, &[], &format!("{restore} --identity {}", path("key")), 0);
    assert_eq!(new.value("SELECT count(*) FROM t"), 2);
}

#[test]
fn a_gs_url_takes_its_key_from_the_usual_variable() {
    let (mock, old, new) = (Mock::start(), Server::fresh(), Server::fresh());
    let sub = mock.sub("");
    let url = format!("gs://copies/app?endpoint={}", sub["endpoint"].as_str().unwrap());
    let set = [("GOOGLE_APPLICATION_CREDENTIALS", sub["credentials_path"].as_str().unwrap())];
    assert!(client(&old, &[], &format!("backups add {url}"), 2).contains(set[0].0));
    client(&old, &set, &format!("backups add {url}"), 0);
    write_two_rows(&old);
    client(&new, &set, &format!("restore --from {url}"), 0);
    assert_eq!(new.value("SELECT count(*) FROM t"), 2);
}

#[test]
fn the_backup_config_and_a_url_of_the_target_both_restore_the_archive() {
    let target = TestTarget::new();
    let file =
        target.config(&json!({ "interval": "1h", "timestamp": true, "log": "1s", "keep": 3 }));
    assert_no_start(node_with(&file, &file), "not known to be new");
    fs::create_dir(target.dir()).unwrap();
    fs::write(target.dir().join(".quorlite-new"), "").unwrap();
    write_two_rows(&node_with(&file, &file).start());
    let dir = format!("file://{}", target.dir().display());
    assert_no_start(node_with(&dir, &dir), "no archive");
    for source in [file, format!("{dir}/b.gz"), format!("{dir}?name=b.gz&log=off")] {
        assert_eq!(node_with("", &source).start().value("SELECT count(*) FROM t"), 2, "{source}");
    }
}

#[test]
fn add_explains_mistakes_and_keeps_a_target_append_only() {
    let (node, dir) = (Server::fresh(), tempfile::tempdir().unwrap());
    let dir = dir.path().display();
    let url = format!("file://{dir}?same_disk=true");
    for (words, status, expected) in [
        (dir.to_string(), 2, &*format!("write file://{dir}")),
        (format!("{url} --keep 1y"), 2, "such as 365d"),
        (format!("{url} --max-rate fast"), 1, "max_rate for the target must be"),
        (format!("file://{dir}/daily?log=off&keep=7d&same_disk=true"), 0, "read back"),
        (format!("{url} --append-only"), 0, "read back"),
        (url.clone(), 1, "--append-only again"),
        (format!("{url}&append_only=false"), 0, "changed"),
    ] {
        let output = client(&node, &[], &format!("backups add {words}"), status);
        assert!(output.contains(expected), "{words}: {output}");
    }
    assert!(client(&node, &[], "backups targets", 0).contains("keep 7d, full backups 24h"));
}

#[test]
fn a_restored_empty_database_is_backed_up_and_a_new_one_is_not() {
    let dir = tempfile::tempdir().unwrap();
    let url = format!("file://{}", dir.path().display());
    fs::write(dir.path().join(".quorlite-new"), "").unwrap();
    for _ in 0..3 {
        client(&node_with(&url, &url).start(), &[], "backups sync", 0);
    }
    write_two_rows(&node_with(&url, &url).start());
    assert!(
        client(&node_with(&url, "").start(), &[], "backups sync", 1).contains("database is empty")
    );
    assert_eq!(node_with(&url, &url).start().value("SELECT count(*) FROM t"), 2);
}

/// The budget leaves as much beyond the program as 64M does for the packaged program.
#[test]
fn small_nodes_get_a_bucket_without_a_restart_and_stay_within_their_budget() {
    let mebibytes = least_budget().trim_end_matches('M').parse::<u64>().unwrap() + 31;
    let (budget, mock) = (format!("{mebibytes}M"), Mock::start());
    let sub = mock.sub("");
    let url = format!("gs://copies/app?endpoint={}", sub["endpoint"].as_str().unwrap());
    let set = [("GOOGLE_APPLICATION_CREDENTIALS", sub["credentials_path"].as_str().unwrap())];
    let first = Options::default().flags(&["-memory-max", &budget]).start();
    client(&first, &set, &format!("backups add {url}"), 0);
    first.execute(&["CREATE TABLE t AS SELECT randomblob(100000) FROM generate_series(1, 200)"]);
    client(&first, &[], "backups now", 0);

    let join = first.raft().to_string();
    let flags = ["-memory-max", &budget, "-node-id", "second", "-join", &join];
    let second = Options::default().flags(&flags).start();
    eventually("the second node leads", WAIT_MAX, || {
        first.post("/leader?wait", &json!({"id": "second"}));
        (second.get("/status").json()["store"]["raft"]["state"] == "Leader").then_some(())
    });
    second.execute(&["INSERT INTO t VALUES(1)"]);
    client(&second, &[], "backups now", 0);
    client(&second, &[], "backups sync", 0);
    for node in [first, second] {
        assert!(node.resident_peak() <= mebibytes << 20, "{} bytes", node.resident_peak());
    }
    let restored = Server::fresh();
    client(&restored, &set, &format!("restore --from {url}"), 0);
    assert_eq!(restored.value("SELECT count(*) FROM t"), 201);
}

#[test]
fn a_second_add_reports_again_that_the_memory_is_too_small() {
    let node = Options::default().flags(&["-memory-max", &least_budget()]).start();
    let add = format!("backups add s3://bucket/app --endpoint http://{}", node.http());
    client(&node, &[], &format!("{add} --force"), 0);
    assert!(client(&node, &[], &add, 1).contains("needs more memory"));
}
