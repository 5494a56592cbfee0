//! A scripted AMI server on loopback, for testing behaviour that a real Asterisk shows only rarely.

#![allow(clippy::unwrap_used, reason = "only tests are compiled with this file")]

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use super::client::Ami;
use super::pool::Pool;
use super::session::{FullyBooted, Login};

/// Stops when dropped.
pub struct FakeManager {
    address: SocketAddr,
    received: Arc<Mutex<Vec<String>>>,
    task: JoinHandle<()>,
}

impl FakeManager {
    /// `answer` gives the messages that follow an action, without `ActionID`.
    pub fn start(answer: impl Fn(&str) -> String + Send + 'static) -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let received = Arc::<Mutex<Vec<String>>>::default();
        let recorded = Arc::clone(&received);
        let task = tokio::spawn(async move {
            let listener = TcpListener::from_std(listener).unwrap();
            let (socket, _) = listener.accept().await.unwrap();
            serve(socket, answer, &recorded).await;
        });
        Self {
            address,
            received,
            task,
        }
    }

    /// A client that is logged in, to a manager that is fully booted.
    pub async fn connect(&self, deadline: Duration) -> Ami {
        let login = Login {
            address: self.address,
            user: "user",
            secret: "secret".into(),
        };
        let pool = Arc::<Pool>::default();
        let lease = pool.take(&login, FullyBooted::Awaited).await;
        lease.unwrap().give_back();
        Ami::new(pool, login, deadline)
    }

    /// The actions after the login, in order.
    pub fn received(&self) -> Vec<String> {
        self.received.lock().unwrap().clone()
    }
}

impl Drop for FakeManager {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(
    mut socket: TcpStream,
    answer: impl Fn(&str) -> String,
    received: &Mutex<Vec<String>>,
) {
    let (reader, mut writer) = socket.split();
    let mut lines = BufReader::new(reader).lines();
    writer
        .write_all(b"Asterisk Call Manager/11.0.0\r\n")
        .await
        .unwrap();
    let (mut action, mut id) = (String::new(), String::new());
    while let Ok(Some(line)) = lines.next_line().await {
        if let Some(name) = line.strip_prefix("Action: ") {
            name.clone_into(&mut action);
        } else if let Some(value) = line.strip_prefix("ActionID: ") {
            value.clone_into(&mut id);
        }
        if !line.is_empty() {
            continue;
        }
        let response = if action == "Login" {
            "Response: Success\r\n\r\nEvent: FullyBooted\r\nStatus: Fully Booted\r\n\r\n".to_owned()
        } else if action == "Events" {
            "Response: Success\r\n\r\n".to_owned()
        } else {
            received.lock().unwrap().push(action.clone());
            answer(&action)
        };
        let response = response.replace("\r\n\r\n", &format!("\r\nActionID: {id}\r\n\r\n"));
        if writer.write_all(response.as_bytes()).await.is_err() {
            return;
        }
    }
}
