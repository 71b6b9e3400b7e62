//! Lends the memory that clients are not using to the page caches.
//!
//! Most of a small budget is set aside for large requests and for hundreds of connections. That
//! memory would usually lie unused while the write-back cache spills pages to a temporary file, and
//! while queries read the same pages again and again. The pools and the connection threads
//! therefore report what they use as *claims*, and each cache may take some of the rest as a *loan*.
//!
//! A client never loses memory to a loan. If a claim does not fit, the claiming thread makes the
//! borrowers return everything before it continues.
//!
//! Malloc may keep freed memory, so the loans leave space for the highest sum of claims since
//! malloc last returned memory to the system.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak};

use crate::common::os;

/// The loans leave this fraction of the memory unused, so that a few more clients do not end them.
const MARGIN_DIVISOR: u64 = 8;

/// The holder of a [`Loan`].
pub(crate) trait Borrower: Send + Sync {
    /// Frees the borrowed memory and drops the loan. Any thread may call this, even from inside
    /// SQLite's allocator, so it must not wait for a client or for the writer thread.
    fn give_back(&self) -> io::Result<()>;
}

/// The clients' part of the budget, with the amounts that are claimed and lent.
pub(crate) struct SpareMemory {
    size: u64,
    claimed: AtomicU64,
    /// The highest value of `claimed` since the last loan began.
    peak: AtomicU64,
    lent: AtomicU64,
    /// The lock is held while the borrowers return their memory, so that other claims wait too.
    borrowers: Mutex<Vec<Weak<dyn Borrower>>>,
}

/// Borrowed memory. Dropping it ends the loan.
pub(crate) struct Loan {
    spare: Arc<SpareMemory>,
    bytes: u64,
}

/// Memory that a client uses outside the pools, until this is dropped.
pub(crate) struct Claim(&'static SpareMemory, u64);

impl SpareMemory {
    pub(crate) fn new(size: u64) -> Arc<Self> {
        let (claimed, peak, lent, borrowers) = Default::default();
        Arc::new(Self { size, claimed, peak, lent, borrowers })
    }

    /// Records that clients use `bytes` more memory, and ends the loans if they need the lent
    /// memory. The claim is recorded even if a borrower fails to return it.
    pub(crate) fn claim(&self, bytes: u64) -> io::Result<()> {
        let claimed = self.claimed.fetch_add(bytes, SeqCst) + bytes;
        if claimed > self.peak.load(SeqCst) {
            self.peak.fetch_max(claimed, SeqCst);
        }
        // `Loan::grow` also adds first and checks afterwards, so in a race at least one of the two
        // sees the other's change.
        let lent = self.lent.load(SeqCst);
        if lent == 0 || claimed + lent <= self.size {
            return Ok(());
        }
        let (borrowers, mut returned) = (os::lock(&self.borrowers), Ok(()));
        for borrower in borrowers.iter().filter_map(Weak::upgrade) {
            returned = returned.and(borrower.give_back());
        }
        returned
    }

    pub(crate) fn release(&self, bytes: u64) {
        self.claimed.fetch_sub(bytes, SeqCst);
    }

    /// Like `claim`, for a client that cannot be refused.
    pub(super) fn claim_until_drop(&'static self, bytes: u64) -> Claim {
        self.claim(bytes).ok();
        Claim(self, bytes)
    }

    pub(crate) fn lent_bytes(&self) -> u64 {
        self.lent.load(SeqCst)
    }

    /// Whether `bytes` are neither claimed nor lent.
    pub(crate) fn can_lend(&self, bytes: u64) -> bool {
        self.fits(self.claimed.load(SeqCst) + self.lent.load(SeqCst) + bytes)
    }

    /// Calls `create` with an empty loan to create a borrower. Returns `None` if fewer than
    /// `bytes_min` are spare. It never waits, so the caller may hold a lock that `give_back` needs.
    pub(crate) fn lend<B: Borrower + 'static>(
        self: &Arc<Self>,
        bytes_min: u64,
        create: impl FnOnce(Loan) -> Option<B>,
    ) -> Option<Arc<B>> {
        let mut borrowers = self.borrowers.try_lock().ok()?;
        if !self.can_lend(bytes_min) {
            return None;
        }
        let created = Arc::new(create(Loan { spare: Arc::clone(self), bytes: 0 })?);
        self.peak.store(0, SeqCst);
        self.peak.fetch_max(self.claimed.load(SeqCst), SeqCst);
        os::return_memory();
        borrowers.retain(|borrower| borrower.strong_count() > 0);
        borrowers.push(Arc::downgrade(&created) as Weak<dyn Borrower>);
        Some(created)
    }

    const fn fits(&self, bytes: u64) -> bool {
        bytes <= self.size - self.size / MARGIN_DIVISOR
    }
}

impl Loan {
    /// Borrows more memory. Returns false if that much is not spare.
    pub(crate) fn grow(&mut self, bytes: u64) -> bool {
        let spare = &self.spare;
        let lent = spare.lent.fetch_add(bytes, SeqCst) + bytes;
        let fits = spare.fits(spare.peak.load(SeqCst).max(spare.claimed.load(SeqCst)) + lent);
        if fits {
            self.bytes += bytes;
        } else {
            spare.lent.fetch_sub(bytes, SeqCst);
        }
        fits
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.spare.lent.fetch_sub(self.bytes, SeqCst);
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.0.release(self.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct TestBorrower(Mutex<Option<Loan>>);

    impl Borrower for TestBorrower {
        fn give_back(&self) -> io::Result<()> {
            *os::lock(&self.0) = None;
            Ok(())
        }
    }

    fn borrow(spare: &Arc<SpareMemory>) -> Option<Arc<TestBorrower>> {
        spare.lend(10, |loan| Some(TestBorrower(Mutex::new(Some(loan)))))
    }

    fn grow(borrower: &TestBorrower, bytes: u64) -> bool {
        os::lock(&borrower.0).as_mut().is_some_and(|loan| loan.grow(bytes))
    }

    #[test]
    fn a_claim_that_does_not_fit_ends_the_loan() {
        let spare = SpareMemory::new(800);
        spare.claim(200).unwrap();
        let borrower = borrow(&spare).unwrap();
        assert!(grow(&borrower, 500) && !grow(&borrower, 1));
        spare.claim(100).unwrap();
        assert_eq!(spare.lent_bytes(), 500, "the margin covers this claim");
        spare.claim(1).unwrap();
        assert_eq!(spare.lent_bytes(), 0);
        spare.release(301);
        assert!(grow(&borrow(&spare).unwrap(), 700));
    }

    #[test]
    fn two_borrowers_share_the_memory_and_both_return_it() {
        let spare = SpareMemory::new(800);
        let [first, second] = [(); 2].map(|()| borrow(&spare).unwrap());
        assert!(grow(&first, 400) && grow(&second, 300) && !grow(&first, 1));
        assert!(borrow(&spare).is_none());
        spare.claim(101).unwrap();
        assert_eq!(spare.lent_bytes(), 0);
    }

    #[test]
    fn memory_that_malloc_may_have_kept_is_not_lent() {
        let spare = SpareMemory::new(800);
        let borrower = borrow(&spare).unwrap();
        spare.claim(600).unwrap();
        spare.release(600);
        assert!(grow(&borrower, 100) && !grow(&borrower, 1));
    }
}
