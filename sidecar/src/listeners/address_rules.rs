//! Applies the address rules of http.conf and ari.conf to a door's client, and answers as Asterisk would.
//!
//! Asterisk applies them too, but to 127.0.0.1. So a user who may connect from its own address and not from there is replaced by a user of the
//! sidecar's, with the same rights. That happens only after Asterisk has accepted the password: the door checks none itself.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE, UPGRADE};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use pbx_asterisk::http_server::HttpServer;
use pbx_asterisk_config::{AMI_USER, AriUser, AriUsers, LOOPBACK};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, timeout};

use super::ari::MAX_REQUEST_BYTES;
use super::asterisk_http::{ANSWER_TIMEOUT, Refusal, Upstream};

/// Asterisk cuts a longer `name:password` (`ast_http_get_auth`).
const MAX_LOGIN_BYTES: usize = 255;
/// How long an accepted password is not checked again. Asterisk logs each check as a rejection of 127.0.0.1.
const LOGIN_TTL: Duration = Duration::from_secs(10);
/// Refusals are logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(1);
const JSON: &str = "application/json";
const FORM: &str = "application/x-www-form-urlencoded";
const RESTRICTED: &str = "<!DOCTYPE HTML PUBLIC \"-//IETF//DTD HTML 2.0//EN\">\r\n<html><head>\r\n<title>403 Forbidden</title>\r\n</head><body>\r\n\
    <h1>Forbidden</h1>\r\n<p>Access denied by ACL</p>\r\n</body></html>\r\n";
const USER_SHUT_OUT: &str = r#"{"message":"Access denied by ACL"}"#;
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// `name:password`.
struct Login(Vec<u8>);

impl Login {
    /// Asterisk answers it with 401.
    fn nobody() -> Self {
        Self(b":".into())
    }

    /// `None` if Asterisk would not find the same name in it.
    fn new(bytes: Vec<u8>) -> Option<Self> {
        let is_whole = bytes.len() <= MAX_LOGIN_BYTES && !bytes.contains(&0);
        (is_whole && bytes.contains(&b':')).then_some(Self(bytes))
    }

    fn of_basic(headers: &HeaderMap) -> Option<Self> {
        let mut values = headers.get_all(AUTHORIZATION).iter();
        let encoded = values.find_map(|it| it.as_bytes().strip_prefix(b"Basic "))?;
        Self::new(BASE64.decode(encoded).ok()?)
    }

    /// The first `api_key` counts, and a form comes before the query.
    fn of_api_key(form: &[u8], query: Option<&str>) -> Option<Self> {
        let query = form_urlencoded::parse(query.unwrap_or_default().as_bytes());
        let mut pairs = form_urlencoded::parse(form).chain(query);
        let (_, key) = pairs.find(|(name, _)| name == "api_key")?;
        Self::new(key.into_owned().into_bytes())
    }

    fn name(&self) -> &[u8] {
        self.0.split(|it| *it == b':').next().unwrap_or_default()
    }

    /// Asterisk prefers this header to any `api_key`. So it finds the user whom the door has judged, however it would have read the client's own text.
    fn put_into(&self, request: &mut Request) {
        let value = HeaderValue::try_from(format!("Basic {}", BASE64.encode(&self.0)));
        let value = value.expect("base64 is a header's value");
        request.headers_mut().insert(AUTHORIZATION, value);
    }
}

/// What Asterisk makes of a login from 127.0.0.1.
enum Verdict {
    /// With its response.
    WrongPassword(Response),
    /// The password is right, and the user may not connect from there.
    LoopbackShutOut,
    /// The password is right, and the user may connect from there.
    Accepted,
    /// Asterisk can be left to answer the request itself.
    Other,
}

/// The hash of a login that was found [`Verdict::LoopbackShutOut`], and when.
type CheckedLogin = ([u8; 32], Instant);

/// What a door remembers from one request to the next.
#[derive(Default)]
pub(super) struct Judge {
    /// By the names of their users.
    logins: Mutex<HashMap<Vec<u8>, CheckedLogin>>,
    logged_at: Mutex<Option<Instant>>,
}

impl Judge {
    /// The response for a client whom a restriction of http.conf shuts out.
    pub(super) fn restricted(&self, client: IpAddr) -> Response {
        self.refuse(client, "http.conf", ("text/html", RESTRICTED))
    }

    fn refuse(&self, client: IpAddr, file: &str, (kind, body): (&str, &'static str)) -> Response {
        let mut logged_at = self
            .logged_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            tracing::info!(%client, file, "an address rule refuses a client");
        }
        let headers = [(CONTENT_TYPE, kind), (CONNECTION, "close")];
        (StatusCode::FORBIDDEN, headers, body).into_response()
    }

    /// Applies the rules of ari.conf. Returns the response if the request is not to be forwarded.
    pub(super) async fn judge_user(
        &self,
        server: &HttpServer,
        upstream: &mut Upstream,
        (request, client): (&mut Request, IpAddr),
        is_active: bool,
    ) -> Result<Option<Response>, Refusal> {
        if client == LOOPBACK || server.access.below_ari(request.uri().path()).is_none() {
            return Ok(None);
        }
        let shut_out = || Ok(Some(self.refuse(client, "ari.conf", (JSON, USER_SHUT_OUT))));
        let users = match &server.access.users {
            AriUsers::Listed(users) if !users.values().any(AriUser::has_rules) => return Ok(None),
            AriUsers::Unreadable(_) => return shut_out(),
            AriUsers::Listed(users) => users,
        };
        let Ok(login) = read_login(request).await else {
            return Ok(Some(StatusCode::PAYLOAD_TOO_LARGE.into_response()));
        };
        // Asterisk may still have a user whom the files have lost, with its rules.
        let Some((login, user)) = login.and_then(|it| users.get(it.name()).map(|user| (it, user)))
        else {
            Login::nobody().put_into(request);
            return Ok(None);
        };
        login.put_into(request);
        if !user.has_rules() {
            return Ok(None);
        }
        let is_websocket = request.headers().contains_key(UPGRADE);
        match self.verdict(server, upstream, (&login, user)).await? {
            Verdict::WrongPassword(response) => return Ok(Some(response)),
            _ if !user.admits(client) => return shut_out(),
            Verdict::Other => {}
            Verdict::Accepted if !is_websocket => {}
            // Before 20.20.1, 22.10.1 and 23.4.1, Asterisk crashes at a request on a websocket whose `Authorization` names a user with rules.
            Verdict::Accepted | Verdict::LoopbackShutOut => {
                // A standby's users only read.
                Login(server.own_login(user.is_read_only || !is_active).into()).put_into(request);
                if is_websocket {
                    end_with_login(upstream, login.name().to_vec(), user.login_hash);
                }
            }
        }
        Ok(None)
    }

    async fn verdict(
        &self,
        server: &HttpServer,
        upstream: &Upstream,
        (login, user): (&Login, &AriUser),
    ) -> Result<Verdict, Refusal> {
        let logins = || self.logins.lock().unwrap_or_else(PoisonError::into_inner);
        let hash: [u8; 32] = Sha256::digest([&user.login_hash[..], &login.0].concat()).into();
        let known = logins().get(login.name()).copied();
        if known.is_some_and(|(known, at)| known == hash && at.elapsed() < LOGIN_TTL) {
            return Ok(Verdict::LoopbackShutOut);
        }
        let ping = Request::get(format!("{}/ari/asterisk/ping", server.access.prefix()));
        let mut ping = ping.body(Body::empty()).map_err(|_| Refusal::Path)?;
        login.put_into(&mut ping);
        let Ok(Ok((mut response, _))) = timeout(ANSWER_TIMEOUT, upstream.send(ping)).await else {
            return Err(Refusal::NoAnswer);
        };
        Ok(match response.status() {
            StatusCode::UNAUTHORIZED => {
                let close = HeaderValue::from_static("close");
                response.headers_mut().insert(CONNECTION, close);
                Verdict::WrongPassword(response)
            }
            // A restriction answers in HTML, and before any password is checked.
            StatusCode::FORBIDDEN if has_media_type(response.headers(), JSON) => {
                logins().insert(login.name().to_vec(), (hash, Instant::now()));
                Verdict::LoopbackShutOut
            }
            status if status.is_success() => Verdict::Accepted,
            _ => Verdict::Other,
        })
    }
}

/// Whether this is a request of ARI in the name of the sidecar's own user. If so, Asterisk will take it for no other's, and check the password.
pub(super) fn pin_own_user(server: &HttpServer, request: &mut Request) -> bool {
    let is_of_ari = server.access.below_ari(request.uri().path()).is_some();
    let login = Login::of_api_key(&[], request.uri().query());
    let Some(login) = login.filter(|it| is_of_ari && it.name() == AMI_USER.as_bytes()) else {
        return false;
    };
    login.put_into(request);
    true
}

/// Fails if a form is too long.
async fn read_login(request: &mut Request) -> Result<Option<Login>, axum::Error> {
    if let Some(login) = Login::of_basic(request.headers()) {
        return Ok(Some(login));
    }
    let mut form = axum::body::Bytes::new();
    if has_media_type(request.headers(), FORM) {
        form = to_bytes(std::mem::take(request.body_mut()), MAX_REQUEST_BYTES).await?;
        *request.body_mut() = form.clone().into();
    }
    Ok(Login::of_api_key(&form, request.uri().query()))
}

fn has_media_type(headers: &HeaderMap, wanted: &str) -> bool {
    let value = headers.get(CONTENT_TYPE).and_then(|it| it.to_str().ok());
    let found = value.and_then(|it| it.split(';').next());
    found.is_some_and(|it| it.eq_ignore_ascii_case(wanted))
}

/// Asterisk checks the user of each request on a websocket. It cannot for one who was replaced, so that websocket ends when the login changes.
fn end_with_login(upstream: &mut Upstream, name: Vec<u8>, login_hash: [u8; 32]) {
    let mut servers = upstream.servers.clone();
    let has_changed = move |server: &Option<Arc<HttpServer>>| {
        let Some(AriUsers::Listed(users)) = server.as_ref().map(|it| &it.access.users) else {
            return true;
        };
        users
            .get(&name)
            .is_none_or(|it| it.login_hash != login_hash)
    };
    let change = async move { drop(servers.wait_for(has_changed).await) };
    upstream.active_permit.end_also_at(change);
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn name_in(target: &str, headers: &[(&str, &str)], body: &'static str) -> Option<String> {
        let builder = headers.iter().fold(Request::post(target), |it, header| {
            it.header(header.0, header.1)
        });
        let mut request = builder.body(Body::from(body)).unwrap();
        let login = read_login(&mut request).await.unwrap();
        assert_eq!(to_bytes(request.into_body(), 99).await.unwrap(), body);
        login.map(|it| String::from_utf8_lossy(it.name()).into())
    }

    #[tokio::test]
    async fn basic_goes_before_the_form_and_that_before_the_query() {
        let (target, body) = ("/?api%5Fkey=q+1%3Ax&api_key=later:x", "api_key=form:x");
        let form = ("content-type", "Application/X-WWW-Form-Urlencoded; a=b");
        let (bearer, basic) = (
            ("authorization", "Bearer x"),
            ("authorization", "Basic Yjp4eQ"),
        );
        assert_eq!(
            name_in(target, &[form, bearer, basic], body).await.unwrap(),
            "b"
        );
        assert_eq!(
            name_in(target, &[form, bearer], body).await.unwrap(),
            "form"
        );
        assert_eq!(name_in(target, &[], body).await.unwrap(), "q 1");
    }

    #[tokio::test]
    async fn a_login_that_asterisk_would_cut_is_none() {
        let long = format!("/?api_key={}:x", "a".repeat(MAX_LOGIN_BYTES));
        for target in ["/", "/?api_key=desk", "/?api_key=a%00:x", &long] {
            assert_eq!(name_in(target, &[], "").await, None, "{target}");
        }
    }
}
