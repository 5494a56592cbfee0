//! Runs jobs of other tasks, one at a time, on state that one loop or thread owns. A loop waits for each job, so its jobs must be short.

use tokio::sync::{mpsc, oneshot};

/// Queue capacity; senders wait when it is full.
const QUEUE_CAPACITY: usize = 4;

/// What runs on the owner's state.
pub type Job<D> = Box<dyn FnOnce(&mut D) + Send>;

/// The sending end of the queue of jobs.
#[derive(Debug)]
pub struct TaskQueue<D>(mpsc::Sender<Job<D>>);

impl<D> Clone for TaskQueue<D> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<D> TaskQueue<D> {
    /// Also returns the receiving end, for the owner.
    pub fn new() -> (Self, mpsc::Receiver<Job<D>>) {
        let (jobs, job_rx) = mpsc::channel(QUEUE_CAPACITY);
        (Self(jobs), job_rx)
    }

    /// The job's result, or `None` if the loop has ended.
    pub async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut D) -> T + Send + 'static,
    ) -> Option<T> {
        let (result_tx, result_rx) = oneshot::channel();
        let job: Job<D> = Box::new(move |state| drop(result_tx.send(job(state))));
        self.0.send(job).await.ok()?;
        result_rx.await.ok()
    }
}
