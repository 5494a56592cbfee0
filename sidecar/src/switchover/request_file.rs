//! Requests on a bare host, where there is no resource to annotate. The file `switchover` in the record folder takes the annotation's syntax,
//! and can also request a pause. Write access to the folder is the only authorisation. The file is deleted once read.

use std::fs;
use std::io::{ErrorKind, Read};
use std::path::PathBuf;
use std::time::Duration;

use pbx_support::clock::alarm::rest;
use pbx_support::clock::input_watch::watch_input;
use pbx_support::folder_watch::FolderWatch;
use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc;

const FILE: &str = "switchover";
/// The polling interval with inotify, to catch anything that it misses.
const LOOK_INTERVAL: Duration = Duration::from_secs(10);
/// The polling interval without inotify.
const LOOK_ALONE: Duration = Duration::from_millis(500);
const LONGEST_BYTES: u64 = 200;

/// Watches for the file and sends each request as an `event`, until the receiver is dropped.
pub async fn watch<E>(record_dir: PathBuf, listener: mpsc::Sender<E>, event: fn(String) -> E) {
    let path = record_dir.join(FILE);
    let watch = FolderWatch::new(&record_dir).and_then(watch_input).ok();
    loop {
        wait(watch.as_ref()).await;
        // The file is almost always absent, which costs one system call.
        let asked = match fs::File::open(&path) {
            Ok(file) => {
                let mut text = String::new();
                let read = file.take(LONGEST_BYTES).read_to_string(&mut text);
                read.map(|_| text)
            }
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) => Err(error),
        };
        if let Err(error) = fs::remove_file(&path) {
            tracing::warn!(%error, path = %path.display(), "a request cannot be taken away: it is not carried out");
            continue;
        }
        let Ok(asked) = asked else { continue };
        let told = event(asked.trim().to_owned());
        if listener.send(told).await.is_err() {
            return;
        }
    }
}

/// Waits for an inotify event or the next polling time.
async fn wait(watch: Option<&AsyncFd<FolderWatch>>) {
    let Some(watch) = watch else {
        return rest(LOOK_ALONE).await;
    };
    watch.get_ref().renew();
    tokio::select! {
        ready = watch.readable() => {
            if let Ok(mut ready) = ready {
                // A spurious wake-up only costs one check for the file.
                let _ = ready.try_io(|watch| watch.get_ref().take());
            }
        }
        () = rest(LOOK_INTERVAL) => {}
    }
}
