//! The tasks that wait for one event. Their list has no lock: it is a part of the state that they watch.

use futures::channel::oneshot;

/// Dropping the list wakes its tasks, too.
#[derive(Debug, Default)]
pub(crate) struct Waiters(Vec<oneshot::Sender<()>>);

impl Waiters {
    pub(crate) fn add(&mut self) -> oneshot::Receiver<()> {
        let (wake, woken) = oneshot::channel();
        self.0.retain(|waiting| !waiting.is_canceled());
        self.0.push(wake);
        woken
    }

    pub(crate) fn wake(&mut self) {
        for wake in self.0.drain(..) {
            let _ = wake.send(());
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
