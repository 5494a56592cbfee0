//! Requests on a bare host, where there is no resource to annotate. The file `switchover` in the record folder takes the annotation's syntax,
//! and can also request a pause. Write access to the folder is the only authorisation. The file is deleted once read.

use std::io::{ErrorKind, Read};
use std::path::PathBuf;
use std::time::Duration;

use pbx_support::clock::coalescing_timer::sleep_coalesced;
use pbx_support::clock::input_watch::watch_input;
use pbx_support::folder_watch::FolderWatch;
use pbx_support::fs;
use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc;

const FILE: &str = "switchover";
/// The polling interval with inotify, to catch anything that it misses.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The polling interval without inotify.
const POLL_INTERVAL_WITHOUT_INOTIFY: Duration = Duration::from_millis(500);
const MAX_BYTES: u64 = 200;

/// Watches for the file and sends each request as an `event`, until the receiver is dropped.
pub async fn watch<E>(record_dir: PathBuf, sender: mpsc::Sender<E>, event: fn(String) -> E) {
    let path = record_dir.join(FILE);
    let watch = FolderWatch::new(&record_dir).and_then(watch_input).ok();
    loop {
        wait(watch.as_ref()).await;
        // The file is almost always absent, which costs one system call.
        let request = match fs::open(&path) {
            Ok(file) => {
                let mut text = String::new();
                let read = file.take(MAX_BYTES).read_to_string(&mut text);
                read.map(|_| text)
            }
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) => Err(error),
        };
        if let Err(error) = fs::remove_file(&path) {
            tracing::warn!(%error, path = %path.display(), "cannot delete the request file: ignoring the request");
            continue;
        }
        let Ok(request) = request else { continue };
        let message = event(request.trim().to_owned());
        if sender.send(message).await.is_err() {
            return;
        }
    }
}

/// Waits for an inotify event or the next polling time.
async fn wait(watch: Option<&AsyncFd<FolderWatch>>) {
    let Some(watch) = watch else {
        return sleep_coalesced(POLL_INTERVAL_WITHOUT_INOTIFY).await;
    };
    watch.get_ref().renew();
    tokio::select! {
        ready = watch.readable() => {
            if let Ok(mut ready) = ready {
                // A spurious wake-up only costs one check for the file.
                let _ = ready.try_io(|watch| watch.get_ref().take());
            }
        }
        () = sleep_coalesced(POLL_INTERVAL) => {}
    }
}
