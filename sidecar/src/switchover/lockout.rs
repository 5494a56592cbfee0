//! Manual fencing of this node, stored as a file beside the record so that it survives a sidecar restart. In Kubernetes it ends with the pod,
//! since the replacement pod is a new node.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use pbx_crds::Reason;
use pbx_crds::report::Problem;
use pbx_support::fs;
use thiserror::Error;

/// Why a node cannot be fenced, or unfenced.
#[derive(Debug, Error)]
#[error("cannot write {path}: {source}")]
pub struct LockoutError {
    path: PathBuf,
    source: std::io::Error,
}

/// Whether this node is fenced.
#[derive(Debug)]
pub struct Lockout {
    path: PathBuf,
    /// Shown in the node's status while it is fenced.
    problem: Option<Problem>,
}

impl Lockout {
    /// Loads the state that the previous sidecar left in `record_dir`.
    pub fn load(record_dir: &Path) -> Self {
        let path = record_dir.join("fenced");
        Self {
            problem: path.exists().then(problem),
            path,
        }
    }

    /// Whether the node is fenced.
    pub fn is_set(&self) -> bool {
        self.problem.is_some()
    }

    /// The reason why a fenced node is not ready.
    pub fn problem(&self) -> Option<&Problem> {
        self.problem.as_ref()
    }

    /// Fences or unfences the node. Idempotent.
    pub fn set(&mut self, is_fenced: bool) -> Result<(), LockoutError> {
        let changed = if is_fenced {
            fs::write(&self.path, "")
        } else {
            fs::remove_file(&self.path)
        };
        match changed {
            Err(source) if source.kind() != ErrorKind::NotFound || is_fenced => Err(LockoutError {
                path: self.path.clone(),
                source,
            }),
            _ => {
                self.problem = is_fenced.then(problem);
                Ok(())
            }
        }
    }
}

fn problem() -> Problem {
    Problem {
        reason: Reason::Fenced,
        message: "a person keeps this node out: the action unfence ends that".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fenced_node_is_so_until_it_is_unfenced() {
        let folder = tempfile::tempdir().unwrap();
        let mut lockout = Lockout::load(folder.path());
        assert!(!lockout.is_set());
        for is_fenced in [false, true, true, false, false] {
            lockout.set(is_fenced).unwrap();
            assert_eq!(lockout.is_set(), is_fenced);
            assert_eq!(Lockout::load(folder.path()).is_set(), is_fenced);
        }
        let mut nowhere = Lockout::load(&folder.path().join("nowhere"));
        assert!(nowhere.set(true).is_err() && nowhere.set(false).is_ok());
    }
}
