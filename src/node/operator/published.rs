//! A value that one feature changes and any task may read.

use std::sync::Arc;

use tokio::sync::watch;

/// Counts and signals the changes of all features' states.
pub(crate) type Changes = watch::Sender<u64>;

/// Readers get an immutable copy and hold no lock. The event loop acts on a change with its next snapshot.
#[derive(Debug)]
pub(super) struct Published<T> {
    value: watch::Sender<Arc<T>>,
    changes: Changes,
}

impl<T: Clone + Default + PartialEq> Published<T> {
    pub(super) fn new(changes: &Changes) -> Self {
        Self {
            value: watch::Sender::default(),
            changes: changes.clone(),
        }
    }

    pub(super) fn get(&self) -> Arc<T> {
        self.value.borrow().clone()
    }

    /// Applies `change`, which must not use `self`. If it changes anything, wakes the subscribers and returns true.
    pub(super) fn update(&self, change: impl FnOnce(&mut T)) -> bool {
        let has_changed = self.value.send_if_modified(|value| {
            let before = value.clone();
            change(Arc::make_mut(value));
            before != *value
        });
        if has_changed {
            self.changes.send_modify(|count| *count += 1);
        }
        has_changed
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Arc<T>> {
        self.value.subscribe()
    }
}
