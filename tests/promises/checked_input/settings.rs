//! Tests that the users which are stored at an encrypted target are restored only if their file is
//! intact.

use crate::promises::advice::message::advised;
use crate::promises::terminal::enter;
use crate::support::corrupt;
use crate::support::server::Server;

#[test]
fn client_settings() {
    let (old, new) = (Server::fresh(), Server::fresh());
    let set_up = "exec 2>&1; set -e; quorlite users perms '*' all
        quorlite users add bob --perms all
        quorlite execute 'CREATE TABLE t(v)'
        quorlite backups add file://$HOME/nas?same_disk=true --recipient $(quorlite keygen -o key)
        quorlite backups sync";
    enter(&old, set_up).expect();
    new.execute(&["CREATE TABLE in_use(v)"]);
    let home = old.temp_dir().display();
    let load = format!("quorlite restore --from file://{home}/nas --identity {home}/key");
    let refusal = enter(&new, &load).stderr;
    let timeline = refusal.split_once("add --timeline ").unwrap().1.split('.').next().unwrap();
    let loaded = enter(&new, &format!("{load} --timeline {timeline}"));
    let restore = advised(&loaded.stderr, "quorlite settings restore");
    let files = enter(&old, "find $HOME/nas -type f -path '*settings*'").expect();
    for is_intact in [false, true] {
        for file in files.lines() {
            corrupt::flip(file.as_ref(), std::fs::read(file).unwrap().len() - 20);
        }
        let output = enter(&new, &restore);
        assert_eq!(output.status == Some(0), is_intact, "{output:?}");
        assert_eq!(new.get("/users").text().contains("bob"), is_intact);
    }
}
