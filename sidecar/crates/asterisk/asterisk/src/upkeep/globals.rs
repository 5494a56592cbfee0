//! Evaluates the dialplan's expressions in a running Asterisk, and reads and sets its global variables.

use std::collections::BTreeMap;

use futures::future::try_join_all;
use pbx_asterisk_config::{Expression, Source};

use crate::ami_client::{Ami, AmiError};

/// By name.
pub type Globals = BTreeMap<String, String>;

/// The sidecar's own, which is there only while texts are evaluated.
const CONTEXT: &str = "pbx-ha-values";

/// The value of a text up to [`Source::Outside`]; `None` if it does not fit into a line of AMI, or Asterisk lacks a module for this. Call [`tidy`] afterwards.
///
/// AMI may not read `DB()`, but Asterisk evaluates a hint that is added as it does at a load. Meanwhile it locks the dialplan, so what may take long goes
/// through `EVAL`. The `=` keeps blanks at the start, and tells an empty value from a missing function.
pub async fn evaluate(ami: &Ami, expression: &Expression) -> Result<Option<String>, AmiError> {
    let marked = format!("={}", expression.text);
    let value = match expression.source {
        _ if !marked.contains("${") => Some(marked),
        Source::Outside => get(ami, &format!("EVAL({marked})")).await?,
        _ => as_hint(ami, "s", &marked).await?,
    };
    Ok(value.and_then(|it| Some(it.strip_prefix('=')?.to_owned())))
}

/// The value of a text in the hint of this extension.
pub async fn as_hint(ami: &Ami, extension: &str, text: &str) -> Result<Option<String>, AmiError> {
    let place = [("Context", CONTEXT), ("Extension", extension)];
    if !set_hint(ami, place, text).await? {
        return Ok(None);
    }
    let listed = match ami.action("ShowDialPlan", &place).await {
        Err(AmiError::Refused { .. }) => return Ok(None),
        answer => answer?.entries,
    };
    let value = listed.iter().find_map(|it| it.get("Application"));
    Ok(value.map(str::to_owned))
}

/// Returns whether Asterisk has taken it. Those who watch a former hint there go on watching.
pub async fn set_hint(ami: &Ami, place: [(&str, &str); 2], text: &str) -> Result<bool, AmiError> {
    let hint = [
        ("Priority", "hint"),
        ("Application", text),
        ("Replace", "yes"),
    ];
    match ami
        .action("DialplanExtensionAdd", &[&place[..], &hint].concat())
        .await
    {
        Err(AmiError::Refused { .. } | AmiError::Protocol { .. }) => Ok(false),
        answer => answer.map(|_| true),
    }
}

/// Removes what [`evaluate`] may have left in the dialplan.
pub async fn tidy(ami: &Ami) -> Result<(), AmiError> {
    match ami
        .command(&format!("dialplan remove context {CONTEXT}"))
        .await
    {
        Err(AmiError::Refused { .. }) => Ok(()),
        answer => answer.map(drop),
    }
}

/// All that Asterisk has, except those for which `is_known` holds.
///
/// A value may be a caller's text with line breaks, which would look like further variables in the list. So each is asked for by its name.
pub async fn read(ami: &Ami, is_known: impl Fn(&str, &str) -> bool) -> Result<Globals, AmiError> {
    let lines = ami.command("dialplan show globals").await?;
    let listed = lines
        .iter()
        .filter_map(|it| it.trim_start().split_once('='));
    let wanted = listed.filter(|(name, value)| is_variable(name) && !is_known(name, value));
    let values = wanted.map(|(name, _)| async move {
        let value = get(ami, name).await?;
        Ok::<_, AmiError>(value.map(|it| (name.to_owned(), it)))
    });
    Ok(try_join_all(values).await?.into_iter().flatten().collect())
}

/// A value that does not fit into a line of AMI is left out.
pub async fn set(ami: &Ami, name: &str, value: &str) -> Result<(), AmiError> {
    if !is_variable(name) {
        return Ok(());
    }
    match ami
        .action("Setvar", &[("Variable", name), ("Value", value)])
        .await
    {
        Err(error @ (AmiError::Refused { .. } | AmiError::Protocol { .. })) => {
            tracing::warn!(name, %error, "a global variable keeps its former value");
            Ok(())
        }
        answer => answer.map(drop),
    }
}

async fn get(ami: &Ami, variable: &str) -> Result<Option<String>, AmiError> {
    match ami.action("Getvar", &[("Variable", variable)]).await {
        Err(AmiError::Refused { .. } | AmiError::Protocol { .. }) => Ok(None),
        answer => Ok(answer?.message.get("Value").map(str::to_owned)),
    }
}

/// Asterisk takes any other name for a call of a function, or for a part of a value.
fn is_variable(name: &str) -> bool {
    !name.is_empty() && !name.contains(['(', ')', ':'])
}
