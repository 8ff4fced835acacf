//! Records who works on what, without the help of etcd.

use std::future::pending;
use std::sync::{Arc, Mutex};

/// A replica's access to the record that all replicas share.
#[derive(Clone, Default)]
pub(crate) struct Witness {
    replica: &'static str,
    record: Arc<Mutex<Record>>,
}

#[derive(Default)]
struct Record {
    /// Replicas and their tasks.
    working: Vec<(&'static str, u32)>,
    most_at_one_task: usize,
}

/// Lives as long as the work does.
pub(crate) struct Work(Witness, u32);

impl Witness {
    pub(crate) fn of(&self, replica: &'static str) -> Self {
        Self { replica, record: self.record.clone() }
    }

    pub(crate) fn begin(&self, task: u32) -> Work {
        let mut record = self.record.lock().unwrap();
        record.working.push((self.replica, task));
        let together = record.working.iter().filter(|(_, other)| *other == task).count();
        record.most_at_one_task = record.most_at_one_task.max(together);
        Work(self.clone(), task)
    }

    /// Works until it is dropped, so that an overlap does not depend on chance.
    pub(crate) async fn work(&self, task: u32) -> tenure::Result<()> {
        let _work = self.begin(task);
        pending().await
    }

    pub(crate) fn works(&self, replica: &str) -> bool {
        self.tasks_of(replica) > 0
    }

    pub(crate) fn tasks_of(&self, replica: &str) -> usize {
        self.record.lock().unwrap().working.iter().filter(|(other, _)| *other == replica).count()
    }

    /// Returns the largest number of replicas that have worked on one task at a time.
    pub(crate) fn most(&self) -> usize {
        self.record.lock().unwrap().most_at_one_task
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        let Self(witness, task) = self;
        let working = &mut witness.record.lock().unwrap().working;
        working.remove(working.iter().position(|work| *work == (witness.replica, *task)).unwrap());
    }
}
