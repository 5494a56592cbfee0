//! Makes a replayed INVITE acceptable to the new PBX, as the endpoint for which the dead one had accepted it.
//!
//! Each Asterisk has its own secret in its nonces, and its own random `line` in the Contact of each outbound registration.

use std::collections::BTreeMap;

use crate::address::{entries, host_and_port, uri, user};
use crate::message::{Message, StartLine};

/// Added to the INVITE's Call-ID in the request that only asks for a challenge.
const CHALLENGE_SUFFIX: &str = "-challenge";
const LINE: &str = ";line=";
/// A full table starts again.
const MAX_LINES: usize = 4096;

/// What the digest for a replayed INVITE is made of, but for the password (RFC 2617, 3.2.2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Challenge {
    /// The INVITE's Call-ID.
    pub call_id: Box<str>,
    /// Only this endpoint's passwords count.
    pub endpoint: Box<str>,
    /// The user that the INVITE had named.
    pub username: Box<str>,
    /// The new PBX's realm.
    pub realm: Box<str>,
    /// Its nonce for the caller's address.
    pub nonce: Box<str>,
    /// The Request-URI.
    pub uri: Box<str>,
}

impl Challenge {
    /// `None` unless the response offers MD5.
    pub(crate) fn of(response: &Message, invite: &Message, endpoint: &str) -> Option<Self> {
        let is_md5 = |header: &&str| {
            digest_parameter(header, "algorithm").is_none_or(|it| it.eq_ignore_ascii_case("md5"))
        };
        let header = response.all("www-authenticate").find(is_md5)?;
        Some(Self {
            call_id: invite.get("call-id")?.into(),
            endpoint: endpoint.into(),
            username: digest_parameter(invite.get("authorization")?, "username")?.into(),
            realm: digest_parameter(header, "realm")?.into(),
            nonce: digest_parameter(header, "nonce")?.into(),
            uri: invite.uri().filter(|it| is_quotable(it))?.into(),
        })
    }

    pub(crate) fn authorize(&self, invite: &mut Message, response: &str) {
        let Self {
            username,
            realm,
            nonce,
            uri,
            ..
        } = self;
        invite.remove("authorization");
        invite.set(
            "authorization",
            format!(r#"Digest username="{username}", realm="{realm}", nonce="{nonce}", uri="{uri}", response="{response}", algorithm=MD5"#),
        );
    }
}

/// A request that the PBX challenges as it would the INVITE, and that does nothing if it is let in. The caller ignores the response, whose
/// transaction it does not know. `None` if the INVITE has no credentials.
pub(crate) fn request_for_challenge(invite: &Message) -> Option<Message> {
    invite.get("authorization")?;
    let mut request = invite.with_only(&["from", "to", "max-forwards"]);
    let via = entries(invite.all("via")).next()?;
    request.set_request("INFO", invite.uri()?);
    request.prepend("via", via.replace("branch=z9hG4bK", "branch=z9hG4bKc"));
    request.set(
        "call-id",
        format!("{}{CHALLENGE_SUFFIX}", invite.get("call-id")?),
    );
    request.set("cseq", "1 INFO");
    Some(request)
}

/// The Call-ID of the INVITE, if this is the response to such a request.
pub(crate) fn challenged_call(response: &Message) -> Option<&str> {
    let call_id = response.get("call-id")?.strip_suffix(CHALLENGE_SUFFIX);
    call_id.filter(|_| matches!(response.start, StartLine::Response(200..)))
}

fn digest_parameter<'a>(header: &'a str, name: &str) -> Option<&'a str> {
    let (_scheme, parameters) = header.split_once([' ', '\t'])?;
    let mut parameters = entries(std::iter::once(parameters)).filter_map(|it| it.split_once('='));
    let (_, value) = parameters.find(|(found, _)| found.trim().eq_ignore_ascii_case(name))?;
    Some(value.trim().trim_matches('"')).filter(|it| is_quotable(it))
}

fn is_quotable(text: &str) -> bool {
    !text.contains(['"', '\\'])
}

/// The `line` of each of this PBX's outbound registrations.
#[derive(Debug, Default)]
pub(crate) struct Lines(BTreeMap<String, Box<str>>);

impl Lines {
    /// Returns whether the PBX registers with a line by this request.
    pub(crate) fn on_request(&mut self, request: &Message) -> bool {
        let contact = request
            .get("contact")
            .filter(|_| request.is_request("REGISTER"));
        let line = contact.and_then(|it| split_line(uri(it)));
        let Some(((_, line, _), account)) =
            line.and_then(|line| Some((line, account(uri(request.get("to")?))?)))
        else {
            return false;
        };
        if self.0.len() >= MAX_LINES {
            self.0.clear();
        }
        self.0.insert(account, line.into());
        true
    }

    /// By the registration's `client_uri`.
    pub(crate) fn of(&self, client_uri: &str) -> Option<&str> {
        self.0.get(&account(uri(client_uri))?).map(|it| &**it)
    }
}

/// PJSIP leaves the port out of a To.
fn account(uri: &str) -> Option<String> {
    let host = host_and_port(uri)?.split(':').next()?.to_ascii_lowercase();
    Some(format!("{}@{host}", user(uri).unwrap_or_default()))
}

/// Whether the INVITE names a line.
pub(crate) fn has_line(invite: &Message) -> bool {
    let places = [invite.uri(), invite.get("to")];
    places.into_iter().flatten().any(|it| it.contains(LINE))
}

/// Asterisk looks in the To, and then in the Request-URI (`line_identify`).
pub(crate) fn set_line(invite: &mut Message, line: &str) {
    let renewed = |text: &str| match split_line(text) {
        Some((before, _, after)) => format!("{before}{LINE}{line}{after}"),
        None => text.to_owned(),
    };
    if let (Some(target), Some(to)) = (invite.uri().map(renewed), invite.get("to").map(renewed)) {
        invite.set_request("INVITE", &target);
        invite.set("to", to);
    }
}

fn split_line(text: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = text.split_once(LINE)?;
    let (line, after) = rest.split_at(rest.find([';', '>', '?']).unwrap_or(rest.len()));
    Some((before, line, after))
}
