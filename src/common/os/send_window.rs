//! Limits the unacknowledged bytes of a TCP connection, so that the queue of a slow link stays
//! short.
//!
//! TCP fills the buffer of a modem, which can hold seconds of data. Raft heartbeats wait in the
//! same buffer and arrive too late. A sender that uses `SendWindow` therefore keeps only as many
//! bytes in flight as the link recently delivered within a target delay. That amount grows while a
//! round trip is shorter than the target, and shrinks while it is longer. All connections over one
//! link observe the same round-trip time.

use std::net::TcpStream;
use std::os::fd::AsRawFd as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The target delay in microseconds. Added to the heartbeat interval of an idle cluster, it still
/// fits into the default election timeout. A lower value would slow down long-distance links.
static TARGET: AtomicU64 = AtomicU64::new(300_000);

/// The smallest window. A receiver may delay its acknowledgement of fewer segments (RFC 5681,
/// section 4.2).
const SEGMENTS_MIN: u64 = 2;

/// The most that an idle connection sends in one burst, as in TCP's initial window (RFC 6928).
const SEGMENTS_AFTER_IDLE: u64 = 10;

/// The kernel does not signal acknowledgements, so a sender polls. The interval starts at a LAN's
/// round-trip time.
const POLL_MIN: Duration = Duration::from_micros(50);
const POLL_MAX: Duration = Duration::from_millis(10);

/// The window of one connection.
#[derive(Debug, Default)]
pub(crate) struct SendWindow {
    /// Bytes that may be sent without querying the kernel.
    allowed: usize,
    /// Bytes acknowledged within about the last target delay. `recent_peak` is its highest value so
    /// far.
    recent: u64,
    recent_peak: u64,
    /// The kernel's total of acknowledged bytes at the last sample.
    acknowledged: u64,
    sampled_at: Option<Instant>,
}

impl SendWindow {
    /// Raises the target delay of all connections to 30 % of a longer election timeout.
    pub(crate) fn allow_for(election_timeout: Duration) {
        TARGET.fetch_max(microseconds(election_timeout) / 10 * 3, Ordering::Relaxed);
    }

    /// Waits until some of the `wanted` bytes may be sent, and returns how many. Returns `None` if
    /// nothing may be sent within `wait_max`.
    pub(crate) fn reserve(
        &mut self,
        socket: &TcpStream,
        wanted: usize,
        wait_max: Duration,
    ) -> Option<usize> {
        if let Some(left) = self.allowed.checked_sub(wanted) {
            self.allowed = left;
            return Some(wanted);
        }
        let began = Instant::now();
        loop {
            // Allow everything: the write will report a closed connection, and other kinds of
            // socket have no limit.
            let Some(sample) = TcpSample::for_socket(socket) else {
                self.allowed = usize::MAX;
                return Some(wanted);
            };
            let now = Instant::now();
            let elapsed = now - self.sampled_at.replace(now).unwrap_or(now);
            let free = self.update(&sample, elapsed);
            if free >= sample.segment_bytes {
                let left = free.saturating_sub(wanted as u64);
                let left = left.min(SEGMENTS_AFTER_IDLE * sample.segment_bytes);
                self.allowed = usize::try_from(left).unwrap_or(0);
                return Some(usize::try_from(free).map_or(wanted, |free| free.min(wanted)));
            }
            if now - began >= wait_max {
                return None;
            }
            std::thread::sleep(((now - began) / 4).clamp(POLL_MIN, POLL_MAX));
        }
    }

    /// Processes a sample taken `elapsed` after the previous one. Returns how many bytes may be
    /// sent.
    fn update(&mut self, sample: &TcpSample, elapsed: Duration) -> u64 {
        // With a target below the round-trip time of an unloaded link, the window could never grow.
        let target = TARGET.load(Ordering::Relaxed).max(sample.round_trip_min / 4 * 5);
        let sum = self.recent + sample.acknowledged.saturating_sub(self.acknowledged);
        self.acknowledged = sample.acknowledged;
        self.recent = sum.saturating_mul(target) / target.saturating_add(microseconds(elapsed));
        self.recent_peak = self.recent_peak.max(self.recent);
        let is_idle = sample.unacknowledged < sample.segment_bytes;
        let floor_max =
            if is_idle { SEGMENTS_AFTER_IDLE } else { SEGMENTS_MIN } * sample.segment_bytes;
        let floor = self.recent_peak.clamp(SEGMENTS_MIN * sample.segment_bytes, floor_max);
        self.recent.max(floor).saturating_sub(sample.unacknowledged)
    }
}

/// The kernel's statistics for a TCP connection.
struct TcpSample {
    segment_bytes: u64,
    /// Bytes acknowledged since the connection was opened.
    acknowledged: u64,
    /// Bytes that were written, and are unsent or in flight.
    unacknowledged: u64,
    /// The shortest round-trip time observed, in microseconds.
    round_trip_min: u64,
}

/// The start of `struct tcp_info` in linux/tcp.h, as of Linux 4.6.
#[derive(Default)]
#[repr(C)]
struct TcpInfo {
    state: u8,
    _before_mss: [u8; 15],
    snd_mss: u32,
    _before_acked: [u32; 25],
    bytes_acked: u64,
    _before_rtt: [u32; 5],
    min_rtt: u32,
}

impl TcpSample {
    /// Returns `None` unless this is an established TCP connection.
    fn for_socket(socket: &TcpStream) -> Option<Self> {
        const ESTABLISHED: u8 = 1;
        let size = libc::socklen_t::try_from(size_of::<TcpInfo>()).ok()?;
        let (mut info, mut filled, mut queued) = (TcpInfo::default(), size, 0_u32);
        let (socket, into) = (socket.as_raw_fd(), (&raw mut info).cast());
        #[expect(unsafe_code, reason = "rustix has no wrapper for either call (tcp(7))")]
        // SAFETY: the kernel writes at most `filled` bytes to `info`, and one int to `queued`.
        let is_read = unsafe {
            libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, into, &raw mut filled) == 0
                && libc::ioctl(socket, libc::TIOCOUTQ, &raw mut queued) == 0
        };
        let is_known = is_read && filled == size && info.snd_mss > 0;
        (is_known && info.state == ESTABLISHED).then_some(Self {
            segment_bytes: info.snd_mss.into(),
            acknowledged: info.bytes_acked,
            unacknowledged: queued.into(),
            round_trip_min: info.min_rtt.into(),
        })
    }
}

fn microseconds(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Simulates sending for a minute over a link that carries `rate` bytes per millisecond.
    /// Returns the percentage of the link's capacity that was used, and the longest wait in its
    /// queue. Times are in milliseconds.
    fn simulate(rate: u64, round_trip: u16) -> (u64, u64) {
        let round_trip_min = u64::from(round_trip) * 1000;
        let mut sample =
            TcpSample { segment_bytes: 1448, acknowledged: 0, unacknowledged: 0, round_trip_min };
        let mut in_flight = VecDeque::from(vec![0; round_trip.into()]);
        let (mut window, mut queued, mut longest) = (SendWindow::default(), 0, 0);
        for _ in 0..60_000 {
            let sent = window.update(&sample, Duration::from_millis(1));
            queued += sent;
            longest = longest.max(queued / rate);
            in_flight.push_back(queued.min(rate));
            queued = queued.saturating_sub(rate);
            let arrived = in_flight.pop_front().unwrap();
            sample.acknowledged += arrived;
            sample.unacknowledged = sample.unacknowledged + sent - arrived;
        }
        (sample.acknowledged / rate / 600, longest)
    }

    #[test]
    fn a_link_is_used_and_its_queue_stays_short() {
        for (rate, round_trip) in [(16, 20), (64, 1), (64, 600), (1250, 200), (125_000, 1)] {
            let (used, longest) = simulate(rate, round_trip);
            assert!(used >= 85 && longest <= 300, "{rate}, {round_trip}: {used}%, {longest} ms");
        }
    }
}
