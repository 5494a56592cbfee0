//! Dispatches requested actions to the node that carries them out (`route.rs`): to this node's controller, or over a stream to a peer. A peer's
//! progress is published as a job of this node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use pbx_api::{Action, ApiContext, Job, JobState, Refusal, Request, Step};
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{Incoming, PeerStream, PeerStreamError, Service};
use pbx_support::watch::Latest as _;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{broadcast, mpsc, oneshot};
use tokio::time::timeout;

use super::ListenerInputs;
use super::route::{Route, route};

/// The maximum size of a request, an answer or a job.
const MAX_MESSAGE_BYTES: usize = 256 << 10;
/// How long to wait for a peer to accept or refuse an action, and for each write.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// The return code of a step whose outcome is unknown because the peer was lost.
const LOST: i32 = 255;

/// Dispatches each request to the responsible node.
#[derive(Clone)]
pub struct Dispatcher {
    api: ApiContext,
    controller: mpsc::Sender<Request>,
    next_job_id: Arc<AtomicU64>,
}

/// A request to a peer.
#[derive(Serialize, Deserialize)]
struct ForwardedAction {
    action: Action,
    who: String,
}

/// A peer's replies: first an answer, then, if the action was accepted, job updates until the job is finished.
#[derive(Serialize, Deserialize)]
enum PeerReply {
    Answer(Result<u64, Refusal>),
    Job(Job),
}

impl Dispatcher {
    /// A dispatcher for the listeners that share `api`.
    pub fn new(inputs: &ListenerInputs, api: ApiContext) -> Self {
        Self {
            api,
            controller: inputs.controller.clone(),
            next_job_id: inputs.next_job_id.clone(),
        }
    }

    /// Serves the requests of this node's listeners.
    pub async fn serve(self, mut incoming: mpsc::Receiver<Request>) {
        while let Some(request) = incoming.recv().await {
            let route = route(&self.api.view.latest(), request.action.clone());
            tracing::info!(who = request.who, action = ?request.action, ?route, "an action was asked for");
            match route {
                Route::Here(action) => self.submit(Request { action, ..request }),
                Route::There(seat, action) => {
                    let incoming = Request { action, ..request };
                    tokio::spawn(self.clone().forward(seat, incoming));
                }
                Route::Nowhere(refusal) => answer(request.reply, Err(refusal)),
            }
        }
    }

    /// Serves the requests that peers forward.
    pub async fn serve_peers(self, mut incoming: mpsc::Receiver<Incoming>) {
        while let Some(Incoming { seat, stream }) = incoming.recv().await {
            let dispatcher = self.clone();
            tokio::spawn(async move {
                if let Err(error) = dispatcher.serve_peer(seat, stream).await {
                    tracing::debug!(
                        seat,
                        reason = error.reason(),
                        "a peer disconnected during its request"
                    );
                }
            });
        }
    }

    fn submit(&self, request: Request) {
        if let Err(full) = self.controller.try_send(request) {
            answer(full.into_inner().reply, Err(busy()));
        }
    }

    async fn serve_peer(&self, seat: usize, mut stream: PeerStream) -> Result<(), PeerStreamError> {
        let Some(forwarded) = receive::<ForwardedAction>(&mut stream).await? else {
            return Ok(());
        };
        let mut jobs = self.api.jobs.subscribe();
        let begun = self.begin(seat, forwarded).await;
        send(&mut stream, &PeerReply::Answer(begun.clone())).await?;
        let Ok(job_id) = begun else {
            return close_stream(stream).await;
        };
        let mut eof_probe = [0; 1];
        loop {
            let job = tokio::select! {
                job = jobs.recv() => job,
                _ = stream.read(&mut eof_probe) => return Ok(()),
            };
            match job {
                Ok(job) if job.id == job_id => {
                    send(&mut stream, &PeerReply::Job(Job::clone(&job))).await?;
                    if job.state == JobState::Finished {
                        return close_stream(stream).await;
                    }
                }
                Ok(_) | Err(broadcast::error::RecvError::Lagged(_)) => {}
                Err(broadcast::error::RecvError::Closed) => return Ok(()),
            }
        }
    }

    async fn begin(&self, seat: usize, forwarded: ForwardedAction) -> Result<u64, Refusal> {
        let view = self.api.view.latest();
        // Never forward a forwarded action: it could loop while roles change.
        let Route::Here(action) = route(&view, forwarded.action) else {
            let message = "the role moved just now: ask again";
            return Err(Refusal::NotPossible(message.into()));
        };
        let by = view.nodes.get(seat).map_or("?", |node| &node.name);
        let who = format!("{} via {by}", forwarded.who);
        tracing::info!(who, ?action, "a peer asked for an action");
        let (reply, begun) = oneshot::channel();
        self.submit(Request { action, who, reply });
        begun.await.unwrap_or(Err(Refusal::Ending))
    }

    async fn forward(self, seat: usize, request: Request) {
        let Request { action, who, reply } = request;
        let forwarded = ForwardedAction {
            action: action.clone(),
            who: who.clone(),
        };
        match timeout(PEER_TIMEOUT, self.request_from_peer(seat, &forwarded)).await {
            Ok(Ok((Ok(_), stream))) => {
                let job_id = self.next_job_id.fetch_add(1, Ordering::Relaxed);
                answer(reply, Ok(job_id));
                self.relay_job_updates(pending_job(job_id, action, who), stream)
                    .await;
            }
            Ok(Ok((Err(refusal), _))) => answer(reply, Err(refusal)),
            Ok(Err(_)) | Err(_) => {
                let name = self.name_of(seat);
                let message = format!("{name}, which would have to do it, does not answer");
                answer(reply, Err(Refusal::NotPossible(message)));
            }
        }
    }

    /// The cluster may have been scaled down since the seat was chosen.
    fn name_of(&self, seat: usize) -> String {
        let view = self.api.view.latest();
        let node = view.nodes.get(seat);
        node.map_or_else(|| format!("seat {seat}"), |node| node.name.clone())
    }

    async fn request_from_peer(
        &self,
        seat: usize,
        forwarded: &ForwardedAction,
    ) -> Result<(Result<u64, Refusal>, PeerStream), PeerStreamError> {
        let mut stream = self.api.dialer.open(seat, Service::Action).await?;
        send(&mut stream, forwarded).await?;
        match receive(&mut stream).await? {
            Some(PeerReply::Answer(answer)) => Ok((answer, stream)),
            Some(PeerReply::Job(_)) | None => Err(PeerStreamError::NotAuthentic),
        }
    }

    /// Republishes the peer's job updates under this node's job number. If the stream ends early, the job is finished as lost.
    async fn relay_job_updates(&self, mut last: Job, mut stream: PeerStream) {
        while let Ok(Some(PeerReply::Job(job))) = receive(&mut stream).await {
            last = Job { id: last.id, ..job };
            // There may be no subscriber.
            let _ = self.api.jobs.send(Arc::new(last.clone()));
        }
        if last.state != JobState::Finished {
            let _ = self.api.jobs.send(Arc::new(finish_as_lost(last)));
        }
    }
}

fn busy() -> Refusal {
    Refusal::NotPossible("too many actions are asked for at once: ask again in a second".into())
}

/// Replies, unless the requester has stopped waiting.
fn answer(reply: oneshot::Sender<Result<u64, Refusal>>, answer: Result<u64, Refusal>) {
    let _ = reply.send(answer);
}

fn pending_job(id: u64, action: Action, who: String) -> Job {
    Job {
        id,
        action,
        who,
        state: JobState::Pending,
        steps: Vec::new(),
        started_at: None,
        finished_at: None,
    }
}

fn finish_as_lost(mut job: Job) -> Job {
    job.state = JobState::Finished;
    job.finished_at = Some(Timestamp::now());
    if job.steps.is_empty() {
        job.steps.push(Step {
            command: "forward".into(),
            log: String::new(),
            return_code: None,
        });
    }
    for step in &mut job.steps {
        if step.return_code.is_none() {
            step.return_code = Some(LOST);
            step.log = "the node that does it is not heard any more".into();
        }
    }
    job
}

async fn send(stream: &mut PeerStream, message: &impl Serialize) -> Result<(), PeerStreamError> {
    let json = serde_json::to_vec(message).expect("requests and jobs are JSON");
    let sent = timeout(PEER_TIMEOUT, write_message(stream, &json)).await;
    sent.unwrap_or(Err(PeerStreamError::Timeout(PEER_TIMEOUT)))
}

/// The next message; `None` at a clean end of the stream, or if the message cannot be parsed (the versions differ).
async fn receive<T: for<'a> Deserialize<'a>>(
    stream: &mut PeerStream,
) -> Result<Option<T>, PeerStreamError> {
    let message = read_message(stream, MAX_MESSAGE_BYTES).await?;
    Ok(message.and_then(|json| serde_json::from_slice(&json).ok()))
}

async fn close_stream(mut stream: PeerStream) -> Result<(), PeerStreamError> {
    Ok(stream.shutdown().await?)
}

#[cfg(test)]
#[path = "actions_sample_tests.rs"]
mod sample_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_whose_node_is_lost_ends_with_a_code() {
        let job = finish_as_lost(pending_job(7, Action::Drill, "http".into()));
        assert_eq!(
            (job.state, job.steps[0].return_code),
            (JobState::Finished, Some(LOST))
        );
    }
}
