//! The services' data for a backup by schedule. The sidecar names a service, and the runner answers with the output of its `backup`.
//!
//! ```text
//!  sidecar ── NAME, a line ──► runner
//!          ◄─ Answer, a line ─
//!          ◄─ the dump ───────        as fast as the archive takes it
//! ```
//!
//! The runner keeps the dump in a file without a name meanwhile, since an archive needs its size first.

use std::io::{self, Seek as _};
use std::os::unix::net::UnixStream as BlockingStream;
use std::sync::Arc;
use std::time::Duration;

use pbx_crds::role_services::RoleService;
use pbx_support::fs::File;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::commands;
use super::protocol::write_line;

/// A dump has all of a database, so only those who can read the heartbeat key may connect.
pub const SOCKET: &str = "/run/pbx-ha-services/dumps";
pub(super) const DUMP_TIMEOUT: Duration = Duration::from_hours(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const READ_TIMEOUT: Duration = Duration::from_mins(1);
const MAX_LINE_BYTES: usize = 64 << 10;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Answer {
    /// So many follow.
    Bytes(u64),
    NoData,
    Failure(String),
}

/// A service's data, ready to be read.
#[derive(Debug)]
pub struct Dump {
    /// Its name.
    pub service: String,
    /// The length of `content`.
    pub bytes: u64,
    /// The output of its `backup`.
    pub content: BlockingStream,
}

/// Has the runner dump `service`. `None` for a service without data; the error says why there is no dump.
pub async fn request(service: &str) -> Result<Option<Dump>, String> {
    let stream = UnixStream::connect(SOCKET).await.map_err(|error| {
        format!("pbx-ha-services does not answer ({error}): systemctl restart pbx-ha-services")
    })?;
    let exchanged = timeout(DUMP_TIMEOUT + READ_TIMEOUT, exchange(stream, service)).await;
    let exchanged = exchanged.unwrap_or_else(|elapsed| Err(elapsed.into()));
    exchanged.map_err(|error| error.to_string())
}

async fn exchange(mut stream: UnixStream, service: &str) -> io::Result<Option<Dump>> {
    stream.write_all(format!("{service}\n").as_bytes()).await?;
    let line = read_line(&mut stream).await.map_err(|error| {
        io::Error::other(format!(
            "pbx-ha-services broke off ({error}): see its journal"
        ))
    })?;
    let bytes = match serde_json::from_slice(&line)? {
        Answer::Bytes(bytes) => bytes,
        Answer::NoData => return Ok(None),
        Answer::Failure(why) => return Err(io::Error::other(why)),
    };
    let content = blocking(stream)?;
    content.set_read_timeout(Some(READ_TIMEOUT))?;
    Ok(Some(Dump {
        service: service.to_owned(),
        bytes,
        content,
    }))
}

/// Answers requests until the process ends.
pub(super) async fn serve(listener: UnixListener, services: &[RoleService]) {
    // A backup holds one connection for each service, and an aborted one may still be closing its own.
    let turns = Arc::new(Semaphore::new(2 * services.len()));
    let services: Arc<[RoleService]> = services.into();
    loop {
        let stream = crate::sockets::accept(&listener).await;
        let Ok(turn) = turns.clone().try_acquire_owned() else {
            continue;
        };
        let services = services.clone();
        tokio::spawn(async move {
            if let Err(error) = answer(stream, &services).await {
                tracing::warn!(%error, "a service's dump did not reach the sidecar");
            }
            drop(turn);
        });
    }
}

async fn answer(mut stream: UnixStream, services: &[RoleService]) -> io::Result<()> {
    let name = timeout(REQUEST_TIMEOUT, read_line(&mut stream)).await??;
    let dumped = match services.iter().find(|it| it.name.as_bytes() == name) {
        Some(service) => tokio::select! {
            dumped = commands::dump(service) => dumped,
            // The sidecar has given up: the command is killed.
            _ = stream.read_u8() => return Ok(()),
        },
        None => {
            Err("pbx-ha-services does not know it yet: systemctl restart pbx-ha-services".into())
        }
    };
    let mut file: File = match dumped {
        Ok(Some(file)) => file,
        Ok(None) => return write_line(&mut stream, &Answer::NoData).await,
        Err(why) => return write_line(&mut stream, &Answer::Failure(why)).await,
    };
    file.rewind()?;
    write_line(&mut stream, &Answer::Bytes(file.metadata()?.len())).await?;
    let mut stream = blocking(stream)?;
    let sent = tokio::task::spawn_blocking(move || io::copy(&mut file, &mut stream));
    sent.await?.map(drop)
}

/// Without a buffer, which would take the beginning of the dump.
async fn read_line(stream: &mut UnixStream) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    while line.len() < MAX_LINE_BYTES {
        match stream.read_u8().await? {
            b'\n' => return Ok(line),
            byte => line.push(byte),
        }
    }
    Err(io::ErrorKind::InvalidData.into())
}

fn blocking(stream: UnixStream) -> io::Result<BlockingStream> {
    let stream = stream.into_std()?;
    stream.set_nonblocking(false)?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sidecar and runner may be of different releases.
    #[test]
    fn answers_keep_their_form() {
        for (text, answer) in [
            (r#"{"bytes":7}"#, Answer::Bytes(7)),
            (r#""noData""#, Answer::NoData),
            (r#"{"failure":"why"}"#, Answer::Failure("why".into())),
        ] {
            assert_eq!(serde_json::to_string(&answer).unwrap(), text);
        }
    }
}
