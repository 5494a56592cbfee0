//! The AMI hub's listener: clients of this node reach the manager of whichever Asterisk serves, this node's or a peer's.
//!
//! Each node's manager has its own secret. A stream from a peer's hub is first sent that secret, authenticated and encrypted like all traffic
//! between nodes; after that the stream carries raw AMI.

use std::future::Future;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use axum::Router;
use axum::extract::{ConnectInfo, Request};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use pbx_ami::class::Classes;
use pbx_ami::config::{AmiConfig, SpoolConfig, TlsConfig, UserConfig, read_secret, users_of};
use pbx_ami::hub::Account;
use pbx_ami::queue::Queue;
use pbx_ami::shell::{self, Connection, Connector, Stream};
use pbx_ami::user::{Secret, Users};
use pbx_api::{ApiContext, View};
use pbx_asterisk::user_dirs;
use pbx_asterisk_config::{AMI_PORT, AMI_USER, Manager, ManagerUser, ami_secret, read_manager};
use pbx_crds::sidecar_doors::AmiDoor;
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{Dialer, Incoming, Routes, Service, serve_each_peer};
use pbx_support::clock::coalescing_timer::sleep_coalesced;
use pbx_support::watch::LatestAndUpdate as _;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};

use super::ami_addresses::{AmiAddresses, has_own_listener};
use super::{ListenerInputs, login_log};
use crate::host_checks::HostChecks;

/// The queue's file in the record folder: it survives a sidecar restart, and lasts as long as the node.
const QUEUE_FILE: &str = "ami-queue.redb";
/// A secret has 64 bytes.
const MAX_SECRET_BYTES: usize = 256;
/// Changed users are noticed within this: kubelet takes up to a minute to write them.
const USERS_POLL_INTERVAL: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts the hub if it is configured or manager.conf may ask for it, and returns its HTTP routes.
pub fn open(
    inputs: &ListenerInputs,
    api: &ApiContext,
    host: HostChecks,
    routes: &mut Routes,
) -> Option<Router> {
    let file = &inputs.config.file;
    let local = LocalConnector {
        config_dir: file.asterisk.config_dir.clone(),
        suspend_limit: file.failover.suspend_limit(),
    };
    // Even without a hub here, a peer's clients may need this node's Asterisk.
    tokio::spawn(serve_peers(routes.subscribe(Service::Ami), local.clone()));
    let has_manager = file.asterisk.managed_dir.is_some() && !file.vote_only;
    let interface = file.doors.ami.clone();
    let interface = interface.or_else(|| has_manager.then(AmiDoor::default))?;
    let is_needed = watch::Sender::new(has_own_listener(&interface));
    let (connector_tx, route) = watch::channel(None);
    let connectors = Connectors {
        local: Arc::new(local),
        dialer: api.dialer.clone(),
    };
    tokio::spawn(follow_active(
        api.view.clone(),
        is_needed.subscribe(),
        connectors,
        connector_tx,
    ));
    let opened = start(&interface, inputs, route, (host, is_needed));
    opened
        .inspect_err(|error| {
            tracing::error!(
                error = format!("{error:#}"),
                "the AMI hub cannot be opened: the node works, and clients of AMI do not reach it; mend the cause, and restart the sidecar"
            );
        })
        .ok()
}

fn start(
    interface: &AmiDoor,
    inputs: &ListenerInputs,
    route: shell::Route,
    (host, is_needed): (HostChecks, watch::Sender<bool>),
) -> anyhow::Result<Router> {
    let file = &inputs.config.file;
    let mut source = UserSource {
        file: interface.users_file.clone(),
        of_manager: Vec::new(),
        has_users_of_manager: file.asterisk.managed_dir.is_some() || interface.users_file.is_none(),
    };
    if source.has_users_of_manager {
        // A listener of the sidecar's file opens before a configuration is in use, and must not take its clients for intruders meanwhile.
        let (asterisk, values) = (&file.asterisk, &inputs.config.values);
        let first = read_manager(&asterisk.config_dir, &user_dirs(asterisk), values);
        source.take_users(&first.unwrap_or_default());
    }
    let tls = file.doors.tls.as_ref().zip(interface.tls_listen);
    let config = AmiConfig {
        listen: interface.listen.into_iter().collect(),
        tls: tls.map(|(files, address)| TlsConfig {
            listen: vec![address],
            certificate: files.certificate.clone(),
            key: files.key.clone(),
        }),
        socket: interface.socket.clone(),
        users: source.read()?,
        queue_file: Some(file.record_dir.join(QUEUE_FILE)),
        spool: interface
            .spool_dir
            .clone()
            .map(|dir| SpoolConfig { dir, user: None }),
    };
    let settings = config.check_without_listeners("doors.ami.");
    let settings = settings.map_err(|problems| anyhow!(problems.join("; ")))?;
    let hub = shell::start(&settings, route)?;
    inputs.metrics.ami_hub.set(hub.counters.clone());
    let login_logs = file.asterisk.managed_dir.as_ref();
    let login_logs = login_logs.map(|_| login_log::start(&file.asterisk.file_system()));
    let following = Following {
        manager: inputs.manager.clone(),
        addresses: AmiAddresses {
            config: inputs.config.clone(),
            listeners: hub.listeners.clone(),
            host,
            is_needed,
        },
        login_logs: login_logs.transpose().context("cannot start a thread")?,
    };
    let queue = Queue::start(&file.record_dir.join(QUEUE_FILE), hub)?;
    if let Some((folder, write)) = settings.spool {
        pbx_ami::spool::start(folder, write, queue.clone())?;
    }
    tokio::spawn(watch_files(
        source,
        following,
        config.users,
        settings.users.clone(),
    ));
    let router = pbx_ami::http::router(queue, settings.users);
    if interface.users_file.is_some() {
        return Ok(router);
    }
    Ok(router.route_layer(middleware::from_fn(only_loopback)))
}

/// The sidecar's HTTP port must not lead around manager.conf's address, or around a firewall for its port.
async fn only_loopback(request: Request, next: Next) -> Response {
    let from = request.extensions().get::<ConnectInfo<SocketAddr>>();
    if from.is_some_and(|from| from.ip().to_canonical().is_loopback()) {
        return next.run(request).await;
    }
    let message = "AMI by HTTP is only for this server: for other machines set doors.ami.usersFile, or usersSecret on Kubernetes\n";
    (StatusCode::FORBIDDEN, message).into_response()
}

/// Where the users are: in `usersFile`, and with `asterisk.managedDir` also in manager.conf.
struct UserSource {
    file: Option<PathBuf>,
    of_manager: Vec<UserConfig>,
    has_users_of_manager: bool,
}

impl UserSource {
    fn take_users(&mut self, manager: &Manager) {
        let users = manager.users.iter().filter(|_| self.has_users_of_manager);
        self.of_manager = users.cloned().filter_map(hub_user).collect();
    }

    /// Of two users with one name, that of the file counts.
    fn read(&self) -> anyhow::Result<Vec<UserConfig>> {
        let mut all = self.file.as_deref().map_or(Ok(Vec::new()), users)?;
        for user in &self.of_manager {
            if all.iter().all(|known| known.name != user.name) {
                all.push(user.clone());
            }
        }
        Ok(all)
    }
}

/// What follows manager.conf, as it is in the configuration in use: refused files change nothing here either.
struct Following {
    manager: watch::Receiver<Option<Arc<Manager>>>,
    addresses: AmiAddresses,
    /// Only on servers.
    login_logs: Option<watch::Sender<Vec<PathBuf>>>,
}

impl Following {
    /// Waits until manager.conf has changed, or other addresses fail than were reported.
    async fn changed(&mut self) -> Option<Arc<Manager>> {
        tokio::select! {
            Ok(()) = self.manager.changed() => {}
            true = self.addresses.failures_changed() => {}
            else => std::future::pending().await,
        }
        self.manager.latest_and_update()
    }
}

fn hub_user(user: ManagerUser) -> Option<UserConfig> {
    // Asterisk ignores a word that is no class.
    let classes = |text: &str| {
        text.split(',')
            .filter(|word| Classes::parse(word).is_ok())
            .collect::<Vec<_>>()
            .join(",")
    };
    let config = UserConfig {
        name: user.name,
        secret: Some(user.secret),
        read: classes(&user.read),
        write: classes(&user.write),
        permit: user.acl,
        event_filters: user.event_filters,
        ..UserConfig::default()
    };
    let mut problems = Vec::new();
    users_of(std::slice::from_ref(&config), &mut problems);
    if !problems.is_empty() {
        tracing::warn!(
            user = config.name,
            ?problems,
            "a user of manager.conf cannot log in to the AMI hub"
        );
    }
    problems.is_empty().then_some(config)
}

/// Reads the users file and inlines the secret files that it names. Unreadable secrets are left for validation to report.
fn users(path: &Path) -> anyhow::Result<Vec<UserConfig>> {
    let text = pbx_support::text::read(path)
        .with_context(|| format!("doors.ami.usersFile: cannot read {}", path.display()))?;
    let listed: Vec<UserConfig> = serde_yaml::from_str(&text)
        .with_context(|| format!("{}: write a list of users", path.display()))?;
    Ok(listed.into_iter().map(with_secret).collect())
}

fn with_secret(user: UserConfig) -> UserConfig {
    let read = match (&user.secret, &user.secret_file) {
        (None, Some(path)) => read_secret(path).ok(),
        _ => None,
    };
    let Some(secret) = read else { return user };
    UserConfig {
        secret: Some(secret),
        secret_file: None,
        ..user
    }
}

/// Reloads the users when their file, or a secret file that it names, changes, and follows manager.conf. An invalid list changes nothing.
async fn watch_files(
    mut source: UserSource,
    mut following: Following,
    mut known: Vec<UserConfig>,
    users: Users,
) {
    loop {
        let manager = tokio::select! {
            () = sleep_coalesced(USERS_POLL_INTERVAL) => None,
            Some(manager) = following.changed() => Some(manager),
        };
        if let Some(manager) = &manager {
            source.take_users(manager);
        }
        match reload_users(&source, &mut known, &users) {
            Ok(true) => tracing::info!("the AMI hub's users were read again"),
            Ok(false) => {}
            Err(error) => tracing::warn!(
                error = format!("{error:#}"),
                "the AMI hub's new users are invalid: keeping the previous ones"
            ),
        }
        // After the users, who may log in as soon as an address is open.
        if let Some(manager) = manager {
            if let Some(login_logs) = &following.login_logs {
                login_logs.send_replace(manager.login_logs.clone());
            }
            following.addresses.follow(&manager);
        }
    }
}

/// Reloads the users, and returns whether they changed.
fn reload_users(
    source: &UserSource,
    known: &mut Vec<UserConfig>,
    users: &Users,
) -> anyhow::Result<bool> {
    let found = source.read()?;
    if found == *known {
        return Ok(false);
    }
    let mut problems = Vec::new();
    let validated = users_of(&found, &mut problems);
    ensure!(problems.is_empty(), problems.join("; "));
    users.replace(validated);
    *known = found;
    Ok(true)
}

/// The means to reach the local manager and the peers' managers.
struct Connectors {
    local: Arc<LocalConnector>,
    dialer: Dialer,
}

impl Connectors {
    fn to(&self, seat: usize, own: usize) -> Arc<dyn Connector> {
        if seat == own {
            return self.local.clone();
        }
        Arc::new(PeerConnector {
            dialer: self.dialer.clone(),
            seat,
            suspend_limit: self.local.suspend_limit,
        })
    }
}

/// Points the hub at the active's Asterisk whenever the active changes, as long as it is needed.
async fn follow_active(
    mut view: watch::Receiver<Arc<View>>,
    mut is_needed: watch::Receiver<bool>,
    connectors: Connectors,
    connector_tx: watch::Sender<Option<Arc<dyn Connector>>>,
) {
    let mut known = None;
    // The hub keeps its connection if the same connector comes back.
    let mut last: Option<(usize, Arc<dyn Connector>)> = None;
    loop {
        let (active, own) = {
            let view = view.latest_and_update();
            (view.active, view.own)
        };
        let needs_asterisk = is_needed.latest_and_update();
        let active = active.filter(|_| needs_asterisk);
        if active != known {
            known = active;
            connector_tx.send_replace(active.map(|seat| {
                last.take_if(|(last_seat, _)| *last_seat != seat);
                let (_, connector) = last.get_or_insert_with(|| (seat, connectors.to(seat, own)));
                connector.clone()
            }));
        }
        tokio::select! {
            Ok(()) = view.changed() => {}
            Ok(()) = is_needed.changed() => {}
            else => return,
        }
    }
}

/// This node's manager.
#[derive(Clone)]
struct LocalConnector {
    config_dir: PathBuf,
    suspend_limit: Duration,
}

impl LocalConnector {
    async fn connect(&self) -> io::Result<(TcpStream, Account)> {
        let secret = ami_secret(&self.config_dir).map_err(io::Error::other)?;
        let account = Account {
            user: AMI_USER.to_owned(),
            secret: Secret::new(secret),
        };
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, AMI_PORT));
        let connect = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address));
        let stream = connect.await.map_err(|_| io::ErrorKind::TimedOut)??;
        stream.set_nodelay(true)?;
        Ok((stream, account))
    }
}

impl Connector for LocalConnector {
    fn connect(&self) -> Pin<Box<dyn Future<Output = io::Result<Connection>> + '_>> {
        Box::pin(async {
            let (stream, account) = self.connect().await?;
            Ok((Box::new(stream) as Box<dyn Stream>, account))
        })
    }

    fn connect_dedicated(&self) -> Pin<Box<dyn Future<Output = io::Result<Connection>> + '_>> {
        Connector::connect(self)
    }

    fn suspend_limit(&self) -> Duration {
        self.suspend_limit
    }
}

/// A peer's manager.
struct PeerConnector {
    dialer: Dialer,
    seat: usize,
    suspend_limit: Duration,
}

impl Connector for PeerConnector {
    fn is_on_demand(&self) -> bool {
        true
    }

    fn suspend_limit(&self) -> Duration {
        self.suspend_limit
    }

    fn connect(&self) -> Pin<Box<dyn Future<Output = io::Result<Connection>> + '_>> {
        Box::pin(async {
            let mut stream = self.dialer.open(self.seat, Service::Ami).await?;
            let secret = read_message(&mut stream, MAX_SECRET_BYTES).await?;
            let secret = secret.ok_or(io::ErrorKind::UnexpectedEof)?;
            let secret = String::from_utf8(secret).map_err(io::Error::other)?;
            let account = Account {
                user: AMI_USER.to_owned(),
                secret: Secret::new(secret),
            };
            Ok((Box::new(stream) as Box<dyn Stream>, account))
        })
    }
}

/// Joins the streams of peers to this node's manager. A peer has one, and a new one ends the one before.
async fn serve_peers(incoming: mpsc::Receiver<Incoming>, local: LocalConnector) {
    serve_each_peer(incoming, |incoming| {
        let (seat, local) = (incoming.seat, local.clone());
        async move {
            if let Err(error) = proxy_to_manager(incoming, &local).await {
                tracing::debug!(seat, %error, "a peer's AMI stream ended");
            }
        }
    })
    .await;
}

async fn proxy_to_manager(incoming: Incoming, local: &LocalConnector) -> io::Result<()> {
    let mut peer = incoming.stream;
    let (mut manager, account) = local.connect().await?;
    write_message(&mut peer, account.secret.as_bytes()).await?;
    tokio::io::copy_bidirectional(&mut peer, &mut manager)
        .await
        .map(drop)
}

#[cfg(test)]
#[path = "ami_hub_sample_tests.rs"]
mod sample_tests;

#[cfg(test)]
mod tests {
    use pbx_ami::user::Credentials;

    use super::*;

    #[test]
    fn changed_users_are_read_again_and_broken_ones_change_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let (path, secret) = (folder.path().join("users.yaml"), folder.path().join("desk"));
        let list = format!(
            "- {{name: desk, secretFile: {}, read: all}}",
            secret.display()
        );
        std::fs::write(&secret, "first\n").unwrap();
        std::fs::write(&path, &list).unwrap();
        let source = UserSource {
            file: Some(path.clone()),
            of_manager: Vec::new(),
            has_users_of_manager: false,
        };
        let mut known = users(&path).unwrap();
        let live = Users::new(users_of(&known, &mut Vec::new()));
        let accepts = |name, secret: &str| {
            let proof = Credentials::Secret(secret.as_bytes());
            live.authenticate(name, proof, None).is_some()
        };
        assert!(!reload_users(&source, &mut known, &live).unwrap() && accepts("desk", "first"));
        std::fs::write(&secret, "second\n").unwrap();
        assert!(reload_users(&source, &mut known, &live).unwrap());
        assert!(accepts("desk", "second") && !accepts("desk", "first"));
        std::fs::write(&path, format!("{list}\n- {{name: desk, secret: ''}}")).unwrap();
        let problem = reload_users(&source, &mut known, &live)
            .unwrap_err()
            .to_string();
        assert!(
            problem.contains("users[1].name: desk stands there twice"),
            "{problem}"
        );
        std::fs::write(&path, "- {name: a, secretFile: /none}\n- {name: b}").unwrap();
        let problems = reload_users(&source, &mut known, &live)
            .unwrap_err()
            .to_string();
        let both = ["users[0].secretFile: /none", "users[1].secret: give either"];
        assert!(
            both.iter().all(|problem| problems.contains(problem)),
            "{problems}"
        );
        assert!(accepts("desk", "second"));
        std::fs::write(&path, format!("{list}\n- {{name: new, secret: x}}")).unwrap();
        assert!(reload_users(&source, &mut known, &live).unwrap() && accepts("new", "x"));
    }
}
