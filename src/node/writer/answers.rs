//! Gives the callers of a large entry their results, on a thread beside the writer.
//!
//! Waking a caller costs a system call, and often the core. For 64 callers that is a fifth of the
//! writer's time.

use std::time::Duration;

use crossbeam_channel::{SendError, Sender, unbounded};

use crate::node::proposals::{Reply, Runs, Waiting};
use crate::node::requests::Answer;
use crate::os;

/// Fewer callers are answered sooner by the writer itself.
const CALLERS_MIN: usize = 8;

/// With smaller changes for each caller, the cores are the limit and not the writer.
const BYTES_PER_CALLER_MIN: usize = 512;

/// The queue of the thread, which ends with it. Each caller has at most one request in it.
pub(super) struct Answers(Option<Sender<(Runs, Answer)>>);

impl Answers {
    /// Without a thread, the writer answers all callers.
    pub(super) fn start() -> Self {
        let (queue, queued) = unbounded::<(Runs, Answer)>();
        let answer = move || queued.iter().for_each(|(runs, answer)| runs.answer(&Ok(answer)));
        let may_wait = !os::patience(Duration::MAX).is_zero();
        Self((may_wait && os::spawn("answers", answer).is_ok()).then_some(queue))
    }

    /// Answers the callers of an entry of so many bytes.
    pub(super) fn give(&self, waiting: Waiting, answer: Answer, bytes: usize) {
        match (&self.0, waiting) {
            (Some(queue), Waiting { reply: Reply::Each(mut runs), staged: None, .. })
                if (CALLERS_MIN..=bytes / BYTES_PER_CALLER_MIN).contains(&runs.ran.len()) =>
            {
                runs.under_way = None;
                if let Err(SendError((runs, answer))) = queue.send((runs, answer)) {
                    runs.answer(&Ok(answer));
                }
            }
            (_, waiting) => waiting.answer(Ok(answer)),
        }
    }
}
