//! The list of all event counters and gauges, grouped by their map in `/debug/vars`.
//!
//! A new counter needs only two lines here. Its one-line doc comment is also the help text that
//! `/metrics` shows to users. Its key decides whether it is a gauge: see [`Row::is_gauge`].

/// A counter's name and description.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// The counter.
    pub stat: Stat,
    /// The expvar map that contains it.
    pub group: &'static str,
    /// Its key within the group.
    pub key: &'static str,
    /// The metric's help text.
    pub help: &'static str,
}

impl Row {
    /// Whether the value can decrease. As in rqlite, this is true of durations and sizes.
    pub fn is_gauge(&self) -> bool {
        self.key.contains("duration") || self.key.ends_with("_size")
    }
}

/// Defines [`Stat`] and [`TABLE`] from one list, so that they cannot disagree.
macro_rules! counters {
    ($($group:literal { $(#[doc = $help:literal] $stat:ident = $key:literal,)+ })+) => {
        /// A counter.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Stat {
            $($(#[doc = $help] $stat,)+)+
        }

        /// All counters, in the order of [`Stat`]. Each group is contiguous.
        pub const TABLE: [Row; [$($($key,)+)+].len()] = [
            $($(Row { stat: Stat::$stat, group: $group, key: $key, help: $help.trim_ascii() },)+)+
        ];
    };
}

counters! {
    "http" {
        /// Requests that failed authentication or authorization.
        AuthFailures = "auth_fail",
        /// Requests that passed authorization.
        AuthSuccesses = "auth_ok",
        /// Backups requested.
        Backups = "backups",
        /// Files sent to /boot.
        Boots = "boot",
        /// Digests requested.
        Digests = "digests",
        /// Requests forwarded to the leader that got a response.
        Forwarded = "forwarded",
        /// Requests forwarded to the leader that got no response.
        ForwardedFailed = "forwarded_failed",
        /// Statements received by /db/execute.
        ExecuteStatements = "execute_stmts_rx",
        /// Requests to /db/execute that were not queued.
        Executions = "executions",
        /// Requests refused because no leader was known.
        LeaderNotFound = "leader_not_found",
        /// Bodies sent to /db/load.
        Loads = "loads",
        /// Requests to /readyz.
        Readyz = "num_readyz",
        /// Requests to /status.
        StatusRequests = "num_status",
        /// Requests to /db/query.
        Queries = "queries",
        /// Statements received by /db/query.
        QueryStatements = "query_stmts_rx",
        /// Requests queued.
        QueuedExecutions = "queued_executions",
        /// Attempts to write a queued batch that failed.
        QueuedFailed = "queued_executions_failed",
        /// Attempts to write a queued batch on a node that had just stopped leading.
        QueuedNotLeader = "queued_executions_not_leader",
        /// Statements queued.
        QueuedStatementsIn = "queued_executions_num_stmts_rx",
        /// Queued statements written.
        QueuedStatementsOut = "queued_executions_num_stmts_tx",
        /// Queued batches written.
        QueuedOk = "queued_executions_ok",
        /// Queued batches with an unknown outcome.
        QueuedUnknown = "queued_executions_unknown_error",
        /// Queued requests that waited for their batch.
        QueuedWaits = "queued_executions_wait",
        /// Queued requests whose wait timed out.
        QueuedWaitTimeouts = "queued_executions_wait_timeout",
        /// Statements received by /db/request.
        RequestStatements = "request_stmts_rx",
        /// Requests to /db/request.
        Requests = "requests",
        /// Requests to /db/sql.
        Analyses = "sql_analyze",
        /// Requests to /db/optimize.
        Optimizes = "user_optimizes",
        /// Requests to /reap.
        UserReaps = "user_reaps",
        /// Requests to /snapshot.
        UserSnapshots = "user_snapshots",
        /// Requests to /console.
        Ui = "ui",
        /// Requests of any kind.
        AllRequests = "all_requests",
        /// Requests answered with a status of 400 or more.
        Refusals = "all_refusals",
        /// Attempts to write a queued batch that found no leader.
        QueuedNoLeader = "queued_executions_no_leader",
        /// Queued batches during which this node lost leadership.
        QueuedLeadershipLost = "queued_executions_leadership_lost",
    }
    "store" {
        /// Backups begun.
        NumBackups = "num_backups",
        /// Databases replaced by /boot.
        NumBoots = "num_boots",
        /// Databases or scripts loaded by /db/load.
        NumLoads = "num_loads",
        /// Checkpoints made for /snapshot.
        NumUserSnapshots = "num_user_snapshots",
        /// Checkpoints for /snapshot that failed.
        NumUserSnapshotsFailed = "num_user_snapshots_failed",
        /// Checkpoints completed.
        NumSnapshots = "num_snapshots",
        /// Checkpoints that failed.
        NumSnapshotsFailed = "num_snapshots_failed",
        /// Databases taken over from the leader or from an automatic restore.
        NumRestores = "num_restores",
        /// Startups that reused the database on disk.
        NumRestoresStartSkipped = "num_restores_start_skipped",
        /// Automatic restores completed.
        AutoRestores = "num_auto_restores",
        /// Automatic restore attempts that failed.
        AutoRestoresFailed = "num_auto_restores_failed",
        /// Automatic restores skipped because data existed.
        AutoRestoresSkipped = "num_auto_restores_skipped",
        /// Scheduled VACUUM runs.
        AutoVacuums = "num_auto_vacuums",
        /// Scheduled VACUUM runs that failed.
        AutoVacuumsFailed = "num_auto_vacuums_failed",
        /// Scheduled PRAGMA optimize runs.
        AutoOptimizes = "num_auto_optimizes",
        /// Scheduled PRAGMA optimize runs that failed.
        AutoOptimizesFailed = "num_auto_optimizes_failed",
        /// Changes of leader seen.
        LeaderChanges = "leader_changes_observed",
        /// Databases from the leader that could not be taken over.
        NumRestoresFailed = "num_restores_failed",
        /// Joins that changed the membership while this node led.
        Joins = "num_joins",
        /// Joins of nodes that were members already.
        IgnoredJoins = "num_ignored_joins",
        /// Members that gave way to a joining node with their id or Raft address.
        RemovedBeforeJoins = "num_removed_before_joins",
        /// Members removed because they were away for too long.
        NodesReaped = "nodes_reaped_ok",
        /// Refused attempts to remove a member that was away for too long.
        NodesReapedFailed = "nodes_reaped_failed",
        /// Heartbeats that did not get through or were refused.
        FailedHeartbeats = "failed_heartbeat_observed",
        /// Memberships set by peers.json.
        Recoveries = "num_recoveries",
        /// Times a majority confirmed that this node leads.
        LeaderChecks = "num_verify_leader",
        /// Times this node asked in vain whether it leads.
        LeaderChecksFailed = "num_verify_leader_failed",
        /// Milliseconds that the last confirmation of leadership took.
        LeaderCheckDuration = "verify_leader_duration",
        /// Checkpoints begun because the WAL had reached -raft-snap-wal-size.
        WalSnapshots = "num_wal_snapshots",
        /// Checkpoints for the size of the WAL that failed.
        WalSnapshotsFailed = "num_wal_snapshots_failed",
        /// Milliseconds that the last checkpoint took, with compacting the log.
        SnapshotDuration = "snapshot_create_duration",
        /// Time that the last transaction of log entries took.
        ApplyDuration = "fsm_apply_duration_us",
        /// Milliseconds that the last scheduled VACUUM took.
        AutoVacuumDuration = "auto_vacuum_duration",
        /// Milliseconds that the last scheduled PRAGMA optimize took.
        AutoOptimizeDuration = "auto_optimize_duration",
        /// Times automatic backups checked the database for changes.
        ProviderChecks = "num_provider_checks",
        /// Copies prepared for automatic backups.
        ProviderCopies = "num_provider_provides",
        /// Copies for automatic backups that could not be prepared.
        ProviderCopiesFailed = "num_provider_provides_fail",
    }
    "db" {
        /// Transactions run by /db/execute.
        DbExecuteTransactions = "execute_transactions",
        /// Statements that failed in writes.
        DbExecutionErrors = "execution_errors",
        /// Statements run by /db/execute and the queue.
        DbExecutions = "executions",
        /// Statements run by /db/query.
        DbQueries = "queries",
        /// Statements that failed in reads.
        DbQueryErrors = "query_errors",
        /// Transactions run by /db/query.
        DbQueryTransactions = "query_transactions",
        /// Transactions run by /db/request.
        DbRequestTransactions = "request_transactions",
        /// Statements run by /db/request.
        DbRequests = "requests",
        /// WAL checkpoints run.
        DbCheckpoints = "checkpoints",
        /// WAL checkpoints that failed.
        DbCheckpointErrors = "checkpoint_errors",
        /// WAL checkpoints left incomplete because of a reader.
        DbCheckpointPartial = "checkpoint_partial",
        /// WAL checkpoints begun.
        DbCheckpointAttempts = "checkpoint_total",
        /// WAL frames that checkpoints reported as copied.
        DbCheckpointMoves = "checkpointed_moves",
        /// Time that the last WAL checkpoint took.
        DbCheckpointDuration = "checkpoint_duration_ms",
        /// Time that opening the database took.
        DbOpenDuration = "open_duration_ms",
    }
    "queue" {
        /// Batches flushed.
        QueueFlushes = "num_flush",
        /// Batches flushed on timeout.
        QueueTimeouts = "num_timeout",
        /// Requests put into the queue.
        QueueObjectsIn = "objects_rx",
        /// Requests flushed in batches.
        QueueObjectsOut = "objects_tx",
    }
    "downloader" {
        /// Backups downloaded for a restore.
        DownloadsOk = "num_downloads_ok",
        /// Backup downloads for a restore that failed.
        DownloadsFailed = "num_downloads_fail",
        /// Stored size of downloaded backups, in bytes.
        DownloadBytes = "download_bytes",
    }
    "uploader" {
        /// Automatic backups taken.
        UploadsOk = "num_uploads_ok",
        /// Automatic backups that failed.
        UploadsFailed = "num_uploads_fail",
        /// Automatic backups not taken: nothing has changed since this process took one.
        UploadsSkipped = "num_uploads_skipped",
        /// Automatic backups not taken: nothing has changed since the newest at the target.
        UploadsSkippedId = "num_uploads_skipped_id",
        /// Failed attempts to query the backup target's contents.
        UploadSumsFailed = "num_sum_get_fail",
        /// Bytes of all automatic backups taken.
        UploadBytes = "total_upload_bytes",
    }
    "log" {
        /// Entries appended to the Raft log.
        LogEntries = "entries",
        /// Bytes appended to the Raft log.
        LogBytes = "bytes",
        /// Times the Raft log was synced.
        LogSyncs = "syncs",
        /// Appends from the leader rejected for lack of disk space.
        LogRefusedForRoom = "refused_for_room",
        /// Writes rejected for lack of disk space.
        NoRoom = "no_room",
    }
    "cdc.service" {
        /// Groups of change events given up after `transmit_max_retries`.
        CdcDropped = "dropped_failed_to_send",
        /// Bytes of change events that wait for delivery.
        CdcQueueBytes = "fifo_size",
        /// Bytes of change events delivered.
        CdcBytes = "num_bytes_tx",
        /// Groups of change events in attempts that failed.
        CdcFailed = "num_events_tx_failed",
        /// Groups of change events delivered.
        CdcSent = "num_events_tx_ok",
        /// Ranges of change events that no node had any more.
        CdcGaps = "num_gaps",
        /// Repeated attempts to deliver change events.
        CdcRetries = "retries",
    }
    "written" {
        /// Bytes written to the Raft log, in whole blocks.
        WrittenLog = "log",
        /// Bytes written to SQLite's WAL.
        WrittenWal = "wal",
        /// Bytes written to the database file by checkpoints.
        WrittenCheckpoint = "checkpoint",
        /// Bytes written for loads and for databases received from other nodes.
        WrittenBodies = "bodies",
        /// Bytes written to make backups.
        WrittenBackups = "backups",
        /// Bytes written to temporary files by statements that write.
        WrittenTemporary = "temporary",
        /// Bytes written to small metadata files, in whole blocks.
        WrittenOther = "other",
        /// Bytes written to the undo log.
        WrittenUndoLog = "past",
    }
    "transport" {
        /// Small messages sent to other nodes.
        TransportMessagesSent = "messages_sent",
        /// Appends sent to other nodes.
        TransportAppendsSent = "appends_sent",
        /// Snapshots fully sent to other nodes.
        TransportSnapshotsSent = "snapshots_sent",
        /// Bytes sent to other nodes.
        TransportBytesSent = "bytes_sent",
        /// Requests to other nodes that did not get through or were refused.
        TransportFailures = "failures",
        /// Messages dropped because another node was too slow.
        TransportDropped = "dropped",
        /// Requests accepted from other nodes.
        TransportReceived = "received",
        /// Requests rejected on the Raft address.
        TransportRefused = "refused",
        /// Detached bodies fully received.
        TransportBodiesReceived = "bodies_received",
        /// Snapshots fully received.
        TransportSnapshotsReceived = "snapshots_received",
    }
    "cluster" {
        /// Requests of other nodes to join.
        JoinRequests = "num_join_req",
        /// Announcements of nodes that wait for a cluster.
        NotifyRequests = "num_notify_req",
        /// Requests of other nodes to remove a member.
        RemoveRequests = "num_remove_node_req",
        /// Requests to step down that other nodes forwarded.
        StepDownRequests = "num_stepdown_req",
        /// Requests to /db/execute that other nodes forwarded.
        ExecuteRequests = "num_execute_req",
        /// Requests to /db/query that other nodes forwarded.
        QueryRequests = "num_query_req",
        /// Requests to /db/request that other nodes forwarded.
        RequestRequests = "num_request_req",
        /// Requests for a backup that other nodes forwarded.
        BackupRequests = "num_backup_req",
        /// Requests for the position of change data capture, or for its events.
        CdcRequests = "num_broadcast_hwm_req",
        /// Loads that other nodes forwarded.
        LoadRequests = "num_load_req",
        /// Requests of other nodes for this node's addresses and state.
        InfoRequests = "num_get_node_api_req",
        /// Responses with this node's addresses and state.
        InfoResponses = "num_get_node_api_resp",
        /// Probes of a member that was this node itself.
        InfoRequestsLocal = "num_get_node_api_req_local",
        /// Repeated attempts to forward a request.
        Retries = "num_client_retries",
        /// Repeated attempts to forward to /db/execute.
        ExecuteRetries = "num_client_execute_retries",
        /// Repeated attempts to forward to /db/query.
        QueryRetries = "num_client_query_retries",
        /// Repeated attempts to forward to /db/request.
        RequestRetries = "num_client_request_retries",
        /// Repeated attempts to forward a load.
        LoadRetries = "num_client_load_retries",
        /// Forwarded requests whose response did not begin in time.
        ReadTimeouts = "num_client_read_timeouts",
        /// Forwarded requests that could not be sent in time.
        WriteTimeouts = "num_client_write_timeouts",
    }
    "mux" {
        /// Requests for an unknown path on the Raft address.
        UnknownPaths = "num_unregistered_handlers",
    }
    "proxy" {
        /// Requests to /db/execute that the leader served for this node.
        RemoteExecutions = "remote_executions",
        /// Forwarded requests to /db/execute that failed.
        RemoteExecutionsFailed = "remote_executions_failed",
        /// Requests to /db/query that the leader served for this node.
        RemoteQueries = "remote_queries",
        /// Forwarded requests to /db/query that failed.
        RemoteQueriesFailed = "remote_queries_failed",
        /// Requests to /db/request that the leader served for this node.
        RemoteRequests = "remote_requests",
        /// Forwarded requests to /db/request that failed.
        RemoteRequestsFailed = "remote_requests_failed",
        /// Backups that the leader served for this node.
        RemoteBackups = "remote_backups",
        /// Loads that the leader served for this node.
        RemoteLoads = "remote_loads",
        /// Removals that the leader served for this node.
        RemoteRemovals = "remote_remove_node",
        /// Requests to step down that the leader served for this node.
        RemoteStepDowns = "remote_stepdowns",
    }
}
