//! Drives Chromium through chromedriver (W3C WebDriver). Most steps use the keyboard.

use std::cell::RefCell;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt as _;
use std::panic::{catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, geteuid, kill_process_group};
use serde_json::{Value, json};

use crate::console::WAIT_MAX;
use crate::support::client::Client;
use crate::support::eventually;
use crate::support::server::free_port;
use crate::support::skipping::skip;

/// WebDriver's key codes.
pub(crate) const ENTER: &str = "\u{e007}";
const CONTROL: &str = "\u{e009}";

/// The JSON key of an element's id in WebDriver's responses.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

/// Flags that make the browser run headless and contact no other host.
const FLAGS: [&str; 10] = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-dev-shm-usage",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
];

/// JavaScript that finds a visible, enabled element by selector and label prefix, inside the dialog
/// if there is one.
const FIND: &str = "const [selector, label] = arguments;
    return [...(document.querySelector('dialog') ?? document).querySelectorAll(selector)].find((it) =>
        it.checkVisibility() && !it.ariaDisabled && (it.ariaLabel ?? it.textContent).startsWith(label))";

/// The panic payload that makes `scenario` start its test again.
struct NetworkChanged;

fn check_network(errors: &str) {
    if errors.contains("ERR_NETWORK_CHANGED") {
        resume_unwind(Box::new(NetworkChanged));
    }
}

/// Runs a browser test, and starts it again if it fails with `ERR_NETWORK_CHANGED`.
///
/// Chromium drops its requests, even on loopback, when a network interface of the host changes, and
/// the network partition tests cause such changes. No other failure is retried.
pub(crate) fn scenario(test: fn()) {
    eventually("the machine's interfaces stay as they are", WAIT_MAX, || {
        match catch_unwind(test) {
            Ok(()) => Some(()),
            Err(cause) if cause.is::<NetworkChanged>() => None,
            Err(cause) => resume_unwind(cause),
        }
    });
}

pub(crate) struct Browser {
    driver: Child,
    address: SocketAddr,
    /// The path prefix of this session's WebDriver commands.
    session: String,
    home: tempfile::TempDir,
    /// The errors that the page has logged.
    errors: RefCell<Vec<Value>>,
}

impl Browser {
    /// Opens a page that is 360 pixels wide. Returns `None` if there is no chromedriver.
    pub(crate) fn open(url: &str) -> Option<Self> {
        let (port, home) = (free_port(), tempfile::tempdir().expect("a folder can be made"));
        let mut command = Command::new("chromedriver");
        command.arg(format!("--port={port}")).env("HOME", home.path()).env("TMPDIR", home.path());
        let started = command.stdout(Stdio::null()).stderr(Stdio::null()).process_group(0).spawn();
        let driver = started.inspect_err(|error| skip(&format!("chromedriver: {error}"))).ok()?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let mut browser = Self {
            driver,
            address,
            session: "/session".to_owned(),
            home,
            errors: RefCell::default(),
        };
        eventually("chromedriver listens", WAIT_MAX, || Client::connect(address).ok());
        let mut flags = FLAGS.to_vec();
        flags.extend(geteuid().is_root().then_some("--no-sandbox"));
        let options = json!({
            "args": flags,
            "prefs": {"download.default_directory": browser.downloads()},
            "mobileEmulation": {"deviceMetrics": {"width": 360, "height": 740, "mobile": false}},
        });
        // A test makes its own certificate authority, which the browser does not know.
        let wanted = json!({
            "goog:chromeOptions": options,
            "timeouts": {"script": null},
            "acceptInsecureCerts": true,
        });
        let session = browser.post("", &json!({"capabilities": {"alwaysMatch": wanted}}));
        browser.session = format!("/session/{}", session["sessionId"].as_str().expect("an id"));
        browser.visit(url);
        Some(browser)
    }

    fn try_post(&self, path: &str, body: &Value) -> Result<Value, String> {
        let (target, body) = (format!("{}{path}", self.session), body.to_string());
        let reply = Client::connect(self.address)
            .and_then(|mut client| client.request("POST", &target, &[], body.as_bytes()))
            .map_err(|error| error.to_string())?;
        if reply.status() == 200 { Ok(reply.json()["value"].take()) } else { Err(reply.text()) }
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        let answer = self.try_post(path, body).inspect_err(|error| check_network(error));
        answer.unwrap_or_else(|error| panic!("{path} {body}: {error}"))
    }

    pub(crate) fn visit(&self, url: &str) {
        self.post("/url", &json!({ "url": url }));
    }

    pub(crate) fn reload(&self) {
        self.post("/refresh", &json!({}));
    }

    /// Opens a tab in the background, and returns its handle.
    pub(crate) fn new_tab(&self) -> Value {
        self.post("/window/new", &json!({"type": "tab"}))["handle"].take()
    }

    pub(crate) fn switch_to(&self, tab: &Value) {
        self.post("/window", &json!({ "handle": tab }));
    }

    pub(crate) fn downloads(&self) -> PathBuf {
        self.home.path().join("downloads")
    }

    /// Waits for a complete download, and removes it.
    pub(crate) fn take_download(&self, name: &str) -> String {
        let file = self.downloads().join(name);
        let read = || std::fs::read_to_string(&file).ok().filter(|text| !text.is_empty());
        let text = self.until(name, read);
        std::fs::remove_file(file).expect("it can be removed");
        text
    }

    /// Runs the body of an asynchronous function in the page.
    pub(crate) fn script(&self, script: &str, arguments: &[&str]) -> Value {
        self.post("/execute/sync", &json!({"script": script, "args": arguments}))
    }

    /// Polls `probe` until it returns a value, and collects the page's logged errors meanwhile.
    pub(crate) fn until<T>(&self, what: &str, probe: impl Fn() -> Option<T>) -> T {
        eventually(what, WAIT_MAX, || {
            let log = self.post("/se/log", &json!({"type": "browser"}));
            self.errors.borrow_mut().extend(log.as_array().into_iter().flatten().cloned());
            check_network(&log.to_string());
            probe()
        })
    }

    /// Waits for an element whose label begins with `label`, and types into it.
    pub(crate) fn type_into(&self, selector: &str, label: &str, text: &str) {
        let id = self.until(&format!("{selector} {label}"), || {
            self.script(FIND, &[selector, label])[ELEMENT].as_str().map(str::to_owned)
        });
        self.post(&format!("/element/{id}/value"), &json!({ "text": text }));
    }

    pub(crate) fn press(&self, label: &str) {
        self.type_into("main button, dialog button, summary", label, ENTER);
    }

    /// Clicks a button with the mouse. `count` is 2 for the second click of a double click. It is
    /// stated instead of being derived from the time between the clicks, which depends on the load.
    pub(crate) fn click(&self, label: &str, count: u32) {
        let place = "document.activeElement.scrollIntoView({block: 'center'});
            const { x, y, width, height } = document.activeElement.getBoundingClientRect();
            return [x + width / 2, y + height / 2]";
        self.focus_button(label);
        let place = self.script(place, &[]);
        for kind in ["mousePressed", "mouseReleased"] {
            let (x, y) = (&place[0], &place[1]);
            let event =
                json!({"type": kind, "x": x, "y": y, "button": "left", "clickCount": count});
            self.dispatch("Input.dispatchMouseEvent", &event);
        }
    }

    /// Sends a button the repetition of an Enter key that is held down.
    pub(crate) fn repeat_enter(&self, label: &str) {
        self.focus_button(label);
        let event = json!({"type": "keyDown", "key": "Enter", "text": "\r", "autoRepeat": true});
        self.dispatch("Input.dispatchKeyEvent", &event);
    }

    fn focus_button(&self, label: &str) {
        self.type_into("main button, dialog button", label, "");
    }

    pub(crate) fn dispatch(&self, command: &str, event: &Value) {
        self.post("/goog/cdp/execute", &json!({"cmd": command, "params": event}));
    }

    pub(crate) fn view(&self, name: &str) {
        self.type_into("nav a", name, ENTER);
        self.until(name, || self.script(FIND, &["main", name]).is_object().then_some(()));
    }

    /// Pastes SQL into the editor, because typing takes long, and runs it.
    pub(crate) fn run(&self, sql: &str) {
        self.await_text("Run");
        self.until("the editor", || {
            self.script(FIND, &["textarea", "SQL"]).is_object().then_some(())
        });
        self.script("document.querySelector('textarea').value = arguments[0]", &[sql]);
        self.type_into("textarea", "SQL", &format!("{CONTROL}{ENTER}"));
    }

    pub(crate) fn has_text(&self, text: &str) -> bool {
        self.script("return document.body.innerText.includes(arguments[0])", &[text]) == true
    }

    /// Waits for a text, and checks that the page is no wider than the window.
    pub(crate) fn await_text(&self, text: &str) {
        self.until(text, || self.has_text(text).then_some(()));
        let fits = self.script("return document.documentElement.scrollWidth <= 360", &[]);
        assert_eq!(fits, true, "the page with {text} is too wide");
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let read = json!({"script": "return document.body.innerText", "args": []});
            let page = self.try_post("/execute/sync", &read);
            let errors = self.errors.borrow();
            writeln!(std::io::stderr(), "the page: {page:?}\nits errors: {errors:?}").ok();
        }
        kill_process_group(Pid::from_child(&self.driver), Signal::KILL).ok();
        self.driver.wait().ok();
    }
}
