//! Collects the entries that one client command has written.
//!
//! `quorlite script` and `import --batch` write many entries, and `revert last` must revert them
//! all. Consecutive entries form one range, called a *part*. A write by another sender in between
//! splits the command into several parts, because reverting the whole range would revert that write
//! too. For example, a command that wrote entries 1, 2 and 4 has the parts `4` and `1..2`.

use std::collections::HashMap;

use super::sql::RevertTarget;
use crate::replication::command::sender::CommandId;

/// Each part is a separate revert that reads all later writes, so more parts would take minutes.
pub(super) const PARTS_MAX: usize = 200;

/// Bounds the memory use when the history is full of a cron job's runs.
const COMMANDS_MAX: usize = 1024;

/// The parts of each command. Requests must be added newest first.
#[derive(Default)]
pub(super) struct CommandParts {
    commands: HashMap<CommandId, CommandWrites>,
    /// The command whose oldest part the next request may extend.
    open: Option<CommandId>,
}

#[derive(Default)]
pub(super) struct CommandWrites {
    /// The parts, newest first. Each begins with a request that changed data.
    pub(super) parts: Vec<RevertTarget>,
    /// The newest entry of the part under construction, while that part has changed nothing yet.
    unchanged_end: Option<u64>,
    /// Whether the command may have written before its oldest request seen so far.
    pub(super) continues: bool,
}

/// One request of a client command, as listed in the history.
#[derive(Clone, Copy)]
pub(super) struct CommandRequest {
    pub(super) command: CommandId,
    /// Has a request number only if another sender shares the entry.
    pub(super) target: RevertTarget,
    pub(super) has_changed: bool,
    /// Whether the command may have written before this request.
    pub(super) continues: bool,
}

impl CommandParts {
    /// Ends the current part, because a request that belongs to no known command lies in between.
    pub(super) fn interrupt(&mut self) {
        self.open = None;
    }

    /// Adds a request to its command. If `is_needed`, the command is tracked even beyond
    /// `COMMANDS_MAX`.
    pub(super) fn record(&mut self, request: CommandRequest, is_needed: bool) {
        let CommandRequest { command, target, has_changed, continues } = request;
        let is_whole_entry = target.request.is_none();
        let was_open = self.open == Some(command) && is_whole_entry;
        self.open = Some(command).filter(|_| is_whole_entry);
        if !is_needed && self.commands.len() >= COMMANDS_MAX && self.get(command).is_none() {
            return self.interrupt();
        }
        let writes = self.commands.entry(command).or_default();
        writes.continues = continues;
        // A later request of the command that changed nothing belongs to the range. Otherwise the
        // revert would treat it as a later write that must stay in effect.
        if !was_open {
            writes.unchanged_end = Some(target.last);
        }
        if !has_changed {
            return;
        }
        match writes.unchanged_end.take() {
            Some(last) if writes.parts.len() <= PARTS_MAX => {
                writes.parts.push(RevertTarget { last, ..target });
            }
            _ => writes.parts.last_mut().into_iter().for_each(|part| part.first = target.first),
        }
    }

    pub(super) fn get(&self, command: CommandId) -> Option<&CommandWrites> {
        self.commands.get(&command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::command::sender::CallerId;

    /// Returns the parts of a command. `entries` has one letter per entry, starting at entry 1: `c`
    /// changed data, `u` did not, `s` is a request in a shared entry, and `x` is another command's.
    fn parts(entries: &str) -> Vec<String> {
        let id = |sender| CallerId::parse(sender).unwrap().command().unwrap();
        let (own_command, mut collector) = (id("a.+400"), CommandParts::default());
        for (index, letter) in entries.char_indices().rev() {
            let command = if letter == 'x' { id("b.+400") } else { own_command };
            let target = RevertTarget::entry(index as u64 + 1, (letter == 's').then_some(2));
            let has_changed = letter != 'u';
            collector
                .record(CommandRequest { command, target, has_changed, continues: false }, false);
        }
        collector.get(own_command).unwrap().parts.iter().map(|part| part.numbers()).collect()
    }

    #[test]
    fn only_the_writes_of_others_split_a_command() {
        assert_eq!(parts("xucucux"), ["3..6"]);
        assert_eq!(parts("ccxuxc"), ["6", "1..2"]);
        assert_eq!(parts("cuxucu"), ["5..6", "1..2"]);
        assert_eq!(parts("ccscc"), ["4..5", "3", "1..2"]);
        assert_eq!(parts(&"cx".repeat(2 * PARTS_MAX)).len(), PARTS_MAX + 1);
    }
}
