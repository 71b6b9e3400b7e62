//! Fuzz target for log entries: the decoders must agree with each other, and a decoded command must
//! survive being encoded again.

use super::body::parse_entry;
use super::{Changes, Command, Pages, Work, restamp};

/// Length of an entry's header.
const HEAD_BYTES: usize = 32;

pub(crate) fn entry(data: &[u8]) {
    let outline = Command::outline(data);
    let body = Command::body_named_by(data);
    let Ok(command) = Command::decode(data) else { return };
    let outline = outline.expect("what is read can be outlined");
    assert_eq!(outline.stamp, command.stamp, "the stamps of one entry");
    let expected_body = match &command.work {
        Work::Load { sha256, .. } | Work::Script { sha256 } => Some(sha256.clone()),
        Work::Pages(Pages { changes: Changes::InBody(sha256), .. }) => Some(sha256.clone()),
        Work::Pages(_) | Work::Batch(_) | Work::Read | Work::State(_) | Work::Begin { .. } => None,
    };
    assert_eq!(body, Ok(expected_body), "the body that is named");
    if matches!(command.work, Work::Pages(_)) {
        // The pages can be applied without the recorded requests, so a decoding error is tolerated.
        drop(Command::requests(data));
        return;
    }
    if let Work::Batch(batch) = &command.work {
        let statements = parse_entry(outline.payload).expect("it was read before");
        assert_eq!(statements, batch.statements, "the statements of one payload");
    }

    let mut encoded = command.encode(&data[HEAD_BYTES..]);
    restamp(&mut encoded, command.stamp);
    assert_eq!(Command::decode(&encoded).as_ref(), Ok(&command), "written and read again");
}
