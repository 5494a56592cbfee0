//! What the sidecar's doors know of Asterisk's HTTP server: who may reach it, and the way there for a client whom Asterisk would refuse at 127.0.0.1.

use std::sync::Arc;

use pbx_asterisk_config::{AMI_USER, HttpAccess, READING_ARI_USER};

use crate::BuiltConfig;

/// The server of one configuration.
pub struct HttpServer {
    /// The owner's rules.
    pub access: Arc<HttpAccess>,
    secret: String,
}

impl BuiltConfig {
    /// The server that reads these files.
    pub fn http_server(&self) -> HttpServer {
        HttpServer::new(self.snapshot.http_access.clone(), &self.secret)
    }
}

impl HttpServer {
    fn new(access: Arc<HttpAccess>, secret: &str) -> Self {
        Self {
            access,
            secret: secret.to_owned(),
        }
    }

    /// One with these files, by name and text, and the secret `own`.
    #[cfg(feature = "fixtures")]
    pub fn with_files(files: &[(&str, &str)]) -> Self {
        let files = files.iter();
        let files = files.map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec()));
        Self::new(Arc::new(HttpAccess::read(&files.collect())), "own")
    }

    /// If the server is private, the port of loopback that it has left to the sidecar.
    pub fn vacated_port(&self) -> Option<u16> {
        let endpoint = self.access.endpoint.as_ref();
        endpoint
            .filter(|_| self.access.is_private)
            .map(|it| it.port)
    }

    /// What a private server calls the path and query that a client has named.
    pub fn private_target(&self, target: &str) -> String {
        match pbx_asterisk_config::below(target, self.access.prefix()) {
            Some(rest) => pbx_asterisk_config::private_prefix(&self.secret) + rest,
            None => target.to_owned(),
        }
    }

    /// `name:password` of a user of the sidecar's own, which has no address rules.
    pub fn own_login(&self, is_read_only: bool) -> String {
        let name = if is_read_only {
            READING_ARI_USER
        } else {
            AMI_USER
        };
        format!("{name}:{}", self.secret)
    }
}
