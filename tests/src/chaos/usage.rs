//! What the sidecars and guards use, after each round of a soak test, and whether that grows.

use std::collections::BTreeMap;
use std::process::Command;

use crate::site::{OfficeSite, Program, path_of};

/// Each measure, and by how much it may rise from the second quarter of the run to the last. In the first, caches fill.
const MEASURES: [(&str, u64); 4] = [
    ("KiB of memory", 4096),
    ("descriptors", 4),
    ("threads", 3),
    ("KiB on disk", 4096),
];
/// pbx-ha's own files. Trash and call records are kept for days on purpose.
const FOLDERS: [&str; 2] = ["/run/pbx-ha", "/var/lib/asterisk/pbx-ha-index"];

#[derive(Debug, Default)]
pub(super) struct Usage(pub(super) BTreeMap<String, Vec<[u64; 4]>>);

impl Usage {
    pub(super) fn sample(&mut self, site: &dyn OfficeSite) {
        for node in 0..site.nodes() {
            let mut sums = [0; 4];
            for process in Program::All
                .on(site, node)
                .iter()
                .flatten()
                .filter(|one| one.program() != "asterisk")
            {
                let entries = |name| {
                    std::fs::read_dir(format!("/proc/{}/{name}", process.pid))
                        .map_or(0, Iterator::count) as u64
                };
                #[allow(clippy::cast_sign_loss, reason = "a size")]
                let memory = process.memory_kib("RssAnon").unwrap_or_default() as u64;
                sums = [
                    sums[0] + memory,
                    sums[1] + entries("fd"),
                    sums[2] + entries("task"),
                    0,
                ];
            }
            if let Ok(sidecar) = Program::Sidecar.one(site, node) {
                // du fails for a file that vanishes, and still prints the sums.
                let printed = Command::new("du")
                    .arg("-sk")
                    .args(FOLDERS.map(|folder| path_of(&sidecar, folder)))
                    .output();
                let text = printed
                    .map_or_default(|output| String::from_utf8_lossy(&output.stdout).into_owned());
                sums[3] = text
                    .split_whitespace()
                    .filter_map(|word| word.parse::<u64>().ok())
                    .sum();
                self.0.entry(site.name(node)).or_default().push(sums);
            }
        }
    }

    /// A line for each node and measure, and whether that has grown.
    pub(super) fn trends(&self) -> Vec<(String, bool)> {
        let mut trends = Vec::new();
        for (node, samples) in self.0.iter().filter(|(_, samples)| samples.len() >= 4) {
            for (index, (unit, slack)) in MEASURES.into_iter().enumerate() {
                // The active has six more than a standby, so the median would follow the role.
                let is_by_role = unit == "descriptors";
                let which = if is_by_role { "least" } else { "median" };
                let quarters = [0, 1, 2, 3].map(|quarter| {
                    let part =
                        &samples[quarter * samples.len() / 4..(quarter + 1) * samples.len() / 4];
                    let mut values: Vec<_> = part.iter().map(|sample| sample[index]).collect();
                    values.sort_unstable();
                    values[if is_by_role { 0 } else { values.len() / 2 }]
                });
                trends.push((
                    format!("{node}, {which} of each quarter: {quarters:?} {unit}"),
                    quarters[3] > quarters[1] + slack,
                ));
            }
        }
        trends
    }
}
