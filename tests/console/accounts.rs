//! Tests signing in and out, with several tabs.

use serde_json::json;

use crate::console::browser::{Browser, ENTER, scenario};
use crate::console::firefox::Firefox;
use crate::console::with_users;

#[test]
#[ignore = "needs chromedriver"]
fn no_tab_outlives_its_user() {
    scenario(|| {
        let server = with_users(&["ready"]);
        let url = |login: &str| format!("http://{login}{}/console/#query", server.http());
        let Some(browser) = Browser::open("about:blank") else { return };
        let (first, second) = (browser.new_tab(), browser.new_tab());
        browser.switch_to(&second);
        browser.visit(&url("root:root@"));
        browser.run("SELECT 'sec' || 'ret'");
        browser.await_text("secret");
        browser.switch_to(&first);
        browser.visit(&url(""));
        browser.view("Users");
        browser.await_text("users add NAME --perms ui,query");
        browser.type_into("header button", "Sign out", ENTER);
        browser.await_text("You are signed out");
        browser.switch_to(&second);
        browser.await_text("You are signed out");
        assert!(!browser.has_text("sec") && !browser.has_text("root"));

        // The user can also change without "Sign out", at any password prompt.
        browser.visit(&url("reader:reader@"));
        browser.await_text("read only");
        assert!(!browser.has_text("sec"));
        browser.switch_to(&first);
        browser.visit(&url("root:root@"));
        browser.await_text("Run");
        browser.switch_to(&second);
        browser.run("CREATE TABLE t (a)");
        browser.await_text("Another user has signed in");
        assert_eq!(server.value("SELECT count(*) FROM sqlite_schema"), 0);

        let user = json!({"username": "app", "password": "app-password", "perms": ["query"]});
        assert_eq!(server.post("/users", &user).status(), 200);
        browser.visit(&url("app:app-password@"));
        browser.await_text("quorlite users perms NAME ui,query");
    });
}

#[test]
#[ignore = "needs Firefox"]
fn firefox_signs_in_at_its_prompt_and_out_in_all_tabs() {
    let server = with_users(&["ready"]);
    let url = format!("http://{}/console/#query", server.http());
    let Some(mut firefox) = Firefox::start() else { return };
    let tabs = [firefox.new_tab(), firefox.new_tab()];
    firefox.answer_prompt_as("root");
    for tab in &tabs {
        firefox.switch_to(tab);
        firefox.visit(&url);
        firefox.run("SELECT 'sec' || 'ret'");
        firefox.await_text("secret");
    }
    firefox.press("Sign out");
    firefox.await_text("You are signed out");
    firefox.switch_to(&tabs[0]);
    firefox.await_text("You are signed out");
    firefox.answer_prompt_as("reader");
    firefox.press("Sign in");
    firefox.await_text("read only");
    firefox.until("return !document.body.innerText.includes(arguments[0])", "sec");
    firefox.run("SELECT (6 * 7) || '!'");
    firefox.await_text("42!");
}
