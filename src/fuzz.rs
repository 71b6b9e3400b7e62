//! The fuzz targets for all parsers of external input. Built only for fuzzing and tests.
//!
//! Parsers are private, so each subsystem has its targets in its own `fuzz.rs`. A target accepts
//! any bytes and panics if an invariant fails: parsed values must round-trip, and splitting the
//! input must not change the result. `scripts/testing/fuzz` generates inputs. The most useful ones, and
//! those that found a bug, are kept in `tests/fuzz/corpus` and replayed by `cargo test`.

use crate::common::{auth, http};
use crate::engine;
use crate::recovery::backup;
use crate::replication::{command, raft, storage, transport};
use crate::{api, node};

/// A fuzz target. It accepts any bytes, and a panic indicates a bug.
pub type Target = fn(&[u8]);

/// All targets by name. Each has a corpus directory of the same name.
pub const TARGETS: [(&str, Target); 17] = [
    ("catalogue", backup::fuzz::catalogue),
    ("configuration", crate::recovery::cluster::fuzz::configuration),
    ("entry", command::fuzz::entry),
    ("frame", transport::fuzz::frame),
    ("hrana", api::fuzz::hrana),
    ("http", http::fuzz::connection),
    ("log", storage::fuzz::log),
    ("mark", engine::fuzz::mark),
    ("members", node::fuzz::members),
    ("messages", raft::fuzz::messages),
    ("query", api::fuzz::query),
    ("question", node::fuzz::node_call),
    ("s3_answer", crate::recovery::backends::fuzz::parse_response),
    ("sql", engine::fuzz::sql),
    ("statements", api::fuzz::statements),
    ("upload", engine::fuzz::upload),
    ("users", auth::fuzz::users),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::panic::catch_unwind;
    use std::path::{Path, PathBuf};

    use super::*;

    fn paths_in(dir: &Path) -> Vec<PathBuf> {
        let entries = fs::read_dir(dir).expect("the corpora are in the tree");
        entries.map(|entry| entry.expect("they can be read").path()).collect()
    }

    #[test]
    fn corpus_inputs_do_not_panic() {
        let corpora = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/corpus");
        for (name, target) in TARGETS {
            for path in paths_in(&corpora.join(name)) {
                let bytes = fs::read(&path).unwrap();
                let ran = catch_unwind(|| target(&bytes));
                assert!(ran.is_ok(), "{} breaks {name}", path.display());
            }
        }
        let names: BTreeSet<_> = TARGETS.iter().map(|(name, _)| corpora.join(name)).collect();
        let dirs = paths_in(&corpora).into_iter().filter(|path| path.is_dir());
        assert_eq!(dirs.collect::<BTreeSet<_>>(), names, "a folder for each target");
    }
}
