//! Tests how removed or lost hosts are locked out: `quorlite remove`, and `quorlited rekey`, which
//! replaces the cluster's keys, passwords and join token.

use std::net::TcpStream;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::*;
use crate::client::pty::Pty;

const KEYS: [&str; 7] = [
    "ca.pem",
    "ca.key",
    "node.pem",
    "users.json",
    "admin.password",
    "owner.password",
    "token.secret",
];

/// Starts hosts with the ids 0, 1 and so on, of which the first `voters` vote. Returns them and
/// their join token.
fn start_hosts<const N: usize>(voters: usize) -> ([SetupNode; N], String) {
    let (mut all, mut token) = ([(); N].map(|()| SetupNode::new()), String::new());
    for (number, node) in all.iter_mut().enumerate() {
        let (id, role) = (number.to_string(), format!("-raft-non-voter={}", number >= voters));
        if number == 0 {
            token = expect_success(run_command(&mut node.set_up("init", &["-node-id", &id])));
        } else {
            expect_success(with_majority(
                &mut node.set_up("join", &["-node-id", &id, &role, &token]),
            ));
        }
        node.start();
    }
    all[0].client(&["execute", "CREATE TABLE kept AS SELECT 7 AS n"]);
    for node in &all {
        eventually("all members", TIMEOUT, || {
            let is_known = node.read("setup/members").lines().count() == N - 1
                && node.read("client.conf").contains("owner.password");
            (is_known && node.try_client(&["nodes"]).1.lines().count() == voters + 1).then_some(())
        });
    }
    (all, token)
}

fn assert_fails((code, out, err): RunOutput, reason: &str) {
    assert!(code != Some(0) && out.is_empty() && err.contains(reason), "{code:?} {out} {err}");
}

impl SetupNode {
    fn rekey(&self, kept: &str) -> Command {
        self.server(&["rekey", "-keep", kept])
    }

    fn keys(&self) -> [String; 7] {
        KEYS.map(|name| self.read(&format!("setup/{name}")))
    }

    fn await_data(&self) {
        eventually("the row", TIMEOUT, || {
            let (_, out, _) = self.try_client(&["query", "-f", "csv", "SELECT n FROM kept"]);
            (out == "n\n7\n").then_some(())
        });
    }

    /// The HTTP statuses with which `to` responds to this host's certificate, its three passwords
    /// and `token`.
    fn statuses_at(&self, to: &Self, token: &str) -> [String; 5] {
        let status = |address: &str, path: &str, words: &[&str]| {
            let mut curl = Command::new("curl");
            curl.args(["--noproxy", "*", "-ksw", "%{http_code}", "-o", "/dev/null"]).args(words);
            run_command(curl.arg(format!("https://{address}{path}"))).1
        };
        let login = |file| {
            status(&to.http, "/status", &["-u", &format!("admin:{}", self.read(file).trim())])
        };
        let users: serde_json::Value =
            serde_json::from_str(&self.read("setup/users.json")).unwrap();
        let node = format!("node:{}", users[1]["password"].as_str().unwrap());
        let pem = self.data().join("setup/node.pem");
        // The pass follows the digest of the authority.
        let token = URL_SAFE_NO_PAD.decode(token.trim().split_once('.').unwrap().1).unwrap();
        let pass = format!("{:032x}", u128::from_be_bytes(token[32..48].try_into().unwrap()));
        [
            status(&to.raft, "/node/info", &["-d", "{}", "--cert", pem.to_str().unwrap()]),
            login("setup/admin.password"),
            login("setup/owner.password"),
            status(&to.http, "/status", &["-u", &node]),
            status(&to.http, "/setup/join", &["-d", &pass]),
        ]
    }
}

#[test]
fn rekey_locks_out_a_lost_leader_and_a_stopped_member_can_return() {
    if skip_if_missing("curl") {
        return;
    }
    let ([lost, first, second, mut off], old_token) = start_hosts(3);
    first.client(&["users", "add", "app", "--perms", "query"]);
    // This change also puts the user's old password into the replicated cluster state.
    first.client(&["users", "perms", "node", "join,status"]);
    let backup = first.temp_dir.path().join("backup").display().to_string();
    first.client(&["backup", &backup]);
    off.kill();
    eventually("the old keys", TIMEOUT, || {
        (lost.statuses_at(&first, &old_token) == ["200"; 5]).then_some(())
    });
    let (old, first_keys) = (lost.keys(), first.keys());
    assert_fails(run_command(&mut first.rekey("0")), "including this node (1)");
    assert_fails(run_command(&mut first.rekey("1,two")), "The members are");
    assert_fails(run_command(&mut first.rekey("1,3")), "not a majority");
    assert_fails(
        run_command(&mut first.rekey("1")),
        &format!("2 at {}: it is not named in -keep", second.http),
    );
    assert_eq!(first.keys(), first_keys);

    let mut connection = TcpStream::connect(&second.raft).unwrap();
    let (code, token, stderr) = run_command(&mut first.rekey("1,2,3"));
    assert_eq!(code, Some(0), "{stderr}");
    for words in ["removed:\n  0 at", "its data:\n  3 at", "setup/ca.pem", "user \"app\""] {
        assert!(stderr.contains(words), "{stderr}");
    }
    assert!(!stderr.contains(first.read("setup/admin.password").trim()));
    connection.set_nonblocking(true).unwrap();
    let end = connection.read_to_end(&mut Vec::new());
    assert!(!end.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock));
    second.await_data();
    first.client(&["restore", "-y", &backup]);

    let identity = off.read("identity");
    off.spawn(&[]);
    off.await_line("with quorlited init DIR, and run here: quorlited join TOKEN DIR");
    for command in ["ready", "doctor"] {
        let advice = eventually(command, TIMEOUT, || {
            let (_, out, err) = off.try_client(&[command]);
            Some(out + &err)
                .filter(|text| text.contains("different keys") && !text.contains("takeover"))
        });
        assert!(advice.contains("quorlited join TOKEN DIR"), "{advice}");
    }
    expect_success(with_majority(&mut off.server(&["join", &second.init()])));
    off.await_data();
    assert_eq!(off.read("identity"), identity);
    eventually("the new users", TIMEOUT, || {
        (first.statuses_at(&off, &token) == ["200"; 5]).then_some(())
    });
    for member in [&first, &second, &off] {
        let statuses = eventually("a majority checks the token", TIMEOUT, || {
            Some(lost.statuses_at(member, &old_token)).filter(|all| all[4] != "503")
        });
        assert_eq!(statuses, ["000", "401", "401", "401", "403"]);
        assert!(member.keys().iter().all(|text| !old.contains(text)));
    }
    first.assert_join_fails(&old_token, "from before quorlited rekey");
    SetupNode::new().assert_join_fails(&old_token, "no member has admitted");
    assert_fails(with_majority(&mut lost.server(&["join", token.trim()])), "was removed");
    assert_eq!(lost.keys(), old);
}

#[test]
fn rekey_reports_an_omitted_replica_and_does_not_prompt() {
    let ([first, replica], _) = start_hosts(1);
    let (before, rekey) = (first.keys(), first.rekey("0"));
    let words = std::iter::once(rekey.get_program()).chain(rekey.get_args());
    let words: Vec<_> = words.map(|word| format!("'{}'", word.display())).collect();
    let mut terminal =
        Pty::start_under(first.temp_dir.path(), &["sh", "-c", &words.join(" ")], &[]);
    terminal.expect(&format!("1 at {}, a read replica", replica.http));
    terminal.assert_exits(0);
    assert_ne!(first.keys(), before);
}

#[test]
fn a_removed_host_gets_no_token_and_joins_only_as_a_new_node() {
    let ([mut leader, stays, mut replica], _) = start_hosts(2);
    replica.kill();
    // On a busy machine, an election may interrupt a removal.
    for id in ["2", "0"] {
        eventually("the removal", TIMEOUT, || {
            let (status, _, warning) = stays.try_client(&["remove", id]);
            assert!(status != Some(0) || warning.contains("quorlited rekey"), "{warning}");
            let (_, all, _) = stays.try_client(&["nodes", "--all"]);
            (all.contains("\n1 ") && !all.contains(&format!("\n{id} "))).then_some(())
        });
    }
    leader.kill();
    stays.await_data();
    let token = expect_success(run_command(&mut stays.server(&["init", "-new-token"])));
    let secret = stays.read("setup/token.secret");
    for removed in [&mut leader, &mut replica] {
        removed.assert_join_fails(&token, "quorlited forget");
        removed.spawn(&[]);
        removed.await_line("HTTP API available");
        assert_fails(with_majority(&mut removed.server(&["init", "-new-token"])), "was removed");
        assert_ne!(removed.read("setup/token.secret"), secret);
    }
    leader.await_line("removed from");
    leader.assert_join_fails(&token, "quorlited forget");
    leader.kill();
    let (code, _, advice) = run_command(&mut leader.server(&["forget"]));
    assert!(code == Some(0) && advice.contains("quorlited join TOKEN DIR"), "{advice}");
    expect_success(run_command(&mut leader.server(&["join", &token])));
    leader.start();
    leader.await_data();
}

#[test]
fn a_member_that_could_not_restart_stops_rekey_before_any_change() {
    let ([first, second], _) = start_hosts(2);
    let (old, flags, setup) =
        (first.keys(), second.read("setup/flags"), second.data().join("setup"));
    fs::write(setup.join("flags"), format!("{flags}-auto-backup=gone.json\n")).unwrap();
    assert_fails(run_command(&mut first.rekey("0,1")), "gone.json");
    fs::write(setup.join("flags"), flags).unwrap();
    // A directory in the way makes the write fail, as a full disk would.
    fs::create_dir(setup.join("keys.next.tmp")).unwrap();
    assert_fails(
        run_command(&mut first.rekey("0,1")),
        "nothing was changed: node 1 could not restart",
    );
    second.await_data();
    assert_eq!(first.keys(), old);
}

#[test]
fn queued_writes_go_out_before_their_password_is_replaced() {
    if skip_if_missing("curl") || Command::new("strace").arg("-V").output().is_err() {
        return skip("curl or strace is missing");
    }
    let ([first, mut replica], _) = start_hosts(1);
    first.client(&["execute", "DELETE FROM kept"]);
    replica.kill();
    replica.spawn(&["-write-queue-timeout=1h"]);
    replica.client(&["ready", "--wait", "2m"]);
    let login = format!("admin:{}", replica.read("setup/admin.password").trim());
    let mut curl = Command::new("curl");
    curl.args(["--noproxy", "*", "-ksu", &login, "-d", r#"["INSERT INTO kept VALUES(7)"]"#]);
    curl.arg(format!("https://{}/db/execute?queue&noleader", replica.http));
    assert!(run_command(&mut curl).1.contains("sequence_number"));
    // The sixth connection would carry the first keys.
    assert!(!survives_calls(&first.rekey("0,1"), "connect", 6));
    assert!(run_command(&mut curl).1.contains("about to restart"));
    first.await_data();
}

#[test]
fn a_member_declared_off_gets_no_keys_even_if_its_address_answers() {
    let ([first, second], _) = start_hosts(1);
    let (old, rekey) =
        (second.keys(), |off| run_command(&mut first.server(&["rekey", "-keep=0", "-off", off])));
    assert_fails(rekey("0"), "including this node (0)");
    assert_fails(rekey("one"), "The members are");
    let (code, token, stderr) = rekey("1");
    assert!(code == Some(0) && stderr.contains("its data:\n  1 at"), "{stderr}");
    assert!(second.read("setup/keys.next").is_empty() && second.keys() == old);
    expect_success(run_command(&mut second.server(&["join", token.trim()])));
    second.await_data();
}

#[test]
fn rerunning_rekey_recovers_from_a_kill_at_any_step() {
    if Command::new("strace").arg("-V").output().is_err() {
        return skip("strace is missing");
    }
    let (mut all, _) = start_hosts::<2>(2);
    // `rekey` makes eight connections: three request reports, two drain the write queues, two carry
    // the keys, and the last finishes.
    for (calls, nth) in [("connect", 6), ("connect", 7), ("connect", 8), ("?unlink,?unlinkat", 1)] {
        let old = all[0].read("setup/ca.key");
        assert!(!survives_calls(&all[0].rekey("0,1"), calls, nth));
        assert!(all[0].data().join("setup/rekeying").exists(), "{calls} {nth}");
        for node in &mut all {
            node.kill();
            node.spawn(&[]);
            node.await_line("HTTP API available");
        }
        let keys = || all.each_ref().map(|node| node.read("setup/ca.key"));
        assert_eq!(keys()[0] != keys()[1], nth == 7);
        expect_success(run_command(&mut all[0].rekey("0,1")));
        assert!(keys()[0] == keys()[1] && keys()[0] != old);
    }
    all[1].await_data();
}

#[test]
fn a_start_completes_keys_whose_installation_was_killed_at_each_file() {
    if Command::new("strace").arg("-V").output().is_err() {
        return skip("strace is missing");
    }
    let ([first, mut off], _) = start_hosts(1);
    off.kill();
    let token = expect_success(run_command(&mut first.rekey("0,1")));
    let is_waiting = |node: &SetupNode| node.data().join("setup/keys.next").exists();
    let (setup, saved) = (off.data().join("setup"), off.temp_dir.path().join("saved"));
    fs::rename(&setup, &saved).unwrap();
    let mut completed = 0;
    for nth in 1..60 {
        fs::remove_dir_all(&setup).ok();
        expect_success(run_command(Command::new("cp").arg("-a").args([&saved, &setup])));
        if survives(&off.server(&["join", &token]), nth) {
            break;
        } else if is_waiting(&off) {
            off.spawn(&[]);
            off.await_line("HTTP API available");
            assert!(!is_waiting(&off) && off.keys()[3..] == first.keys()[3..], "{nth}");
            // This needs a certificate that the other member accepts.
            expect_success(run_command(&mut off.server(&["join", &token])));
            off.kill();
            completed += 1;
        }
    }
    assert!(completed >= KEYS.len(), "{completed}");
    off.start();
    off.await_data();
}
