//! Archives in a bucket. `rusty-s3` signs the requests, and `ureq` sends them. A signed URL is as good as the credentials, so none is logged.

use std::cell::Cell;
use std::io::{self, ErrorKind, Read, Write};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use md5::{Digest as _, Md5};
use pbx_crds::backups::{Addressing, S3Spec};
use rusty_s3::actions::{CreateMultipartUpload, ListObjectsV2};
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use ureq::http::{Request, Response, StatusCode};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector as _, TcpConnector};
use ureq::{Agent, Body, BodyReader, Proxy};

use crate::store::credentials::Access;
use crate::store::name::ArchiveName;
use crate::store::tls::GivenCertificates;
use crate::store::{Backend, Object, StoreError, StoredArchive, Upload};

/// One part is in memory. All but the last have this size, as some stores demand.
const PART_BYTES: usize = 16 << 20;
/// S3's limit, which makes 156 GiB.
const MAX_PARTS: usize = 10_000;
/// A download is cut into requests, so that each can have a timeout.
const RANGE_BYTES: u64 = 16 << 20;
/// Of 1,000 objects each.
const MAX_PAGES: usize = 200;
/// The seconds between the attempts at a request.
const QUICK_PAUSES: &[u64] = &[1, 2];
/// The same during a download, or an upload of several parts: two minutes in all.
const PATIENT_PAUSES: &[u64] = &[1, 2, 4, 8, 15, 15, 15, 15, 15, 15, 15];
/// So many attempts at a request may take all of their time.
const MAX_TIMEOUTS: usize = 3;
const AWS_NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// For a part or a range, at 450 kbit/s; and for joining the parts.
const TRANSFER_TIMEOUT: Duration = Duration::from_mins(5);
const SIGNATURE_LIFETIME: Duration = Duration::from_hours(1);

pub struct S3 {
    agent: Agent,
    bucket: Bucket,
    credentials: Credentials,
    endpoint: String,
    /// Empty, or with `/` at its end.
    prefix: String,
    pauses: Cell<&'static [u64]>,
}

/// A request, but for its signature.
#[derive(Clone, Copy)]
struct Call<'a> {
    /// For messages.
    action: &'static str,
    headers: &'a [(&'static str, &'a str)],
    body: &'a [u8],
    timeout: Duration,
}

impl Call<'_> {
    fn short(action: &'static str) -> Self {
        Self {
            action,
            headers: &[],
            body: &[],
            timeout: CALL_TIMEOUT,
        }
    }
}

pub fn bucket(spec: &S3Spec) -> Result<Bucket, StoreError> {
    let style = match spec.addressing.unwrap_or_default() {
        Addressing::Path => UrlStyle::Path,
        Addressing::VirtualHost => UrlStyle::VirtualHost,
    };
    let region = spec.region.clone().unwrap_or_else(|| "us-east-1".into());
    // The URL is in messages, so it must hold no password.
    let url = Some(&spec.endpoint).filter(|it| !it.contains(['@', '?']));
    let url = url.and_then(|it| format!("{}/", it.trim_end_matches('/')).parse().ok());
    let bucket = url.and_then(|url| Bucket::new(url, style, spec.bucket.clone(), region).ok());
    bucket.ok_or_else(|| {
        StoreError::Settings(
            "backups.s3.endpoint: write the store's URL alone, such as https://s3.example.com"
                .into(),
        )
    })
}

/// That of the settings, or else that of the environment for the endpoint's scheme. `ureq` would take any of them for any scheme.
fn proxy(spec: &S3Spec) -> Result<Option<Proxy>, StoreError> {
    let scheme = spec.endpoint.split(':').next().unwrap_or_default();
    let names = [scheme, "all"].map(|it| format!("{it}_proxy"));
    let mut names = names.into_iter().flat_map(|it| [it.to_uppercase(), it]);
    let is_excluded = Proxy::try_from_env()
        .zip(spec.endpoint.parse().ok())
        .is_some_and(|(proxy, uri)| proxy.is_no_proxy(&uri));
    let of_environment =
        names.find_map(|name| std::env::var(name).ok().filter(|it| !it.is_empty()));
    let url = spec
        .proxy
        .clone()
        .or(of_environment.filter(|_| !is_excluded));
    // The URL may hold a password, so it is not quoted.
    url.map(|it| Proxy::new(&it)).transpose().map_err(|_| {
        let why = "the proxy for backups.s3 cannot be read: write its URL, such as http://proxy.example.com:3128";
        StoreError::Settings(why.into())
    })
}

/// The library reads only AWS's namespace. Google Cloud Storage answers in another, and some stores in none.
fn in_aws_namespace(xml: &str, root: &str) -> String {
    let after_name = xml.split_once(&format!("<{root}")).map(|(_, rest)| rest);
    match after_name.and_then(|rest| rest.split_once('>')) {
        Some((_, content)) => format!("<{root} xmlns=\"{AWS_NAMESPACE}\">{content}"),
        None => xml.to_owned(),
    }
}

/// The texts of the elements `name`. The library reads neither errors nor lists of uploads.
fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    let rests = xml.split(&open).skip(1);
    rests
        .filter_map(|rest| Some(rest.split_once(&close)?.0))
        .collect()
}

fn is_transient(error: &StoreError) -> bool {
    match error {
        StoreError::Refused { status, code, .. } => {
            matches!(status, 200 | 408 | 429 | 500..) || code == "RequestTimeout"
        }
        _ => true,
    }
}

impl S3 {
    pub fn new(spec: &S3Spec, access: &Access) -> Result<Self, StoreError> {
        let config = Agent::config_builder()
            .proxy(proxy(spec)?)
            .max_redirects(0)
            .http_status_as_error(false)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .build();
        let agent = match &access.authorities {
            Some(pem) => {
                let plain =
                    ().chain(ConnectProxyConnector::default())
                        .chain(TcpConnector::default());
                let connector = plain.chain(GivenCertificates::parse(pem)?);
                Agent::with_parts(config, connector, DefaultResolver::default())
            }
            None => config.into(),
        };
        let folders = spec.prefix.iter().flat_map(|it| it.split('/'));
        let folders = folders.filter(|folder| !folder.is_empty());
        Ok(Self {
            agent,
            pauses: Cell::new(QUICK_PAUSES),
            bucket: bucket(spec)?,
            credentials: access.credentials.clone(),
            endpoint: spec.endpoint.clone(),
            prefix: folders.flat_map(|folder| [folder, "/"]).collect(),
        })
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// From now on a failing store is waited for, since a long transfer would be lost. A small archive fails at once, and is soon made again.
    fn be_patient(&self) {
        self.pauses.set(PATIENT_PAUSES);
    }

    fn with_retries<T>(
        &self,
        mut attempt: impl FnMut() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let mut timeouts = 0;
        for pause in self.pauses.get() {
            let ended = attempt();
            timeouts += usize::from(matches!(&ended, Err(StoreError::TimedOut(_))));
            if !ended.as_ref().is_err_and(is_transient) || timeouts == MAX_TIMEOUTS {
                return ended;
            }
            std::thread::sleep(Duration::from_secs(*pause));
        }
        attempt()
    }

    fn unreachable(&self, error: &ureq::Error) -> StoreError {
        let why = match error {
            // These two quote the URL.
            ureq::Error::BadUri(_) | ureq::Error::RequireHttpsOnly(_) => "the URL is wrong".into(),
            ureq::Error::Timeout(ureq::Timeout::Connect) => "timeout".into(),
            ureq::Error::Timeout(_) => return StoreError::TimedOut(self.endpoint.clone()),
            ureq::Error::Io(error) => error.to_string(),
            other => other.to_string(),
        };
        StoreError::Unreachable {
            endpoint: self.endpoint.clone(),
            why,
        }
    }

    fn refused(&self, action: &'static str, status: StatusCode, answer: &str) -> StoreError {
        let code = elements(answer, "Code").into_iter().next();
        let code = code.unwrap_or_default().chars();
        StoreError::Refused {
            endpoint: self.endpoint.clone(),
            action,
            status: status.as_u16(),
            code: code.filter(char::is_ascii_alphanumeric).take(64).collect(),
        }
    }

    fn not_understood(&self, why: &dyn std::fmt::Display) -> StoreError {
        StoreError::Settings(format!(
            "{} does not answer as S3 does ({why}): correct backups.s3.endpoint, which must not name the bucket",
            self.endpoint
        ))
    }

    /// Sends a request once.
    fn send<'a, A: S3Action<'a>>(
        &self,
        mut action: A,
        call: Call<'_>,
    ) -> Result<Response<Body>, StoreError> {
        let mut request = Request::builder().method(A::METHOD.to_str());
        for (name, value) in call.headers {
            action.headers_mut().insert(*name, (*value).to_owned());
            request = request.header(*name, *value);
        }
        let request = request.uri(action.sign(SIGNATURE_LIFETIME).as_str());
        let timeout = Some(call.timeout);
        let run = || match A::METHOD {
            rusty_s3::Method::Put | rusty_s3::Method::Post => {
                let request = self.agent.configure_request(request.body(call.body)?);
                self.agent.run(request.timeout_global(timeout).build())
            }
            _ => {
                let request = self.agent.configure_request(request.body(())?);
                self.agent.run(request.timeout_global(timeout).build())
            }
        };
        let mut response = run().map_err(|error| self.unreachable(&error))?;
        if response.status().is_success() {
            return Ok(response);
        }
        let answer = response.body_mut().read_to_string().unwrap_or_default();
        Err(self.refused(call.action, response.status(), &answer))
    }

    /// The answer's `ETag` and text, after as many attempts as are needed and allowed.
    fn ask<'a>(
        &self,
        action: &(impl S3Action<'a> + Clone),
        call: Call<'_>,
    ) -> Result<(String, String), StoreError> {
        self.with_retries(|| {
            let mut response = self.send(action.clone(), call)?;
            let text = response.body_mut().read_to_string();
            let text = text.map_err(|error| self.unreachable(&error))?;
            // The status is sent before the parts are joined, so it may be 200 for a failure.
            if text.contains("<Error>") {
                return Err(self.refused(call.action, response.status(), &text));
            }
            let tag = response.headers().get("etag");
            let tag = tag.and_then(|it| it.to_str().ok()).unwrap_or_default();
            Ok((tag.to_owned(), text))
        })
    }

    /// Sends an object or a part, which the store checks against its hash. Returns its `ETag`.
    fn put<'a>(
        &self,
        action: &(impl S3Action<'a> + Clone),
        body: &[u8],
    ) -> Result<String, StoreError> {
        let hash = BASE64_STANDARD.encode(Md5::digest(body));
        let call = Call {
            action: "write",
            headers: &[("content-md5", &hash)],
            body,
            timeout: TRANSFER_TIMEOUT,
        };
        Ok(self.ask(action, call)?.0)
    }

    fn abort(&self, key: &str, id: &str) -> Result<(), StoreError> {
        let credentials = Some(&self.credentials);
        let action = self.bucket.abort_multipart_upload(credentials, key, id);
        self.send(action, Call::short("abort an upload")).map(drop)
    }
}

impl Backend for S3 {
    fn list(&self) -> Result<Vec<Object>, StoreError> {
        let (mut objects, mut token) = (Vec::new(), None::<String>);
        for _ in 0..MAX_PAGES {
            let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
            action.with_prefix(&self.prefix);
            action.with_delimiter("/");
            if let Some(token) = token {
                action.with_continuation_token(token);
            }
            let (_, text) = self.ask(&action, Call::short("list the bucket"))?;
            let page =
                ListObjectsV2::parse_response(in_aws_namespace(&text, "ListBucketResult").as_str());
            let page = page.map_err(|error| self.not_understood(&error))?;
            objects.extend(page.contents.iter().filter_map(|object| {
                Some(Object {
                    name: object.key.strip_prefix(&self.prefix)?.to_owned(),
                    bytes: object.size?,
                    modified: object
                        .last_modified
                        .and_then(|it| jiff::Timestamp::from_millisecond(it.as_millisecond()).ok()),
                })
            }));
            token = page.next_continuation_token;
            if token.is_none() {
                return Ok(objects);
            }
        }
        Err(StoreError::Settings(
            "the bucket's folder has too many objects to be listed: set backups.s3.prefix to another".into(),
        ))
    }

    fn begin(&self, name: &str) -> Result<Box<dyn Upload + '_>, StoreError> {
        Ok(Box::new(ObjectUpload {
            store: self,
            key: self.key(name),
            part: Vec::with_capacity(PART_BYTES),
            id: None,
            tags: Vec::new(),
        }))
    }

    fn read(&self, archive: &StoredArchive) -> Result<Box<dyn Read + '_>, StoreError> {
        self.be_patient();
        Ok(Box::new(Download {
            store: self,
            key: self.key(&archive.name.to_string()),
            bytes: archive.bytes,
            position: 0,
            range: None,
        }))
    }

    fn read_text(&self, name: &str) -> Result<String, StoreError> {
        let key = self.key(name);
        let action = self.bucket.get_object(Some(&self.credentials), &key);
        Ok(self.ask(&action, Call::short("read"))?.1)
    }

    fn room(&self) -> u64 {
        (MAX_PARTS * PART_BYTES) as u64
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        let key = self.key(name);
        let action = self.bucket.delete_object(Some(&self.credentials), &key);
        self.ask(&action, Call::short("delete")).map(drop)
    }

    fn remove_unfinished(&self, identity: &str) -> Result<(), StoreError> {
        // ListMultipartUploads is a GET of the bucket itself.
        let mut action = self.bucket.get_object(Some(&self.credentials), "");
        action.query_mut().insert("uploads", "");
        action.query_mut().insert("prefix", &self.prefix);
        let (_, text) = self.ask(&action, Call::short("list the uploads"))?;
        for upload in elements(&text, "Upload") {
            if let ([key], [id]) = (&*elements(upload, "Key"), &*elements(upload, "UploadId"))
                && let Some(name) = key.strip_prefix(&self.prefix).and_then(ArchiveName::parse)
                && name.identity == identity
            {
                self.abort(key, id)?;
            }
        }
        Ok(())
    }
}

/// An archive of one part is written by one request, and a larger one by a multipart upload.
struct ObjectUpload<'a> {
    store: &'a S3,
    key: String,
    part: Vec<u8>,
    /// Of the multipart upload, while it is open.
    id: Option<String>,
    /// The `ETag`s of the parts so far.
    tags: Vec<String>,
}

impl ObjectUpload<'_> {
    fn send_part(&mut self) -> Result<(), StoreError> {
        let (store, key) = (self.store, &*self.key);
        let (bucket, credentials) = (&store.bucket, Some(&store.credentials));
        if self.tags.len() >= MAX_PARTS {
            return Err(StoreError::Settings(
                "the archive exceeds 156 GiB: name fewer folders in backups.include".into(),
            ));
        }
        store.be_patient();
        let id = if let Some(id) = &self.id {
            id
        } else {
            let action = bucket.create_multipart_upload(credentials, key);
            let (_, text) = store.ask(&action, Call::short("write"))?;
            let created = CreateMultipartUpload::parse_response(
                in_aws_namespace(&text, "InitiateMultipartUploadResult").as_str(),
            );
            let created = created.map_err(|error| store.not_understood(&error))?;
            &*self.id.insert(created.upload_id().to_owned())
        };
        let action = bucket.upload_part(credentials, key, self.tags.len() as u16 + 1, id);
        self.tags.push(store.put(&action, &self.part)?);
        self.part.clear();
        Ok(())
    }
}

impl Write for ObjectUpload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == PART_BYTES {
            self.send_part().map_err(io::Error::other)?;
        }
        let length = bytes.len().min(PART_BYTES - self.part.len());
        self.part.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for ObjectUpload<'_> {
    fn complete(&mut self) -> Result<(), StoreError> {
        let store = self.store;
        let (bucket, credentials) = (&store.bucket, Some(&store.credentials));
        let Some(id) = self.id.clone() else {
            let action = bucket.put_object(credentials, &self.key);
            return store.put(&action, &self.part).map(drop);
        };
        self.send_part()?;
        let tags = self.tags.iter().map(String::as_str);
        let action = bucket.complete_multipart_upload(credentials, &self.key, &id, tags);
        let body = action.clone().body();
        let body = body.map_err(|error| store.not_understood(&error))?;
        let call = Call {
            body: body.as_bytes(),
            timeout: TRANSFER_TIMEOUT,
            ..Call::short("write")
        };
        store.ask(&action, call)?;
        self.id = None;
        Ok(())
    }
}

impl Drop for ObjectUpload<'_> {
    fn drop(&mut self) {
        if let Some(id) = &self.id
            && let Err(error) = self.store.abort(&self.key, id)
        {
            tracing::warn!(%error, "the parts of a broken upload stay until the next backup");
        }
    }
}

/// Reads an object by ranges, and goes on where a connection broke.
struct Download<'a> {
    store: &'a S3,
    key: String,
    bytes: u64,
    position: u64,
    range: Option<io::Take<BodyReader<'static>>>,
}

impl Download<'_> {
    fn open_range(&self) -> Result<io::Take<BodyReader<'static>>, StoreError> {
        let store = self.store;
        let length = RANGE_BYTES.min(self.bytes - self.position);
        let range = format!("bytes={}-{}", self.position, self.position + length - 1);
        let call = Call {
            headers: &[("range", &range)],
            timeout: TRANSFER_TIMEOUT,
            ..Call::short("read")
        };
        let action = store.bucket.get_object(Some(&store.credentials), &self.key);
        let response = store.send(action, call)?;
        if self.position > 0 && response.status() != StatusCode::PARTIAL_CONTENT {
            return Err(store.not_understood(&"it ignores Range"));
        }
        Ok(response.into_body().into_reader().take(length))
    }

    fn read_once(&mut self, buffer: &mut [u8]) -> Result<usize, StoreError> {
        let open = self.range.take().filter(|range| range.limit() > 0);
        let mut range = open.map_or_else(|| self.open_range(), Ok)?;
        let read = match range.read(buffer) {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            read => read,
        };
        let length = read.map_err(|error| self.store.unreachable(&error.into()))?;
        self.position += length as u64;
        self.range = Some(range);
        Ok(length)
    }
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.position == self.bytes || buffer.is_empty() {
            return Ok(0);
        }
        self.store
            .with_retries(|| self.read_once(buffer))
            .map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_is_read_in_any_namespace() {
        for namespace in [" xmlns='http://doc.s3.amazonaws.com/2006-03-01'", ""] {
            let text = format!(
                "<?xml version='1.0' encoding='UTF-8'?><ListBucketResult{namespace}><IsTruncated>false</IsTruncated><Contents><Key>a</Key>\
                 <Generation>7</Generation><Size>3</Size></Contents></ListBucketResult>"
            );
            assert!(ListObjectsV2::parse_response(text.as_str()).is_err());
            let page =
                ListObjectsV2::parse_response(in_aws_namespace(&text, "ListBucketResult").as_str());
            assert_eq!(page.unwrap().contents[0].size, Some(3));
        }
    }
}
