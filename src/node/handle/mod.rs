//! The interface through which the HTTP API and the background jobs use a running node.
//!
//! Each submodule defines one narrow handle, which owns the queues and the state that its job
//! needs. The main ones are `writes`, `reads`, `sessions` and `backups`. `Handle` builds them and
//! hands them out, and a caller that needs only one or two keeps just those.
//!
//! A method either sends a message to the thread that owns the state (the consensus, writer or
//! scrub thread) and waits for the reply, or reads shared state and the database on the caller's
//! thread. Reads therefore do not queue behind the writer.

pub(super) mod admin;
pub(super) mod backups;
pub(super) mod cluster_state;
mod commits;
pub(super) mod database;
pub(super) mod digest;
mod directory_findings;
pub(super) mod disk;
pub(super) mod entries;
mod erasing;
mod foreign_keys;
pub(super) mod health;
pub(super) mod history;
pub(super) mod killing;
pub(super) mod leadership;
pub(super) mod liveness;
pub(super) mod loads;
mod locks;
mod mirror;
pub(super) mod previous;
pub(super) mod raft;
pub(super) mod reads;
pub(super) mod repair;
pub(super) mod routes;
pub(super) mod sessions;
pub(super) mod status;
pub(super) mod time_travel;
mod write_hold;
pub(super) mod writes;

use std::path::Path;
use std::sync::Arc;

use self::admin::Admin;
use self::backups::Backups;
use self::cluster_state::StateStore;
use self::commits::CommitSearch;
use self::database::LocalDatabase;
use self::digest::Digests;
use self::directory_findings::DirectoryChecks;
use self::disk::Disk;
use self::entries::AppliedEntries;
use self::erasing::Erasing;
use self::foreign_keys::ForeignKeys;
use self::health::Health;
use self::history::History;
use self::killing::WorkControl;
use self::leadership::Leadership;
use self::liveness::Pulse;
use self::loads::Loads;
use self::locks::Locks;
use self::mirror::Mirrors;
use self::previous::PreviousDatabase;
use self::raft::RaftStatus;
use self::reads::Reads;
use self::repair::Repairs;
use self::routes::Network;
use self::sessions::SessionHost;
use self::status::StatusReports;
use self::time_travel::TimeTravel;
use self::write_hold::WriteHolds;
use self::writes::Writes;
use super::consensus::EventSender;
use super::identity::monitor::IdentityMonitor;
use super::loads::UploadStore;
use super::messages::NodeChannels;
use super::request_context::RequestContext;
use super::settings::ClusterSettings;
use crate::engine::export::snapshot::OpenSnapshots;
use crate::engine::query::readers::Readers;
use crate::engine::run::connection::Pragmas;
use crate::replication::storage::Reader;
use crate::replication::transport::LocalNode;

/// A cloneable bundle of the narrow handles to a running node.
#[derive(Clone)]
pub struct Handle {
    parts: Arc<Parts>,
    request: Arc<RequestContext>,
}

/// The narrow handles, behind one pointer so that a `Handle` is cheap to clone.
struct Parts {
    channels: NodeChannels,
    readers: Arc<Readers>,
    monitor: Arc<IdentityMonitor>,
    raft: Arc<RaftStatus>,
    health: Arc<Health>,
    leadership: Arc<Leadership>,
    database: Arc<LocalDatabase>,
    disk: Arc<Disk>,
    admin: Arc<Admin>,
    cluster_state: Arc<StateStore>,
    locks: Arc<Locks>,
    writes: Arc<Writes>,
    reads: Arc<Reads>,
    foreign_keys: Arc<ForeignKeys>,
    loads: Arc<Loads>,
    sessions: Arc<SessionHost>,
    commits: Arc<CommitSearch>,
    backups: Arc<Backups>,
    digests: Arc<Digests>,
    entries: Arc<AppliedEntries>,
    mirrors: Arc<Mirrors>,
    history: Arc<History>,
    previous: Arc<PreviousDatabase>,
    time_travel: Arc<TimeTravel>,
    write_holds: Arc<WriteHolds>,
    erasing: Arc<Erasing>,
    work: Arc<WorkControl>,
    repairs: Arc<Repairs>,
    network: Arc<Network>,
    status: Arc<StatusReports>,
    directory: Arc<DirectoryChecks>,
}

/// What the start of a node has opened, to be divided among the narrow handles.
pub(super) struct Resources {
    pub(super) channels: NodeChannels,
    pub(super) consensus: EventSender,
    pub(super) readers: Arc<Readers>,
    pub(super) monitor: Arc<IdentityMonitor>,
    pub(super) transport: Arc<LocalNode>,
    pub(super) log: Reader,
    pub(super) uploads: UploadStore,
    pub(super) snapshots: OpenSnapshots,
    pub(super) writer_pragmas: Pragmas,
}

impl Parts {
    /// Builds each handle after those that it uses.
    fn new(resources: Resources) -> Self {
        let Resources { channels, consensus, readers, monitor, transport, .. } = resources;
        let Resources { log, uploads, snapshots, writer_pragmas, .. } = resources;
        let (dir, tick) = (&monitor.settings.directory, monitor.settings.tick());
        let has_fk = monitor.settings.foreign_keys;
        let body_refs = Arc::clone(&uploads.body_refs);
        let raft = Arc::new(RaftStatus::new(&channels, &monitor));
        let health = Arc::new(Health::new(&channels, &readers, &monitor, &transport, &raft));
        let leadership = Arc::new(Leadership::new(&channels, consensus, &raft, &health));
        let database = Arc::new(LocalDatabase::new(&channels, &readers));
        let disk = Arc::new(Disk::new(&channels));
        let cluster_state =
            Arc::new(StateStore::new(&channels, &monitor, &raft, &health, &leadership, &disk));
        let locks = Arc::new(Locks::new(&channels, &readers, &monitor, &database, &cluster_state));
        let writes = Arc::new(Writes::new(&channels, &health, &disk, &locks));
        let reads = Arc::new(Reads::new(
            &channels,
            &readers,
            (&transport, tick),
            &health,
            &leadership,
            &writes,
        ));
        let backups =
            Arc::new(Backups::new(&channels, &readers, &monitor, &raft, &health, snapshots));
        let entries = Arc::new(AppliedEntries::new(&channels, &log, &body_refs, &backups));
        Self {
            admin: Arc::new(Admin::new(&channels)),
            foreign_keys: Arc::new(ForeignKeys::new(&channels, has_fk, &database, &writes)),
            loads: Arc::new(Loads::new(&channels, uploads, &raft, &health, &database, &writes)),
            sessions: Arc::new(SessionHost::new(&channels, &readers, &raft, &health, &leadership)),
            commits: Arc::new(CommitSearch::new(&channels, &log, &raft, &leadership, &reads)),
            digests: Arc::new(Digests::new(&channels, &backups)),
            mirrors: Arc::new(Mirrors::new(&channels, &log, &raft, &backups, &entries)),
            history: Arc::new(History::new(&channels, &log, &database)),
            previous: Arc::new(PreviousDatabase::new(&readers, &leadership)),
            time_travel: Arc::new(TimeTravel::new(&channels, dir, &backups)),
            write_holds: Arc::new(WriteHolds::new(&channels)),
            erasing: Arc::new(Erasing::new(&channels, dir, &database, &writes)),
            work: Arc::new(WorkControl::new(&channels)),
            repairs: Arc::new(Repairs::new(&channels, &readers, &raft)),
            network: Arc::new(Network::new(&channels, &monitor, &transport, &raft)),
            status: Arc::new(StatusReports::new(
                &channels,
                (&readers, writer_pragmas),
                dir,
                &raft,
                &database,
                &backups,
            )),
            directory: Arc::new(DirectoryChecks::new(dir, &readers, &log)),
            raft,
            health,
            leadership,
            database,
            disk,
            cluster_state,
            locks,
            writes,
            reads,
            backups,
            entries,
            channels,
            readers,
            monitor,
        }
    }
}

impl Handle {
    pub(super) fn new(resources: Resources) -> Self {
        Self { parts: Arc::new(Parts::new(resources)), request: Arc::default() }
    }

    /// Returns a handle with a new request context.
    pub(crate) fn for_request(&self) -> Self {
        Self { parts: Arc::clone(&self.parts), request: Arc::default() }
    }

    /// The context of the request that this handle serves. All of its writes must receive it.
    pub(crate) fn request(&self) -> &RequestContext {
        &self.request
    }

    /// The data directory.
    pub fn folder(&self) -> &Path {
        &self.parts.monitor.settings.directory
    }

    /// How this node reaches the other members.
    pub(crate) fn cluster_settings(&self) -> &ClusterSettings {
        &self.parts.monitor.settings.cluster
    }

    /// The queues and the shared state, for the node's own threads.
    pub(super) fn channels(&self) -> &NodeChannels {
        &self.parts.channels
    }

    /// Returns the monitor of this node's cluster identity, which also runs the commands that
    /// change it.
    pub(crate) fn monitor(&self) -> &Arc<IdentityMonitor> {
        &self.parts.monitor
    }

    /// Returns the pool of read connections, which also repairs damaged pages. Run queries through
    /// [`Reads::begin_query`] instead of using the pool directly.
    pub(crate) fn readers(&self) -> &Arc<Readers> {
        &self.parts.readers
    }

    /// Creates a checker for deadlocks of the node's threads.
    pub fn pulse(&self) -> Pulse {
        Pulse::new(&self.parts.channels)
    }

    /// Returns the handle for the role, the members and the progress of the log.
    pub fn raft(&self) -> &Arc<RaftStatus> {
        &self.parts.raft
    }

    /// Returns the handle for the reasons why the node refuses reads, writes or backups.
    pub fn health(&self) -> &Arc<Health> {
        &self.parts.health
    }

    /// Returns the handle for confirming that a leader is current.
    pub fn leadership(&self) -> &Arc<Leadership> {
        &self.parts.leadership
    }

    /// Returns the handle for facts about the local database.
    pub fn database(&self) -> &Arc<LocalDatabase> {
        &self.parts.database
    }

    /// Returns the handle for free space and checkpoints.
    pub fn disk(&self) -> &Arc<Disk> {
        &self.parts.disk
    }

    /// Returns the handle for membership changes and leadership transfers.
    pub fn admin(&self) -> &Arc<Admin> {
        &self.parts.admin
    }

    /// Returns the handle for users, backup targets and settings.
    pub(crate) fn cluster_state(&self) -> &Arc<StateStore> {
        &self.parts.cluster_state
    }

    /// Returns the handle for named locks.
    pub(crate) fn locks(&self) -> &Arc<Locks> {
        &self.parts.locks
    }

    /// Returns the handle for a client's write.
    pub(crate) fn writes(&self) -> &Arc<Writes> {
        &self.parts.writes
    }

    /// Returns the handle for a client's query.
    pub fn reads(&self) -> &Arc<Reads> {
        &self.parts.reads
    }

    /// Returns the handle for the setting `fk`.
    pub(crate) fn foreign_keys(&self) -> &Arc<ForeignKeys> {
        &self.parts.foreign_keys
    }

    /// Returns the handle for loads and restores.
    pub(crate) fn loads(&self) -> &Arc<Loads> {
        &self.parts.loads
    }

    /// Returns the handle for transactions that span requests.
    pub(crate) fn sessions(&self) -> &Arc<SessionHost> {
        &self.parts.sessions
    }

    /// Returns the handle for the outcome of a request whose response was lost.
    pub(crate) fn commits(&self) -> &Arc<CommitSearch> {
        &self.parts.commits
    }

    /// Returns the handle for snapshots and backups.
    pub fn backups(&self) -> &Arc<Backups> {
        &self.parts.backups
    }

    /// Returns the handle for comparing the data of nodes.
    pub fn digests(&self) -> &Arc<Digests> {
        &self.parts.digests
    }

    /// Returns the handle for reading the log on behalf of archives and change data capture.
    pub fn entries(&self) -> &Arc<AppliedEntries> {
        &self.parts.entries
    }

    /// Returns the handle for the changed pages that a client's mirror needs.
    pub(crate) fn mirrors(&self) -> &Arc<Mirrors> {
        &self.parts.mirrors
    }

    /// Returns the handle for earlier writes and restores.
    pub(crate) fn history(&self) -> &Arc<History> {
        &self.parts.history
    }

    /// Returns the handle for the database before the last load.
    pub fn previous(&self) -> &Arc<PreviousDatabase> {
        &self.parts.previous
    }

    /// Returns the handle for earlier states from the undo log.
    pub(crate) fn time_travel(&self) -> &Arc<TimeTravel> {
        &self.parts.time_travel
    }

    /// Returns the handle for holding back writes during a revert.
    pub(crate) fn write_holds(&self) -> &Arc<WriteHolds> {
        &self.parts.write_holds
    }

    /// Returns the handle for removing deleted data.
    pub(crate) fn erasing(&self) -> &Arc<Erasing> {
        &self.parts.erasing
    }

    /// Returns the handle for listing and killing running work.
    pub(crate) fn work(&self) -> &Arc<WorkControl> {
        &self.parts.work
    }

    /// Returns the handle for scrubs and repairs.
    pub fn repairs(&self) -> &Arc<Repairs> {
        &self.parts.repairs
    }

    /// Returns the handle for the peers' addresses.
    pub(crate) fn network(&self) -> &Arc<Network> {
        &self.parts.network
    }

    /// Returns the handle for the full status.
    pub fn status(&self) -> &Arc<StatusReports> {
        &self.parts.status
    }

    /// Returns the handle for problems of the data directory.
    pub(crate) fn directory(&self) -> &Arc<DirectoryChecks> {
        &self.parts.directory
    }
}
