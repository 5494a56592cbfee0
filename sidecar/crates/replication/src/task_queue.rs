//! Runs jobs of other tasks, one at a time, on state that one loop or thread owns. A loop waits for each job, so its jobs must be short.

use tokio::sync::{mpsc, oneshot};

/// Queue capacity; senders wait when it is full.
const JOBS: usize = 4;

pub type Job<D> = Box<dyn FnOnce(&mut D) + Send>;

/// The sending end of the queue of jobs.
#[derive(Debug)]
pub struct JobLine<D>(mpsc::Sender<Job<D>>);

impl<D> Clone for JobLine<D> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<D> JobLine<D> {
    /// Also returns the receiving end, for the owner.
    pub fn new() -> (Self, mpsc::Receiver<Job<D>>) {
        let (jobs, to_do) = mpsc::channel(JOBS);
        (Self(jobs), to_do)
    }

    /// The job's result, or `None` if the loop has ended.
    pub async fn ask<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut D) -> T + Send + 'static,
    ) -> Option<T> {
        let (answer, answered) = oneshot::channel();
        let job: Job<D> = Box::new(move |state| drop(answer.send(job(state))));
        self.0.send(job).await.ok()?;
        answered.await.ok()
    }
}
