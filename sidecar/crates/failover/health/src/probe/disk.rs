//! Free space of a file system, in bytes and in inodes.

use super::super::score::{Reading, Verdict};

/// Thresholds, in percent free.
const WARNING_BELOW: f64 = 10.0;
const CRITICAL_BELOW: f64 = 3.0;

/// Checks the file system of `path`.
pub(super) fn read(path: &str) -> Reading {
    let found = match rustix::fs::statvfs(path) {
        Ok(found) => found,
        Err(rustix::io::Errno::NOENT) => {
            return Reading::new(Verdict::Skipped, format!("{path} does not exist"));
        }
        Err(error) => return Reading::new(Verdict::Critical, format!("{path}: {error}")),
    };
    let bytes = percent(found.f_bavail, found.f_blocks);
    let files = percent(found.f_favail, found.f_files);
    evaluate(path, bytes.min(files))
}

fn evaluate(path: &str, free: f64) -> Reading {
    let verdict = match free {
        free if free < CRITICAL_BELOW => Verdict::Critical,
        free if free < WARNING_BELOW => Verdict::Warning,
        _ => Verdict::Good,
    };
    Reading {
        value: Some(free),
        ..Reading::new(
            verdict,
            format!("{free:.1} % of the disk of {path} are free"),
        )
    }
}

/// Some file systems report no inode total: they never run out.
#[allow(clippy::cast_precision_loss, reason = "a part of the whole")]
fn percent(free: u64, total: u64) -> f64 {
    if total == 0 {
        return 100.0;
    }
    free as f64 * 100.0 / total as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_free_space_is_warning_then_critical() {
        assert_eq!(evaluate("/", 50.0).verdict, Verdict::Good);
        assert_eq!(evaluate("/", 9.9).verdict, Verdict::Warning);
        assert_eq!(evaluate("/", 2.9).verdict, Verdict::Critical);
        assert!((percent(0, 0) - 100.0).abs() < f64::EPSILON);
    }

    #[test]
    fn a_real_file_system_is_read_and_a_missing_one_is_skipped() {
        assert!(read("/").value.is_some());
        assert_eq!(read("/no/such/folder").verdict, Verdict::Skipped);
    }
}
