//! Tests how a node that is not the leader shows the cluster's health, its backups and its
//! statistics of the last hour.

use std::fs;

use serde_json::{Value, json};

use crate::console::WAIT_MAX;
use crate::console::browser::{Browser, scenario};
use crate::support::eventually;
use crate::support::server::{Options, Server};

const ATTENTION: &str = "The cluster needs attention";

/// Starts a leader with two backup targets and CDC. Each of the three works only while its
/// directory exists.
fn leader_with_duties(retries: Option<u32>) -> Server {
    let mut server = Options::default().build();
    let path = |name: &str| server.temp_dir().join(name).to_string_lossy().into_owned();
    for dir in ["usb", "nas", "events"] {
        fs::create_dir(path(dir)).expect("it can be made");
    }
    let target = |label: &str| {
        let sub = json!({"dir": path(label), "name": "app.db"});
        json!({"label": label, "type": "file", "same_disk": true, "sub": sub, "interval": "1s", "timestamp": true})
    };
    let mut targets = [target("usb"), target("nas")];
    targets[0]["log"] = json!("100ms");
    let command = format!("cat > {}/last", path("events"));
    let mut cdc = json!({"endpoint": "exec", "command": command});
    if let Some(retries) = retries {
        cdc["transmit_max_retries"] = json!(retries);
    }
    let (backups_file, cdc_file) = (path("backups.json"), path("cdc.json"));
    fs::write(&backups_file, json!(targets).to_string()).expect("it can be written");
    fs::write(&cdc_file, cdc.to_string()).expect("it can be written");
    server.change_flags(&[
        "-node-id=leader",
        "-auto-backup",
        &backups_file,
        "-cdc-config",
        &cdc_file,
    ]);
    server.start();
    server.execute(&["CREATE TABLE t (a)", "INSERT INTO t VALUES (1)"]);
    server
}

/// Starts a member that has neither backups nor CDC.
fn replica(leader: &Server) -> Server {
    let join = leader.raft().to_string();
    Options::default().flags(&["-join", &join, "-raft-non-voter", "-node-id=replica"]).start()
}

/// Renames a directory, and then writes a row so that the leader has something to deliver.
fn move_dir(leader: &Server, from: &str, to: &str) {
    fs::rename(leader.temp_dir().join(from), leader.temp_dir().join(to)).expect("it can be moved");
    leader.execute(&["INSERT INTO t VALUES (2)"]);
}

fn await_overview(server: &Server, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    eventually(what, WAIT_MAX, || Some(server.get("/overview").json()).filter(&holds))
}

#[test]
fn a_replica_reports_the_leaders_duties_and_never_guesses() {
    let mut leader = leader_with_duties(Some(0));
    let replica = replica(&leader);
    let await_leader = |what: &str, holds: &dyn Fn(&Value) -> bool| {
        await_overview(&replica, what, |all| holds(&all["members"]["leader"]))
    };
    let all =
        await_leader("a copy is listed", &|member| member["backups"][1]["copies"][0].is_object());
    let (target, replica_state) =
        (&all["members"]["leader"]["backups"][1], &all["members"]["replica"]);
    let copy = &target["copies"][0];
    let file = leader.temp_dir().join("nas").join(copy["name"].as_str().unwrap());
    assert_eq!(copy["stored_bytes"], file.metadata().unwrap().len());
    assert_eq!((&replica_state["leads"], &replica_state["backups"]), (&json!(false), &Value::Null));

    move_dir(&leader, "nas", "nas-away");
    await_leader("one target fails", &|member| {
        member["backups"][1]["last_error"].is_string()
            && member["backups"][0]["last_error"].is_null()
    });
    move_dir(&leader, "events", "events-away");
    await_leader("events are dropped", &|member| member["cdc"]["dropping"].is_string());
    move_dir(&leader, "events-away", "events");
    await_leader("events arrive", &|member| {
        member["cdc"].is_object() && member["cdc"]["dropping"].is_null()
    });

    let join = leader.raft().to_string();
    let mut gone =
        Options::default().flags(&["-join", &join, "-raft-non-voter", "-node-id=gone"]).start();
    await_leader("a member has all entries", &|member| member["lacking"]["gone"] == 0);
    gone.kill9();
    move_dir(&leader, "usb", "usb-away");
    await_leader("it lacks one", &|member| member["lacking"]["gone"].as_u64() > Some(0));
    await_leader("the archive's alarm does not hide the doubt", &|member| {
        member["backups"][0]["log"]["alarm"].is_string()
            && member["backups"][0]["findings"].to_string().contains("backup-in-doubt")
    });

    leader.kill9();
    let members = &replica.get("/overview").json()["members"];
    assert!(members["leader"]["unknown"].is_string() && members["leader"]["backups"].is_null());
    assert!(members["replica"]["not_ready"].is_string(), "{members}");
}

#[test]
fn a_stopped_node_is_listed_before_less_urgent_problems() {
    let leader = Server::fresh();
    replica(&leader).kill9();
    let problems = leader.get("/doctor").json()["problems"].take();
    assert_eq!([&problems[0]["kind"], &problems[1]["kind"]], ["replica-away", "no-backups"]);
}

#[test]
fn the_last_hour_includes_writes_from_before_the_first_request() {
    let leader = Server::fresh();
    leader.execute(&["CREATE TABLE t AS SELECT zeroblob(100000) AS a"]);
    assert_eq!(leader.post("/db/execute?queue&wait", &json!(["UPDATE t SET a = a"])).status(), 200);
    let insert = json!({"stmt": {"sql": "INSERT INTO t VALUES (1)"}});
    assert_eq!(leader.post("/v1/execute", &insert).status(), 200);
    let bytes = leader.get("/status?key=store.sqlite3.size").json();
    let figures = |all: &Value, name: &str| -> Vec<u64> {
        all["last_hour"][name].as_array().unwrap().iter().filter_map(Value::as_u64).collect()
    };
    let all = await_overview(&replica(&leader), "the three writes are in the hour", |all| {
        figures(all, "writes").iter().sum::<u64>() == 3
            && figures(all, "database_bytes").last() == bytes.as_u64().as_ref()
    });
    assert!(figures(&all, "mean_write_us").iter().any(|micros| *micros > 0), "{all}");
}

#[test]
#[ignore = "needs chromedriver"]
fn the_page_of_a_replica_reports_each_problem() {
    scenario(|| {
        let mut leader = leader_with_duties(None);
        let Some(browser) = Browser::open(&format!("http://{}/", leader.http())) else { return };
        browser.await_text("The cluster is up");
        browser.await_text("This is a single node");
        let id = leader.get("/doctor").json()["notes"][0]["id"].as_str().unwrap().to_owned();
        browser.await_text(&format!("quorlite -H {} doctor --accept {id}", leader.http()));
        assert_eq!(leader.post("/accepted", &json!({ "id": id })).status(), 200);
        browser.await_text(&format!("quorlite -H {} doctor --unaccept {id}", leader.http()));
        let replica = replica(&leader);
        browser.visit(&format!("http://{}/console/#backup", replica.http()));
        browser.await_text("Target nas");
        browser.await_text("_app.db");
        browser.await_text("What can be restored");
        browser.await_text("Any point in time from");
        browser.press("Back up now");
        browser.await_text("Target nas is up to date");
        browser.view("Status");
        browser.await_text("one voter and a replica");
        browser.await_text("0 entries");
        browser.await_text("peak");
        for dir in ["usb", "nas", "events"] {
            move_dir(&leader, dir, &format!("{dir}-away"));
        }
        for text in [ATTENTION, "Backups (nas): ", "Archive (usb): ", "CDC: events wait"] {
            browser.await_text(text);
        }
        browser.await_text(&format!("quorlite -H {} backups now", replica.http()));
        leader.kill9();
        browser.await_text("their state is unknown");
        an_address_breaks_before_its_port(&browser);
    });
}

fn an_address_breaks_before_its_port(browser: &Browser) {
    let script = "const { breakable } = await import('/console/dom.js');
        const address = breakable('node.localhost:4002');
        document.querySelector('dd').replaceChildren(address);
        const lines = (node) => {
            const range = new Range();
            range.selectNode(node);
            return range.getClientRects().length;
        };
        return [address.getClientRects().length > 1, address.lastChild.data, lines(address.lastChild)]";
    assert_eq!(browser.script(script, &[]), json!([true, ":4002", 1]), "the port is on one line");
}
