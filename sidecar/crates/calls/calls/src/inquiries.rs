//! What the tracker needs to know of Asterisk's endpoints and channels during a takeover.

use data_encoding::HEXLOWER;
use md5::{Digest as _, Md5};
use pbx_asterisk::ami_client::{Ami, AmiError, Message};
use pbx_call_state::admission::Challenge;
use pbx_call_state::dialog_tracker::printable;
use pbx_call_state::message::to_bytes;
use pbx_syntax::arguments::escape;

use crate::conferences::list;
use crate::dialplan::accepted;

/// The client URIs of the registrations by whose `line` Asterisk identifies the endpoint.
pub async fn client_uris(ami: &Ami, endpoint: &str) -> Result<Vec<Box<str>>, AmiError> {
    let rows = list(ami, "PJSIPShowRegistrationsOutbound", &[]).await?;
    let own = rows
        .iter()
        .filter(|row| row.get("Endpoint") == Some(endpoint));
    Ok(own
        .filter_map(|row| row.get("ClientUri"))
        .map(Into::into)
        .collect())
}

/// `None` unless the endpoint still authenticates that user, by a password or `md5_cred`.
pub async fn digest(ami: &Ami, challenge: &Challenge) -> Result<Option<String>, AmiError> {
    let rows = endpoint(ami, &challenge.endpoint).await?;
    Ok(response(&rows, challenge))
}

/// Whether a program has registered this ARI application since Asterisk's start, for which Asterisk makes a context. A name that cannot be asked for counts as registered.
pub async fn is_registered(ami: &Ami, application: &str) -> Result<bool, AmiError> {
    if !pbx_crds::calls::is_application_name(application) {
        return Ok(true);
    }
    may_exist(ami, &format!("stasis-{application}")).await
}

/// Whether the context has the extension `h`.
pub async fn may_have_h(ami: &Ami, context: &str) -> Result<bool, AmiError> {
    may_exist(ami, &format!("{},h,1", escape(context))).await
}

async fn may_exist(ami: &Ami, place: &str) -> Result<bool, AmiError> {
    let question = format!("DIALPLAN_EXISTS({place})");
    let answer = accepted(ami.action("Getvar", &[("Variable", &question)]).await)?;
    Ok(answer.is_none_or(|it| it.message.get("Value") != Some("0")))
}

/// The model that has registered at the endpoint, if all its contacts agree.
pub async fn user_agent(ami: &Ami, name: &str) -> Result<Option<Box<str>>, AmiError> {
    let rows = endpoint(ami, name).await?;
    let contacts = rows
        .iter()
        .filter(|row| row.event() == Some("ContactStatusDetail"));
    let mut models = contacts.filter_map(|row| row.get("UserAgent"));
    let first = models
        .next()
        .filter(|first| !first.is_empty() && models.all(|it| it == *first));
    Ok(first.map(printable))
}

/// The value of a variable or function; `None` if it is empty, or the channel has ended.
pub async fn variable(ami: &Ami, channel: &str, name: &str) -> Result<Option<Box<str>>, AmiError> {
    let headers = [("Channel", channel), ("Variable", name)];
    let answer = accepted(ami.action("Getvar", &headers).await)?;
    let value = answer.as_ref().and_then(|it| it.message.get("Value"));
    Ok(value.filter(|it| !it.is_empty()).map(Into::into))
}

async fn endpoint(ami: &Ami, name: &str) -> Result<Vec<Message>, AmiError> {
    list(ami, "PJSIPShowEndpoint", &[("Endpoint", name)]).await
}

/// `rows` also has the endpoint's `outbound_auth`, which must not let anybody in.
fn response(rows: &[Message], challenge: &Challenge) -> Option<String> {
    let [username, realm, nonce, uri] = [
        &challenge.username,
        &challenge.realm,
        &challenge.nonce,
        &challenge.uri,
    ]
    .map(|it| to_bytes(it));
    let inbound = rows.first()?.get("Auth")?;
    let auth = rows
        .iter()
        .filter(|row| row.event() == Some("AuthDetail"))
        .find(|row| {
            row.get("Username")
                .is_some_and(|it| it.as_bytes() == username)
                && inbound
                    .split(',')
                    .any(|it| Some(it.trim()) == row.get("ObjectName"))
        })?;
    let hash = |parts: &[&[u8]]| HEXLOWER.encode(&Md5::digest(parts.join(&b':')));
    let setting = |name| auth.get(name).filter(|it| !it.is_empty());
    let secret = match setting("Md5Cred") {
        Some(secret) => secret.to_owned(),
        None => hash(&[&username, &realm, setting("Password")?.as_bytes()]),
    };
    let request = hash(&[b"INVITE", &uri]);
    Some(hash(&[secret.as_bytes(), &nonce, request.as_bytes()]))
}
