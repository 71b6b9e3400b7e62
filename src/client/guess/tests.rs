//! Tests the hints for sample wrong command lines, and checks the whole table of rules.

use super::*;

/// Splits a line at the spaces outside single quotes.
fn split(line: &str) -> Vec<String> {
    let outside = |part: &str| part.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
    let parts = line.split('\'').enumerate();
    parts
        .flat_map(|(i, part)| if i % 2 == 0 { outside(part) } else { vec![part.to_owned()] })
        .collect()
}

fn suggestions(words: &[String]) -> Vec<String> {
    hints(words).iter().map(|hint| hint.command.to_string()).collect()
}

#[test]
fn wrong_lines_get_the_intended_command() {
    for (line, right) in [
        ("-H db1 'select 1'", "query 'select 1' -H db1"),
        ("-h localhost -U ann -c 'DELETE FROM t'", "execute 'DELETE FROM t' -H localhost -u ann"),
        ("-csv app.db 'select 1'", "query 'select 1' -f csv"),
        ("sql 'select 1; drop table t'", "execute 'select 1; drop table t'"),
        ("'.schema users'", "schema users"),
        ("'SHOW TABLES;'", "tables"),
        ("export t -o t.csv", "query 'SELECT * FROM t' -f csv > t.csv"),
        ("load my-rows.csv", "import my-rows.csv my_rows --create"),
        ("check a.db.gz", "verify a.db.gz"),
        ("restore a.db --force", "restore a.db --yes"),
        ("restore --time '2 hours ago'", "restore --at '2 hours ago'"),
        ("restore --at yesterday", "restore --at 'yesterday 00:00'"),
        ("backup --cron '0 2 * * *' /nas", "backups add 'file:///nas?schedule=0 2 * * *'"),
        ("backups add s3://b/a?keep=7d --every 6h", "backups add 's3://b/a?keep=7d&interval=6h'"),
        ("list-backups --output json", "backups --json"),
        ("member list", "nodes --all"),
        ("user create ann --role readonly", "users add ann --perms query"),
        ("config set past-keep=1d", "settings set past-keep 1d"),
        ("histroy", "history"),
        ("history --tabel t", "history --table t"),
        (".backup a.db", "backup a.db"),
        ("restore --at 1h --into=copy.db", "restore --at 1h -o copy.db"),
        ("users revoke ann execute", "users perms ann PERMS"),
        ("save db-10:42@x.db", "backup LOGIN@x.db"),
        ("import a.db", "restore a.db --table TABLE"),
        ("export t out.txt", "query 'SELECT * FROM TABLE' -f csv"),
        ("--no-header 'select 1'", "query 'select 1' -f list"),
        ("--param a --param b 'select ?, ?'", "query 'select ?, ?' a b"),
        ("help user", "users --help"),
    ] {
        assert_eq!(suggestions(&split(line)).first(), Some(&format!("quorlite {right}")), "{line}");
    }
    assert_eq!(
        suggestions(&split("serve --port 1 d")),
        ["quorlited -http-addr localhost:1 -raft-addr localhost:2 d"]
    );
    assert_eq!(suggestions(&split("config set slow-query 1s")), ["quorlited -query-log VALUE DIR"]);
    for line in [
        "restore a.db --into=b.db",
        "query 'select 1' --into a.db",
        "restore a.db --table-except t",
        "backup a.db --keep-days 7",
    ] {
        assert_eq!(suggestions(&split(line)), [""; 0], "{line}");
    }
}

#[test]
fn a_hint_that_replaces_the_database_warns_and_drops_yes() {
    for line in ["import a.db --yes", "load a.db -y", "reset --yes", "rollback 1h --force", "a.db"]
    {
        let text = guess::text(&hints(&split(line))).unwrap();
        assert!(text.contains("replaces the whole database"), "{text}");
        assert!(!text.contains(" -y") && !text.contains("--yes"), "{text}");
    }
    assert!(!guess::text(&hints(&split("check a.db"))).unwrap().contains("replaces"));
}

#[test]
fn no_hint_holds_a_password() {
    for line in [
        "-u ann:sesame health",
        "-uann:sesame health",
        "--user=ann:sesame health",
        "status -u ann --password sesame",
        "status --password=sesame",
        "--url http://ann:sesame@db1 status",
        "adduser ann sesame",
        "user add ann --password sesame",
        "passwd ann sesame",
        "join quorlite1.sesame d",
        "adduser ann:sesame",
        "config set auth sesame",
        "--url http://sesame@db1 status",
        "replicate s3://b/a?secret_access_key=sesame",
        "backup a.db --key AGE-SECRET-KEY-1sesame",
        "--url 'http://ann:open sesame@db1' status",
    ] {
        let hints = suggestions(&split(line));
        assert!(!hints.is_empty() && !hints.concat().contains("sesame"), "{line}: {hints:?}");
    }
}

/// Only a line that the parser accepts becomes a hint, so this also checks each rule's command.
#[test]
fn every_rule_leads_to_a_hint() {
    let sample = |kind: &str| match kind {
        "sql" | "read" => "SELECT 1",
        "db" | "file" => "a.db",
        "script" => "a.sql",
        "rows" => "a.csv",
        "config" => "a.json",
        "url" | "target" => "s3://bucket/app",
        "folder" | "location" => "/no/folder",
        "existing" => "/",
        "host" => "localhost",
        "format" => "json",
        "day" => "yesterday",
        "time" | "when" => "1h",
        "perms" => "query",
        "role" => "admin",
        "pair" => "a=1",
        "login" => "a:b",
        "words" => ".tables",
        "command" | "page" => "tables",
        "unknown" | "misspelt" => "tabels",
        "number" | "any" | "other" | "rest" => "7",
        _ => "t",
    };
    // A rule may match only part of a line, so try each sample in several contexts.
    let surroundings = [
        ("", ""),
        ("", "t"),
        ("", "t query"),
        ("", "a.db"),
        ("", "a.csv t"),
        ("", "--help"),
        ("status", ""),
        ("query", ""),
        ("execute", ""),
        ("undo", ""),
        ("query", "--help"),
    ];
    let client = Client(arguments::definition());
    let mut unmatched = guess::samples(rules::RULES, &sample);
    unmatched.retain(|words| {
        !surroundings.iter().any(|(before, after)| {
            let lines =
                guess::rewrite(&client, &[split(before), words.clone(), split(after)].concat());
            !lines.is_empty()
                && lines.into_iter().all(|line| line.is_rewritten && hint(line).is_some())
        })
    });
    assert!(unmatched.is_empty(), "{unmatched:?}");
}
