//! Two nodes' Heartbeat servers in this process, joined by a pipe.

#![allow(clippy::disallowed_methods, reason = "the files are the test's own")]
#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

pub mod runtime;

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use pbx_api::{Action, OnDropped, Request, View, fixtures};
use pbx_compat::heartbeat::peers::{PeerChannel, queue_pair};
use pbx_compat::heartbeat::{FromPeer, Settings, bind, serve};
use pbx_testkit::linux_ha::{self, Client, compile_c_client, exit_code_and_stdout, with_socket};
use runtime::on_a_thread;
use tokio::sync::{mpsc, watch};

/// Two nodes, office-0 and office-1, each with its server.
pub struct Nodes {
    folder: tempfile::TempDir,
    views: [watch::Sender<Arc<View>>; 2],
    /// Clients that the servers have dropped.
    pub dropped: Arc<AtomicUsize>,
    /// The actions that clients have requested, each with its node.
    pub requested: std::sync::mpsc::Receiver<(usize, Action)>,
}

impl Nodes {
    /// Both alive, office-0 the active.
    pub fn start() -> Self {
        Self::start_with(Settings::default())
    }

    /// The same with sign-on rules.
    pub fn start_with(settings: Settings) -> Self {
        linux_ha::ensure().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let views = [0, 1].map(|own| watch::Sender::new(Arc::new(view_of(own))));
        let dropped = Arc::new(AtomicUsize::new(0));
        let counter = dropped.clone();
        let on_dropped = OnDropped::new(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
        });
        let (peers_0, channel_0) = queue_pair();
        let (peers_1, channel_1) = queue_pair();
        let (requested, requested_rx) = std::sync::mpsc::channel();
        let peers = [peers_0, peers_1].into_iter().enumerate();
        let servers = peers.map(|(own, peers)| {
            let path = folder.path().join(own.to_string()).join("register");
            (path, views[own].subscribe(), peers, on_dropped.clone())
        });
        let servers: Vec<_> = servers.collect();
        on_a_thread(async move {
            for (node, (path, view, peers, on_dropped)) in servers.into_iter().enumerate() {
                let listener = bind(&path).unwrap();
                let (actions, requests) = mpsc::channel(4);
                let settings = settings.clone();
                tokio::spawn(serve(listener, settings, view, actions, peers, on_dropped));
                tokio::spawn(record_requests(node, requests, requested.clone()));
            }
            tokio::spawn(join(channel_0, channel_1));
        });
        Self {
            folder,
            views,
            dropped,
            requested: requested_rx,
        }
    }

    /// Changes what both nodes know.
    pub fn change(&self, change: impl Fn(&mut View)) {
        for node in 0..2 {
            self.change_on(node, &change);
        }
    }

    /// Changes what one node knows.
    pub fn change_on(&self, node: usize, change: impl Fn(&mut View)) {
        self.views[node].send_modify(|view| change(Arc::make_mut(view)));
    }

    /// The socket of a node.
    pub fn socket(&self, node: usize) -> PathBuf {
        self.folder.path().join(node.to_string()).join("register")
    }

    /// A command for which the node's socket is where the library looks.
    pub fn command(&self, node: usize, client: &[&str]) -> Command {
        let mut command = Command::new("unshare");
        let folder = self.folder.path().join(node.to_string());
        with_socket(&mut command, &folder, client);
        command
    }

    /// Runs `cl_status` to its end.
    pub fn cl_status(&self, node: usize, arguments: &[&str]) -> (i32, String) {
        let client = [&["cl_status"], arguments].concat();
        exit_code_and_stdout(&mut self.command(node, &client)).unwrap()
    }

    /// Starts our client; waits until it is ready, or refused.
    pub fn client(&self, node: usize, name: &str) -> Client {
        let program = compile_c_client().unwrap();
        let client = [program.to_str().unwrap(), name];
        Client::start(&mut self.command(node, &client)).unwrap()
    }

    /// The same as another user, of this group.
    pub fn client_of(&self, node: usize, name: &str, (uid, gid): (u32, u32)) -> Client {
        // Other users cannot read the cache, so the program is copied; only once, since a running binary cannot be overwritten.
        let program = self.folder.path().join("heartbeat_client");
        if !program.exists() {
            std::fs::copy(compile_c_client().unwrap(), &program).unwrap();
            let everyone = std::os::unix::fs::PermissionsExt::from_mode(0o755);
            std::fs::set_permissions(self.folder.path(), everyone).unwrap();
        }
        let (uid, gid) = (uid.to_string(), gid.to_string());
        let program = program.to_str().unwrap();
        let client = [
            "setpriv",
            "--reuid",
            &uid,
            "--regid",
            &gid,
            "--clear-groups",
            program,
            name,
        ];
        Client::start(&mut self.command(node, &client)).unwrap()
    }
}

async fn record_requests(
    node: usize,
    mut requests: mpsc::Receiver<Request>,
    requested: std::sync::mpsc::Sender<(usize, Action)>,
) {
    while let Some(request) = requests.recv().await {
        // A test that does not look at them may have ended.
        let _ = requested.send((node, request.action));
        let _ = request.reply.send(Ok(1));
    }
}

fn view_of(own: usize) -> View {
    let mut view = fixtures::two_nodes();
    view.own = own;
    view
}

async fn join(mut zero: PeerChannel, mut one: PeerChannel) {
    loop {
        tokio::select! {
            Some(message) = zero.outgoing.recv() => {
                let message = FromPeer { from: "office-0".into(), body: message.body };
                one.incoming.send(message).await.unwrap();
            }
            Some(message) = one.outgoing.recv() => {
                let message = FromPeer { from: "office-1".into(), body: message.body };
                zero.incoming.send(message).await.unwrap();
            }
            else => return,
        }
    }
}
