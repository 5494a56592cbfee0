//! One version over a stream of [`Service::ManagedDir`]: the listener sends its manifest as JSON, then each content in the order of the digests.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use pbx_asterisk_config::FILE_LIMIT_BYTES;
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{Dialer, PeerStream, PeerStreamError, Service};
use tokio::time::timeout;

use super::folder::{Contents, digest_of};
use super::version::Version;

/// For the largest folder at 5 Mbit/s.
const TIMEOUT: Duration = Duration::from_secs(30);

pub async fn send(mut stream: PeerStream, version: Version, contents: Contents) {
    let sending = async {
        let manifest = serde_json::to_vec(&version).expect("a manifest is JSON");
        for message in std::iter::once(&manifest).chain(contents.values()) {
            write_message(&mut stream, message).await?;
        }
        Ok::<_, PeerStreamError>(())
    };
    // The peer reports a failure, and asks again.
    let _ = timeout(TIMEOUT, sending).await;
}

pub async fn fetch(dialer: Dialer, seat: usize) -> io::Result<(Version, Contents)> {
    let fetching = async {
        let mut stream = dialer.open(seat, Service::ManagedDir).await?;
        let mut next = async || {
            let message = read_message(&mut stream, FILE_LIMIT_BYTES).await?;
            message.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))
        };
        let version = serde_json::from_slice(&next().await?)
            .ok()
            .filter(Version::is_valid);
        let version = version
            .ok_or_else(|| io::Error::other("it is of a newer release: upgrade this server"))?;
        let digests: BTreeSet<_> = version
            .entries
            .values()
            .filter_map(|it| it.digest.clone())
            .collect();
        let mut contents = Contents::new();
        for digest in digests {
            let bytes = next().await?;
            if digest_of(&bytes) != digest {
                return Err(io::Error::other(
                    "its copy there is damaged: change any file, so that it saves a new version",
                ));
            }
            contents.insert(digest, bytes);
        }
        Ok((version, contents))
    };
    timeout(TIMEOUT, fetching).await?
}
