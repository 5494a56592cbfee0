//! `cargo xtask demo`: follows docs/kubernetes/tutorial.md on a real Kubernetes, then powers off the active's node under the same call. Leaves
//! everything running for the user.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{Context, Result};
use clap::Args;
use pbx_tests::clock::Moment;
use pbx_tests::cluster::{Cluster, own_start};
use pbx_tests::images::demo_images;
use pbx_tests::measure::{Figure, Goal};
use pbx_tests::prerequisites::check_machine;
use pbx_tests::scenario::nodes::{keep_operator_off, power_off_of_active, power_on};
use pbx_tests::scenario::role_change::{MovedAgain, RoleChange, Steps, observe};
use pbx_tests::test_cluster::{NAMESPACE, NODES, TestCluster, install, load, remove};
use pbx_tests::tools::{cache_dir, kubectl};
use pbx_tests::tutorial::{Tutorial, commands};
use pbx_tests::{kube_build, packages};

use pbx_tests::results::write_json;

/// Troubleshooting hints printed when the demo fails.
const TROUBLESHOOTING_HINTS: &str = "\
what to look at:
  ./demo cluster status                           what runs
  the logs named there                            of every part of Kubernetes
  kubectl -n pbx get pbx,pods; kubectl -n pbx describe pbx office
  kubectl -n pbx logs office-0 -c sidecar         and -c asterisk
  kubectl -n pbx-ha-system logs deployment/pbx-ha-operator
begin anew: ./demo cluster down; ./demo";
const FRESH_GOAL_S: f64 = 360.0;
const CACHED_GOAL_S: f64 = 60.0;

/// Command-line options of the demo.
#[derive(Args)]
pub(crate) struct Arguments {
    /// Write the times to this file as JSON
    #[arg(long)]
    json: Option<PathBuf>,
}

/// Runs the demo.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    check_machine(match pbx_testkit::release_folder() {
        Some(_) => "release-demo",
        None => "demo",
    })?;
    show(arguments).context(TROUBLESHOOTING_HINTS)
}

fn show(arguments: &Arguments) -> Result<()> {
    // Include cargo's compile time, which the user also waits for.
    let begun_at = own_start()?;
    let is_fresh = !has_caches()?;
    println!("A telephone system on a real Kubernetes of three nodes, without Docker.");
    if is_fresh {
        println!("What is installed is kept in {}.", cache_dir()?.display());
    }
    let (images, programs) = thread::scope(|scope| {
        // Downloads wait for the network, while the compiler uses the processors.
        let tools = scope.spawn(|| kubectl().and_then(|_| kube_build::kubernetes()));
        let packages = scope.spawn(|| packages::ensure(&[packages::CLUSTER]));
        let images = demo_images();
        tools.join().expect("it does not panic")?;
        packages.join().expect("it does not panic")?;
        images
    })?;
    let cluster = Cluster::up(NODES)?;
    cluster.repair()?;
    load(&cluster, &images)?;
    install(&cluster, &images)?;
    remove(&cluster)?;
    let off = show_failovers(&TestCluster::watch(cluster)?, &programs)?;
    let seconds = Moment::now().ms_since(begun_at) / 1000.0;
    println!("All of it took {seconds:.0} s.");
    if pbx_testkit::release_folder().is_none() {
        println!("These programs were compiled without optimisation; a release's are quicker.");
    }
    print_next_steps(&programs)?;
    write_json(
        arguments.json.as_deref(),
        &figures(is_fresh, seconds, off.as_ref()),
    )
}

/// Returns the times of the second failover, unless a pause of the machine has spoilt them.
fn show_failovers(office: &TestCluster, programs: &Path) -> Result<Option<RoleChange>> {
    let tutorial = Tutorial::new(&office.cluster, NAMESPACE, programs)?;
    let print = |line: &str| -> Result<()> {
        println!("$ {line}");
        println!("{}", tutorial.run(line)?);
        Ok(())
    };
    println!("\n## A call survives kill -9 of the active Asterisk (docs/kubernetes/tutorial.md)\n");
    let mut commands = commands();
    commands.pop();
    commands.iter().try_for_each(|line| print(line))?;
    office.wait_healthy()?;
    tutorial.wait_first_call_heard()?;

    println!("## The same call survives the loss of the active's machine\n");
    let node = office.active_pod()?.node;
    if office.pod("caller")?.node == node {
        println!("The caller runs on {node} too, so this time its call ends with the machine.\n");
    }
    keep_operator_off(office, node)?;
    let repair = |office: &TestCluster| {
        println!("{node} is off.\n");
        if office.pod("caller").is_ok() {
            tutorial.wait_first_call_heard()?;
            print("kubectl logs caller --tail=4 --follow")?;
        }
        print("kubectl pbx why")?;
        println!("{node} is powered on again.\n");
        power_on(office, node)
    };
    let steps = Steps {
        cause: &power_off_of_active,
        repair: &repair,
    };
    let found = match observe(office, &steps) {
        Ok(found) => {
            print_move(&found);
            Some(found)
        }
        Err(error) if error.is::<MovedAgain>() => {
            println!(
                "A node got no processor time for too long, so the role moved again, and the failover's times cannot be told.\n"
            );
            print("kubectl pbx history")?;
            None
        }
        Err(error) => return Err(error),
    };
    for suspension in office.wait_healthy()?.status.suspensions.iter().rev() {
        println!("This machine made it pause: {}.\n", suspension.describe());
    }
    Ok(found)
}

fn print_move(found: &RoleChange) {
    println!(
        "{} took over from {}, milliseconds from the power cut:",
        found.to, found.from
    );
    for (ms, what) in [
        (
            found.promoted_ms,
            "promoted: authority held, the kernel's deadline armed",
        ),
        (found.endpoints_ms, "EndpointSlice written"),
        (found.answer_ms, "first answer to a client with a new port"),
        (
            found.answer_kept_ms,
            "first answer to a client that keeps its port",
        ),
        (found.status_ms, "new status at a watching client"),
    ] {
        println!("  {ms:8.1}  {what}");
    }
    println!(
        "A SIP client that asked every 2 ms waited {:.1} ms at most, {} requests were lost, {} answers came from two nodes at once.\n",
        found.gap_ms, found.lost, found.dual
    );
}

fn print_next_steps(programs: &Path) -> Result<()> {
    let kubectl = kubectl()?;
    let folder = kubectl.parent().context("kubectl stands in no folder")?;
    let kubeconfig = Cluster::attach()?.kubeconfig();
    println!("\nIt goes on running. To play with it:");
    println!("  export KUBECONFIG={}", kubeconfig.display());
    println!(
        "  export PATH={}:{}:$PATH",
        folder.display(),
        programs.display()
    );
    println!("  pbxctl -n {NAMESPACE} status --watch    # the same program as kubectl pbx");
    println!("  kubectl -n {NAMESPACE} logs caller --follow");
    println!(
        "  ./demo cluster crash node-1    # power a node off; start, cut, heal, stop-api, ..."
    );
    println!("To remove it:");
    println!("  ./demo cluster down");
    Ok(())
}

/// Whether Kubernetes has been installed by an earlier run.
fn has_caches() -> Result<bool> {
    let entries = fs::read_dir(cache_dir()?).context("list the cache")?;
    let names: Vec<String> = entries
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .collect();
    Ok(names.iter().any(|name| name.starts_with("kube-")))
}

fn figures(is_fresh: bool, seconds: f64, off: Option<&RoleChange>) -> Vec<Figure> {
    let (name, what, goal) = if is_fresh {
        (
            "demo.fresh_s",
            "`cargo xtask demo` on a fresh machine, compiling included",
            FRESH_GOAL_S,
        )
    } else {
        (
            "demo.cached_s",
            "`cargo xtask demo` with caches",
            CACHED_GOAL_S,
        )
    };
    let one = |name: &str, what: &str, unit: &str, max: f64, value: f64| {
        Figure::new(name, what, unit, Goal::Max(max), &[value], &[])
    };
    let promoted = off.map(|off| {
        one(
            "demo.node_off_promoted_ms",
            "from the cut of the active's node, once",
            "ms",
            850.0,
            off.promoted_ms,
        )
    });
    let all = [Some(one(name, what, "s", goal, seconds)), promoted];
    all.into_iter().flatten().collect()
}
