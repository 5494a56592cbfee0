//! Many files with one length and time, as a GUI's modules have them.

use std::fs::File;
use std::time::{Duration, Instant, UNIX_EPOCH};

use super::pair::{MONITOR, Pair};
use super::shell;

const MODULES: usize = 8;

fn unpack(pair: &Pair, folder: &str, random: &mut fastrand::Rng) {
    for (name, length) in [("LICENSE", 20_000), ("a/LICENSE", 20_000), ("small", 100)] {
        let name = format!("{folder}/{name}");
        // No scan can tell two contents with one name, length and time apart.
        let second = random.u64(1..4);
        pair.write(0, &name, &second.to_string().repeat(length));
        let file = File::open(pair.path(0, &name)).unwrap();
        file.set_modified(UNIX_EPOCH + Duration::from_secs(second))
            .unwrap();
    }
}

async fn run(seed: u64, further_files: usize) {
    let (pair, mut random) = (Pair::serving(MONITOR).await, fastrand::Rng::with_seed(seed));
    for module in 0..MODULES {
        unpack(&pair, &module.to_string(), &mut random);
    }
    for number in 0..further_files {
        let name = format!("9/{}/{number}", number / 50);
        pair.write(0, &name, &"x".repeat(number % 300));
        let file = File::open(pair.path(0, &name)).unwrap();
        file.set_modified(UNIX_EPOCH).unwrap();
    }
    for _ in 0..20 {
        let [one, other] = [(); 2].map(|()| random.usize(..MODULES));
        let mode = ["u=rwX,go=rX", "ug=rwX,o=rX"][random.usize(..2)];
        let script = match random.u8(..7) {
            0 => format!("chmod -R {mode} [0-9]*"),
            1 => format!("mv {one} new; [ {one} = {other} ] || mv {other} {one}; mv new {other}"),
            2 => format!("cp -a {other} new; rm -r {one}; mv new {one}"),
            3 => {
                unpack(&pair, &one.to_string(), &mut random);
                String::new()
            }
            4 => {
                shell(&pair.roots[1], &format!("chmod -fR {mode} [0-9]* || true"));
                String::new()
            }
            _ => {
                unpack(&pair, "new", &mut random);
                tokio::time::sleep(Duration::from_millis(random.u64(..300))).await;
                format!("rm -r {one}; mv new {one}")
            }
        };
        shell(&pair.roots[0], &script);
        tokio::time::sleep(Duration::from_millis(random.u64(..400))).await;
    }
    let began = Instant::now();
    while pair.files(0) != pair.files(1) && began.elapsed() < Duration::from_mins(3) {
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
    assert!(pair.files(0) == pair.files(1), "seed {seed}");
    pair.wait(1, |node| node.replica.index.counts().pending == 0)
        .await;
}

#[tokio::test]
async fn all_arrive_through_unpacking_moving_and_changes_of_permissions() {
    futures::future::join_all((0..4).map(|seed| run(seed, 0))).await;
}

mod extended {
    /// More than the log of changes and the queue of a scan hold.
    #[tokio::test]
    async fn the_same_among_many_files() {
        super::run(4, 11_000).await;
    }
}
