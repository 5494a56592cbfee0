//! What earlier releases have left on a disk, and how it becomes the present format. Archives are read by `pbx-backup`, since one can arrive at any time.

use std::path::Path;

use pbx_support::fs;
use pbx_support::task_queue::TaskQueue;
use tokio::sync::oneshot;

use crate::astdb::AstDbStore;
use crate::disk::{DiskError, create_dirs, io_error_at};
use crate::engine::Node;
use crate::folders::move_file;

/// Whether release 0.1.0, which has no versions, has run here since the indexes were written, so that they must be reset.
///
/// It leaves no trace in the folders, but its epoch in AstDB. A job runs after the first attempt to read that.
pub fn was_downgraded(astdb: &TaskQueue<Node<AstDbStore>>) -> oneshot::Receiver<bool> {
    let (astdb, (answer, receiver)) = (astdb.clone(), oneshot::channel());
    let job = |node: &mut Node<AstDbStore>| answer.send(node.store.was_downgraded());
    tokio::spawn(async move { astdb.run(job).await });
    receiver
}

/// Moves the paired versions of call files from where format 1 has them into the folder `paired` of the spool.
pub fn paired_call_files(spool: &Path, paired: &str) -> Result<(), DiskError> {
    let former = spool.join("outgoing/.pbx-ha/own");
    let Ok(entries) = fs::read_dir(&former) else {
        return Ok(());
    };
    create_dirs(spool, Path::new(paired))?;
    for entry in entries.flatten() {
        move_file(&entry.path(), &spool.join(paired).join(entry.file_name()))
            .map_err(io_error_at(&former))?;
    }
    fs::remove_dir(&former).map_err(io_error_at(&former))
}
