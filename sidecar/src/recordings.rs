//! Joins the parts of a recording whose command waits for that. [`pbx_call_state::joined_recording`] has the request.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use pbx_call_state::joined_recording::{JoinedRecording, REQUEST_PREFIX, SPOOL};
use pbx_crds::sidecar_config::SidecarConfig;
use pbx_replication::recording_parts::Parts;
use pbx_support::fs;
use pbx_support::poll_gate::{PollGate, watch_names};
use tokio::task::spawn_blocking;

const INTERVAL: Duration = Duration::from_millis(500);

/// Serves the requests until the sidecar exits. They outlast its restart.
pub fn start(file: &SidecarConfig) {
    if file.calls.recover && !file.vote_only {
        let spool = file.asterisk.file_system().join(SPOOL.trim_matches('/'));
        tokio::spawn(join_on_request(spool));
    }
}

async fn join_on_request(spool: PathBuf) {
    let mut gate = PollGate::default();
    loop {
        let spool = spool.clone();
        let round = spawn_blocking(move || watch_names(&spool) & serve_requests(&spool));
        gate.wait(INTERVAL, round.await.unwrap_or(false)).await;
    }
}

/// Returns whether none is left.
fn serve_requests(spool: &Path) -> bool {
    let entries = fs::read_dir(spool).into_iter().flatten().flatten();
    let names = entries.map(|it| it.file_name());
    let names = names.filter(|it| it.to_string_lossy().starts_with(REQUEST_PREFIX));
    // Each may wait for a part that does not come.
    std::thread::scope(|scope| {
        let serving: Vec<_> = names
            .map(|name| scope.spawn(move || serve(spool, &spool.join(name))))
            .collect();
        serving.into_iter().all(|it| it.join().unwrap_or(true))
    })
}

/// Returns `false` if the request is still being written.
fn serve(spool: &Path, path: &Path) -> bool {
    let request = fs::read_to_string(path).unwrap_or_else(|_| "\n".into());
    let age = fs::symlink_metadata(path).and_then(|it| it.modified());
    if !request.ends_with('\n') && age.is_ok_and(|it| it.elapsed().is_ok_and(|it| it < INTERVAL)) {
        return false;
    }
    match JoinedRecording::parse(&request).map(|it| join(spool, &it)) {
        Some(Ok(true)) | None => {}
        Some(Ok(false)) => tracing::warn!(
            request = request.trim(),
            "a recording stays in parts, and its command gets none: one comes only when the former active is back"
        ),
        Some(Err(error)) => {
            tracing::warn!(request = request.trim(), %error, "a recording stays in several files, which end with .part2 and so on");
        }
    }
    let _ = fs::remove_file(path);
    true
}

/// Returns whether the files have all their parts.
fn join(spool: &Path, recording: &JoinedRecording) -> io::Result<bool> {
    let began_at = UNIX_EPOCH.checked_add(Duration::from_secs(recording.began_at));
    let mut is_whole = true;
    for (names, format) in recording.parts() {
        is_whole &=
            Parts::new(spool, &names, format, began_at.unwrap_or(UNIX_EPOCH))?.join_if_whole()?;
    }
    Ok(is_whole)
}

#[cfg(test)]
mod tests {
    use pbx_call_state::joined_recording::FORMATS;

    use super::*;

    #[test]
    fn every_format_that_is_asked_for_can_be_joined() {
        for format in FORMATS {
            assert!(
                Parts::new(Path::new("/"), &[], format, UNIX_EPOCH).is_ok(),
                "{format}"
            );
        }
    }

    #[test]
    fn a_later_part_does_not_take_the_name_of_one_that_has_not_arrived() {
        let spool = tempfile::tempdir().unwrap();
        fs::write(spool.path().join("a.part2.ulaw"), "b").unwrap();
        let recording = JoinedRecording::parse("2 0 a.ulaw").unwrap();
        assert!(!join(spool.path(), &recording).unwrap());
        assert!(!spool.path().join("a.ulaw").exists());
    }
}
