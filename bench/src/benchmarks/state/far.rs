//! A standby at another site, beside rsync on the same link.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use pbx_tests::bare_hosts::{BareHosts, BareSettings};
use pbx_tests::cluster::wait_until;
use pbx_tests::packages;
use pbx_tests::progress::output_of;
use pbx_tests::spool::spool;
use pbx_tests::troubles::impairment::{ActiveImpairment, Impairment};

use super::WAIT_TIMEOUT;
use super::files::{RSYNC, link_bytes};
use crate::benchmarks::measured::{Values, count};

const ONE_WAY: Duration = Duration::from_millis(40);
const RECORD_INTERVAL: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The option `--divide`.
pub(super) static DIVISOR: OnceLock<usize> = OnceLock::new();

pub(super) fn small_files() -> Result<Values> {
    let rows = [
        "state.far_small.s",
        "state.far_small.rsync_s",
        "state.far_small.ratio",
        "state.far_small.records_s",
    ];
    Sites::with(|sites| sites.first_copy(rows, divided(5000), 4 << 10))
}

pub(super) fn large_file() -> Result<Values> {
    let rows = [
        "state.far_large.s",
        "state.far_large.rsync_s",
        "state.far_large.ratio",
        "state.far_large.records_s",
    ];
    Sites::with(|sites| sites.first_copy(rows, 1, divided(500_000_000)))
}

pub(super) fn moved_folder() -> Result<Values> {
    Sites::with(|sites| {
        let (files, old) = (divided(1024), sites.monitor(sites.active).join("2025"));
        sites.move_in(&sites.prepare(files, 1 << 20)?, "2025", files)?;
        output_of(
            std::process::Command::new("cp")
                .arg("-a")
                .args([&old, &sites.rsync_folder()]),
        )?;
        rustix::fs::sync();
        let percent =
            || anyhow::Ok(100.0 * link_bytes(&sites.hosts, sites.standby)? / count(files << 20));
        let before = percent()?;
        let (_, records) = sites.with_call_records(|| sites.move_in(&old, "archive", files))?;
        let between = percent()?;
        sites.compare()?;
        sites.rsync(&sites.monitor(sites.active))?;
        Ok(vec![
            ("state.far_move.percent", between - before),
            ("state.far_move.rsync_percent", percent()? - between),
            ("state.far_move.records_s", records),
        ])
    })
}

fn divided(number: usize) -> usize {
    number.div_ceil(*DIVISOR.get().unwrap_or(&1))
}

struct Sites {
    hosts: BareHosts,
    active: usize,
    standby: usize,
}

impl Sites {
    /// The third host is off, since rsync makes one copy too.
    fn with(measure: impl FnOnce(&Self) -> Result<Values>) -> Result<Values> {
        packages::ensure(&[RSYNC])?;
        let hosts = BareHosts::start_with(BareSettings {
            has_ami_hub: false,
            copy_megabits_per_second: Some(0),
            ..BareSettings::plain("farBench", 3)
        })?;
        let active = hosts.wait_healthy(WAIT_TIMEOUT)?;
        let standby = (active + 1) % 3;
        hosts.crash((active + 2) % 3)?;
        let far = &hosts.lan().hosts()[standby..=standby];
        let distance =
            ActiveImpairment::begin_at(hosts.lan(), 3, far, Impairment::Distance(ONE_WAY))?;
        let sites = Self {
            hosts,
            active,
            standby,
        };
        let values = sites.with_rsync_daemon(measure);
        distance.end().and(values)
    }

    fn with_rsync_daemon(&self, measure: impl FnOnce(&Self) -> Result<Values>) -> Result<Values> {
        let (folder, host) = (self.rsync_folder(), self.hosts.host(self.standby));
        let (config, log) = (folder.with_extension("conf"), folder.with_extension("log"));
        fs::create_dir(&folder)?;
        let (address, path, log_path) = (host.address, folder.display(), log.display());
        fs::write(
            &config,
            format!(
                "address={address}\nlog file={log_path}\nreverse lookup=no\n[copy]\npath={path}\nread only=no\nuid=0\ngid=0\n"
            ),
        )?;
        let mut daemon = host.command("rsync");
        daemon
            .args(["--daemon", "--no-detach", "--config"])
            .arg(config);
        let mut daemon = daemon.stdin(std::process::Stdio::null()).spawn()?;
        let is_listening =
            || Ok(fs::read_to_string(&log).is_ok_and(|text| text.contains("listening")));
        let values =
            wait_until("rsync's daemon", WAIT_TIMEOUT, is_listening).and_then(|()| measure(self));
        daemon.kill().and_then(|()| daemon.wait())?;
        values
    }

    fn monitor(&self, index: usize) -> PathBuf {
        spool(&self.hosts, index).join("monitor/")
    }

    fn rsync_folder(&self) -> PathBuf {
        spool(&self.hosts, self.standby).join("rsync")
    }

    fn first_copy(&self, rows: [&'static str; 4], files: usize, bytes: usize) -> Result<Values> {
        let folder = self.prepare(files, bytes)?;
        let rsync = self.rsync(&folder)?;
        rustix::fs::sync();
        let (own, records) = self.with_call_records(|| self.move_in(&folder, "new", files))?;
        self.compare()?;
        Ok(rows
            .into_iter()
            .zip([own, rsync, own / rsync, records])
            .collect())
    }

    /// Writes random files into a folder of the active that is not replicated.
    fn prepare(&self, files: usize, bytes: usize) -> Result<PathBuf> {
        let folder = spool(&self.hosts, self.active).join("prepared");
        fs::create_dir(&folder)?;
        for number in 0..files {
            let mut file = File::create(folder.join(format!("{number}.wav")))?;
            io::copy(
                &mut File::open("/dev/urandom")?.take(bytes as u64),
                &mut file,
            )?;
        }
        rustix::fs::sync();
        Ok(folder)
    }

    /// Gives a folder this name in the active's `monitor`. Returns the seconds until the standby has its files in place, which it flushes first.
    fn move_in(&self, folder: &Path, name: &str, files: usize) -> Result<f64> {
        let (began, copy) = (Instant::now(), self.monitor(self.standby).join(name));
        fs::rename(folder, self.monitor(self.active).join(name))?;
        for number in 0..files {
            while !copy.join(format!("{number}.wav")).exists() {
                ensure!(
                    began.elapsed() < WAIT_TIMEOUT,
                    "file {number} did not arrive"
                );
                thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(began.elapsed().as_secs_f64())
    }

    fn compare(&self) -> Result<()> {
        let mut diff = std::process::Command::new("diff");
        diff.args(["-rq", "--exclude=pbx-ha-new"]);
        output_of(diff.args([self.active, self.standby].map(|index| self.monitor(index)))).map(drop)
    }

    /// Returns the seconds.
    fn rsync(&self, folder: &Path) -> Result<f64> {
        let (mut rsync, began) = (
            self.hosts.host(self.active).command("rsync"),
            Instant::now(),
        );
        let target = format!("rsync://{}/copy", self.hosts.host(self.standby).address);
        output_of(rsync.args(["-a", "--delete"]).arg(folder).arg(target))?;
        Ok(began.elapsed().as_secs_f64())
    }

    /// Writes call records on the active during `work`. Also returns the most seconds that one took to the standby's disk.
    fn with_call_records(&self, work: impl FnOnce() -> Result<f64> + Send) -> Result<(f64, f64)> {
        let logs = spool(&self.hosts, self.active).join("../../log/asterisk/cdr-csv");
        fs::create_dir_all(&logs)?;
        let mut master = File::options()
            .create(true)
            .append(true)
            .open(logs.join("Master.csv"))?;
        let mut write = |number: usize| {
            master.write_all(format!("\"\",\"200\",\"measured\",\"{number}\"\n").as_bytes())
        };
        write(0)?;
        wait_until("the first call record", WAIT_TIMEOUT, || {
            Ok(self.records_on_standby() == 1)
        })?;
        thread::scope(|scope| {
            let (work, mut written, mut longest) =
                (scope.spawn(work), Vec::<Instant>::new(), Duration::ZERO);
            loop {
                if written
                    .last()
                    .is_none_or(|at| at.elapsed() >= RECORD_INTERVAL && !work.is_finished())
                {
                    written.push(Instant::now());
                    write(written.len())?;
                }
                let oldest = written.get(self.records_on_standby().saturating_sub(1));
                if oldest.is_none() && work.is_finished() {
                    let result = work.join().map_err(|_| anyhow!("the copy panicked"))?;
                    return Ok((result?, longest.as_secs_f64()));
                }
                thread::sleep(POLL_INTERVAL);
                longest = longest.max(oldest.map_or_default(Instant::elapsed));
                ensure!(longest < WAIT_TIMEOUT, "a call record did not arrive");
            }
        })
    }

    fn records_on_standby(&self) -> usize {
        let list = |folder| {
            fs::read_dir(folder)
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| entry.path())
        };
        let days = list(spool(&self.hosts, self.standby).join("call-records"));
        let segments = days
            .filter(|day| !day.ends_with("pbx-ha-new"))
            .flat_map(list);
        let texts = segments.filter_map(|path| fs::read_to_string(path).ok());
        texts.map(|text| text.matches("\"measured\"").count()).sum()
    }
}
