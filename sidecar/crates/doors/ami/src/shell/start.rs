//! The hub's thread. It has its own runtime, so that AMI clients and the rest of the process cannot delay each other.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use tokio::runtime::Builder;
use tokio::sync::{mpsc, watch};
use tokio::task::LocalSet;

use super::changing::{self, ChangingListeners};
use super::listen::{self, BindError, Listener};
use super::{HubEvent, Route, Shared, dedicated, link};
use crate::config::Settings;
use crate::hub::{Counters, Hub, Readiness, Submission};

/// The capacity of the channel to the hub: more than the queue ever has in flight.
const SUBMISSIONS: usize = 256;

/// Why the hub does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A listener cannot be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The thread or its runtime cannot be made.
    #[error("cannot start the hub's thread")]
    Thread(#[source] io::Error),
}

impl StartError {
    /// A stable name for metrics and conditions.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Bind(_) => "CannotListen",
            Self::Thread(_) => "CannotStartThread",
        }
    }
}

/// The running hub. It runs until the process ends.
#[derive(Debug)]
pub struct Handle {
    /// The hub's metrics.
    pub counters: Arc<Counters>,
    /// Submits queued actions to the hub.
    pub submissions: mpsc::Sender<Submission>,
    /// Whether the queue has actions that have not ended, for which the hub has to be connected.
    pub has_queued: watch::Sender<bool>,
    /// The progress and outcomes of submitted actions.
    pub notifications: mpsc::UnboundedReceiver<HubEvent>,
    /// The hub's readiness.
    pub readiness: watch::Receiver<Readiness>,
    /// Listeners beside those of the settings.
    pub listeners: ChangingListeners,
}

/// Binds everything, then runs the hub on a thread of its own.
pub fn start(settings: &Settings, route: Route) -> Result<Handle, StartError> {
    let listeners = listeners(settings)?;
    let hub_id = listen::challenge();
    let hub = Hub::new(settings.users.clone(), &hub_id, Instant::now());
    let counters = hub.counters();
    let (submissions, inbox) = mpsc::channel(SUBMISSIONS);
    let (outbox, notifications) = mpsc::unbounded_channel();
    let (readiness, readiness_rx) =
        watch::channel(Readiness::Unready("it has not connected yet".to_owned()));
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(StartError::Thread)?;
    let (control, orders) = changing::pair();
    let (has_queued, has_queued_rx) = watch::channel(false);
    let run = move || {
        let shared = Rc::new(Shared::new(hub, outbox, readiness));
        LocalSet::new().block_on(
            &runtime,
            serve(shared, (listeners, orders), (inbox, has_queued_rx), route),
        );
    };
    std::thread::Builder::new()
        .name("ami".into())
        .spawn(run)
        .map_err(StartError::Thread)?;
    Ok(Handle {
        counters,
        submissions,
        has_queued,
        notifications,
        readiness: readiness_rx,
        listeners: control,
    })
}

fn listeners(settings: &Settings) -> Result<Vec<Listener>, BindError> {
    let mut listeners = Vec::new();
    for address in &settings.listen {
        listeners.push(Listener::Tcp(listen::bind(*address)?));
    }
    if let Some((addresses, certificate)) = &settings.tls {
        for address in addresses {
            listeners.push(Listener::Tls(listen::bind(*address)?, certificate.clone()));
        }
    }
    if let Some(path) = &settings.socket {
        listeners.push(Listener::Unix(listen::bind_unix(path)?));
    }
    Ok(listeners)
}

async fn serve(
    shared: Rc<Shared>,
    (listeners, orders): (Vec<Listener>, changing::Orders),
    (mut inbox, has_queued): (mpsc::Receiver<Submission>, watch::Receiver<bool>),
    route: Route,
) {
    let permits = listen::permits();
    for listener in listeners {
        let (shared, permits) = (shared.clone(), permits.clone());
        tokio::task::spawn_local(async move {
            if let Err(error) = listen::serve(shared, listener, permits).await {
                tracing::error!(%error, "an AMI listener has ended: it accepts no more clients");
            }
        });
    }
    tokio::task::spawn_local(changing::run(shared.clone(), orders, permits));
    tokio::task::spawn_local(dedicated::run(shared.clone(), route.clone()));
    tokio::task::spawn_local(link::run(shared.clone(), route, has_queued));
    let submissions = async {
        while let Some(submission) = inbox.recv().await {
            shared.apply(|hub, now| hub.submit(submission, now));
        }
        std::future::pending::<()>().await;
    };
    tokio::join!(submissions, shared.run_timer());
}
