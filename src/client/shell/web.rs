//! The shell's `.web`, which opens the console of the current node in a browser.
//!
//! The URL never contains the login, because other users can see the arguments of a process.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use super::{Shell, ShellResult};
use crate::client::failure::Failure;
use crate::client::terminal;
use crate::common::os;

pub(super) fn open_console(shell: &mut Shell<'_>, _: &str) -> ShellResult {
    // This finds a node that responds, and reports a missing permission here.
    shell.get("console/")?.bytes()?;
    let url = console_url(shell)?;
    shell.print_line(&format!("The console is at {url}"))?;
    let variable = |name| std::env::var(name).ok().filter(|value| !value.trim().is_empty());
    // Without a display, xdg-open would start a text browser on the shell's terminal.
    let has_display = variable("DISPLAY").or_else(|| variable("WAYLAND_DISPLAY")).is_some();
    let browsers = variable("BROWSER").or_else(|| has_display.then(|| "xdg-open".to_owned()));
    if let Some(browsers) = browsers
        && !browsers.split(':').any(|browser| start(browser, &url))
    {
        terminal::warn(format!("cannot start {browsers}: open that address yourself"));
    }
    Ok(())
}

fn console_url(shell: &mut Shell<'_>) -> Result<String, Failure> {
    let client = &shell.session.client;
    let settings = client.settings();
    if settings.socket.is_none() {
        return Ok(url(settings.scheme.name(), client.node(), &settings.prefix));
    }
    // A browser cannot connect to a Unix socket.
    let node = shell.get("status?key=cluster")?.json()?;
    let address = node["api_addr"].as_str();
    let address = address.ok_or_else(|| Failure::refused("the node reports no HTTP address"))?;
    Ok(url(if node["https"] == "true" { "https" } else { "http" }, address, "/"))
}

fn url(scheme: &str, node: &str, prefix: &str) -> String {
    match node.parse::<SocketAddr>() {
        // Browsers refuse 0.0.0.0 and [::].
        Ok(address) if address.ip().is_unspecified() => {
            format!("{scheme}://localhost:{}{prefix}console/", address.port())
        }
        Ok(_) | Err(_) => format!("{scheme}://{node}{prefix}console/"),
    }
}

/// Starts one entry of `$BROWSER`: a program with its arguments, in which `%s` stands for the URL.
/// Returns whether it has started.
fn start(browser: &str, url: &str) -> bool {
    let mut words = browser.split_whitespace().map(|word| word.replace("%s", url));
    let Some(program) = words.next() else { return false };
    let mut command = Command::new(program);
    command.args(words).args((!browser.contains("%s")).then_some(url));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    // In its own process group, the browser does not receive the shell's Ctrl-C.
    let Ok(mut child) = command.process_group(0).spawn() else { return false };
    // The browser may outlive the shell, so only a thread waits for it.
    drop(os::spawn("browser", move || child.wait()));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_url_keeps_the_prefix_and_avoids_a_wildcard_address() {
        assert_eq!(url("https", "db:4001", "/a/"), "https://db:4001/a/console/");
        assert_eq!(url("http", "[::1]:1", "/"), "http://[::1]:1/console/");
        assert_eq!(url("http", "0.0.0.0:1", "/"), "http://localhost:1/console/");
    }
}
