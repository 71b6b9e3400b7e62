//! Carries out a recorded command, before the node starts.
//!
//! Every step can be repeated, so the start after a crash completes the command.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::desk::Outcome;
use super::files::{self, Order};
use super::record::Record;
use super::rules;
use crate::node::cluster::identity::IdentityFile;
use crate::node::cluster::membership::{Fork, Member, Membership, Takeover};
use crate::node::cluster::peers_file;
use crate::node::directory::{Directory, StartError, forget, sentence};
use crate::node::joining::calls::Caller;
use crate::node::rescue;
use crate::node::settings::Settings;
use crate::os;
use crate::storage::lock::DirectoryLock;

/// Carries out the order, if there is one. After an error the node must not start.
pub(in crate::node) fn carry_out(
    settings: &Settings,
    caller: &dyn Caller,
) -> Result<Option<Outcome>, StartError> {
    let folder = &settings.directory;
    let outcome = match files::order(folder).map_err(sentence)? {
        None => return Ok(None),
        Some(Order::Takeover { history }) => {
            let mut directory = Directory::open(settings)?;
            let outcome = match alone(&directory, history, settings, caller)? {
                Ok(forced) => Ok(directory.force(&forced, folder, "a takeover")?),
                Err(why) => Err(sentence(why)),
            };
            files::remove_order(folder).map_err(sentence)?;
            outcome
        }
        Some(Order::Rejoin { id, incarnation, cluster, file, .. }) => {
            let outcome = put_aside(folder, &incarnation, &folder.join(file))?;
            if outcome.is_ok() {
                // A node that is bound to a cluster founds none, whatever its flags say.
                let mut new = Directory::open(&Settings { id: Some(id), ..settings.clone() })?;
                new.identity.adopt(&cluster).map_err(sentence)?;
            }
            outcome
        }
    };
    if let Err(why) = &outcome {
        log::error!("the order is dropped, and nothing was changed: {why}");
    }
    Ok(Some(outcome))
}

/// Returns the membership of this node alone, unless the others have come back meanwhile.
fn alone(
    directory: &Directory,
    history: String,
    settings: &Settings,
    caller: &dyn Caller,
) -> Result<Result<Membership, rules::Refusal>, StartError> {
    if let Some(forced) = directory.identity.forced().filter(|it| it.history() == history) {
        return Ok(Ok(forced.clone()));
    }
    let record = Record::of_directory(directory, settings)?;
    let answers = record.ask(&settings.cluster.join, caller);
    if let Err(why) = rules::check_takeover(&record, &answers) {
        return Ok(Err(why));
    }
    let rival = record.successor_in(&answers).map(|(rival, _)| rival);
    let Record { own, membership: known, successor, last, .. } = record;
    // A takeover that knows of another one outranks it.
    let outranked = || successor.iter().chain(&rival);
    let term =
        outranked().fold(directory.hard_state.term.max(last.0), |term, it| term.max(it.since));
    let histories = outranked().flat_map(|it| &it.histories).chain(known.replaced());
    let histories: BTreeSet<&str> =
        histories.map(String::as_str).chain([known.history()]).collect();
    let replaces = histories.into_iter().map(str::to_owned).collect();
    let since = peers_file::next_since(term);
    let others = known.members.values().filter(|one| one.id != own.id);
    let former = others.chain(known.left_out()).cloned().collect();
    let unix_ms = i64::try_from(os::wall_clock().as_millis()).unwrap_or(i64::MAX);
    let fork = Box::new(Fork { history: known.history().to_owned(), last, unix_ms });
    let takeover = Some(Takeover { node: own.id.clone(), since, history, replaces, former, fork });
    let alone = Membership::alone(known.cluster, Member { is_voter: true, ..own });
    Ok(Ok(Membership { since, takeover, ..alone }))
}

/// Writes the data of this `incarnation` to `file`, and then empties the directory.
fn put_aside(folder: &Path, incarnation: &str, file: &Path) -> Result<Outcome, StartError> {
    let _lock = DirectoryLock::take(folder).map_err(sentence)?;
    let identity = IdentityFile::read(folder).map_err(sentence)?;
    if identity.is_none_or(|identity| identity.incarnation != incarnation) {
        return Ok(Ok(()));
    }
    // After a crash it is not known whether the file has everything.
    let is_whole = match (!file.exists()).then(|| rescue::in_place(folder, file)).transpose() {
        Ok(rescued) => rescued.is_some_and(|rescued| rescued.is_whole),
        Err(why) => {
            files::remove_order(folder).map_err(sentence)?;
            return Ok(Err(StartError(format!(
                "this node's data cannot be saved: {why}. Make room and run `quorlite rejoin` again. \
                 To join without that file, stop the node, run `quorlited forget {}`, and start it with -join",
                folder.display()
            ))));
        }
    };
    let aside = forget::move_aside(folder)?;
    log::warn!("this node rejoins; its former data is in {}", file.display());
    if !is_whole || fs::remove_dir_all(&aside).is_err() {
        log::warn!("its former files, which may hold more, are in {}", aside.display());
    }
    Ok(Ok(()))
}
