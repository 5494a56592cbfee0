//! Which troubles happen when: drawn from a seed, written as text, and shrunk. No IO.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;

use super::causes::{lengthening, suspend_limit};
use super::reporting_checks::OUTAGE_ALERTED;
use crate::clock::Ms;
use crate::site::{Network, Settings};
use crate::troubles::{Trait, Trouble};

/// The nodes by their roles when a round begins. The last may be a voter.
const ROLES: [&str; 5] = ["active", "standby", "third", "fourth", "fifth"];
/// Below deadtime, around a failover, beyond the sensors, and now and then beyond all that the status may take.
const DURATIONS: [Ms; 10] = [300, 500, 1000, 1500, 3000, 5000, 7000, 7000, 14_000, 36_000];
const SHORTEST_REBOOT: Ms = 3000;
/// By so much a trouble outlasts the limit of a suspension.
const BEYOND_LIMIT: Ms = 5000;
/// A second trouble begins within one of these after the first.
const DELAYS: [Ms; 3] = [300, 1500, 5000];
/// The troubles of a database or a GUI come so many times more, which makes them about a third of all.
const DATABASE_REPEATS: usize = 4;

/// The installation under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// Servers with systemd.
    Servers {
        /// Three or five.
        count: u8,
        /// The last only votes.
        has_voter: bool,
        /// Asterisk's configuration is in PostgreSQL.
        has_database: bool,
        /// They have a stand-in for FreePBX, with its MariaDB.
        has_gui: bool,
    },
    /// Two to five pods, each on a machine of its own.
    Kubernetes(Network, u8),
}

impl Default for Layout {
    fn default() -> Self {
        Self::Servers {
            count: 3,
            has_voter: false,
            has_database: false,
            has_gui: false,
        }
    }
}

impl Layout {
    pub(super) fn is_kubernetes(self) -> bool {
        matches!(self, Self::Kubernetes(..))
    }

    pub(super) fn has_service(self) -> bool {
        matches!(self, Self::Kubernetes(Network::Pod { .. }, _))
    }

    /// Whether a node's data outlives its programs.
    pub(super) fn has_disks(self) -> bool {
        !matches!(
            self,
            Self::Kubernetes(Network::Pod { has_volumes: false }, _)
        )
    }

    pub(super) fn nodes(self) -> usize {
        let (Self::Servers { count, .. } | Self::Kubernetes(_, count)) = self;
        count.into()
    }

    pub(super) fn asterisks(self) -> usize {
        self.nodes()
            - usize::from(matches!(
                self,
                Self::Servers {
                    has_voter: true,
                    ..
                }
            ))
    }

    pub(super) fn has_database(self) -> bool {
        matches!(
            self,
            Self::Servers {
                has_database: true,
                ..
            }
        )
    }

    fn has_gui(self) -> bool {
        matches!(self, Self::Servers { has_gui: true, .. })
    }

    fn can_have(self, trouble: &Trouble) -> bool {
        if trouble.is(Trait::WithGui) {
            return self.has_gui();
        }
        if trouble.is(Trait::StopsDatabase) || trouble.is(Trait::WithDatabase) {
            return self.has_database();
        }
        if trouble.is(Trait::WithService) {
            return self.has_service();
        }
        if !self.has_disks() && trouble.is(Trait::LosesDisk) {
            return false;
        }
        !trouble.is(if self.is_kubernetes() {
            Trait::OnServers
        } else {
            Trait::OnKubernetes
        })
    }
}

/// A trouble of a round: `NAME@ROLE:BEGINS-ENDS`, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    pub(super) trouble: &'static Trouble,
    /// An index into [`ROLES`].
    pub(super) role: usize,
    pub(super) begins: Ms,
    pub(super) lasts: Ms,
}

/// Rounds, separated by `,`, of troubles, joined by `+`. Each round begins with a whole cluster.
#[derive(Clone, Debug)]
pub struct Schedule(pub(super) Vec<Vec<Step>>);

impl Schedule {
    /// Draws `count` troubles, one or two to a round.
    pub fn draw(seed: u64, count: usize, layout: Layout, settings: Settings) -> Self {
        Self::draw_from(seed, count, layout, settings, |_| true)
    }

    /// More than fit into `duration`, of those that end no sidecar: a restart would hide a leak.
    pub fn draw_for_soak(
        seed: u64,
        duration: Duration,
        layout: Layout,
        settings: Settings,
    ) -> Self {
        let ends_sidecar = |trouble: &Trouble| {
            let is_network = ["partition", "block", "link"]
                .iter()
                .any(|start| trouble.name.starts_with(start));
            trouble.name.ends_with("sidecar")
                || trouble.name.ends_with("guard")
                || (trouble.is(Trait::StopsVote) && !is_network)
        };
        Self::draw_from(
            seed,
            duration.as_secs() as usize,
            layout,
            settings,
            |trouble| !ends_sidecar(trouble),
        )
    }

    /// No trouble comes again before all have come.
    fn draw_from(
        seed: u64,
        count: usize,
        layout: Layout,
        settings: Settings,
        is_wanted: impl Fn(&Trouble) -> bool,
    ) -> Self {
        let (mut random, mut left, mut rounds) =
            (Rng::with_seed(seed), Vec::new(), Vec::<Vec<Step>>::new());
        for _ in 0..count {
            if left.is_empty() {
                let of_database = Trouble::all()
                    .filter(|it| it.is(Trait::StopsDatabase) || it.is(Trait::WithGui));
                let repeated = of_database.flat_map(|it| std::iter::repeat_n(it, DATABASE_REPEATS));
                let all = Trouble::all().chain(repeated);
                let all = all.filter(|it| settings.makes_backups || !it.is(Trait::StopsBackups));
                left.extend(all.filter(|trouble| layout.can_have(trouble) && is_wanted(trouble)));
            }
            let trouble = left.swap_remove(random.usize(..left.len()));
            let is_on_active = trouble.is(Trait::OnActive) || random.u8(..5) < 3;
            let nodes = if trouble.is(Trait::StopsVote) {
                layout.nodes()
            } else {
                layout.asterisks()
            };
            let step = Step {
                trouble,
                role: if is_on_active {
                    0
                } else {
                    random.usize(1..nodes)
                },
                begins: 0,
                lasts: match random.choice(DURATIONS) {
                    _ if trouble.is(Trait::OutlastsLimit) => suspend_limit(settings) + BEYOND_LIMIT,
                    _ if trouble.is(Trait::OutlastsAlert) => OUTAGE_ALERTED + 3 * BEYOND_LIMIT,
                    drawn if trouble.is(Trait::OutlastsReboot) => {
                        drawn.unwrap_or(0).max(SHORTEST_REBOOT)
                    }
                    drawn => drawn.filter(|_| !trouble.is(Trait::Instant)).unwrap_or(0),
                },
            };
            let latest = random.choice(DELAYS).unwrap_or(0);
            let is_alone = |other: &Step| {
                [trouble, other.trouble]
                    .iter()
                    .any(|it| it.is(Trait::Forces))
            };
            match rounds
                .last_mut()
                .filter(|round| round.len() == 1 && !is_alone(&round[0]) && random.u8(..4) > 0)
            {
                Some(round) => round.push(Step {
                    begins: random.u64(..=latest),
                    ..step
                }),
                None => rounds.push(vec![step]),
            }
        }
        Self(rounds)
    }

    /// Fails for a trouble or a node that this layout cannot have.
    pub fn ensure_fits(&self, layout: Layout) -> Result<()> {
        for step in self.0.iter().flatten() {
            ensure!(
                layout.can_have(step.trouble) && step.role < layout.nodes(),
                "{step} needs another value of --on, --nodes, --ephemeral or --database"
            );
        }
        Ok(())
    }

    /// The command that runs it.
    pub fn command(&self, layout: Layout, settings: Settings) -> String {
        let on = match layout {
            Layout::Servers {
                has_voter: false, ..
            } => "servers",
            Layout::Servers {
                has_voter: true, ..
            } => "servers --voter",
            Layout::Kubernetes(Network::Pod { has_volumes: false }, _) => "kubernetes --ephemeral",
            Layout::Kubernetes(Network::Pod { has_volumes: true }, _) => "kubernetes",
            Layout::Kubernetes(Network::Host, _) => "kubernetes-host",
        };
        let database = if layout.has_database() {
            " --database"
        } else {
            ""
        };
        let gui = if layout.has_gui() { " --gui" } else { "" };
        let recovery = if settings.recovers_calls {
            ""
        } else {
            " --no-call-recovery"
        };
        let limit = settings
            .suspend_limit
            .map_or_default(|limit| format!(" --suspend-limit {limit}"));
        let longest = (lengthening(settings) > 0).then_some(settings.max_deadtime);
        let longest = longest.map_or_default(|it| format!(" --max-deadtime {it}"));
        let backups = if settings.makes_backups {
            " --backups"
        } else {
            ""
        };
        let nodes = layout.nodes();
        format!(
            "cargo xtask chaos --on {on} --nodes {nodes}{database}{gui}{backups}{recovery}{limit}{longest} --schedule {self}"
        )
    }
}

/// A part of `schedule`, up to the round `last`, that `fails` and does not without any one of its troubles. `None` if even all of it passes.
pub fn shrink(
    schedule: &Schedule,
    last: usize,
    mut fails: impl FnMut(&Schedule) -> Result<bool>,
) -> Result<Option<Schedule>> {
    // Most violations need only their own round, so the search goes backwards from there.
    let mut length = 1;
    let mut fewest = loop {
        let part = Schedule(schedule.0[(last + 1).saturating_sub(length)..=last].to_vec());
        if fails(&part)? {
            break part;
        } else if length > last {
            return Ok(None);
        }
        length *= 2;
    };
    for round in (0..fewest.0.len()).rev() {
        for step in (0..fewest.0[round].len()).rev() {
            let mut fewer = fewest.clone();
            fewer.0[round].remove(step);
            fewer.0.retain(|round| !round.is_empty());
            if !fewer.0.is_empty() && fails(&fewer)? {
                fewest = fewer;
            }
        }
    }
    Ok(Some(fewest))
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.trouble.name, ROLES[self.role])?;
        match (self.begins, self.lasts) {
            (0, 0) => Ok(()),
            (begins, 0) => write!(f, ":{begins}"),
            (begins, lasts) => write!(f, ":{begins}-{}", begins + lasts),
        }
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rounds = self.0.iter().map(|round| {
            round
                .iter()
                .map(Step::to_string)
                .collect::<Vec<_>>()
                .join("+")
        });
        f.write_str(&rounds.collect::<Vec<_>>().join(","))
    }
}

impl FromStr for Step {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (what, times) = text.trim().split_once(':').unwrap_or((text.trim(), "0"));
        let (name, role) = what.split_once('@').unwrap_or((what, ROLES[0]));
        let (begins, ends) = times.split_once('-').unwrap_or((times, times));
        let times = begins
            .parse::<Ms>()
            .ok()
            .zip(ends.parse().ok())
            .filter(|(begins, ends)| begins <= ends);
        let (begins, ends) = times.with_context(|| {
            format!("{text}: write its beginning and end in milliseconds, such as :0-3000")
        })?;
        Ok(Self {
            trouble: Trouble::named(name)?,
            role: ROLES
                .iter()
                .position(|known| *known == role)
                .with_context(|| format!("{text}: write one of {ROLES:?} after the @"))?,
            begins,
            lasts: ends - begins,
        })
    }
}

impl FromStr for Schedule {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let rounds = text
            .split(',')
            .map(|round| round.split('+').map(str::parse).collect());
        rounds.collect::<Result<_>>().map(Self)
    }
}
