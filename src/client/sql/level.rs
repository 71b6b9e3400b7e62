//! The options `--level` and `--freshness`, which choose the consistency level of a read. The
//! commands that read share them.

use std::time::Duration;

use crate::client::command_line::values::{name_of, read_duration};
use crate::client::failure::Failure;

#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct ReadLevelOptions {
    /// The read consistency level [default: linearizable]
    #[arg(long, value_name = "LEVEL")]
    level: Option<LevelOption>,
    /// With --level none: the maximum age of the data
    #[arg(long, value_name = "DURATION", value_parser = read_duration)]
    freshness: Option<Duration>,
    /// With --freshness: measure the age from when the leader accepted the write
    #[arg(long, requires = "freshness")]
    freshness_strict: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(in crate::client) enum LevelOption {
    /// Read this node's data, which may be stale
    None,
    /// Read from the node that believes it is the leader
    Weak,
    /// Read the newest data, confirmed by a majority
    #[default]
    Linearizable,
    /// Read the newest data, through the Raft log
    Strong,
}

impl ReadLevelOptions {
    /// The options that read the connected node's own data.
    pub(super) fn local() -> Self {
        Self { level: Some(LevelOption::None), ..Self::default() }
    }

    /// Validates the options and returns their query parameters.
    pub(super) fn parameters(&self) -> Result<Vec<String>, Failure> {
        let Some(level) = self.level else {
            return match self.freshness {
                None => Ok(Vec::new()),
                Some(_) => Err(Failure::usage("--freshness needs --level none")),
            };
        };
        let name = name_of(&level);
        let mut parameters = vec![format!("level={name}")];
        if let Some(age) = self.freshness {
            if level != LevelOption::None {
                return Err(Failure::usage(format!(
                    "--freshness is for reads of level none: those of level {name} are never older"
                )));
            }
            parameters.push(format!("freshness={}ns", age.as_nanos()));
        }
        parameters.extend(self.freshness_strict.then(|| "freshness_strict".to_owned()));
        Ok(parameters)
    }
}
