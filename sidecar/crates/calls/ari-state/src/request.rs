//! A request of ARI, read as Asterisk reads it (`ast_ari_invoke`).

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::operations::{self, Action, Treatment};
use crate::record::text;

const METHODS: [&str; 6] = ["GET", "POST", "HEAD", "PUT", "DELETE", "OPTIONS"];
const FORM: &str = "application/x-www-form-urlencoded";
const JSON: &str = "application/json";
/// Asterisk reads 4 KiB of a request's first line (`MAX_HTTP_LINE_LENGTH`), with the method and the version.
pub const MAX_URI_BYTES: usize = (4 << 10) - "DELETE  HTTP/1.1\r\n\0".len();
/// The rest of that is for the prefix and a password.
const MAX_TARGET_BYTES: usize = 3 << 10;
/// The parameters whose entries commas separate in a query, and not in a body.
const LISTS: [&str; 5] = ["channel", "eventSource", "media", "source", "variables"];

/// A request below `/ari/`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Request {
    /// In capitals.
    pub method: String,
    /// The decoded segments.
    pub path: Vec<String>,
    /// Those of a form, and then those of the query. Of two with one name the later counts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub parameters: Vec<(String, String)>,
    /// The members of a JSON body, which count before all parameters.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub body: Map<String, Value>,
}

impl Request {
    /// A request without parameters.
    pub fn new(method: &str, path: &[&str]) -> Self {
        Self {
            method: method.into(),
            path: path.iter().map(|it| (*it).to_owned()).collect(),
            ..Self::default()
        }
    }

    /// `target` is the path below `/ari/`, with its query. Asterisk ignores all after an empty segment.
    pub fn parse(method: &str, target: &str, content_type: &str, body: &[u8]) -> Self {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let media_type = content_type.split(';').next().unwrap_or_default().trim();
        let body_of = |wanted: &str| {
            if media_type.eq_ignore_ascii_case(wanted) {
                body
            } else {
                &[]
            }
        };
        let form = form_urlencoded::parse(body_of(FORM));
        let parameters = form.chain(form_urlencoded::parse(query.as_bytes()));
        let segments = path.split('/').take_while(|it| !it.is_empty());
        Self {
            method: method.to_ascii_uppercase(),
            path: segments.map(decode).collect(),
            parameters: parameters.map(|it| (it.0.into(), it.1.into())).collect(),
            body: serde_json::from_slice(body_of(JSON)).unwrap_or_default(),
        }
    }

    /// A `RESTRequest` on a websocket, or else why Asterisk refuses it (`parse_rest_request_msg`).
    pub fn of_message(message: &Value) -> Result<Self, &'static str> {
        let member = |name| text(message, name);
        let (media_type, body) = (member("content_type"), member("message_body"));
        let refusals = [
            (member("type").is_empty(), "No 'type' property."),
            (member("type") != "RESTRequest", "Unknown request type."),
            (member("uri").is_empty(), "Empty or missing 'uri' property."),
            (
                !METHODS.contains(&member("method")),
                "Unknown or missing 'method' property.",
            ),
            (
                !body.is_empty() && media_type.is_empty(),
                "No 'content_type' for 'message_body'.",
            ),
            (
                !body.is_empty() && ![FORM, JSON].contains(&media_type),
                "Unknown content type.",
            ),
            (
                !body.is_empty()
                    && media_type == JSON
                    && serde_json::from_str::<Value>(body).is_err(),
                "Unable to parse 'message_body' as 'application/json'.",
            ),
        ];
        if let Some((_, reason)) = refusals.into_iter().find(|(applies, _)| *applies) {
            return Err(reason);
        }
        let mut request = Self::parse(member("method"), member("uri"), media_type, body.as_bytes());
        let pairs = message["query_strings"].as_array().into_iter().flatten();
        let pairs = pairs
            .filter_map(|it| Some((it["name"].as_str()?.into(), it["value"].as_str()?.into())));
        request.parameters.extend(pairs);
        Ok(request)
    }

    /// The path below `/ari/`, with its query.
    pub fn target(&self) -> String {
        let encode = |it: &String| form_urlencoded::byte_serialize(it.as_bytes()).collect();
        let path: Vec<String> = self.path.iter().map(encode).collect();
        let mut query = form_urlencoded::Serializer::new(String::new());
        match query.extend_pairs(&self.parameters).finish() {
            query if query.is_empty() => path.join("/"),
            query => format!("{}?{query}", path.join("/")),
        }
    }

    /// Moves the longest parameters to the body, until Asterisk takes the target.
    #[must_use]
    pub fn within_line_limit(mut self) -> Self {
        while self.target().len() > MAX_TARGET_BYTES {
            let movable = self.parameters.iter().filter(|it| it.0 != "api_key");
            let Some((name, _)) = movable.max_by_key(|it| it.1.len()).cloned() else {
                break;
            };
            let value = match self.body.get(&name) {
                Some(value) => value.clone(),
                None if LISTS.contains(&&*name) => self.list(&name).into(),
                None => self.get(&name).unwrap_or_default().into(),
            };
            self.remove(&name);
            self.body.insert(name, value);
        }
        self
    }

    /// The first parameter of that name, which counts when a websocket opens (`ast_variable_find_in_list`).
    pub fn first(&self, name: &str) -> &str {
        let found = self.parameters.iter().find(|(found, _)| found == name);
        found.map_or("", |(_, value)| value)
    }

    /// The JSON body; empty if there is none.
    pub fn body_text(&self) -> String {
        if self.body.is_empty() {
            return String::new();
        }
        Value::from(self.body.clone()).to_string()
    }

    /// The segments of the path, for a pattern.
    pub fn segments(&self) -> Vec<&str> {
        self.path.iter().map(String::as_str).collect()
    }

    /// A request that the table lacks is not restored.
    pub fn treatment(&self) -> Treatment {
        match operations::find(&self.method, &self.path) {
            Some((.., treatment)) => *treatment,
            None if ["GET", "OPTIONS"].contains(&&*self.method) => Treatment::Harmless,
            None => Treatment::NotRestored,
        }
    }

    /// Whether the table notes it in this way.
    pub fn is(&self, action: Action) -> bool {
        self.treatment() == Treatment::Restored(action)
    }

    pub(crate) fn begins_activity(&self) -> bool {
        self.is(Action::Play) || self.is(Action::Record)
    }

    /// Whether it needs the response to `earlier`, because it names the playback or recording which that begins, or begins the next one there.
    /// Requests that have waited pass at one moment. Asterisk would take them in any order, and fails a bridge's first playbacks if they come together.
    pub fn must_follow(&self, earlier: &Self) -> bool {
        let is_related = match (&self.segments()[..], &earlier.segments()[..]) {
            (["playbacks", id, ..], [_, _, "play", begun]) => id == begun,
            (["playbacks", id, ..], [_, _, "play"]) => {
                earlier.get("playbackId").as_deref() == Some(id)
            }
            (["recordings", "live", name, ..], [_, _, "record"]) => {
                earlier.get("name").as_deref() == Some(name)
            }
            _ => self.path.get(..2) == earlier.path.get(..2) && self.begins_activity(),
        };
        is_related && earlier.begins_activity()
    }

    /// A parameter that is not empty. The entries of a list are joined by commas, as in a query.
    pub fn get(&self, name: &str) -> Option<String> {
        let value = if let Some(value) = self.body.get(name) {
            text_of(value)
        } else {
            let mut parameters = self.parameters.iter();
            parameters.rfind(|(found, _)| found == name)?.1.clone()
        };
        Some(value).filter(|it| !it.is_empty())
    }

    /// The entries of a parameter that may have several.
    pub fn list(&self, name: &str) -> Vec<String> {
        if let Some(Value::Array(entries)) = self.body.get(name) {
            return entries.iter().map(text_of).collect();
        }
        let text = self.get(name).unwrap_or_default();
        text.split_terminator(',').map(Into::into).collect()
    }

    /// As `ast_true`.
    pub fn is_true(&self, name: &str) -> bool {
        self.get(name).is_some_and(|it| is_true(&it))
    }

    /// Replaces a parameter.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<String>) -> Self {
        self.remove(name);
        self.parameters.push((name.into(), value.into()));
        self
    }

    /// Replaces a parameter that may have several entries, which may have commas.
    pub(crate) fn set_list(&mut self, name: &str, entries: Vec<String>) {
        self.remove(name);
        self.body.insert(name.into(), entries.into());
    }

    pub(crate) fn remove(&mut self, name: &str) {
        self.body.remove(name);
        self.parameters.retain(|(found, _)| found != name);
    }

    /// The variables and functions that it writes.
    pub(crate) fn assignments(&self) -> Vec<(String, String)> {
        let several = self.body.get("variables").and_then(Value::as_object);
        let several = several
            .into_iter()
            .flatten()
            .map(|(name, value)| (name.clone(), text_of(value.get("value").unwrap_or(value))));
        let one = self.get("variable");
        let one = one.map(|name| (name, self.get("value").unwrap_or_default()));
        several.chain(one).collect()
    }

    /// Its method and path without IDs, for the status.
    pub(crate) fn name(&self) -> String {
        if let Some((method, pattern, _)) = operations::find(&self.method, &self.path) {
            return format!("{method} {pattern}");
        }
        let word = |at: usize| {
            let letters = self.path.get(at).into_iter().flat_map(|it| it.chars());
            letters
                .filter(char::is_ascii_alphabetic)
                .take(32)
                .collect::<String>()
        };
        format!("{} /{}/{{id}}/{}", self.method, word(0), word(2))
    }
}

/// As `ast_true`.
pub fn is_true(value: &str) -> bool {
    ["yes", "true", "y", "t", "1", "on"].contains(&&*value.to_ascii_lowercase())
}

fn text_of(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(entries) => entries.iter().map(text_of).collect::<Vec<_>>().join(","),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

/// Asterisk takes `+` for a blank in a path too.
fn decode(segment: &str) -> String {
    let as_value = format!("={}", segment.replace('&', "%26"));
    let mut pairs = form_urlencoded::parse(as_value.as_bytes());
    pairs.next().unwrap_or_default().1.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_counts_before_the_query_and_that_before_a_form() {
        let target = "channels/a%2Fb+c=&/mute//x?direction=out";
        let json = Request::parse("post", target, JSON, br#"{"direction": "in"}"#);
        assert_eq!(json.segments(), ["channels", "a/b c=&", "mute"]);
        assert!(json.is(Action::Mute));
        assert_eq!(json.get("direction").unwrap(), "in");
        let form = Request::parse("POST", target, FORM, b"direction=in");
        assert_eq!(form.get("direction").unwrap(), "out");
        assert_eq!(Request::parse("POST", &form.target(), "", b""), form);
    }

    #[test]
    fn long_parameters_move_to_the_body_and_mean_the_same() {
        let (long, media) = ("é".repeat(2000), ["sound:one"; 400].join(","));
        let request = Request::new("POST", &["channels", "a", "play"])
            .with("value", &long)
            .with("media", &media)
            .with("lang", "en");
        let sent = request.within_line_limit();
        assert_eq!(sent.target(), "channels/a/play?lang=en");
        assert_eq!(sent.body["value"], long);
        assert_eq!(sent.body["media"], Value::from(["sound:one"; 400]));
    }

    #[test]
    fn a_fixed_segment_comes_before_an_id_and_an_unknown_request_is_not_restored() {
        assert!(Request::new("POST", &["channels", "create"]).is(Action::CreateChannel));
        assert!(Request::new("POST", &["channels", "created"]).is(Action::Originate));
        let unknown = Request::new("POST", &["channels", "1", "\u{1b}whistle"]);
        assert_eq!(unknown.treatment(), Treatment::NotRestored);
        assert_eq!(unknown.name(), "POST /channels/{id}/whistle");
    }
}
