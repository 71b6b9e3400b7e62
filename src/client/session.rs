//! The context that every command of the client receives.

use std::cell::OnceCell;
use std::io::StdoutLock;

use super::connection::Client;
use super::failure::Failure;
use super::screen::Screen;
use super::terminal::Terminal;
use crate::encrypt::Identities;

/// The state shared by all commands.
pub(super) struct Session {
    pub(super) client: Client,
    pub(super) terminal: Terminal,
    /// Standard output; data only.
    pub(super) output: Screen<StdoutLock<'static>>,
    identities: OnceCell<Identities>,
}

impl Session {
    pub(super) fn new(
        client: Client,
        terminal: Terminal,
        output: Screen<StdoutLock<'static>>,
    ) -> Session {
        Session { client, terminal, output, identities: OnceCell::new() }
    }

    /// The secret keys. They are read when first needed, and only once, as a file may be a pipe.
    pub(super) fn identities(&self) -> Result<&Identities, Failure> {
        if let Some(identities) = self.identities.get() {
            return Ok(identities);
        }
        let identities = Identities::read(&self.client.settings().identity_files)?;
        Ok(self.identities.get_or_init(|| identities))
    }
}
