//! `cargo xtask test` and `cargo xtask ci`: which tests run, in which order, and what is built for them first. Tests are selected by
//! package and module path, never by name. The output ends with the times, and its last line is the summary.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use pbx_tests::clock::Moment;
use pbx_tests::cluster::{Cluster, Layout, own_start};
use pbx_tests::images::{
    Architecture, ProjectImages, Release, build_release, dockerfiles, images_of, update_packages,
};
use pbx_tests::progress::{Step, output_of};
use pbx_tests::test_cluster::{self, repository};
use pbx_tests::tools::cargo;
use pbx_tests::{asterisk_chroot, config_reader, logs, prerequisites, programs};

use nextest::{Nextest, Selection};
use tally::Tally;
use times::Times;
use topics::Topic;
pub(crate) use topics::topics_on;

mod lints;
mod nextest;
mod scripts;
mod tally;
mod times;
mod topics;

/// Every call of cargo selects these: any other selection has other features, and compiles everything again.
pub(crate) const WORKSPACE: [&str; 3] = ["--workspace", "--features", "pbx-tests/e2e"];
/// Tests on hosts mostly wait. More at a time would delay heartbeats while their Asterisks start.
const HOST_TESTS_PER_PROCESSOR: usize = 2;

const KUBERNETES_UP_AND_DOWN: &str = "starting and stopping Kubernetes";

const END_TO_END: &str = "(package(=pbx-tests) & kind(=test))";
const EXTENDED: &str = "test(/(^|::)extended::/)";
/// Unit tests that a plain `cargo test` ignores: they need root, or also a real Asterisk.
const AS_ROOT: &str = "test(as_root)";
const WITH_ASTERISK: &str = "test(/(^|::)with_asterisk::/)";
/// It also ignores those that run clients from Debian's packages. Those of Heartbeat also need a mount namespace.
const HAAST_CLIENTS: &str = "binary(=haast_clients)";
const HEARTBEAT_CLIENTS: &str = "binary(=heartbeat_clients)";
const TUTORIAL: &str = "binary(=kubernetes) & test(/^manual::tutorial::/)";
/// Tests of programs that no package source has: the module, and the variable that names the installed program.
const INSTALLED: [(&str, &str); 1] = [("fluentd", "FLUENTD")];

/// What to test.
#[derive(Args, Default)]
pub(crate) struct Arguments {
    /// Only the unit and end-to-end tests of this topic, without lints
    #[arg(value_parser = topics::parser())]
    topic: Option<&'static Topic>,
    /// Only the tests whose path contains this, without lints
    #[arg(long)]
    filter: Option<String>,
    /// Also the long and large tests and further variants; without a topic also the stages plugin, dockerfiles and fuzz
    #[arg(long)]
    all: bool,
    /// Only these stages
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Stage>,
}

/// The parts of a run, in their order.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Stage {
    Lints,
    Unit,
    Hosts,
    Kubernetes,
    /// `kubectl pbx` for macOS and Windows
    Plugin,
    /// The tutorial, with images that buildah makes of the Dockerfiles
    Dockerfiles,
    Fuzz,
}

impl Arguments {
    /// Everything that needs neither root nor a cluster.
    pub(crate) fn ci() -> Self {
        Self {
            only: vec![Stage::Lints, Stage::Unit],
            ..Self::default()
        }
    }

    fn has(&self, stage: Stage) -> bool {
        match stage {
            _ if !self.only.is_empty() => self.only.contains(&stage),
            Stage::Lints => !self.is_narrowed(),
            Stage::Plugin | Stage::Dockerfiles | Stage::Fuzz => !self.is_narrowed() && self.all,
            Stage::Unit | Stage::Hosts | Stage::Kubernetes => true,
        }
    }

    fn is_narrowed(&self) -> bool {
        self.topic.is_some() || self.filter.is_some()
    }

    /// Narrows a filterset to the topic, the filter and the tier.
    fn narrow(&self, tests: &str) -> String {
        let mut parts = vec![format!("({tests})")];
        if let Some(Topic { name, packages }) = self.topic {
            let packages = packages.iter().map(|name| format!("package(={name})"));
            let packages: Vec<String> = packages.chain(["none()".to_owned()]).collect();
            parts.push(format!(
                "(({END_TO_END} & test(/^{name}::/)) + (({}) - {END_TO_END}))",
                packages.join(" + ")
            ));
        }
        parts.extend(self.filter.iter().map(|text| format!("test({text})")));
        if !self.all {
            parts.push(format!("not {EXTENDED}"));
        }
        parts.join(" & ")
    }
}

/// One run of the suite.
struct Run<'a> {
    arguments: &'a Arguments,
    nextest: Nextest,
    logs: &'a Path,
    tally: &'a mut Tally,
    times: &'a mut Times,
}

pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let is_complete = !arguments.is_narrowed()
        && (arguments.has(Stage::Hosts) || arguments.has(Stage::Kubernetes));
    if is_complete {
        prerequisites::check_machine("test")
            .context("end-to-end tests cannot run here; `cargo xtask ci` runs all others")?;
    }
    let (logs, mut tally, mut times) = (log_folder()?, Tally::default(), Times::new(own_start()?));
    times.end_stage("compiling xtask", Moment::now());
    let nextest = std::thread::scope(|scope| {
        // Downloads wait for the network, while the compiler uses the processors.
        let installing = is_complete.then(|| scope.spawn(prerequisites::install));
        let nextest = lint_and_compile(arguments, &logs, &mut tally, &mut times);
        if let Some(installing) = installing {
            let installed = installing.join().expect("installing does not panic");
            tally.require("Installing", installed);
            times.end_stage("installing", Moment::now());
        }
        nextest
    });
    if let Some(nextest) = nextest {
        let mut run = Run {
            arguments,
            nextest,
            logs: &logs,
            tally: &mut tally,
            times: &mut times,
        };
        let unit = run.unit();
        run.tally.require("Unit tests", unit);
        let end_to_end = run.end_to_end();
        run.tally.require("End-to-end tests", end_to_end);
    }
    if arguments.has(Stage::Fuzz) {
        // The time is checked after each batch, and SIP's codec takes several minutes for the default million.
        let fuzz = ["xtask", "fuzz", "--seconds=60", "--inputs=100000"];
        run_cargo("Fuzzers", "a minute each", &fuzz, &logs, &mut tally);
        times.end_stage("fuzzers", Moment::now());
    }
    if tally == Tally::default() {
        tally.require::<()>("Selecting", Err(anyhow::anyhow!("no test matches")));
    }
    let minutes = times.minutes();
    println!(
        "{times}{minutes:.1} minutes; the logs are in {}",
        logs.display()
    );
    Ok(tally.close())
}

fn lint_and_compile(
    arguments: &Arguments,
    logs: &Path,
    tally: &mut Tally,
    times: &mut Times,
) -> Option<Nextest> {
    if arguments.has(Stage::Lints) {
        lints::run(tally);
        times.end_stage("lints", Moment::now());
        lints::clippy(logs, tally);
        times.end_stage("compiling with Clippy", Moment::now());
    }
    if arguments.has(Stage::Plugin) {
        lints::check_plugin(tally);
        times.end_stage("the plugin for macOS and Windows", Moment::now());
    }
    let nextest = tally.require("Compiling the tests", Nextest::compile(logs));
    times.end_stage("compiling the tests", Moment::now());
    nextest
}

impl Run<'_> {
    fn run_tests(&mut self, tests: &Selection, variables: &[(&str, &Path)]) -> Result<()> {
        self.nextest.run(tests, variables, self.tally, self.times)
    }

    fn unit(&mut self) -> Result<()> {
        if !self.arguments.has(Stage::Unit) {
            return Ok(());
        }
        let mut unit = self.unit_tests("unit", &format!("not {END_TO_END}"), false);
        // Half of their time is that of replication's tests, which wait for timers.
        unit.threads += unit.threads / 2;
        self.run_tests(&unit, &[])?;
        let mut clients = format!("{HAAST_CLIENTS} + {HEARTBEAT_CLIENTS}");
        if !rustix::process::geteuid().is_root() {
            let mut skipped = vec![(HEARTBEAT_CLIENTS, "they need root".to_owned())];
            let missing = pbx_tests::linux_ha::ensure().err();
            skipped.extend(missing.map(|error| (HAAST_CLIENTS, format!("{error:#}"))));
            for (tests, reason) in skipped {
                self.skip(&self.unit_tests("clients", tests, true), &reason)?;
                clients = format!("({clients}) - {tests}");
            }
        }
        let clients = self.unit_tests("clients", &clients, true);
        self.run_tests(&clients, &[])?;
        let as_root = self.unit_tests("as-root", &format!("{AS_ROOT} - {WITH_ASTERISK}"), true);
        if rustix::process::geteuid().is_root() {
            self.run_tests(&as_root, &[])?;
        } else {
            self.skip(&as_root, "they need root")?;
        }
        if self.arguments.all && !self.arguments.is_narrowed() {
            let doc = [&["test", "--doc"], &WORKSPACE[..]].concat();
            run_cargo("Doctests", "10 s", &doc, self.logs, self.tally);
            self.times.end_stage("tests: documentation", Moment::now());
        }
        Ok(())
    }

    fn end_to_end(&mut self) -> Result<()> {
        let (mut on_hosts, mut on_kubernetes) = (Vec::new(), Vec::new());
        if self.arguments.has(Stage::Hosts) {
            on_hosts.push(self.unit_tests("with-asterisk", WITH_ASTERISK, true));
            on_hosts.push(self.host_tests()?);
        }
        if self.arguments.has(Stage::Kubernetes) {
            on_kubernetes.push(self.end_to_end_tests("kubernetes", "binary(=kubernetes)"));
        }
        let (on_hosts, on_kubernetes) = (self.non_empty(on_hosts)?, self.non_empty(on_kubernetes)?);
        let has_dockerfiles = self.arguments.has(Stage::Dockerfiles);
        if on_hosts.is_empty() && on_kubernetes.is_empty() && !has_dockerfiles {
            return Ok(());
        }
        ensure!(
            rustix::process::geteuid().is_root(),
            "they need root; `cargo xtask ci` and `--only unit` run the others"
        );
        // Everything is built first: no test shares the processors with a compiler.
        let folder = tempfile::tempdir_in(self.logs).context("make a folder for the programs")?;
        std::thread::scope(|scope| {
            let is_all = self.arguments.all;
            let installed = scope.spawn(move || {
                prerequisites::install()?;
                // Otherwise the tests of `dist` would replace what other tests are using.
                if is_all && std::env::var_os(asterisk_chroot::VARIABLE).is_none() {
                    update_packages(Architecture::NATIVE)?;
                }
                anyhow::Ok(())
            });
            self.build_programs(folder.path())?;
            installed.join().expect("installing does not panic")
        })?;
        self.times
            .end_stage("compiling the programs", Moment::now());
        let rootfs = asterisk_chroot::rootfs()?;
        let variables = [
            (config_reader::ROOTFS_VARIABLE, rootfs.as_path()),
            (programs::VARIABLE, folder.path()),
            (logs::VARIABLE, self.logs),
        ];
        // An idle cluster would take a third of a processor from the hosts.
        for tests in &on_hosts {
            self.run_tests(tests, &variables)?;
        }
        for tests in &on_kubernetes {
            self.run_on_kubernetes(tests, &images_of(folder.path())?, &variables)?;
        }
        if has_dockerfiles {
            let tutorial = self.end_to_end_tests("dockerfiles", TUTORIAL);
            self.run_on_kubernetes(&tutorial, &dockerfiles::build(folder.path())?, &variables)?;
        }
        Ok(())
    }

    fn run_on_kubernetes(
        &mut self,
        tests: &Selection,
        images: &ProjectImages,
        variables: &[(&str, &Path)],
    ) -> Result<()> {
        let was_running = Cluster::attach().is_ok();
        let installed = self.install_on_kubernetes(images);
        self.times.end_stage(KUBERNETES_UP_AND_DOWN, Moment::now());
        let ran = installed.and_then(|()| self.run_tests(tests, variables));
        self.keep_cluster_logs("cluster");
        if !was_running {
            self.tally.require("Stopping Kubernetes", Cluster::down());
        }
        self.times.end_stage(KUBERNETES_UP_AND_DOWN, Moment::now());
        ran
    }

    fn build_programs(&self, folder: &Path) -> Result<()> {
        // Another Asterisk's Debian may have an older C library than the unoptimised programs need.
        let is_named = |variable| std::env::var_os(variable).is_some();
        if self.arguments.all || is_named(programs::VARIABLE) || is_named(asterisk_chroot::VARIABLE)
        {
            programs::build_into(folder)?;
        } else {
            programs::build_unoptimised_into(folder)?;
        }
        // Not by its path: Cargo may have replaced the file since this process began.
        fs::copy("/proc/self/exe", folder.join(programs::XTASK)).context("copy xtask")?;
        let mixed = self.end_to_end_tests("mixed versions", "test(release_0_6)");
        if self.nextest.count(&mixed)? > 0 {
            build_release(Release::V0_6)?;
        }
        let metallb = self.end_to_end_tests("MetalLB", "test(/::metallb::/)");
        if self.nextest.count(&metallb)? > 0 {
            pbx_tests::networks::metallb::build()?;
        }
        let policy = self.end_to_end_tests("NetworkPolicy", "test(/::network_policy::/)");
        if self.nextest.count(&policy)? > 0 {
            pbx_tests::networks::kube_router::build()?;
        }
        let data = self.end_to_end_tests("data", "test(/^data::/)");
        if self.arguments.all && self.nextest.count(&data)? > 0 {
            programs::build_dynamic_into(folder)?;
        }
        Ok(())
    }

    /// The only retry of the suite: Kubernetes' own start says nothing about pbx-ha.
    fn install_on_kubernetes(&self, images: &ProjectImages) -> Result<()> {
        let cluster = Cluster::up(test_cluster::NODES).or_else(|error| {
            eprintln!("RETRY: the local Kubernetes did not start: {error:#}");
            self.keep_cluster_logs("cluster-first-start");
            Cluster::up(test_cluster::NODES)
        })?;
        test_cluster::ready_with(cluster, images).map(drop)
    }

    fn keep_cluster_logs(&self, name: &str) {
        let copied = Layout::from_environment().and_then(|layout| {
            let folder = self.logs.join(name);
            fs::create_dir_all(&folder)?;
            let mut copy = Command::new("cp");
            output_of(copy.arg("-r").arg(layout.log().join(".")).arg(&folder))?;
            // A cluster that did not start has no pods.
            Cluster::attach().map_or(Ok(()), |cluster| cluster.save_pod_logs(&folder))
        });
        if let Err(error) = copied {
            eprintln!("cannot keep the cluster's logs: {error:#}");
        }
    }

    fn host_tests(&mut self) -> Result<Selection> {
        let mut tests = vec!["binary(=hosts)".to_owned()];
        for (module, variable) in INSTALLED {
            if self.arguments.all && std::env::var_os(variable).is_none() {
                let own = format!("test(/::extended::{module}::/)");
                let selection = self.end_to_end_tests(module, &own);
                self.skip(&selection, &format!("{variable} names no program"))?;
                tests.push(own);
            }
        }
        Ok(self.end_to_end_tests("hosts", &tests.join(" - ")))
    }

    fn unit_tests(&self, name: &'static str, tests: &str, is_ignored: bool) -> Selection {
        Selection {
            name,
            filter: self.arguments.narrow(tests),
            is_ignored,
            threads: std::thread::available_parallelism().map_or(1, usize::from),
            prints_passes: false,
        }
    }

    fn end_to_end_tests(&self, name: &'static str, tests: &str) -> Selection {
        let plain = self.unit_tests(name, &format!("{END_TO_END} & ({tests})"), false);
        Selection {
            threads: HOST_TESTS_PER_PROCESSOR * plain.threads,
            prints_passes: true,
            ..plain
        }
    }

    /// The selections that have any test.
    fn non_empty(&self, selections: Vec<Selection>) -> Result<Vec<Selection>> {
        let mut non_empty = Vec::new();
        for selection in selections {
            if self.nextest.count(&selection)? > 0 {
                non_empty.push(selection);
            }
        }
        Ok(non_empty)
    }

    fn skip(&mut self, selection: &Selection, reason: &str) -> Result<()> {
        let count = self.nextest.count(selection)?;
        if count > 0 {
            eprintln!("skipped, {count} of {}: {reason}", selection.name);
        }
        self.tally.skipped += count;
        Ok(())
    }
}

/// Runs cargo as a step that passes or fails as a whole.
fn run_cargo(title: &str, usually: &str, arguments: &[&str], logs: &Path, tally: &mut Tally) {
    let step = Step::begin(title, usually);
    let log = logs.join(format!("{}.log", title.to_lowercase()));
    let result = step.run(cargo().args(arguments), &log);
    let result = result.map(|()| step.done());
    tally.passed += usize::from(tally.require(title, result).is_some());
}

/// A new folder for the logs of this run.
fn log_folder() -> Result<PathBuf> {
    let now = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
    let folder = repository().join(format!("target/test-logs/{now}"));
    fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
    folder.canonicalize().context("find the folder of the logs")
}
