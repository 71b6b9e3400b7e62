//! The context that every command of the client receives.

use std::io::StdoutLock;

use super::connection::Client;
use super::screen::Screen;
use super::terminal::Terminal;

/// The state shared by all commands.
pub(super) struct Session {
    pub(super) client: Client,
    pub(super) terminal: Terminal,
    /// Standard output; data only.
    pub(super) output: Screen<StdoutLock<'static>>,
}
