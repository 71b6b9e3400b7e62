//! Drives Firefox through Marionette, its built-in protocol, because Debian has no geckodriver.
//!
//! Each message is JSON after its length and a colon.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};

use crate::console::WAIT_MAX;
use crate::support::eventually;
use crate::support::server::free_port;
use crate::support::skipping::skip;

/// Preferences that keep the browser from contacting other hosts.
const OFFLINE: &str =
    "user_pref('network.dns.disabled', true); user_pref('network.proxy.type', 0);";

/// A privileged script that fills in the next password prompt, which Marionette cannot do itself.
const ANSWER_PROMPT: &str = "const [name] = arguments;
    Services.obs.addObserver(function answer(prompt) {
        Services.obs.removeObserver(answer, 'common-dialog-loaded');
        for (const id of ['loginTextbox', 'password1Textbox'])
            prompt.document.getElementById(id).value = name;
        prompt.setTimeout(() => prompt.document.querySelector('dialog').acceptDialog());
    }, 'common-dialog-loaded')";

/// Ends all of the browser's processes when it is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        kill_process_group(Pid::from_child(&self.0), Signal::KILL).ok();
        self.0.wait().ok();
    }
}

pub(crate) struct Firefox {
    connection: BufReader<TcpStream>,
    _process: Process,
    _home: tempfile::TempDir,
}

impl Firefox {
    /// Returns `None` if Firefox is not installed.
    pub(crate) fn start() -> Option<Self> {
        let (port, home) = (free_port(), tempfile::tempdir().expect("a directory can be made"));
        let preferences = format!("{OFFLINE} user_pref('marionette.port', {port});");
        std::fs::write(home.path().join("user.js"), preferences).expect("it can be written");
        let mut command = Command::new("firefox-esr");
        command.args(["--headless", "--marionette", "--remote-allow-system-access", "--profile"]);
        command.arg(home.path()).env("HOME", home.path()).env("TMPDIR", home.path());
        let started = command.stdout(Stdio::null()).stderr(Stdio::null()).process_group(0).spawn();
        let process =
            Process(started.inspect_err(|error| skip(&format!("Firefox: {error}"))).ok()?);
        let connect = || TcpStream::connect((Ipv4Addr::LOCALHOST, port)).ok();
        let stream = eventually("Firefox listens", WAIT_MAX, connect);
        stream.set_read_timeout(Some(WAIT_MAX)).expect("it is not zero");
        let mut firefox =
            Self { connection: BufReader::new(stream), _process: process, _home: home };
        firefox.receive();
        let wanted = json!({"pageLoadStrategy": "none", "unhandledPromptBehavior": "ignore"});
        firefox.command("WebDriver:NewSession", &wanted);
        Some(firefox)
    }

    fn receive(&mut self) -> Value {
        let mut digits = Vec::new();
        self.connection.read_until(b':', &mut digits).expect("Firefox answers");
        let length = String::from_utf8_lossy(&digits).trim_end_matches(':').parse();
        let mut message = vec![0; length.expect("a message begins with its length")];
        self.connection.read_exact(&mut message).expect("Firefox answers");
        serde_json::from_slice(&message).expect("a message is JSON")
    }

    /// Returns the error and the result, one of which is null.
    fn try_command(&mut self, name: &str, parameters: &Value) -> (Value, Value) {
        let message = json!([0, 1, name, parameters]).to_string();
        write!(self.connection.get_mut(), "{}:{message}", message.len()).expect("Firefox listens");
        let mut response = self.receive();
        (response[2].take(), response[3].take())
    }

    fn command(&mut self, name: &str, parameters: &Value) -> Value {
        let (error, result) = self.try_command(name, parameters);
        assert!(error.is_null(), "{name}: {error}");
        result
    }

    pub(crate) fn visit(&mut self, url: &str) {
        self.command("WebDriver:Navigate", &json!({ "url": url }));
    }

    /// Opens a tab in the background, and returns its handle.
    pub(crate) fn new_tab(&mut self) -> Value {
        self.command("WebDriver:NewWindow", &json!({"type": "tab"}))["handle"].take()
    }

    pub(crate) fn switch_to(&mut self, tab: &Value) {
        self.command("WebDriver:SwitchToWindow", &json!({ "handle": tab }));
    }

    /// Answers the next password prompt as the user whose password is their name.
    pub(crate) fn answer_prompt_as(&mut self, user: &str) {
        self.command("Marionette:SetContext", &json!({"value": "chrome"}));
        self.command("WebDriver:ExecuteScript", &json!({"script": ANSWER_PROMPT, "args": [user]}));
        self.command("Marionette:SetContext", &json!({"value": "content"}));
    }

    /// Repeats a script until it returns true. It fails while a prompt is open or a page loads.
    pub(crate) fn until(&mut self, script: &str, argument: &str) {
        let parameters = json!({"script": script, "args": [argument]});
        eventually(argument, WAIT_MAX, || {
            let (_, result) = self.try_command("WebDriver:ExecuteScript", &parameters);
            (result["value"] == true).then_some(())
        });
    }

    pub(crate) fn await_text(&mut self, text: &str) {
        self.until("return document.body.innerText.includes(arguments[0])", text);
    }

    pub(crate) fn press(&mut self, label: &str) {
        let click = "const button = [...document.querySelectorAll('button')]
                .find((it) => it.textContent === arguments[0]);
            setTimeout(() => button?.click());
            return button !== undefined";
        self.until(click, label);
    }

    pub(crate) fn run(&mut self, sql: &str) {
        self.until("document.querySelector('textarea').value = arguments[0]; return true", sql);
        self.press("Run");
    }
}
