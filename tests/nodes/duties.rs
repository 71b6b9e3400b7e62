//! What the threads `joining`, `ranking` and `restore` and the process do for a simulated node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam_channel::bounded;
use serde_json::json;

use super::clients::propose;
use super::network::{Flight, Said};
use super::node::ELECTION;
use super::phone::{Phone, Prompt};
use super::world::World;
use crate::node::belonging::desk::Lookout;
use crate::node::belonging::files;
use crate::node::joining::absence::Absence;
use crate::node::joining::{Joining, Watch};
use crate::node::messages::Event;
use crate::node::{Handle, Process};
use crate::os::lock;
use crate::transport::{Inbox as _, Known};

/// The backup of `-auto-restore`, and the first write of a cluster without one.
pub(super) const TABLE: &str = "CREATE TABLE IF NOT EXISTS rows(id INTEGER PRIMARY KEY, n, b)";

/// The state of those threads.
#[derive(Default)]
pub(super) struct Duties {
    next: u64,
    lookout: Lookout,
    watch: Watch,
    restarts: Arc<AtomicBool>,
}

impl Duties {
    pub(super) fn process(&self) -> Process {
        let restarts = Arc::clone(&self.restarts);
        let restart = Box::new(move || restarts.store(true, Ordering::Relaxed));
        let (lacking_flags, outcome) = (Vec::new(), None);
        Process { restart, report: |_| (), obstacle: || None, lacking_flags, outcome }
    }
}

impl World {
    pub(super) fn handle(&self, at: usize) -> Option<Handle> {
        Some(self.nodes[at].running.as_ref()?.parts.handle.clone())
    }

    pub(super) fn do_duties(&mut self, at: usize) {
        let Some(handle) = self.handle(at) else { return };
        self.enter(at);
        lock(&self.exchange.cut).clone_from(&self.cut);
        let (node, now) = (&mut self.nodes[at], self.now);
        let duties = &mut node.running.as_mut().expect("it runs").duties;
        if duties.restarts.load(Ordering::Relaxed) {
            self.count("restarts in place");
            return self.kill(at);
        }
        if now < duties.next {
            return;
        }
        duties.next = now + self.random.between(ELECTION / 2, ELECTION);
        let (doorstep, door) = (&handle.inner.desk.doorstep, &Prompt::of(&handle));
        let mut flags = node.flags.clone();
        if handle.cluster().members.is_empty() {
            flags.join.extend(doorstep.recalled());
        }
        flags.join.extend(files::rejoins_at(&node.folder).expect("it can be read"));
        // One attempt at a time, because nothing else happens during a call.
        let (absence, (_, stop)) = (&Absence::read(&node.folder), bounded(0));
        let stop = &stop;
        let caller = &Phone(Arc::clone(&self.exchange), at);
        let joining = Joining { absence, settings: &flags, doorstep, door, caller, stop };
        joining.arrive().ok();
        handle.desk().look(&mut duties.lookout);
        if handle.superseded().is_none() {
            joining.check_record(&mut duties.watch);
        }
        if handle.is_caught_up() && !duties.restarts.load(Ordering::Relaxed) {
            files::remove_order(&node.folder).expect("it can be removed");
        }
        if handle.is_restoring() && !handle.desk().holds_nothing() {
            handle.desk().note_restored();
            node.is_restoring = false;
            handle.end_restoring();
        } else if handle.is_restoring() {
            propose(&handle.inner, &json!([TABLE]).to_string());
        }
        self.ask_for_rank(at, &handle);
    }

    fn ask_for_rank(&mut self, at: usize, handle: &Handle) {
        let Ok(inquiry) = handle.inner.board.inquiries.1.try_recv() else { return };
        let place = self.nodes.iter().position(|node| node.address == inquiry.address);
        let place = place.filter(|to| !self.cut.contains(&(at, *to)));
        let report = place.and_then(|to| {
            self.enter(to);
            let parts = &mut self.nodes[to].running.as_mut()?.parts;
            let (reply, report) = bounded(1);
            parts.handle.inner.events.send(Event::Report { reply }).expect("it runs");
            parts.consensus.turn(false);
            report.try_recv().ok()
        });
        self.count("priorities asked for");
        handle.inner.events.send(Event::Reported { from: inquiry.id, report }).expect("it runs");
    }

    /// Whether the listener of `target` refuses a request, as `Inbound` does.
    pub(super) fn refuses(&self, target: usize, flight: &Flight) -> bool {
        let (Some(from), Some(to)) = (self.handle(flight.from.place), &self.nodes[target].running)
        else {
            return true;
        };
        let (sender, own) = (&from.inner.own, &to.parts.handle.inner.own);
        if sender.id() != &flight.from.id || own.cluster().is_empty() {
            return true;
        }
        if sender.cluster() != own.cluster() {
            own.complain_of_cluster(&flight.from.id, &flight.to);
            return true;
        }
        let (Said::Message(_, index) | Said::Append { membership_index: index, .. }) = &flight.said
        else {
            return false;
        };
        match to.gate.knows(&flight.from.id, *index) {
            Known::Stranger => true,
            Known::Removed { .. } => false,
            Known::Member => sender.recovery() < own.recovery(),
        }
    }
}
