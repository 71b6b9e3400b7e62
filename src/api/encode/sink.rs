//! Where an encoder sends a response.

use std::io;

use crate::http::Outlet;

/// A connection, or memory. The methods are those of [`Outlet`].
pub(in crate::api) trait Sink {
    fn send(&mut self, part: &[u8], is_wanted: &dyn Fn() -> bool) -> io::Result<()>;
    fn has_begun(&self) -> bool;
    fn set_status(&mut self, status: u16);
}

impl Sink for Outlet<'_> {
    fn send(&mut self, part: &[u8], is_wanted: &dyn Fn() -> bool) -> io::Result<()> {
        Outlet::send(self, part, is_wanted)
    }

    fn has_begun(&self) -> bool {
        Outlet::has_begun(self)
    }

    fn set_status(&mut self, status: u16) {
        Outlet::set_status(self, status);
    }
}
