//! Has each new version of `asterisk.managedDir` built at once, and tells what Asterisk has made of it.

use pbx_crds::Reason;
use pbx_crds::managed_dir::{ManagedDirReport, VersionName, VersionState};
use pbx_crds::report::Problem;
use pbx_support::watch::Publish as _;
use tokio::sync::watch;

use super::Change;
use crate::controller::asterisk::lifecycle::AsteriskLifecycle;
use crate::controller::context::Context;
use crate::controller::now;

/// Of the errors of one reload.
const MAX_MESSAGES: usize = 20;

#[derive(Default)]
pub(crate) struct ManagedVersion {
    to_build: watch::Sender<Option<VersionName>>,
    built: Option<VersionName>,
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

    pub(crate) fn tick(&self, context: &Context) {
        self.to_build
            .publish(context.replication().managed_version.clone());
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
            (VersionState::Refused, vec![why.message.clone()])
        } else if configs.settled().is_none() {
            (VersionState::Pending, Vec::new())
        } else if configs.has_nothing_to_apply(now()) {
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
        configs: &Change,
    ) -> Option<Problem> {
        let of_version = || {
            let report = report.filter(|_| context.is_active() && configs.has_edit())?;
            let why = match report.state {
                VersionState::Pending if context.replication().is_managed_version_refused => {
                    return None;
                }
                VersionState::Pending if configs.awaits_renewal() => {
                    "its certificate is loaded once a switchover would cut no call".to_owned()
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
