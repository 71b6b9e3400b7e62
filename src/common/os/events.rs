//! Passes the kernel's file events (inotify) to their subscribers.
//!
//! A user may have only 128 inotify instances, so the process has one, with one thread. A journal
//! may exist for less than a millisecond, so that thread calls the handlers itself. A handler must
//! therefore be quick, and must not call this module.

use std::collections::BTreeMap;
use std::ffi::{CStr, OsStr};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags};
pub(crate) use rustix::fs::inotify::{ReadFlags, WatchFlags};
use rustix::io::Errno;

use super::{lock, spawn_small, unix_milliseconds, wake_promptly};

/// The types that `statfs` reports for NFS, CIFS, SMB2, 9P, FUSE and VirtualBox, whose files can
/// change without an event.
const REMOTE_TYPES: [u32; 6] =
    [0x6969, 0xff53_4d42, 0xfe53_4d42, 0x0102_1997, 0x6573_5546, 0x786f_4256];

/// After this many writes in a row, as in a checkpoint, the thread sleeps for `BURST_PAUSE` instead
/// of waking for each one. The sync that follows such writes takes longer.
const BURST_WRITES: u32 = 32;
const BURST_PAUSE: Duration = Duration::from_millis(1);

/// Events have no time. The thread looks at the clock this often, so that an event which has waited
/// for a frozen process does not pass for a new one.
const CLOCK_EVERY: Timespec = Timespec { tv_sec: 5, tv_nsec: 0 };

/// Every subscriber of a watch gets these, because they mean that it may miss others.
const LOSSES: ReadFlags =
    ReadFlags::QUEUE_OVERFLOW.union(ReadFlags::IGNORED).union(ReadFlags::UNMOUNT);

static QUEUE: OnceLock<Result<EventQueue, Errno>> = OnceLock::new();

pub(crate) struct FileEvent<'e> {
    pub(crate) flags: ReadFlags,
    /// The entry of a watched directory. It is empty for an event of the watched file itself.
    pub(crate) name: &'e OsStr,
    /// A time before the event, in milliseconds since 1970.
    pub(crate) not_before: i64,
}

pub(crate) type EventHandler = Arc<dyn Fn(&FileEvent<'_>) + Send + Sync>;

/// The handler is called until this is dropped.
pub(crate) struct Subscription(Key);

/// The kernel's number of the watch, the checksum of the wanted name or 0, and a serial number.
type Key = (i32, u32, u64);

struct EventQueue {
    events: OwnedFd,
    subscribers: Mutex<Subscribers>,
}

#[derive(Default)]
struct Subscribers {
    all: BTreeMap<Key, (WatchFlags, EventHandler)>,
    last_serial: u64,
    /// When the queue was last found empty.
    emptied_at: i64,
}

impl FileEvent<'_> {
    /// Whether other events may have been lost, or will be.
    pub(crate) fn is_loss(&self) -> bool {
        self.flags.intersects(LOSSES)
    }
}

/// Fails for a file that can change without an event.
pub(crate) fn check_local(path: &Path) -> io::Result<()> {
    let kind = i128::from(rustix::fs::statfs(path)?.f_type) & i128::from(u32::MAX);
    if REMOTE_TYPES.map(i128::from).contains(&kind) {
        return Err(io::Error::other("it is not on a local file system"));
    }
    Ok(())
}

/// Subscribes to events of `path`. For a directory, a `name` spares the handler nearly all events of
/// the other entries.
pub(crate) fn subscribe(
    path: &Path,
    name: Option<&OsStr>,
    flags: WatchFlags,
    handler: &EventHandler,
) -> io::Result<Subscription> {
    let queue = QUEUE.get_or_init(EventQueue::start).as_ref().map_err(|error| *error)?;
    let mut subscribers = lock(&queue.subscribers);
    let watch = inotify::add_watch(&queue.events, path, flags | WatchFlags::MASK_ADD);
    let watch = watch.map_err(|error| match error {
        Errno::NOSPC => io::Error::other("the limit fs.inotify.max_user_watches is reached"),
        error => error.into(),
    })?;
    subscribers.last_serial += 1;
    let key = (watch, name.map_or(0, name_sum), subscribers.last_serial);
    subscribers.all.insert(key, (flags, Arc::clone(handler)));
    Ok(Subscription(key))
}

/// Returns once the handlers have seen all events so far.
pub(crate) fn catch_up() {
    if let Some(Ok(queue)) = QUEUE.get() {
        queue.deliver();
    }
}

fn name_sum(name: &OsStr) -> u32 {
    crc32c::crc32c(name.as_bytes()).max(1)
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let Some(Ok(queue)) = QUEUE.get() else { return };
        let (mut subscribers, watch) = (lock(&queue.subscribers), self.0.0);
        let removed = subscribers.all.remove(&self.0);
        if subscribers.all.range((watch, 0, 0)..).next().is_none_or(|(key, _)| key.0 != watch) {
            // The kernel has already removed the watch of a deleted file.
            inotify::remove_watch(&queue.events, watch).ok();
        }
        // The handler may own further subscriptions.
        drop((subscribers, removed));
    }
}

impl EventQueue {
    fn start() -> Result<Self, Errno> {
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        spawn_small("file-events", || QUEUE.wait().iter().for_each(Self::run))
            .map_err(|_| Errno::AGAIN)?;
        let subscribers = Subscribers { emptied_at: unix_milliseconds(), ..Subscribers::default() };
        Ok(Self { events, subscribers: Mutex::new(subscribers) })
    }

    fn run(&self) {
        wake_promptly();
        let mut writes = 0;
        loop {
            poll(&mut [PollFd::new(&self.events, PollFlags::IN)], Some(&CLOCK_EVERY)).ok();
            writes = if self.deliver() == ReadFlags::MODIFY { writes + 1 } else { 0 };
            if writes > BURST_WRITES {
                std::thread::sleep(BURST_PAUSE);
            }
        }
    }

    /// Delivers the events until none is left. Returns all their flags.
    fn deliver(&self) -> ReadFlags {
        let (mut subscribers, mut buffer) =
            (lock(&self.subscribers), [MaybeUninit::uninit(); 4096]);
        let (mut reader, began) =
            (inotify::Reader::new(&self.events, &mut buffer), unix_milliseconds());
        let mut all_flags = ReadFlags::empty();
        loop {
            match reader.next() {
                Ok(event) => {
                    let name = event.file_name().map_or_default(CStr::to_bytes);
                    all_flags |= event.events();
                    subscribers.notify(event.wd(), event.events(), OsStr::from_bytes(name));
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => break,
                Err(_) => break subscribers.notify(0, ReadFlags::QUEUE_OVERFLOW, OsStr::new("")),
            }
        }
        subscribers.emptied_at = began;
        all_flags
    }
}

impl Subscribers {
    fn notify(&self, watch: i32, flags: ReadFlags, name: &OsStr) {
        let event = FileEvent { flags, name, not_before: self.emptied_at };
        let call = |first: Key, last: Key| {
            for (wanted, handler) in self.all.range(first..=last).map(|(_, subscriber)| subscriber)
            {
                if event.is_loss() || wanted.bits() & flags.bits() != 0 {
                    handler(&event);
                }
            }
        };
        if flags.contains(ReadFlags::QUEUE_OVERFLOW) {
            call((0, 0, 0), (i32::MAX, 0, 0));
        } else if name.is_empty() {
            call((watch, 0, 0), (watch, u32::MAX, u64::MAX));
        } else {
            for sum in [0, name_sum(name)] {
                call((watch, sum, 0), (watch, sum, u64::MAX));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscribers_of_one_directory_get_only_their_own_events() {
        let (dir, (sender, seen)) = (tempfile::tempdir().unwrap(), crossbeam_channel::unbounded());
        let [first, _second] = ["a", "b"].map(|own| {
            let sender = sender.clone();
            let handler: EventHandler =
                Arc::new(move |event| sender.send((own, event.name.to_owned())).unwrap());
            subscribe(dir.path(), Some(own.as_ref()), WatchFlags::CREATE, &handler).unwrap()
        });
        drop(first);
        ["a", "b", "c"].iter().for_each(|name| std::fs::write(dir.path().join(name), "").unwrap());
        catch_up();
        assert_eq!(Vec::from_iter(seen.try_iter()), [("b", "b".into())]);
    }
}
