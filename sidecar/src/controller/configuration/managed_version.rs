//! Has each new version of `asterisk.managedDir` built at once, has a build that a disk has failed repeated, and tells what Asterisk has made of it.

use pbx_crds::Reason;
use pbx_crds::managed_dir::{ManagedDirReport, VersionName, VersionState};
use pbx_crds::report::Problem;
use pbx_support::watch::Latest as _;
use tokio::sync::watch;

use super::state::ConfigState;
use crate::controller::asterisk::lifecycle::AsteriskLifecycle;
use crate::controller::context::Context;

/// Of the errors of one reload.
const MAX_MESSAGES: usize = 20;

#[derive(Default)]
pub(crate) struct ManagedVersion {
    to_build: watch::Sender<Option<VersionName>>,
    built: Option<VersionName>,
    /// As of the last request to build again.
    io_failures: u64,
    /// This standby is new or was away, and lacks data, or its Asterisk does not run the version that it has got.
    is_awaited: bool,
}

impl ManagedVersion {
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<VersionName>> {
        self.to_build.subscribe()
    }

    pub(super) fn on_built(&mut self, version: Option<VersionName>) {
        self.built = version;
    }

    pub(crate) fn is_awaited(&self) -> bool {
        self.is_awaited
    }

    pub(crate) fn on_report(&mut self, is_catching_up: bool, is_pending: bool) {
        self.is_awaited = is_catching_up || self.is_awaited && is_pending;
    }

    /// The first configuration is built when the guard connects, since a running Asterisk's own may have to go on.
    pub(crate) fn tick(&mut self, context: &Context, configs: &ConfigState) {
        let newest = context.replication().managed_version.clone();
        let has_begun = configs.current().is_some() || configs.problem().is_some();
        if has_begun && self.to_build.latest() != newest {
            self.to_build.send_replace(newest);
        }
        if std::mem::replace(&mut self.io_failures, configs.io_failures()) != configs.io_failures()
        {
            self.to_build.send_modify(|_| {});
        }
    }

    pub(crate) fn report(
        &self,
        context: &Context,
        asterisk: &AsteriskLifecycle,
    ) -> Option<ManagedDirReport> {
        let file = &context.config.file;
        file.asterisk
            .managed_dir
            .as_ref()
            .filter(|_| !file.vote_only)?;
        let (version, configs) = (
            context.replication().managed_version.clone(),
            &asterisk.config,
        );
        let (state, mut messages) = if version != self.built {
            (VersionState::Pending, Vec::new())
        } else if let Some(why) = configs.refusal() {
            (VersionState::Refused, vec![why.to_owned()])
        } else if configs.settled().is_none() {
            (VersionState::Pending, Vec::new())
        } else if configs.has_nothing_to_apply() {
            let earlier = configs
                .current()
                .map(|it| it.snapshot.earlier_contents.clone());
            let errors = asterisk.load_checks.errors_of_reload(configs);
            (
                VersionState::InEffect,
                [earlier.unwrap_or_default(), errors].concat(),
            )
        } else if let Some(what) = configs.restart_reason() {
            (VersionState::NeedsRestart, vec![what.to_owned()])
        } else {
            (VersionState::Pending, Vec::new())
        };
        messages.truncate(MAX_MESSAGES);
        Some(ManagedDirReport {
            version,
            state,
            messages,
        })
    }

    /// The active's problem of edits that are not in effect.
    pub(crate) fn problem(
        context: &Context,
        report: Option<&ManagedDirReport>,
        configs: &ConfigState,
    ) -> Option<Problem> {
        let of_version = || {
            let report = report.filter(|_| context.is_active() && configs.has_candidate())?;
            let why = match report.state {
                VersionState::Pending if context.replication().is_managed_version_refused => {
                    return None;
                }
                VersionState::Pending => {
                    "a standby tries it first; pbxctl apply --no-trial does without".to_owned()
                }
                VersionState::NeedsRestart => format!(
                    "Asterisk needs a restart for {}, so the role moves to a standby",
                    report.messages.first()?
                ),
                VersionState::InEffect | VersionState::Refused => return None,
            };
            Some(Problem {
                reason: Reason::ConfigPending,
                message: format!(
                    "version {} of Asterisk's files is not in effect yet: {why}",
                    report.version.as_ref()?.number
                ),
            })
        };
        let of_edits = context.replication().managed_problem.clone();
        of_edits.or_else(of_version)
    }
}
