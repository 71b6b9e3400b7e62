//! Tests the Raft core alone. Each file in `scripts/` is a scenario. Its blocks hold commands,
//! `----`, and exactly what the cores then save, send and report.
//!
//! An entry is written `index@term`. `#` starts a comment, and the first one describes the test.
//! `UPDATE_GOLDEN=1` writes the actual output into the files; review the diff.
//!
//! ```text
//! start a,b,c learners=d             start a cluster with one entry in each log
//! node a term=2 vote=b log=1,2 start=0@0 commit=1 voters=a,b learners=c   start from this state
//! elect a                            campaign, deliver everything, print only the result
//! tick a 3 | campaign a              tick a node | tick it until it asks for (pre-)votes
//! disk a slow | saved a [1] | failed a   hold writes | complete all or the first | fail them
//! deliver a->b | deliver all         deliver the oldest message | all, until none is left
//! deliver a->b last                  deliver the newest message first
//! drop a->b | repeat a->b            drop the oldest message | redeliver the last one
//! undelivered a->b                   report to a that its append was lost
//! cut a | cut a->b | heal            drop messages of a node | of a link | stop dropping
//! propose a | read a 1 | transfer a b | reconfigure a voters=a,b learners=c | resign a
//! compact a 3 | snapshot a->b        compact the log | send a snapshot
//! crash a | restart a | gone b a     gone: report to b that a's process died
//! status                             print the status of all nodes
//! ```

mod arguments;
mod cluster;
mod show;

use std::path::Path;

use cluster::Cluster;

/// Minimum number of scripts, to notice if some go missing.
const SCRIPTS_MIN: usize = 55;

fn run(script: &str) -> String {
    let mut cluster = Cluster::default();
    let blocks: Vec<String> =
        script.trim_end().split("\n\n").map(|block| run_block(&mut cluster, block)).collect();
    blocks.join("\n\n") + "\n"
}

/// Runs a block and returns it with the actual output in place of the expected one.
fn run_block(cluster: &mut Cluster, block: &str) -> String {
    let commands: Vec<&str> = block.lines().take_while(|line| *line != "----").collect();
    for line in commands.iter().filter(|line| !line.starts_with('#')) {
        cluster.command(line);
    }
    let trace = cluster.take_trace();
    if commands.iter().all(|line| line.starts_with('#')) {
        return commands.join("\n");
    }
    let lines = commands.into_iter().map(str::to_owned).chain(["----".to_owned()]).chain(trace);
    lines.collect::<Vec<_>>().join("\n")
}

#[test]
fn scripts() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/raft/scripts");
    let mut paths: Vec<_> =
        std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert!(paths.len() >= SCRIPTS_MIN, "scripts are missing");
    for path in paths {
        println!("{}", path.display());
        let script = std::fs::read_to_string(&path).unwrap();
        assert!(script.starts_with("# "), "{}: no claim", path.display());
        let actual = run(&script);
        if actual != script && std::env::var_os("UPDATE_GOLDEN").is_some() {
            std::fs::write(&path, &actual).unwrap();
            continue;
        }
        assert_eq!(actual, script, "{}", path.display());
    }
}
