//! Tests that the first user makes a node require a login, and that each login is checked.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;

use serde_json::{Value, json};

use super::commands::{await_read_status, replica_of, secret, users};
use super::{ROOT, SOON, from_new_address, prepared, root, user};
use crate::client::guides::blocks;
use crate::promises::terminal::enter;
use crate::support::eventually;
use crate::support::server::{Options, Server, basic};

/// The paths that need no permission, because their responses are constant.
const PUBLIC: [&str; 3] = ["/", "/v2", "/v3"];

/// Adds the administrator with the manual's command, and returns the login.
fn add_first_user(server: &Server) -> String {
    let block = blocks("users", "sh").remove(0);
    let added = enter(server, block);
    assert!(added.stderr.contains("-u admin --password-file FILE"), "{added:?}");
    added.expect();
    let password = std::fs::read_to_string(server.temp_dir().join("admin.password")).unwrap();
    format!("admin:{}", password.trim())
}

#[test]
fn after_one_users_add_no_route_returns_data_without_a_login() {
    let mut server = Options::default().build();
    let socket = server.temp_dir().join("api.sock");
    server.change_flags(&["-http-socket", socket.to_str().unwrap()]);
    server.start();
    server.execute(&["CREATE TABLE t AS SELECT 'SECRET' AS v"]);
    let replica = replica_of(&server, "2").start();
    let routes = server.get("/status?key=http.routes").json();
    let pipeline = |baton: &Value, sql: &str| {
        let requests = json!([{ "type": "execute", "stmt": { "sql": sql } }]);
        server.post("/v3/pipeline", &json!({ "baton": baton, "requests": requests }))
    };
    let baton = pipeline(&Value::Null, "CREATE TEMP TABLE copy AS SELECT * FROM t").json();

    let admin = add_first_user(&server);
    await_read_status(&replica, "", 401);
    await_read_status(&replica, &admin, 200);
    assert_eq!(pipeline(&baton["baton"], "SELECT * FROM copy").status(), 401);

    let over_socket = |method: &str, target: &str| {
        let mut stream = UnixStream::connect(&socket).unwrap();
        let head = format!("{method} {target} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
        stream.write_all(head.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().parse::<u16>().unwrap(), body.to_owned())
    };
    let routes = routes.as_array().unwrap();
    assert!(routes.len() > 80, "{routes:?}");
    for path in routes.iter().map(|route| route["path"].as_str().unwrap()) {
        let target = format!("{path}?level=none&q=SELECT+v+FROM+t");
        for method in ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS"] {
            let over_tcp = |node: &Server| {
                let upgrade = [("Upgrade", "websocket")];
                let reply = node.client().request(method, &target, &upgrade, b"").unwrap();
                (reply.status(), reply.text())
            };
            for (status, body) in
                [over_tcp(&server), over_tcp(&replica), over_socket(method, &target)]
            {
                let is_constant = PUBLIC.contains(&path) || method == "OPTIONS" && body.is_empty();
                assert!(status == 401 || is_constant, "{method} {path}: {status} {body}");
                assert!(!body.contains("SECRET") && body.len() < 200, "{method} {path}: {body}");
            }
        }
    }
}

#[test]
fn the_first_user_is_an_administrator_and_each_login_is_checked() {
    let server = Server::fresh();
    await_read_status(&server, "any token", 200);
    users(&server, "", "add app --perms query").fails(1, "must be an administrator");
    await_read_status(&server, "", 200);
    let admin = add_first_user(&server);
    let app = format!("app:{}", secret(users(&server, &admin, "add app --perms status")));
    await_read_status(&server, &app, 401);
    users(&server, &admin, "remove *").expect();
    users(&server, &admin, "perms * query").expect();
    for (token, status) in [("", 200), (&app, 200), ("app:wrong", 401), ("any token", 401)] {
        await_read_status(&server, token, status);
    }
}

#[test]
fn the_first_password_is_not_lost_if_standard_output_fails() {
    let server = Server::fresh();
    let added = enter(&server, "quorlite users add admin --perms all >/dev/full");
    let password = added.stderr.split_whitespace().last().unwrap();
    assert_ne!(added.status, Some(0));
    await_read_status(&server, &format!("admin:{password}"), 200);
}

/// Release 0.7.0 left this state after `users add`. Here a node without a file reaches it by
/// joining a cluster whose other node takes `*` from a file.
#[test]
fn next_to_an_implicit_everybody_a_login_has_only_its_own_permissions() {
    let (mut leader, _) = prepared(&[root(), user("*", "", &["all"])], &[]);
    leader.start();
    let login = format!("{}:{}", ROOT.0, ROOT.1);
    let password = secret(users(&leader, &login, "add app --perms status"));
    let boss = format!("boss:{}", secret(users(&leader, &login, "add boss --perms all")));
    let replica = replica_of(&leader, "2").start();
    for (token, status) in [("", 200), (&*format!("app:{password}"), 401), ("boss:wrong", 401)] {
        await_read_status(&replica, token, status);
    }
    let doctor = || {
        let headers = [("Authorization", &*basic("app", &password))];
        from_new_address(replica.http()).request("GET", "/doctor", &headers, b"").unwrap().text()
    };
    eventually("the finding", SOON, || doctor().find("login-optional"));
    users(&replica, &boss, "remove * --use-file").expect();
    await_read_status(&replica, "", 401);
    await_read_status(&leader, "", 200);
    eventually("no finding", SOON, || (!doctor().contains("login-optional")).then_some(()));
}
