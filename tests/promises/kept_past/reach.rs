//! Tests how far back the undo log (a node's record of earlier states) reaches: after a start with
//! a wrong clock, through a follower that lags, and as `doctor` reports it.

use rustix::process::Signal;

use super::crowded::{OVERWRITE, fill_table, oldest, overwrites_before, write};
use crate::promises::terminal::enter;
use crate::support::faults::{Fault, Faults};
use crate::support::server::{Options, Server};

#[test]
fn server_start_with_a_wrong_clock_expires_nothing() {
    let faults = Faults::prepare();
    let mut server = Options::default().environment(faults.environment("node")).start();
    fill_table(&server, 1);
    let mistake = write(&server, OVERWRITE);
    for days in [400, 400, -30, 0] {
        server.terminate(Signal::TERM);
        faults.begin("node", Fault::Clock(days * 86_400));
        server.start();
        write(&server, OVERWRITE);
        assert_eq!(overwrites_before(&server, mistake), "0", "{days} days off");
    }
}

#[test]
fn client_history_and_the_rest_know_a_write_that_their_follower_lacks() {
    let (faults, mut leader) = (Faults::prepare(), Server::fresh());
    fill_table(&leader, 1);
    let join = leader.raft().to_string();
    let options = Options::default().flags(&["-raft-non-voter", "-join", &join]);
    let follower = options.environment(faults.environment("follower")).start();
    enter(&follower, "quorlite ready --sync --wait 1m").expect();
    faults.begin("follower", Fault::Stall);
    let entry = write(&leader, OVERWRITE);
    assert!(!follower.get("/db/history?noleader").text().contains("UPDATE"));
    for line in [
        "history -n 1".to_owned(),
        format!("query --before {} 'SELECT n FROM t'", entry + 1),
        "query --at now 'SELECT n FROM t'".to_owned(),
        format!("diff before:{entry} live | grep changed"),
        format!("revert {entry} --dry-run"),
    ] {
        let ask = |node| enter(node, &format!("quorlite {line}")).expect();
        assert_eq!(ask(&follower), ask(&leader), "{line}");
    }
    faults.end("follower");
    leader.kill9();
    assert!(enter(&follower, "quorlite history").expect().contains("CREATE TABLE"));
}

#[test]
fn client_doctor_says_how_far_back_it_reaches() {
    let server = Server::fresh();
    fill_table(&server, 1);
    let report = enter(&server, "quorlite doctor").stdout;
    let ends_span =
        |unit| report.contains(&format!("{unit}, to before entry {}.", oldest(&server) + 1));
    assert!(["second", "seconds", "minute", "minutes"].into_iter().any(ends_span), "{report}");
    let report = enter(&server, "quorlite settings set past-keep off; quorlite doctor").stdout;
    assert!(report.contains("Its undo log is disabled."), "{report}");
}
