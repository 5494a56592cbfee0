//! A scripted AMI server on loopback, for testing behaviour that a real Asterisk shows only rarely.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use super::client::Ami;

/// Stops when dropped.
pub struct FakeManager {
    address: SocketAddr,
    heard: Arc<Mutex<Vec<String>>>,
    task: JoinHandle<()>,
}

impl FakeManager {
    /// `answer` gives the messages that follow an action, without `ActionID`.
    pub fn start(answer: impl Fn(&str) -> String + Send + 'static) -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let heard = Arc::<Mutex<Vec<String>>>::default();
        let notes = Arc::clone(&heard);
        let task = tokio::spawn(async move {
            let listener = TcpListener::from_std(listener).unwrap();
            let (socket, _) = listener.accept().await.unwrap();
            serve(socket, answer, &notes).await;
        });
        Self {
            address,
            heard,
            task,
        }
    }

    /// A client that is logged in, to a manager that is fully booted.
    pub async fn connect(&self, deadline: Duration) -> Ami {
        let login = ("user", "secret");
        let ami = Ami::connect(self.address, login, deadline, None).await;
        let ami = ami.unwrap();
        ami.fully_booted().await.unwrap();
        ami
    }

    /// The actions after the login, in order.
    pub fn heard(&self) -> Vec<String> {
        self.heard.lock().unwrap().clone()
    }
}

impl Drop for FakeManager {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(mut socket: TcpStream, answer: impl Fn(&str) -> String, heard: &Mutex<Vec<String>>) {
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
        let said = if action == "Login" {
            "Response: Success\r\n\r\nEvent: FullyBooted\r\nStatus: Fully Booted\r\n\r\n".to_owned()
        } else {
            heard.lock().unwrap().push(action.clone());
            answer(&action)
        };
        let said = said.replace("\r\n\r\n", &format!("\r\nActionID: {id}\r\n\r\n"));
        if writer.write_all(said.as_bytes()).await.is_err() {
            return;
        }
    }
}
