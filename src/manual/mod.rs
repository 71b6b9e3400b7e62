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
        /// All pages: the guides, and then the reference.
        pub static PAGES: &[Page] =
            &[$(Page { name: $name, about: $about, text: include_str!(concat!($name, ".md")) }),*];

        pub(crate) static PACKED_PAGES: &[PackedPage] = &[$(
            PackedPage { name: $name, about: $about, text: include_packed!("manual/", $name, ".md") }
        ),*];
    };
}

/// How many pages at the start of `PAGES` are guides, which are meant to be followed from top to
/// bottom.
const GUIDES: usize = 6;

pages![
    ("start", "Getting started: run a node, first statements"),
    ("three-boxes", "A secure cluster by init and join, with backups and losses"),
    ("applications", "Connect a program or an ORM, and know what to retry"),
    ("recipes", "Scripts: a job queue, a nightly job, a watcher, a migration"),
    ("rescue", "Disaster recovery: from what went wrong to the one command"),
    ("moving", "Moving in from rqlite, a SQLite file, Litestream or libSQL"),
    ("promises", "What you can rely on, and the limits of each promise"),
    ("install", "Services, packages for boards, containers"),
    ("upgrading", "The steps from an older release"),
    ("operations", "Health, large tables, blocked writes, disks, memory, damage"),
    ("users", "Users, permissions, TLS, certificates and the cluster's secret"),
    ("settings", "What the cluster keeps, and how files and flags combine with it"),
    ("flags", "All flags of the server, by topic"),
    ("cluster", "Replication and high availability: members, reads, leaders"),
    ("two-boxes", "Two machines: manual failover by takeover and rejoin"),
    ("discovery", "Nodes that find each other: LAN, DNS, Consul, etcd"),
    ("backups", "Backup and restore: in one command, to files, over HTTP"),
    ("targets", "Scheduled backups: every night, to a folder or S3, retention"),
    ("archive", "Point-in-time recovery: query or restore any moment"),
    ("revert", "Take back one write, and keep the later ones"),
    ("compare", "Query and compare backups, get a table back, undo a restore"),
    ("histories", "Timelines: list the backups, and which one is the newest"),
    ("offsite", "Encrypted backups, several targets, append-only buckets"),
    ("deltas", "Incremental backups for slow links, resumed downloads"),
    ("client", "The command quorlite: jobs for scripts and cron, the shell"),
    ("console", "The page in the browser: queries, backups, the history"),
    ("api", "The HTTP API: all endpoints and parameters"),
    ("transactions", "Sessions: guarantees, migrations, limits, tested clients"),
    ("python", "The package for Python: sqlite3's interface, asyncio, SQLAlchemy, Django"),
    ("cdc", "Change data capture: send every changed row to an endpoint"),
    ("extensions", "Loading SQLite extensions"),
    ("sqlite", "Where SQL differs from plain SQLite, and why"),
    ("rqlite", "What is the same as in rqlite, and what is not"),
    ("performance", "Measured speed, with commands and hardware"),
    ("formats", "The files that Quorlite stores, and their versions"),
    ("internals", "How it works, and how it is tested"),
    ("glossary", "The terms of this manual, and of the output"),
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
    // The page titled "Timelines" was released under the name "histories".
    let name = if name == "timelines" { "histories" } else { name };
    PACKED_PAGES.iter().position(|page| page.name == name)
}

/// Lists all pages, one per line, under the headings for the guides and the reference.
#[must_use]
pub fn topics() -> String {
    let mut text = String::new();
    let (guides, reference) = PACKED_PAGES.split_at(GUIDES);
    for (heading, pages) in [(" Guides\n", guides), (" Reference\n", reference)] {
        text.push_str(heading);
        for PackedPage { name, about, .. } in pages {
            writeln!(text, "  {name:<12} {about}").expect("a String takes everything");
        }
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
        assert_eq!(find("timelines").map(|page| page.name), Some("histories"));
        assert!(find("nonsense").is_none(), "no page answers to every name");
    }
}
