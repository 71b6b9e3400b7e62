//! The manual, which is compiled into both programs.
//!
//! Each page is a Markdown file that is printed unrendered. Its file name is the topic for
//! `quorlite help TOPIC` and `quorlited help TOPIC`. `help` also explains commands. If a page and a
//! command have the same name, `help` prints the page, and the command's `--help` still shows its
//! options.

use std::fmt::Write as _;

use crate::common::util::packed::{PackedText, include_packed};

/// One topic.
pub struct Page {
    /// The argument to `help`.
    pub name: &'static str,
    /// A one-line summary for the list of topics.
    pub about: &'static str,
    /// The page's Markdown text.
    pub text: &'static str,
}

/// A compressed page, as the programs embed it. They never use [`PAGES`], so the linker omits the
/// uncompressed texts.
pub(crate) struct PackedPage {
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    pub(crate) text: PackedText,
}

/// Defines `PAGES` and `PACKED_PAGES` from the file name and the summary of each page.
macro_rules! pages {
    ($(($name:literal, $about:literal),)*) => {
        /// All pages, in the order of the list of topics.
        pub static PAGES: &[Page] =
            &[$(Page { name: $name, about: $about, text: include_str!(concat!($name, ".md")) }),*];

        pub(crate) static PACKED_PAGES: &[PackedPage] = &[$(
            PackedPage { name: $name, about: $about, text: include_packed!("manual/", $name, ".md") }
        ),*];
    };
}

/// The headings of the list of topics, each with the name of its first page.
const SECTIONS: [(&str, &str); 4] = [
    ("Guides", "start"),
    ("Backup and recovery", "backups"),
    ("Reference", "client"),
    ("Design", "architecture"),
];

pages![
    ("start", "Install, start a node, run SQL and take a first backup"),
    ("cluster", "Set up two or three nodes; failover, consistency, membership"),
    ("users", "Add users, passwords and tokens; TLS and certificates"),
    ("applications", "Connect a program: libraries, retries and transactions"),
    ("monitoring", "Health checks, doctor, Prometheus metrics, alerts and logs"),
    ("operations", "Disk space, blocked writes, slow queries, memory, corruption"),
    ("upgrading", "Upgrade a node or a cluster to a new release"),
    ("backups", "Take, schedule, encrypt and verify backups; S3; retention"),
    ("restore", "Restore a backup, a point in time or a table; time travel"),
    ("revert", "Revert a wrong DELETE, UPDATE or DROP, keeping later writes"),
    ("disaster", "Recover from a total loss, a lost quorum or a stolen machine"),
    ("protect", "Back up and recover SQLite files, without a server"),
    ("client", "The client: exit statuses, import, locks, mirrors, recipes"),
    ("console", "The web console: monitor, query and restore in a browser"),
    ("api", "HTTP endpoints, parameters and errors; change data capture"),
    ("python", "The Python package: sqlite3, asyncio, SQLAlchemy and Django"),
    ("flags", "Cluster settings, extensions and all flags of the server"),
    ("compatibility", "Differences from SQLite and rqlite; move your data in"),
    ("performance", "Measured speed, memory and disk wear, with their methods"),
    ("releases", "Release notes: what is new, and the upgrade steps"),
    ("architecture", "Guarantees, components, stored files and terms"),
    ("contributing", "Build, test and release Quorlite; where to add a feature"),
];

/// The page with this name.
#[must_use]
pub fn find(name: &str) -> Option<&'static Page> {
    position(name).map(|index| &PAGES[index])
}

/// The text of the page with this name.
pub(crate) fn text(name: &str) -> Option<String> {
    position(name).map(|index| PACKED_PAGES[index].text.unpack())
}

fn position(name: &str) -> Option<usize> {
    PACKED_PAGES.iter().position(|page| page.name == name)
}

/// Lists all pages, one per line, under the headings of their sections.
#[must_use]
pub fn topics() -> String {
    let mut text = String::new();
    for PackedPage { name, about, .. } in PACKED_PAGES {
        if let Some((heading, _)) = SECTIONS.iter().find(|(_, first)| first == name) {
            writeln!(text, " {heading}").expect("writing to a String cannot fail");
        }
        writeln!(text, "  {name:<13} {about}").expect("writing to a String cannot fail");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_found_by_their_names() {
        for page in PAGES {
            let found = find(page.name).expect("it is listed");
            assert!(std::ptr::eq(found, page), "{} is there twice", page.name);
            assert_eq!(text(page.name).as_deref(), Some(page.text));
            assert!(page.text.starts_with("# "), "{} begins with its title", page.name);
            assert!(topics().contains(page.about), "{} is in the list", page.name);
        }
        assert!(find("nonsense").is_none(), "no page answers to every name");
        assert!(SECTIONS.iter().all(|(heading, _)| topics().contains(&format!(" {heading}\n"))));
    }
}
