//! Checks that an Asterisk started with changed files has their contexts and endpoints, still runs the modules that it ran before, and logs no
//! errors in them that it did not log before.
//!
//! Asterisk starts with almost any files: it skips an endpoint with a misspelt option, a module that cannot read its file declines to load, and only
//! the log says so.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use pbx_asterisk_config::join_names;
use pbx_asterisk_config::{ACCEPT_FILE, ExpectedObjects, LoadReport, Snapshot, summarize};

use super::ami_client::{Ami, AmiError};
use super::responses::{self, QueryError};
use super::sip_readiness::Inventory;

/// Asterisk writes its log on a thread of its own, which may lag behind the end of a start or reload.
pub(crate) const LOG_DELAY: Duration = Duration::from_millis(300);

/// What Asterisk, which has just started or reloaded, made of `snapshot`. `has_opened_log`: it has started, or has reloaded its logger.
pub async fn load_report(
    ami: &Ami,
    snapshot: Snapshot,
    user_dirs: Vec<PathBuf>,
    has_opened_log: bool,
) -> LoadReport {
    tokio::time::sleep(LOG_DELAY).await;
    let listed = ami.command("core show applications").await;
    let applications = listed.ok().map(|lines| responses::applications(&lines));
    let applications = applications.filter(|names| !names.is_empty());
    let read =
        move || LoadReport::read(&snapshot, &user_dirs, applications.as_ref(), has_opened_log);
    let report = tokio::task::spawn_blocking(read).await;
    report.expect("reading a log does not panic")
}

/// Why `snapshot` is refused, from its new errors and what Asterisk lacks of it; `None` if there is nothing, or its owner has accepted it.
pub fn refusal(
    snapshot: &Snapshot,
    new_errors: &[String],
    fault: Option<String>,
) -> Option<String> {
    let errors = (!new_errors.is_empty()).then(|| summarize(new_errors));
    let reasons: Vec<String> = errors.into_iter().chain(fault).collect();
    (!reasons.is_empty() && !snapshot.is_accepted).then(|| {
        format!(
            "{} (to apply it all the same, add a file {ACCEPT_FILE} with the text {} to your files)",
            reasons.join("; "),
            snapshot.hash
        )
    })
}

/// A message saying what is wrong with the files, if anything.
pub async fn fault(
    ami: &Ami,
    expected: &ExpectedObjects,
    before: Option<&Inventory>,
    now: Option<&Inventory>,
) -> Result<Option<String>, QueryError> {
    if let Some(now) = now {
        let before = before.filter(|_| expected.keeps_modules);
        let lost = before
            .map(|before| before.modules_missing_in(now))
            .filter(|lost| !lost.is_empty());
        let lost = lost.unwrap_or_else(|| now.declined_among(&expected.modules));
        if !lost.is_empty() {
            return Ok(Some(format!(
                "Asterisk does not run {} with it: its log names the file at fault; if that is meant, write noload = {} into modules.conf",
                join_names(&lost),
                lost[0]
            )));
        }
    }
    for context in &expected.contexts {
        if lacks_context(ami, context).await? {
            return Ok(Some(format!(
                "Asterisk lacks the context {context} of extensions.conf: see that modules.conf loads pbx_config.so"
            )));
        }
    }
    // Asterisk is asked, since the context may have moved to extensions.ael or extensions.lua.
    for (context, endpoint) in &expected.removed_contexts {
        if lacks_context(ami, context).await? {
            return Ok(Some(format!(
                "the context {context} is gone from extensions.conf, and the endpoint {endpoint} still names it: put it back, or change the endpoint"
            )));
        }
    }
    if expected.endpoints.is_empty() {
        return Ok(None);
    }
    let loaded = endpoints(ami).await?;
    let missing: Vec<String> = expected.endpoints.difference(&loaded).cloned().collect();
    Ok((!missing.is_empty()).then(|| {
        format!(
            "Asterisk refuses the endpoints {} of pjsip.conf",
            join_names(&missing)
        )
    }))
}

/// Without `func_dialplan` the value is empty, and nothing counts as lacking.
async fn lacks_context(ami: &Ami, context: &str) -> Result<bool, AmiError> {
    let query = format!(
        "DIALPLAN_EXISTS({})",
        pbx_syntax::arguments::escape(context)
    );
    let answer = ami.action("Getvar", &[("Variable", &query)]).await?;
    Ok(answer.message.get("Value") == Some("0"))
}

async fn endpoints(ami: &Ami) -> Result<BTreeSet<String>, QueryError> {
    match ami.action("PJSIPShowEndpoints", &[]).await {
        // Asterisk refuses the action if the list is empty or SIP is not loaded. The transport check catches the latter.
        Err(AmiError::Refused { .. }) => Ok(BTreeSet::new()),
        answer => Ok(responses::endpoints(&answer?.entries)?),
    }
}

#[cfg(test)]
mod tests {
    use super::super::ami_client::FakeManager;
    use super::*;

    async fn fault_of(expected: &ExpectedObjects, before: &[&str], now: &[&str]) -> Option<String> {
        let manager = FakeManager::start(|_| {
            "Response: Success\r\nEventList: start\r\n\r\nEvent: EndpointList\r\nObjectType: endpoint\r\nObjectName: 100\r\n\r\n\
             Event: EndpointListComplete\r\nEventList: Complete\r\nListItems: 1\r\n\r\n"
                .to_owned()
        });
        let ami = manager.connect(Duration::from_secs(2)).await;
        let (before, now) = (
            Inventory::with_modules(before),
            Inventory::with_modules(now),
        );
        fault(&ami, expected, Some(&before), Some(&now))
            .await
            .unwrap()
    }

    fn expected(endpoints: &[&str]) -> ExpectedObjects {
        ExpectedObjects {
            endpoints: endpoints.iter().map(|name| (*name).to_owned()).collect(),
            keeps_modules: true,
            ..ExpectedObjects::default()
        }
    }

    #[tokio::test]
    async fn an_endpoint_that_asterisk_left_out_is_named() {
        let fault = fault_of(&expected(&["100", "200"]), &[], &[])
            .await
            .unwrap();
        assert!(fault.contains("endpoints 200 of"), "{fault}");
        assert_eq!(fault_of(&expected(&["100"]), &[], &[]).await, None);
    }

    #[tokio::test]
    async fn a_module_that_does_not_run_any_more_is_named_unless_its_owner_wants_that() {
        let (before, now) = (["a.so", "pbx_config.so"], ["a.so"]);
        let fault = fault_of(&expected(&[]), &before, &now).await.unwrap();
        assert!(fault.contains("does not run pbx_config.so"), "{fault}");
        let intended = ExpectedObjects {
            keeps_modules: false,
            ..expected(&[])
        };
        assert_eq!(fault_of(&intended, &before, &now).await, None);
    }
}
