//! `quorlite bench URL` measures the speed of any server with the rqlite API.
//!
//! The command creates its own tables, runs each selected workload at each number of clients, and
//! drops the tables again. Each result is the median of several rounds after a warm-up. The clients
//! do minimal work, because they often share the machine with the server.
//!
//! | file      | purpose                                       |
//! |-----------|-----------------------------------------------|
//! | workload  | the workloads and their requests              |
//! | hrana     | requests in Hrana, the protocol of libSQL     |
//! | shop      | the data and requests of a sample application |
//! | server    | creates, fills and drops the tables           |
//! | rounds    | measures requests per second and latencies    |
//! | transfers | measures backups and loads                    |
//! | sample    | histograms, percentiles, medians              |
//! | report    | table and JSON output                         |
//! | http      | a minimal HTTP client                         |
//! | url       | the server's address                          |

mod hrana;
mod http;
mod report;
mod rounds;
mod sample;
mod server;
mod shop;
mod transfers;
mod url;
mod workload;

use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use serde_json::json;

use self::report::ReportLine;
use self::rounds::RequestSource;
use self::server::BenchServer;
use self::shop::{CUSTOMERS_MAX, Shop};
use self::url::BenchUrl;
use self::workload::{Dataset, Workload, WorkloadKind};
use super::command_line::values::{BadValue, read_size};
use super::failure::Failure;
use super::session::Session;
use super::terminal;
use crate::common::util::build::{IS_OPTIMISED, UNOPTIMISED_NOTICE};

/// Help text below the options.
const DETAILS: &str = "\
Workloads (a prefix selects a group: --workload point means all four point-*):
  insert        one row, synced before it is answered
  bulk          1,000 rows in one transaction
  queue         one row, queued; the answer does not wait for the disk
  point-none    one row by its key, at the consistency level in the name;
                also point-weak, point-linearizable, point-strong
  range-none    100 rows by a range of keys;
                also range-weak, range-linearizable, range-strong
  hrana-insert  insert over Hrana; also hrana-bulk, and hrana-point, which is
                like point-linearizable; they run only when they are named
  hrana-transaction
                BEGIN IMMEDIATE, a read, a write and COMMIT in four requests,
                which count as one
  backup-binary a whole copy of the database, one client;
                also backup-delete, backup-sql, backup-vacuum, backup-compress
  load          fetches a backup of the server's whole database and loads it back
  shop-page     a customer's last 10 sales: a linearizable join by an index
  shop-mixed    one shop-sale to nine shop-page
  shop-sale     a transaction that lowers an item's stock and inserts a sale, which has
                two foreign keys, two indexes and a trigger
  shop-log      one new item, a row without an index, a foreign key or a trigger

The benchmark creates the table quorlite_bench and drops it afterwards; the database file keeps
the space until the next VACUUM.
load REPLACES ALL DATA with the backup it has just taken, so concurrent writes are lost.
It runs only when it is named.

shop-* run only when they are named. They create and drop the tables quorlite_bench_customer,
quorlite_bench_item and quorlite_bench_sale; 100,000 customers take about 45 MB. Start the
server with -fk: the output warns if foreign keys are not enforced.

Figures are medians of 5 rounds after a warm-up (of 3 copies for backup and load).
A round waits for its first reply, so a slow server can take longer than --seconds.
wait is the time to a backup's first byte, or from a load's last byte to its answer.
Errors are replies other than 200, replies that hold an error, and broken connections.
The benchmark supports only plain HTTP.

Example: quorlite bench --workload insert,point --clients 1,16";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(super) struct BenchCommand {
    /// The server, as `http://user:password@host:port`; only the host is required [default: the
    /// connection's]
    url: Option<String>,
    /// The numbers of concurrent connections to test
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "1,16,64,256",
        value_parser = clap::value_parser!(u16).range(1..=CLIENTS_MAX))]
    clients: Vec<u16>,
    /// The duration of each measurement in seconds, from 0.1 to 3600
    #[arg(long, value_name = "N", default_value = "5", value_parser = read_seconds)]
    seconds: Duration,
    /// The workloads to run [default: all except load, hrana and shop]
    #[arg(long, value_name = "NAME,...")]
    workload: Option<String>,
    /// Bytes to back up and load, with an optional suffix K, M, G or T [default: 100M]
    #[arg(long, value_name = "BYTES", value_parser = read_size)]
    size: Option<u64>,
    /// The number of customers for shop-*, with a tenth as many items and five times as many sales
    /// [default: 100000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=CUSTOMERS_MAX))]
    customers: Option<u64>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// More connections would measure the client rather than the server.
const CLIENTS_MAX: i64 = 4096;

/// The defaults of `--size` and `--customers`.
const SIZE_BYTES: u64 = 100 << 20;
const CUSTOMERS: u64 = 100_000;

impl BenchCommand {
    pub(super) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        let workloads = workload::select(self.workload.as_deref())?;
        let uses = |dataset| workloads.iter().any(|workload| workload.dataset() == dataset);
        if self.size.is_some() && !uses(Dataset::Bytes) {
            return Err(Failure::usage("--size needs the workload backup or load"));
        }
        if self.customers.is_some() && !uses(Dataset::Shop) {
            return Err(Failure::usage("--customers needs a shop workload: add --workload shop"));
        }
        let url = match &self.url {
            Some(text) => BenchUrl::parse(text)?,
            None => BenchUrl::from_settings(session.client.settings())?,
        };
        let server = BenchServer::resolve(url)?;
        if server.is_unoptimised() {
            terminal::warn(format_args!("the server {UNOPTIMISED_NOTICE}"));
        } else if !IS_OPTIMISED {
            terminal::warn(format_args!("this client {UNOPTIMISED_NOTICE}"));
        }
        let mut lines = Vec::new();
        let is_shown = !session.terminal.is_quiet && io::stderr().is_terminal();
        // Replaces the progress line, ignoring write errors. An empty text clears the line.
        let show = |text: &str| {
            if is_shown {
                write!(io::stderr(), "\r\x1b[K{text}").ok();
            }
        };
        let measured = measure_all(&server, self, &workloads, &show, &mut lines);
        show("");
        // Even after a failure, drop the tables and show the results so far.
        let cleaned = clean_up(&server, &workloads);
        let output = &mut session.output;
        if self.json {
            let (server, seconds) = (&server.url.authority, self.seconds.as_secs_f64());
            let lines: Vec<_> = lines.iter().map(report::to_json).collect();
            let report = json!({ "server": server, "seconds": seconds, "lines": lines });
            writeln!(output, "{report:#}")?;
        } else {
            report::write_tables(output, &lines)?;
        }
        measured.and(cleaned)?;
        let failed: Vec<_> = lines.iter().filter_map(ReportLine::failed).collect();
        let Some(first) = failed.first() else { return Ok(()) };
        Err(Failure::new(*first, format!("nothing succeeded in {} of the lines", failed.len())))
    }
}

/// Prepares the tables and measures each workload at each number of clients. Appends the results to
/// `lines`, so that they survive a later failure. `show` displays progress.
fn measure_all(
    server: &BenchServer,
    settings: &BenchCommand,
    workloads: &[&Workload],
    show: &dyn Fn(&str),
    lines: &mut Vec<ReportLine>,
) -> Result<(), Failure> {
    let (mut prepared, mut foreign_keys) = (None, None);
    for workload in workloads {
        let is_transfer = matches!(workload.kind, WorkloadKind::Backup(_) | WorkloadKind::Load);
        let clients = if is_transfer { &[1] } else { settings.clients.as_slice() };
        for clients in clients.iter().copied().map(usize::from) {
            let dataset = workload.dataset();
            if dataset == Dataset::Empty || prepared != Some(dataset) {
                show(&format!("{}: preparing", workload.name));
                foreign_keys =
                    if dataset == Dataset::Shop {
                        Some(server.open_shop(Shop {
                            customers: settings.customers.unwrap_or(CUSTOMERS),
                        })?)
                    } else {
                        server.prepare(dataset, settings.size.unwrap_or(SIZE_BYTES))?;
                        None
                    };
                prepared = Some(dataset);
            }
            show(&format!("{}, {clients} clients", workload.name));
            lines.push(measure(server, settings, workload, clients, lines.len(), foreign_keys)?);
        }
    }
    Ok(())
}

/// Drops the tables of the selected workloads, and no others.
fn clean_up(server: &BenchServer, workloads: &[&Workload]) -> Result<(), Failure> {
    let datasets = || workloads.iter().map(|workload| workload.dataset());
    let table =
        if datasets().any(|dataset| dataset != Dataset::Shop) { server.clean_up() } else { Ok(()) };
    let shop = if datasets().any(|dataset| dataset == Dataset::Shop) {
        server.close_shop()
    } else {
        Ok(())
    };
    table.and(shop)
}

/// Measures one line of the report. The line's `number` varies the shop's requests, so that they do
/// not read the same rows that earlier lines have brought into the cache.
fn measure(
    server: &BenchServer,
    settings: &BenchCommand,
    workload: &Workload,
    clients: usize,
    number: usize,
    foreign_keys: Option<bool>,
) -> Result<ReportLine, Failure> {
    let shop = Shop { customers: settings.customers.unwrap_or(CUSTOMERS) };
    let figures = match workload.kind {
        WorkloadKind::Backup(parameters) => transfers::measure_backup(server, parameters)?,
        WorkloadKind::Load => transfers::measure_load(server)?,
        kind => {
            let requests = match kind {
                WorkloadKind::Shop(action) => RequestSource::Generated(&move |client, count| {
                    shop.request(&server.url, action, [number, client, count])
                }),
                _ => RequestSource::Prebuilt(&workload.requests(&server.url)),
            };
            let plan =
                rounds::RoundPlan { server, requests, kind, clients, time: settings.seconds };
            return Ok(ReportLine::Requests {
                workload: workload.name,
                clients,
                rows_per_request: workload.rows_per_request(),
                foreign_keys,
                figures: rounds::measure(&plan)?,
            });
        }
    };
    Ok(ReportLine::Transfers { workload: workload.name, figures })
}

fn read_seconds(text: &str) -> Result<Duration, BadValue> {
    let seconds = text.parse().ok().filter(|time| (0.1..=3600.0).contains(time));
    seconds.map(Duration::from_secs_f64).ok_or(BadValue::Not("a number from 0.1 to 3600"))
}
