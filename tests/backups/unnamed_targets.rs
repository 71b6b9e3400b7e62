//! Tests that a client command without `--from` reads the backup targets that the cluster is
//! configured with.

use serde_json::json;

use crate::backups::bucket::{Bucket, ID, SECRET};
use crate::backups::test_target::{TestTarget, server};
use crate::client::program::{RunOutput, quorlite};
use crate::support::server::Server;

fn run(node: &Server, line: &str) -> RunOutput {
    quorlite(node, &Vec::from_iter(line.split(' '))).run()
}

#[test]
fn each_command_finds_an_archive_whose_key_only_the_client_has() {
    let node = Server::fresh();
    run(&node, "verify").fails(2, "--from");
    let (key, home) = (run(&node, "keygen -q -o key").expect(), node.temp_dir().display());
    node.execute(&[
        "CREATE TABLE t (id INTEGER PRIMARY KEY, v)",
        "INSERT INTO t VALUES (1, 'old')",
    ]);
    run(
        &node,
        &format!("backups add file://{home}/my%20disk?same_disk=true --recipient {}", key.trim()),
    )
    .expect();
    let written = node.post("/db/execute?raft_index", &json!(["UPDATE t SET v = 'new'"]));
    let entry = written.json()["raft_index"].take();
    run(&node, "backups sync").expect();
    run(&node, "history --forget --yes").expect();
    for (line, words) in [
        ("verify", "the log is sound"),
        ("prune", "removed"),
        ("restore --newest-copy -o copy.db", ""),
        ("query --at latest SELECT*FROM(t)", "new"),
        (&format!("query --before {entry} SELECT*FROM(t)"), "old"),
        ("history", "UPDATE"),
        (&format!("revert {entry}"), ""),
    ] {
        let stdout = run(&node, &format!("{line} --identity key")).expect();
        assert!(stdout.contains(words), "{line}: {stdout}");
    }
    assert_eq!(node.value("SELECT v FROM t"), "old");
    run(&node, "prune --delay 7d").fails(2, "--from");
    run(&node, "restore --at latest --dry-run --offline").fails(2, "--from");
}

#[test]
fn verify_fails_for_a_target_that_it_cannot_read() {
    let target = TestTarget::new();
    let node = server(&target.exec_config(&json!({ "command": "cat > /dev/null" }), &json!({})));
    run(&node, &format!("backups add file://{}?same_disk=true", target.dir().display())).expect();
    let output = run(&node, "verify");
    assert!(output.status == Some(2) && output.stdout.contains("is sound"), "{}", output.stderr);
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn a_bucket_is_read_with_the_keys_of_the_client() {
    let (bucket, target) = (Bucket::start(), TestTarget::new());
    let node = server(&target.config(&json!({ "type": "s3", "sub": bucket.sub("app/b.gz") })));
    run(&node, "backups now").expect();
    assert_ne!(run(&node, "verify").status, Some(0));
    let verify = quorlite(&node, &["verify"]).environment("AWS_ACCESS_KEY_ID", ID);
    verify.environment("AWS_SECRET_ACCESS_KEY", SECRET).run().expect();
}
