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
    ("Backup and recovery", "recovery"),
    ("Concepts", "promises"),
    ("Reference", "client"),
];

/// Other names of pages: the title of `histories`, and the released name of `architecture`.
const ALIASES: [(&str, &str); 2] = [("timelines", "histories"), ("internals", "architecture")];

pages![
    ("start", "Start a node, run SQL and take a first backup"),
    ("install", "Build, package and install the service; containers"),
    ("three-boxes", "Set up a three-node cluster with TLS, passwords and backups"),
    ("two-boxes", "Manual failover with two nodes: takeover and rejoin"),
    ("users", "Add users, passwords and tokens; TLS and certificates"),
    ("applications", "Connect from Python, JavaScript or Rust; what to retry"),
    ("recipes", "Shell scripts: job queue, cron job, migration, sensor logging"),
    ("moving", "Migrate from rqlite, a SQLite file, Litestream or libSQL"),
    ("monitoring", "Health checks, doctor, Prometheus metrics, alerts and logs"),
    ("operations", "Disk space, blocked writes, slow queries, memory, corruption"),
    ("upgrading", "Upgrade a node or a cluster to a new release"),
    ("recovery", "Overview: how backups work, and which command to use when"),
    ("backups", "Back up and restore by hand: files, cron, HTTP, SQL dumps"),
    ("targets", "Scheduled backups to a directory or S3, and their retention"),
    ("offsite", "Encrypt and verify backups; several or append-only targets"),
    ("protect", "Back up any SQLite file, without a server; check a fleet"),
    ("deltas", "Incremental backups for slow links; resume a download"),
    ("archive", "Point-in-time recovery: query or restore an earlier state"),
    ("revert", "Revert a wrong DELETE, UPDATE or DROP, keeping later writes"),
    ("compare", "Compare backups, restore one table, undo a restore"),
    ("rescue", "Disaster recovery: total loss, lost data, stolen machines"),
    ("promises", "What Quorlite guarantees, and the limits of each guarantee"),
    ("cluster", "Replication, failover, read consistency; add or replace nodes"),
    ("transactions", "Isolation, timeouts, schema migrations and tested ORMs"),
    ("histories", "Timelines: which backup is the newest after a divergence"),
    ("architecture", "Components and threads; how writes, backups and restores work"),
    ("client", "The client: commands, exit statuses, CSV import, locks, shell"),
    ("console", "The web console: monitor, query and restore in a browser"),
    ("api", "HTTP endpoints, parameters, error codes and permissions"),
    ("python", "The Python package: sqlite3, asyncio, SQLAlchemy and Django"),
    ("flags", "All flags of the server, by topic"),
    ("settings", "Cluster settings, reloading files and the audit log"),
    ("discovery", "Find nodes through the LAN, DNS, Consul or etcd"),
    ("cdc", "Change data capture: send changed rows to an endpoint"),
    ("extensions", "Load SQLite extensions"),
    ("sqlite", "Differences from plain SQLite"),
    ("rqlite", "Differences from rqlite"),
    ("performance", "Measured speed, memory and disk wear, with their methods"),
    ("formats", "The files that Quorlite stores, and their versions"),
    ("glossary", "Terms, and other words in option names and JSON"),
    ("releases", "Release notes: what each version offers"),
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
    let name = ALIASES.iter().find(|(alias, _)| *alias == name).map_or(name, |(_, page)| page);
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
        writeln!(text, "  {name:<12} {about}").expect("writing to a String cannot fail");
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
        assert!(SECTIONS.iter().all(|(heading, _)| topics().contains(&format!(" {heading}\n"))));
    }

    #[test]
    fn every_released_name_finds_a_page() {
        let released = "api applications archive backups cdc client cluster compare console deltas \
            discovery extensions flags formats glossary histories install internals \
            moving offsite operations performance promises python recipes rescue \
            revert rqlite settings sqlite start targets three-boxes transactions \
            two-boxes upgrading users";
        for name in released.split(' ') {
            assert!(text(name).is_some(), "{name}");
        }
    }
}
