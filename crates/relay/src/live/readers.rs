//! The open subscriptions of a private relay, so that those of a former member can be ended.
//!
//! A connection's own task cannot do that: its client may keep it waiting, while the fan-out delivers.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::subscription::Subscription;

/// Entries that are kept without looking for ended ones.
const UNSWEPT_MIN: usize = 64;

#[derive(Default)]
pub(crate) struct PrivateReaders(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    subscriptions: Vec<Weak<Subscription>>,
    /// Their number after the latest sweep.
    swept: usize,
}

impl Entries {
    fn sweep(&mut self) {
        self.subscriptions.retain(|subscription| subscription.strong_count() > 0);
        self.swept = self.subscriptions.len();
    }
}

impl PrivateReaders {
    /// Adds a subscription, and ends it if its client has ceased to be a member since its `REQ` was checked.
    pub(crate) fn add(&self, subscription: &Arc<Subscription>) {
        let mut entries = self.0.lock();
        if entries.subscriptions.len() >= UNSWEPT_MIN.max(2 * entries.swept) {
            entries.sweep();
        }
        entries.subscriptions.push(Arc::downgrade(subscription));
        drop(entries);
        end_if_former(subscription);
    }

    /// Ends the subscriptions of those who are not members any more, and returns them.
    pub(crate) fn end_former(&self) -> Vec<Arc<Subscription>> {
        let mut entries = self.0.lock();
        entries.sweep();
        let mut open: Vec<_> = entries.subscriptions.iter().filter_map(Weak::upgrade).collect();
        drop(entries);
        open.retain(|subscription| subscription.is_active() && end_if_former(subscription));
        open
    }
}

fn end_if_former(subscription: &Subscription) -> bool {
    let Err(reason) = subscription.conn.login.check_reader() else { return false };
    subscription.end_with(reason);
    true
}
