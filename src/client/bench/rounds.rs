//! Measures the throughput and latency of one benchmark workload.
//!
//! Each client has its own thread and keep-alive connection, and a request costs it one write and
//! one read. Clients run without pause through the warm-up and all rounds, and record each result
//! under the round that a shared counter holds: 0 is the warm-up, 1 to `ROUNDS` are measured, and
//! `ROUNDS + 1` stops the clients. A round lasts until it has a reply, so that a server which is
//! slower than a round gets a low rate instead of being reported as failed.

use std::borrow::Cow;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, Builder};
use std::time::{Duration, Instant};

use super::hrana;
use super::http::{BenchConnection, BenchHttpError};
use super::sample::{RoundSample, median};
use super::server::{BenchServer, describe, has_error};
use super::workload::WorkloadKind;
use crate::client::failure::Failure;

/// Rounds per result line, which shows their median.
pub(super) const ROUNDS: usize = 5;

/// A slower request counts as an error. Generous, because a write may wait seconds for a leader.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The size of the receive buffer. The replies of most workloads fit into it.
const BUFFER_BYTES: usize = 16 << 10;

/// The pause after a failed connection, so that a dead server is not flooded with attempts.
const PAUSE: Duration = Duration::from_millis(20);

/// How often a round whose time is over checks for its first reply.
const REPLY_POLL: Duration = Duration::from_millis(1);

/// Small, because there may be thousands of client threads.
const STACK_BYTES: usize = 256 << 10;

/// In a reply with a single result, an error starts within this many bytes.
const SINGLE_RESULT_BYTES: usize = 256;

/// Where the clients get their requests.
pub(super) enum RequestSource<'a> {
    /// Sent in rotation.
    Prebuilt(&'a [Vec<u8>]),
    /// Generated from the client's number and the count of its requests so far.
    Generated(&'a (dyn Fn(usize, usize) -> Vec<u8> + Sync)),
}

/// What to measure.
pub(super) struct RoundPlan<'a> {
    pub(super) server: &'a BenchServer,
    pub(super) requests: RequestSource<'a>,
    pub(super) kind: WorkloadKind,
    pub(super) clients: usize,
    /// The total duration of all rounds.
    pub(super) time: Duration,
}

/// The medians and errors of all rounds.
pub(super) struct RequestStats {
    /// Successful replies per second.
    pub(super) per_second: f64,
    /// The rate of each round.
    pub(super) rounds: Vec<f64>,
    /// Latencies in microseconds.
    pub(super) p50: f64,
    pub(super) p99: f64,
    /// Latencies and errors of all rounds combined.
    pub(super) total: RoundSample,
}

/// The counters that the clients share with the thread that times the rounds.
#[derive(Default)]
struct Progress {
    round: AtomicUsize,
    /// The last round that may end on time. An error raises it to `ROUNDS`, because otherwise each
    /// round would wait for the `TIMEOUT` of a frozen server.
    answered: AtomicUsize,
}

/// Runs the clients and measures them. Fails if a thread cannot be started.
pub(super) fn measure(plan: &RoundPlan<'_>) -> Result<RequestStats, Failure> {
    let progress = &Progress::default();
    let measured = thread::scope(|scope| {
        let mut clients = Vec::new();
        let started = (0..plan.clients).try_for_each(|number| {
            let builder = Builder::new().name(format!("client-{number}")).stack_size(STACK_BYTES);
            let client = builder.spawn_scoped(scope, move || run_client(plan, number, progress));
            client.map(|client| clients.push(client))
        });
        let lengths = if started.is_ok() { time_rounds(plan.time, progress) } else { Vec::new() };
        progress.round.store(ROUNDS + 1, Ordering::Relaxed);
        let mut samples = vec![RoundSample::default(); ROUNDS + 2];
        for client in clients {
            let client_samples = client.join().expect("a client has nothing to panic about");
            for (sum, sample) in samples.iter_mut().zip(&client_samples) {
                sum.add(sample);
            }
        }
        started.map(|()| summarise(&samples[1..=ROUNDS], &lengths, plan.time))
    });
    measured.map_err(|error| {
        Failure::refused(format!("cannot start {} clients: {error}", plan.clients))
    })
}

/// Sleeps through the warm-up and the rounds, advancing the counter. Returns each round's actual
/// length.
fn time_rounds(time: Duration, progress: &Progress) -> Vec<Duration> {
    let length = time / u32::try_from(ROUNDS).expect("there are few rounds");
    thread::sleep(length);
    let mut begun = Instant::now();
    let lengths = (1..=ROUNDS).map(|number| {
        progress.round.store(number, Ordering::Relaxed);
        thread::sleep(length);
        while progress.answered.load(Ordering::Relaxed) < number {
            thread::sleep(REPLY_POLL);
        }
        let now = Instant::now();
        now - std::mem::replace(&mut begun, now)
    });
    lengths.collect()
}

fn summarise(samples: &[RoundSample], lengths: &[Duration], planned: Duration) -> RequestStats {
    let mut total = RoundSample::default();
    for sample in samples {
        total.add(sample);
    }
    let rounds: Vec<f64> = samples
        .iter()
        .zip(lengths)
        .map(|(sample, length)| sample.latencies.count() as f64 / length.as_secs_f64())
        .collect();
    // A round in which nothing succeeded has no latency, rather than one of zero.
    let good = || samples.iter().filter(|sample| sample.latencies.count() > 0);
    let percentile =
        |percent| median(good().map(|sample| sample.latencies.percentile(percent)).collect());
    let p50 = percentile(50);
    // If a request takes longer than a round, the replies fall into the rounds in bursts, and only
    // the rate of all rounds together is meaningful.
    let per_second = if p50 / 1e6 > planned.as_secs_f64() / ROUNDS as f64 {
        total.latencies.count() as f64 / lengths.iter().sum::<Duration>().as_secs_f64()
    } else {
        median(rounds.clone())
    };
    RequestStats { per_second, p50, p99: percentile(99), rounds, total }
}

/// Runs one client. Returns samples for the warm-up, each round, and the time after.
fn run_client(plan: &RoundPlan<'_>, number: usize, progress: &Progress) -> Vec<RoundSample> {
    let mut samples = vec![RoundSample::default(); ROUNDS + 2];
    let mut client = BenchClient { plan, connection: None, body: Vec::with_capacity(BUFFER_BYTES) };
    // The requests of a transaction count as one.
    let send = if plan.kind == WorkloadKind::HranaTransaction {
        BenchClient::transact
    } else {
        BenchClient::attempt
    };
    for count in 0.. {
        let request: &[u8] = &match plan.requests {
            RequestSource::Prebuilt(all) => Cow::from(&all[(number + count) % all.len()]),
            RequestSource::Generated(make) => Cow::from(make(number, count)),
        };
        let begun = Instant::now();
        let outcome = send(&mut client, request);
        let latency = begun.elapsed();
        let current = progress.round.load(Ordering::Relaxed);
        let is_success = client.record(&mut samples[current], latency, &outcome);
        let answered = if is_success { current } else { ROUNDS };
        // Reading first spares most requests a write to memory that all clients share.
        if progress.answered.load(Ordering::Relaxed) < answered {
            progress.answered.fetch_max(answered, Ordering::Relaxed);
        }
        // After a timeout the rounds are over, and another request would only delay the result.
        if current > ROUNDS || !is_success && latency >= plan.time.max(TIMEOUT) {
            break;
        }
    }
    samples
}

struct BenchClient<'a> {
    plan: &'a RoundPlan<'a>,
    connection: Option<BenchConnection>,
    /// The body of the last reply.
    body: Vec<u8>,
}

impl BenchClient<'_> {
    /// Sends one request, connecting first if need be, and returns the reply's status.
    fn attempt(&mut self, request: &[u8]) -> Result<u16, BenchHttpError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => BenchConnection::open(&self.plan.server.addresses, TIMEOUT, BUFFER_BYTES)?,
        };
        let head = connection.exchange(request, &mut self.body)?;
        if !head.closes {
            self.connection = Some(connection);
        }
        Ok(head.status)
    }

    /// Sends the requests of a transaction, one per line of `lines`. Returns the HTTP status of the
    /// last request that was sent.
    fn transact(&mut self, lines: &[u8]) -> Result<u16, BenchHttpError> {
        let (url, mut baton) = (&self.plan.server.url, b"null".to_vec());
        for requests in lines.split(|byte| *byte == b'\n') {
            let status = self.attempt(&hrana::request(url, &baton, requests))?;
            if status != 200 {
                return Ok(status);
            }
            baton = hrana::baton(&self.body)
                .ok_or(BenchHttpError::Malformed("the reply has no baton"))?;
            if self.reply_has_error() {
                // An open transaction would keep the other clients waiting.
                let failed = std::mem::take(&mut self.body);
                self.attempt(&hrana::request(url, &baton, hrana::CLOSE))?;
                self.body = failed;
                break;
            }
        }
        Ok(200)
    }

    /// Records the latency of a success, or counts an error and returns false. Sleeps for `PAUSE`
    /// after a broken connection.
    fn record(
        &self,
        sample: &mut RoundSample,
        latency: Duration,
        outcome: &Result<u16, BenchHttpError>,
    ) -> bool {
        let errors = &mut sample.errors;
        match outcome {
            Ok(200) if !self.reply_has_error() => {
                sample.latencies.record(latency);
                return true;
            }
            Ok(200) => errors.sql += 1,
            Ok(_) => errors.status += 1,
            Err(_) => errors.broken += 1,
        }
        errors.first.get_or_insert_with(|| match outcome {
            Ok(status) => describe(*status, &self.body),
            Err(broken) => broken.to_string(),
        });
        if outcome.is_err() {
            thread::sleep(PAUSE);
        }
        false
    }

    /// Whether the reply holds an error. For a single result only the start is searched.
    fn reply_has_error(&self) -> bool {
        let is_whole = self.plan.kind.has_several_results();
        let length = if is_whole { usize::MAX } else { SINGLE_RESULT_BYTES };
        has_error(&self.body[..self.body.len().min(length)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_that_arrive_in_bursts_do_not_inflate_the_rate() {
        let samples = [1, 15, 1, 15, 16].map(|count| {
            let mut sample = RoundSample::default();
            (0..count).for_each(|_| sample.latencies.record(Duration::from_millis(320)));
            sample
        });
        let lengths = [300, 20, 300, 20, 320].map(Duration::from_millis);
        let stats = summarise(&samples, &lengths, Duration::from_millis(100));
        assert_eq!(stats.per_second.round(), 50.0);
        let lengths = [1, 1, 1, 1, 1].map(Duration::from_secs);
        assert_eq!(summarise(&samples, &lengths, Duration::from_secs(5)).per_second, 15.0);
    }
}
