//! The manual, which is compiled into both programs.
//!
//! Each page is a Markdown file, printed unrendered. Its file name is the topic for `quorlite help
//! TOPIC` and `quorlited help TOPIC`. `help` also explains commands. A page hides a command of
//! its name, whose options `--help` still shows.

use std::fmt::Write as _;

/// One topic.
pub struct Page {
    /// The argument to `help`.
    pub name: &'static str,
    /// A one-line summary for the list of topics.
    pub about: &'static str,
    /// The page's Markdown text.
    pub text: &'static str,
}

/// The page of this file name, compiled in.
macro_rules! page {
    ($name:literal, $about:literal) => {
        Page { name: $name, about: $about, text: include_str!(concat!($name, ".md")) }
    };
}

/// How many pages at the start of `PAGES` are guides, which one follows from top to bottom.
const GUIDES: usize = 6;

/// All pages: the guides, and then the reference.
pub static PAGES: &[Page] = &[
    page!("start", "Getting started: run a node, first statements"),
    page!("three-boxes", "A secure cluster by init and join, with backups and losses"),
    page!("applications", "Connect a program or an ORM, and know what to retry"),
    page!("recipes", "Scripts: a job queue, a nightly job, a watcher, a migration"),
    page!("rescue", "Disaster recovery: from what went wrong to the one command"),
    page!("moving", "Moving in from rqlite, a SQLite file, Litestream or libSQL"),
    page!("install", "Services, packages for boards, containers"),
    page!("upgrading", "The steps from an older release"),
    page!("operations", "Monitoring, disks, damage, memory"),
    page!("users", "Users, permissions, TLS, certificates and the cluster's secret"),
    page!("settings", "What the cluster keeps, and how files and flags combine with it"),
    page!("flags", "All flags of the server, by topic"),
    page!("cluster", "Replication and high availability: members, reads, leaders"),
    page!("two-boxes", "Two machines: manual failover by takeover and rejoin"),
    page!("discovery", "Nodes that find each other: LAN, DNS, Consul, etcd"),
    page!("backups", "Backup and restore: in one command, to files, over HTTP"),
    page!("targets", "Scheduled backups: URLs, files, S3, retention, -auto-restore"),
    page!("archive", "Point-in-time recovery: query or restore any moment"),
    page!("revert", "Take back one write, and keep the later ones"),
    page!("compare", "Query and compare backups, get a table back, undo a restore"),
    page!("histories", "Timelines: list the backups, and which one is the newest"),
    page!("offsite", "Encrypted backups, several targets, append-only buckets"),
    page!("deltas", "Incremental backups for slow links, resumed downloads"),
    page!("client", "The command quorlite: jobs for scripts and cron, the shell"),
    page!("console", "The page in the browser: queries, backups, the history"),
    page!("api", "The HTTP API: all endpoints and parameters"),
    page!("transactions", "Sessions: guarantees, migrations, limits, tested clients"),
    page!("cdc", "Change data capture: send every changed row to an endpoint"),
    page!("extensions", "Loading SQLite extensions"),
    page!("sqlite", "Where SQL differs from plain SQLite, and why"),
    page!("rqlite", "What is the same as in rqlite, and what is not"),
    page!("performance", "Measured speed, with commands and hardware"),
    page!("formats", "The files that Quorlite stores, and their versions"),
    page!("internals", "How it works, and how it is tested"),
    page!("glossary", "The terms of this manual, and of the output"),
];

/// The page with this name.
#[must_use]
pub fn find(name: &str) -> Option<&'static Page> {
    // That page was released under another name than its title.
    let name = if name == "timelines" { "histories" } else { name };
    PAGES.iter().find(|page| page.name == name)
}

/// The list of all pages, a line each, under the headings of the guides and the reference.
#[must_use]
pub fn topics() -> String {
    let mut text = String::new();
    let (guides, reference) = PAGES.split_at(GUIDES);
    for (heading, pages) in [(" Guides\n", guides), (" Reference\n", reference)] {
        text.push_str(heading);
        for Page { name, about, .. } in pages {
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
            assert!(page.text.starts_with("# "), "{} begins with its title", page.name);
            assert!(topics().contains(page.about), "{} is in the list", page.name);
        }
        assert_eq!(find("timelines").map(|page| page.name), Some("histories"));
        assert!(find("nonsense").is_none(), "no page answers to every name");
    }
}
